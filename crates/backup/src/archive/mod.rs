//! Reads an archive: lists its timelines, verifies them, and restores a point.

mod objects;
mod plan;
mod replay;
mod snapshot;
mod summary;

pub use plan::{Plan, Target};
pub use snapshot::PointSnapshot;
pub use summary::{Point, Timeline, Window};

use crate::catalog::{self, Catalog};
use crate::error::{BackupError, Result};
use crate::format::{Base, Name};
use crate::{BackupUrl, Location};
use quorate_crypto::Keyring;
use quorate_node::Config;
use quorate_node::env::{Env, OsEnv};
use replay::Replayer;
use std::sync::Arc;

/// The listing of an archive at one moment.
pub struct Archive {
    location: Location,
    /// Never empty.
    catalogs: Vec<Catalog>,
}

impl Archive {
    /// Lists the archive. With `timeline`, only the timelines whose id starts with that text.
    ///
    /// # Errors
    /// The store fails, or holds no such timeline.
    pub async fn open(url: &BackupUrl, timeline: Option<&str>) -> Result<Self> {
        let location = Location::open(url)?;
        let mut catalogs = Vec::new();
        for id in catalog::timelines(&location).await? {
            if id.to_string().starts_with(timeline.unwrap_or_default()) {
                catalogs.push(Catalog::load(&location, id).await?);
            }
        }
        catalogs.retain(|catalog| catalog.end_index() > 0 || !catalog.bases.is_empty());
        match timeline {
            _ if !catalogs.is_empty() => Ok(Self { location, catalogs }),
            None => Err(BackupError::Target(format!("{url} holds no backup"))),
            Some(id) => Err(BackupError::Target(format!("{url} has no timeline {id}; see `quorate backup list`"))),
        }
    }

    /// The timelines and their restorable windows, according to the objects' names.
    pub fn timelines(&self) -> Vec<Timeline> {
        self.catalogs.iter().map(Timeline::new).collect()
    }

    /// Finds the objects that restore `target`.
    ///
    /// # Errors
    /// [`BackupError::Target`] if no window holds it, or windows of several timelines do.
    pub fn plan(&self, target: Target) -> Result<Plan> {
        Plan::new(&self.location, &self.catalogs, target)
    }

    /// Replays every window in a temporary directory, which needs as much space as the data. Checks every hash, and
    /// compares the replayed state with each later base. Calls `progress` with the completed and total bytes.
    ///
    /// # Errors
    /// An object is missing or corrupt, a key is missing, or the store or the disk fails.
    pub async fn verify(&self, keyring: Option<&Keyring>, mut progress: impl FnMut(u64, u64) + Send) -> Result<()> {
        let mut replayers = Vec::new();
        for catalog in &self.catalogs {
            if let Some(missing) = catalog.missing().into_iter().next() {
                return Err(BackupError::Missing(missing));
            }
            if catalog.bases.is_empty() {
                let directory = Base::directory(catalog.timeline);
                return Err(BackupError::Missing(format!("{directory}: the base is missing, or is still uploading")));
            }
            let spans = catalog.spans().into_iter();
            replayers.extend(spans.map(|span| Replayer::new(&self.location, catalog.timeline, span, Target::Latest)));
        }
        let (mut done, total) = (0, replayers.iter().map(Replayer::bytes).sum());
        let env: Arc<dyn Env> = Arc::new(OsEnv::new());
        for replayer in replayers {
            let scratch = tempfile::Builder::new().prefix("quorate-verify-").tempdir();
            let scratch = scratch.map_err(|error| BackupError::io(&std::env::temp_dir(), error))?;
            let config = Config { data_dir: scratch.path().join("data"), ..Config::default() };
            let _lock = quorate_node::claim(&config, env.as_ref())?;
            replayer.run(&config, keyring, keyring, &env, &mut |bytes| progress(done + bytes, total)).await?;
            done += replayer.bytes();
        }
        Ok(())
    }
}
