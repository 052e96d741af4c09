//! Extends a member's encryption to the earlier data in its directory, none of which is ever deleted.
//!
//! `replaced-ID/` and `removed/` are data directories, so they are converted like the member's own and stay usable with
//! its key. Encryption is not turned on beside data that cannot be converted, unless the operator allows plaintext.

use super::layout::{DirId, Layout, WAL};
use super::{files, reset};
use quorate_node::env::{Env, OsEnv};
use quorate_node::{Config, Error, Keyring};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Runs after [`prepare`](super::prepare), and before the node converts the current data. Does nothing without a key.
pub(crate) async fn encrypt(config: &Config) -> Result<(), Error> {
    let options = &config.options;
    let Some(keyring) = &options.encryption else { return Ok(()) };
    // The node reports an unusable directory or a corrupt identity.
    let Ok(current) = DirId::of(&config.data_dir) else { return Ok(()) };
    // A member that is encrypted already, or has just been restored, must come up whatever lies beside it.
    let is_turning_on = current.is_some() && opens_with(&config.data_dir, None);
    let keep_plaintext = |path: &Path, cause: &str| {
        let path = path.display();
        if is_turning_on && !options.allow_plaintext {
            return Err(Error::Fatal(format!(
                "{path} holds earlier data that cannot be encrypted ({cause}); delete it, move it out of the data \
                 directory, or start with --allow-plaintext to keep it as it is"
            )));
        }
        tracing::warn!(%path, cause, "this earlier data is not encrypted; delete it when no longer needed");
        Ok(())
    };
    let dirs = directories(&config.data_dir)?;
    for path in dirs.iter().chain([&config.data_dir]).flat_map(|dir| etcd_files(Layout(dir))) {
        keep_plaintext(&path, "it is etcd's")?;
    }
    if dirs.is_empty() {
        return Ok(());
    }
    let _lock = reset::lock(config).await?;
    for dir in dirs {
        if let Err(error) = convert(config, &dir, keyring).await {
            keep_plaintext(&dir, &error.to_string())?;
        }
    }
    Ok(())
}

fn opens_with(dir: &Path, keyring: Option<&Keyring>) -> bool {
    quorate_node::check_key(dir, keyring, &OsEnv::new()).is_ok()
}

fn directories(data_dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let mut names = files::names(data_dir)?;
    names.retain(|name| name.starts_with("replaced-") || name == reset::REMOVED);
    names.sort();
    Ok(names.iter().map(|name| data_dir.join(name)).collect())
}

/// The directories in which an imported etcd has left data.
fn etcd_files(layout: Layout<'_>) -> Vec<PathBuf> {
    let snap = layout.etcd_db().exists().then(|| layout.member().join("snap"));
    let wal = Some(layout.member().join(WAL)).filter(|wal| files::names(wal).is_ok_and(|names| !names.is_empty()));
    snap.into_iter().chain(wal).collect()
}

async fn convert(member: &Config, dir: &Path, keyring: &Keyring) -> Result<(), Error> {
    let is_empty = files::names(dir)?.is_empty();
    let has_another_key = DirId::of(dir)?.is_some() && !opens_with(dir, Some(keyring));
    if is_empty || has_another_key {
        return Ok(());
    }
    let has_log_elsewhere = dir.ends_with(reset::REMOVED) && !dir.join(WAL).exists();
    let wal_dir = member.wal_dir.as_ref().map(|wal_dir| wal_dir.join(reset::REMOVED_WAL));
    let config = Config { data_dir: dir.into(), wal_dir: wal_dir.filter(|_| has_log_elsewhere), ..member.clone() };
    let env: Arc<dyn Env> = Arc::new(OsEnv::new());
    quorate_node::encrypt_unused(config, keyring.clone(), env).await
}
