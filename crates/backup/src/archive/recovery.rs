//! Describes the end of one history to `quorate recover`, and replays its keyspaces.

use super::choice::{choose, describe_timelines};
use super::cluster::not_covered;
use super::listing::Archive;
use super::replay::Replayer;
use super::selection::{Choice, Selected, choose_from_earlier, select, was_deleted_earlier};
use super::target::Target;
use crate::catalog::{Catalog, Span, branch};
use crate::error::{BackupError, Result};
use crate::format::{Name, Retired};
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_core::{ClusterId, GroupId, Term};
use quorate_crypto::Keyring;
use quorate_node::DEFAULT_KEYSPACE;
use quorate_node::archive::{
    ArchiveError, ArchivedHistory, ArchivedKeyspace, ArchivedLog, BeginBase, EntryObserver, Replay,
};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

/// A read fails once the store has sent nothing for this long.
const STALL_SECONDS: u32 = 15;

impl Archive {
    pub(super) fn position(&self, timeline: &str) -> Result<usize> {
        let position = self.catalogs.iter().position(|catalog| catalog.home.timeline().to_string() == timeline);
        position.ok_or_else(|| BackupError::Target(format!("{} has no data in timeline {timeline}", self.url())))
    }

    /// The positions of a timeline and of its predecessors, newest first.
    pub(super) fn chain(&self, last: usize) -> Vec<usize> {
        let earlier =
            (0..self.catalogs.len()).rev().filter(|other| self.catalogs[last].succeeds(&self.catalogs[*other]));
        [last].into_iter().chain(earlier).collect()
    }

    /// Forgets the timelines of the cluster with these data directories, and chooses among the others.
    pub(crate) fn choose_earlier(
        &mut self,
        cluster: ClusterId,
        members: &BTreeSet<u64>,
        prefix: &str,
    ) -> Result<String> {
        let all = std::mem::take(&mut self.catalogs).into_iter().zip(std::mem::take(&mut self.keyspaces));
        (self.catalogs, self.keyspaces) = all
            .filter(|(catalog, _)| catalog.home.timeline().cluster != cluster || catalog.members.is_disjoint(members))
            .unzip();
        if self.catalogs.is_empty() {
            return Err(BackupError::Target(format!(
                "{} holds no earlier cluster; to recover this one, leave out --from",
                self.url()
            )));
        }
        let id = |catalog: &Catalog| catalog.home.timeline().to_string();
        let named: Vec<_> = self.catalogs.iter().filter(|catalog| id(catalog).starts_with(prefix)).collect();
        let chosen = match named[..] {
            _ if prefix.is_empty() => choose(&self.catalogs, Target::Latest).ok().map(|(catalog, _)| catalog),
            [only] if !only.bases.is_empty() => Some(only),
            _ => None,
        };
        if let Some(catalog) = chosen {
            self.keyspaces[self.position(&id(catalog))?].check_catalog().map_err(|error| {
                BackupError::Missing(format!("{error}; `quorate backup restore --skip-keyspace '*'` restores the rest"))
            })?;
        }
        chosen.map(id).ok_or_else(|| {
            let timelines = describe_timelines(&self.catalogs);
            BackupError::Target(format!("choose one of the backup's timelines with --keep TIMELINE:{timelines}"))
        })
    }

    /// As [`Self::history`], for a member that believes `timeline` to be its cluster's latest.
    pub(crate) async fn own_history(&self, timeline: &str, keyring: Option<&Keyring>) -> Result<ArchivedHistory> {
        let mut history = self.history(timeline, keyring).await?;
        let own = &self.catalogs[self.position(timeline)?];
        for other in self.catalogs.iter().filter(|other| other.home != own.home && own.is_of_same_cluster(other)) {
            if other.is_retired || own.succeeds(other) {
                continue;
            }
            let id = other.home.timeline();
            history.warnings.push(format!(
                "timeline {id} of the backup has another history of this cluster, which the recovery does not read; \
                 compare them with `quorate backup list`, and get any writes that only it has with `quorate keyspace \
                 restore --timeline {id}`"
            ));
            // A leader found a copy's writes in this timeline, and went on in the other one.
            if branch(other.origin) != branch(own.origin) && id > own.home.timeline() {
                history.keyspaces.clear();
                history.existing.clear();
                history.deleted.clear();
                history
                    .warnings
                    .push(format!("timeline {timeline} is left out too, because a copy may have written its end"));
            }
        }
        Ok(history)
    }

