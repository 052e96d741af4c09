//! [`Archive`]: the timelines that an archive holds, from which a restore chooses.

use super::choice;
use super::keyspaces::Keyspaces;
use super::plan::Plan;
use super::replay::Replayer;
use super::summary::Timeline;
use super::target::Target;
use crate::catalog::{self, Catalog};
use crate::error::{BackupError, Result};
use crate::format::{Base, Name, Retired};
use crate::{BackupUrl, Location, record};
use quorate_crypto::Keyring;
use quorate_node::Config;
use quorate_node::archive::BaseInstall;
use quorate_node::env::{Env, OsEnv};
use std::sync::Arc;

/// The listing of an archive at one moment.
pub struct Archive {
    pub(super) location: Location,
    /// Oldest first, and never empty.
    pub(super) catalogs: Vec<Catalog>,
    /// The named keyspaces of each of those timelines.
    pub(super) keyspaces: Vec<Arc<Keyspaces>>,
}

impl Archive {
    /// Lists the archive. With `timeline`, only the timelines whose id starts with that text.
    ///
    /// # Errors
    /// The store fails, or holds no such timeline.
    pub async fn open(url: &BackupUrl, timeline: Option<&str>) -> Result<Self> {
        Self::open_at(Location::open(url)?, timeline).await
    }

    /// As [`Archive::open`], with a store that is already open.
    #[doc(hidden)]
    pub async fn open_at(location: Location, timeline: Option<&str>) -> Result<Self> {
        let url = location.url().clone();
        let mut catalogs = Vec::new();
        for id in catalog::timelines(&location).await? {
            if id.to_string().starts_with(timeline.unwrap_or_default()) {
                // First, because the other objects are uploaded before any segment.
                let mut catalog = Catalog::load(&location, id).await?;
                record::load(&location, &mut catalog).await?;
                catalog.is_retired = catalog::is_retired(&location, id, catalog.heads.last().copied()).await?;
                catalogs.push(catalog);
            }
        }
        catalog::inherit_members(&mut catalogs);
        catalogs.retain(|catalog| catalog.end_index() > 0 || !catalog.bases.is_empty());
        catalogs.sort_by_key(|catalog| catalog.home.timeline().created_ms());
        let mut keyspaces = Vec::new();
        for catalog in &catalogs {
            keyspaces.push(Arc::new(Keyspaces::load(&location, catalog).await?));
        }
        location.forget_vanished();
        match timeline {
            _ if !catalogs.is_empty() => Ok(Self { location, catalogs, keyspaces }),
            None => Err(BackupError::Target(format!(
                "{url} holds no backup; give the URL that the members have as --backup-url"
            ))),
            Some(id) => Err(BackupError::Target(format!("{url} has no timeline {id}; see `quorate backup list`"))),
        }
    }

    /// The URL.
    pub fn url(&self) -> &BackupUrl {
        self.location.url()
    }

    /// The timelines, oldest first, and their restorable windows, according to the objects' names and tables.
    pub fn timelines(&self) -> Vec<Timeline> {
        let summarize = |(catalog, keyspaces): (&Catalog, &Arc<Keyspaces>)| {
            let mut timeline = Timeline::new(catalog);
            timeline.keyspaces = keyspaces.summaries();
            timeline.bytes += timeline.keyspaces.iter().map(|keyspace| keyspace.bytes).sum::<u64>();
            timeline.problems.extend(keyspaces.problems.iter().cloned());
            timeline
        };
        self.catalogs.iter().zip(&self.keyspaces).map(summarize).collect()
    }

    /// Sets aside the timeline that the archive was opened with, and returns its ID. Restores then use it only when it
    /// is named, and health checks no longer warn about it. Nothing is deleted, and the effect ends if a cluster writes
    /// to the timeline again.
    ///
    /// # Errors
    /// The store fails, or the archive was opened with more than one timeline.
    pub async fn retire(self) -> Result<String> {
        let [catalog] = &self.catalogs[..] else {
            let timelines = choice::describe_timelines(&self.catalogs);
            return Err(BackupError::Target(format!("choose one timeline to retire with --timeline:{timelines}")));
        };
        let timeline = catalog.home.timeline();
        self.location.put(&Retired::at(catalog.heads.last().copied()).path(timeline), bytes::Bytes::new()).await?;
        Ok(timeline.to_string())
    }

