//! Makes etcd's restore procedures work on a data directory before the node opens it.
//!
//! etcd keeps everything under `member/`, and restore scripts delete or replace that directory. Quorate's files are at
//! the top level, so a marker in `member/` ties the two together. A replaced `member/` is installed or rejected, never
//! ignored, and the previous data is moved aside, never deleted. Every step can be interrupted and is resumed by the
//! next start.

mod etcd;
mod files;
mod import;
mod layout;
mod rejoin;
mod reset;
mod set_aside;
mod staging;

pub(crate) use layout::effective_wal_dir;
pub(crate) use rejoin::forget_removal;
pub(crate) use reset::schedule as schedule_reset;
pub(crate) use set_aside::encrypt as encrypt_set_aside;
pub(crate) use staging::stage_restored;

use crate::error::StartError;
use etcd::RestoredCluster;
use layout::{DirId, Layout};
use quorate_node::env::OsEnv;
use quorate_node::{Config, Error, InitialClusterState, Keyring};
use std::path::{Path, PathBuf};

/// Whether `dir` has an engine but no identity, which a restore writes last.
pub(crate) fn lacks_identity(dir: &Path) -> bool {
    Layout(dir).has_engine() && !Layout(dir).identity().exists()
}

enum Step {
    /// Convert the output of `etcdutl snapshot restore` into staged files.
    Import(RestoredCluster),
    /// Move staged files to the top level.
    Install(PathBuf),
    /// Move the data of a removed member aside, because its `member/` was deleted.
    Reset,
}

/// Imports or installs a restored `member/` directory, if there is one. A rejected directory is left unchanged,
/// and so is one that the configured keys do not open.
pub(crate) async fn prepare(config: &mut Config) -> Result<(), StartError> {
    let keyring = config.options.encryption.clone();
    let keyring = keyring.as_ref();
    reset::finish(config).await?;
    run_steps(config, keyring).await?;
    // The member has seen a cluster, so autopilot must never form a new one.
    if config.options.autopilot.is_some() && reset::has_happened(&config.data_dir) {
        config.initial_cluster_state = InitialClusterState::Existing;
    }
    // The node reports an unusable directory or a corrupt identity.
    if DirId::of(&config.data_dir).is_ok() {
        quorate_node::check_key(&config.data_dir, keyring, &OsEnv::new())?;
    }
    config.wal_dir = config.wal_dir.take().map(effective_wal_dir);
    Ok(())
}

/// The WAL directory of `data_dir`, given the member's `--wal-dir`. The log of `removed/` was set aside too.
pub(crate) fn offline_wal_dir(data_dir: &Path, wal_dir: PathBuf) -> PathBuf {
    let wal_dir = effective_wal_dir(wal_dir);
    let set_aside = wal_dir.join(reset::REMOVED_WAL);
    if data_dir.ends_with(reset::REMOVED) && set_aside.is_dir() { set_aside } else { wal_dir }
}

async fn run_steps(config: &Config, keyring: Option<&Keyring>) -> Result<(), Error> {
    if next_step(config)?.is_none() {
        return Ok(());
    }
    let _lock = quorate_node::claim(config, &OsEnv::new())?;
    while let Some(step) = next_step(config)? {
        match step {
            Step::Import(cluster) => import::run(config, keyring, cluster).await?,
            Step::Install(staged) => staging::install_with_key(Layout(&config.data_dir), &staged, keyring)?,
            Step::Reset => reset::run(config)?,
        }
    }
    Ok(())
}

/// Ties `member/` to the data of a node that has started. A failure is only logged, because a member must start on a
/// full disk.
pub(crate) fn mark(data_dir: &Path) {
    let layout = Layout(data_dir);
    // A crash can leave the emptied staging directory behind. Usually there is none.
    let _ = std::fs::remove_dir(layout.import());
    let marked = DirId::of(data_dir).and_then(|id| {
        let Some(id) = id else { return Ok(()) };
        files::touch(&layout.marker(id))?;
        files::touch(&layout.marker_required())
    });
    if let Err(error) = marked {
        tracing::warn!(%error, "cannot mark the member/ directory; deleting it will not be detected");
    }
}

fn next_step(config: &Config) -> Result<Option<Step>, Error> {
    let layout = Layout(&config.data_dir);
    // The node reports an unusable directory or a corrupt identity.
    let Ok(current) = DirId::of(layout.0) else { return Ok(None) };
    let markers = layout.markers()?;
    let staged = layout.staged(&markers)?;
    if current.is_none() && layout.has_engine() && staged.as_ref().is_none_or(|(_, dir)| Layout(dir).has_engine()) {
        // The identity is lost, which the node reports. Importing again would roll the data back.
        return Ok(None);
    }
    if let Some((id, staged)) = staged {
        staging::check(config, current, id, &staged)?;
        return Ok(Some(Step::Install(staged)));
    }
    let has_etcd_data = layout.etcd_db().exists();
    if current.is_some_and(|id| markers.contains(&id)) {
        if has_etcd_data && !layout.import_receipt()?.exists() {
            return Err(layout.error(
                "member/snap/db holds etcd data that was not imported into this member; remove member/snap to keep \
                 Quorate's data, or move member/ into an empty data directory to use etcd's",
            ));
        }
        return Ok(None);
    }
    if current.is_some() && !markers.is_empty() {
        return Err(layout.error(FOREIGN_MEMBER_DIR));
    }
    if has_etcd_data {
        let cluster = etcd::restored_cluster(config)?;
        if markers.is_empty() {
            return Ok(Some(Step::Import(cluster)));
        }
    }
    if !markers.is_empty() {
        return Err(layout.error(FOREIGN_MEMBER_DIR));
    }
    if current.is_some() && layout.marker_required().exists() {
        if layout.is_retired() {
            return Ok(Some(Step::Reset));
        }
        return Err(layout.error(&format!(
            "member/ was removed or emptied, but Quorate keeps its data outside member/ and that data is still here; \
             empty the whole data directory to start without it, or remove {} to keep it",
            layout.marker_required().display()
        )));
    }
    if current.is_none() && layout.identity().is_symlink() {
        return Err(layout.error("the restored data was moved away with member/; move it back, or empty the directory"));
    }
    Ok(None)
}

const FOREIGN_MEMBER_DIR: &str = "member/ comes from a Quorate member whose data is not here: a started member keeps \
    its data outside member/; bring back that whole data directory (replaced data is kept in replaced-*/), or restore \
    a snapshot";