    pub(crate) async fn history(&self, timeline: &str, keyring: Option<&Keyring>) -> Result<ArchivedHistory> {
        let chain = self.chain(self.position(timeline)?);
        let last = &self.catalogs[chain[0]];
        let mut history = ArchivedHistory::default();
        timeline.clone_into(&mut history.timeline);
        history.is_retired = last.is_retired;
        let newest = chain.iter().find_map(|at| Some((&self.catalogs[*at], self.catalogs[*at].spans().pop()?)));
        if newest.as_ref().is_none_or(|(_, span)| span.end_index < last.end_index()) {
            let problem = "the end of its backup cannot be restored; see `quorate backup list`";
            history.problems.insert(DEFAULT_KEYSPACE.into(), problem.into());
        }
        if let Some((catalog, span)) = newest {
            let revision = span.end_revision;
            let log = self.log(catalog, span, Target::Latest, keyring);
            history.keyspaces.push(ArchivedKeyspace::new(
                catalog.home.timeline().to_string(),
                GroupId::DEFAULT,
                DEFAULT_KEYSPACE.into(),
                Bytes::new(),
                revision,
                log,
            ));
        }
        self.add_named(&chain, keyring, &mut history).await?;
        for (catalog, keyspaces) in self.catalogs.iter().zip(&self.keyspaces) {
            let named = keyspaces
                .known
                .values()
                .flat_map(|known| known.tracks.iter().map(|track| (known.listed.name.as_str(), track)));
            for (name, track) in named.chain([(DEFAULT_KEYSPACE, catalog)]) {
                let of_bases = track.bases.iter().map(|(base, _)| base.revision);
                let revisions = track.segments.iter().map(|(segment, _)| segment.revision).chain(of_bases);
                let highest = history.highest_revisions.entry(name.to_owned()).or_default();
                *highest = revisions.fold(*highest, Ord::max);
            }
        }
        Ok(history)
    }

    async fn add_named(&self, chain: &[usize], keyring: Option<&Keyring>, history: &mut ArchivedHistory) -> Result<()> {
        history.warnings.clone_from(&self.keyspaces[chain[0]].problems);
        // A timeline that has only just begun has no catalog yet.
        let listed: Vec<_> = chain
            .iter()
            .map(|at| self.keyspaces[*at].clone())
            .skip_while(|keyspaces| keyspaces.versions.is_empty())
            .collect();
        let Some((keyspaces, earlier)) = listed.split_first() else { return Ok(()) };
        let mut versions = BTreeMap::new();
        for (name, Selected { known, version, choice }) in select(keyspaces, Target::Latest) {
            if let Entry::Vacant(entry) = versions.entry(version) {
                entry.insert(keyspaces.settings(&self.location, keyring, version).await?);
            }
            let settings = versions[&version].get(&known.listed.id).cloned().unwrap_or_default();
            let is_deleted = match choice {
                Choice::Absent(_) => true,
                Choice::NotArchived | Choice::NotCovered => was_deleted_earlier(earlier, known),
                Choice::Restore { .. } | Choice::Damaged(_) => false,
            };
            let ids = if is_deleted { &mut history.deleted } else { &mut history.existing };
            ids.insert(name.to_owned(), known.listed.id);
            let choice = match choice {
                Choice::NotArchived => choose_from_earlier(earlier, known, Target::Latest),
                choice => choice,
            };
            let problem = match choice {
                Choice::Restore { track, span, ends_early } => {
                    let revision = span.end_revision;
                    let log = self.log(track, span, Target::Latest, keyring);
                    history.keyspaces.push(ArchivedKeyspace::new(
                        track.home.timeline().to_string(),
                        known.listed.id,
                        name.into(),
                        settings,
                        revision,
                        log,
                    ));
                    ends_early.map(|end| format!("it was last backed up at {}", end.rfc3339()))
                }
                Choice::Absent(_) => None,
                Choice::Damaged(missing) => Some(format!("its backup is damaged: {missing}")),
                Choice::NotArchived => Some("the backup has no base of it".into()),
                Choice::NotCovered => Some(not_covered(name, &settings)),
            };
            history.problems.extend(problem.map(|problem| (name.to_owned(), problem)));
        }
        Ok(())
    }

