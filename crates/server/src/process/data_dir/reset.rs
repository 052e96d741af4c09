//! Moves a removed member's data aside, so that it can rejoin under a new identity. Autopilot asks for that, and so
//! does a script for etcd that deletes `member/`.
//!
//! Creating `removed.tmp/` commits to the reset, and a start that finds it finishes the job. Only the data of the
//! latest removal is kept, in `removed/`.

use super::files;
use super::layout::{IDENTITY, Layout, WAL, effective_wal_dir};
use quorate_node::env::OsEnv;
use quorate_node::{Config, Error};
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

const PENDING: &str = "removed.tmp";
pub(super) const REMOVED: &str = "removed";
pub(super) const REMOVED_WAL: &str = "removed-wal";

/// How long the stopped node's last tasks may take to release the data directory.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes the next start reset the data directory.
pub(crate) fn schedule(config: &Config) -> Result<(), Error> {
    files::create_dir(&config.data_dir.join(PENDING))
}

/// Executes a scheduled reset.
pub(super) async fn finish(config: &Config) -> Result<(), Error> {
    if config.data_dir.join(PENDING).exists() {
        let _lock = lock(config).await?;
        run(config)?;
    }
    Ok(())
}

/// Resets the data directory, whose lock the caller holds.
pub(super) fn run(config: &Config) -> Result<(), Error> {
    let layout = Layout(&config.data_dir);
    let pending = layout.0.join(PENDING);
    let removed = layout.0.join(REMOVED);
    schedule(config)?;
    files::remove(&removed)?;
    if let Some(wal_dir) = config.wal_dir.clone().map(effective_wal_dir).filter(|dir| *dir != layout.0.join(WAL)) {
        // It may be on another file system, so it gets its own subdirectory.
        move_segments(&wal_dir)?;
    }
    for name in layout.data_entries()?.iter().map(String::as_str).chain(["member", IDENTITY]) {
        if layout.0.join(name).exists() {
            files::move_entry(name, layout.0, &pending)?;
        }
    }
    files::rename(&pending, &removed)?;
    tracing::warn!(
        dir = %removed.display(),
        "this member was removed and rejoins under a new identity; delete its old data when no longer needed"
    );
    Ok(())
}

/// Whether the directory has the data of an earlier identity.
pub(super) fn has_happened(data_dir: &Path) -> bool {
    data_dir.join(REMOVED).join(IDENTITY).exists()
}

pub(super) async fn lock(config: &Config) -> Result<impl Sized + use<>, Error> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match quorate_node::claim(config, &OsEnv::new()) {
            Err(_) if Instant::now() < deadline => {}
            lock => return lock,
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn move_segments(wal_dir: &Path) -> Result<(), Error> {
    let pending = wal_dir.join("removed-wal.tmp");
    let removed = wal_dir.join(REMOVED_WAL);
    for name in files::names(wal_dir)?.iter().filter(|name| name.ends_with(".wal")) {
        files::move_entry(name, wal_dir, &pending)?;
    }
    if pending.exists() {
        files::remove(&removed)?;
        files::rename(&pending, &removed)?;
    }
    Ok(())
}