    /// Whether a restore or a verification has found that an object was deleted since the listing, as retention does.
    /// It may succeed once the archive is opened again.
    pub fn is_outdated(&self) -> bool {
        self.location.has_vanished()
    }

    /// Finds the objects that restore `target`.
    ///
    /// # Errors
    /// [`BackupError::Target`] if no window holds it, or several timelines could be meant.
    pub fn plan(&self, target: Target) -> Result<Plan> {
        Plan::new(&self.location, &self.catalogs, &self.keyspaces, target)
    }

    /// Replays every window of every keyspace in a temporary directory, which needs as much space as the largest.
    /// Checks every hash, and compares the replayed state with each later base. Calls `progress` with the completed and
    /// total bytes.
    ///
    /// # Errors
    /// An object is missing or corrupt, a key is missing, or the store or the disk fails.
    pub async fn verify(&self, keyring: Option<&Keyring>, mut progress: impl FnMut(u64, u64) + Send) -> Result<()> {
        let mut histories = Vec::new();
        let end = |catalog: &Catalog| Timeline::new(catalog).windows.last().map(|window| window.end.time);
        let latest_end = self.catalogs.iter().filter_map(end).max();
        for (catalog, keyspaces) in self.catalogs.iter().zip(&self.keyspaces) {
            check_complete(catalog)?;
            histories.push((None, catalog));
            if let Some(problem) = keyspaces.problems.first() {
                return Err(BackupError::Missing(problem.clone()));
            }
            for position in 0..keyspaces.versions.len() {
                keyspaces.settings(&self.location, keyring, position).await?;
            }
            for known in keyspaces.known.values() {
                let name = known.listed.name.as_str();
                // A keyspace that had no leader when its timeline ended will never get a base there.
                let has_ended = end(catalog) < latest_end;
                let checked = if has_ended { Keyspaces::check_objects(known) } else { keyspaces.check_complete(known) };
                checked.map_err(|error| error.in_keyspace(name))?;
                histories.extend(known.tracks.iter().map(|track| (Some(name), track)));
            }
        }
        let mut replayers = Vec::new();
        for (name, catalog) in histories {
            let spans = catalog.spans().into_iter();
            replayers.extend(spans.map(|span| (name, Replayer::verifying(&self.location, catalog, span))));
        }
        let mut done = 0;
        let total = replayers.iter().map(|(_, replayer)| replayer.bytes()).sum();
        let env: Arc<dyn Env> = Arc::new(OsEnv::new());
        for (name, replayer) in replayers {
            let scratch = tempfile::Builder::new().prefix("quorate-verify-").tempdir();
            let scratch = scratch.map_err(|error| BackupError::io(&std::env::temp_dir(), error))?;
            let config = Config { data_dir: scratch.path().join("data"), ..Config::default() };
            let _lock = quorate_node::claim(&config, env.as_ref())?;
            let begin = |header: &[u8]| BaseInstall::new(&config, keyring, env.clone(), header);
            let replayed = replayer.run(begin, keyring, &mut |bytes| progress(done + bytes, total)).await;
            replayed.map_err(|error| name.into_iter().fold(error, BackupError::in_keyspace))?;
            done += replayer.bytes();
        }
        Ok(())
    }
}

fn check_complete(catalog: &Catalog) -> Result<()> {
    if let Some(missing) = catalog.missing().into_iter().next() {
        return Err(BackupError::Missing(missing));
    }
    if catalog.bases.is_empty() {
        let directory = catalog.home.prefix::<Base>();
        return Err(BackupError::Missing(format!("{directory}: the base is missing, or is still uploading")));
    }
    Ok(())
}