    pub(super) fn log(
        &self,
        catalog: &Catalog,
        span: Span,
        target: Target,
        keyring: Option<&Keyring>,
    ) -> Box<dyn ArchivedLog> {
        let replayer = Replayer::restoring(&self.location, catalog, span, target);
        Box::new(Log {
            total_bytes: replayer.bytes(),
            done_bytes: AtomicU64::new(0),
            replayer,
            keyring: keyring.cloned(),
        })
    }

    /// Retires the predecessors first, so that a retired `timeline` shows that nothing is left to do.
    pub(crate) async fn retire_with_predecessors(&self, timeline: &str) -> Result<()> {
        for position in self.chain(self.position(timeline)?).into_iter().rev() {
            let catalog = &self.catalogs[position];
            let name = Retired::at(catalog.heads.last().copied()).path(catalog.home.timeline());
            self.location.put(&name, Bytes::new()).await?;
        }
        Ok(())
    }
}

struct Log {
    replayer: Replayer,
    done_bytes: AtomicU64,
    total_bytes: u64,
    keyring: Option<Keyring>,
}

impl Log {
    /// Counts seconds instead of reading the clock, because the time in which `read` blocks on the disk is no stall.
    async fn unless_stalled<T>(
        &self,
        idle_seconds: &AtomicU32,
        read: impl Future<Output = Result<T>>,
    ) -> std::result::Result<T, ArchiveError> {
        let stalled = async {
            while idle_seconds.fetch_add(1, Ordering::Relaxed) < STALL_SECONDS {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            biased;
            outcome = read => Ok(outcome?),
            () = stalled => Err(format!("{} has stopped responding", self.replayer.location().url()).into()),
        }
    }
}

impl ArchivedLog for Log {
    fn end(&self) -> BoxFuture<'_, std::result::Result<(Option<Term>, u64), ArchiveError>> {
        Box::pin(async move {
            let idle_seconds = AtomicU32::new(0);
            let mut progress = |_: u64| idle_seconds.store(0, Ordering::Relaxed);
            self.unless_stalled(&idle_seconds, self.replayer.end(self.keyring.as_ref(), &mut progress)).await
        })
    }

    fn progress(&self) -> (u64, u64) {
        (self.done_bytes.load(Ordering::Relaxed), self.total_bytes)
    }

    fn replay<'a>(
        &'a self,
        mut begin: Box<BeginBase<'a>>,
        mut observe: Box<EntryObserver<'a>>,
    ) -> BoxFuture<'a, std::result::Result<Replay, ArchiveError>> {
        Box::pin(async move {
            let idle_seconds = AtomicU32::new(0);
            let mut progress = |bytes: u64| {
                idle_seconds.store(0, Ordering::Relaxed);
                self.done_bytes.store(bytes, Ordering::Relaxed);
            };
            let run = self.replayer.run_observed(&mut *observe, &mut *begin, self.keyring.as_ref(), &mut progress);
            Ok(self.unless_stalled(&idle_seconds, run).await?.replay)
        })
    }
}
