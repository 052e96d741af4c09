//! Runs the continuous backup of the whole cluster, and restores it once the clients have stopped.
//!
//! The latest point must have every write of every keyspace that the backup covers. An earlier time must have the
//! writes that were acknowledged by then and none that was sent later, unless the restore says that a keyspace ends
//! early.

use super::restore::LoneMachine;
use super::{Deferred, World, probe_value};
use crate::bucket::Bucket;
use crate::determinism::WALL_START_SECONDS;
use crate::history::{Op, Outcome};
use crate::machine::paused_runtime;
use crate::oracle::Rule;
use crate::plan::{Encryption, StoreOutage};
use crate::random::Random;
use quorate_backup::{Archive, BackupOptions, KeyspaceOutcome, RestoredCluster, Target, Timeline, Window};
use quorate_node::DEFAULT_KEYSPACE;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How long the backup may need to catch up. A failed base is retried after up to a minute by then.
const CATCH_UP_MAX: Duration = Duration::from_secs(90);

const LISTING_INTERVAL: Duration = Duration::from_secs(3);

/// How a compressed object starts unless it is encrypted. Compression alone would hide its values from a search.
const COMPRESSED_OBJECT: &str = "QUORATE-BACKUP\n\x02";

/// Machines read their clocks up to a tick apart.
const CLOCK_SKEW: Duration = Duration::from_millis(10);

impl World {
    pub(super) fn enable_backup(&mut self) {
        let Some(backup) = self.plan.backup else { return };
        let bucket = Bucket::new(Random::new(self.plan.seed).fork("bucket"));
        for machine in &mut self.machines {
            let location = bucket.connect(machine.index);
            let mut options = BackupOptions::new(location.url().clone());
            options.base_interval = backup.base_interval;
            options.retention = backup.retention;
            machine.options.archive_log_bytes = backup.log_bytes;
            machine.backup = Some((location, options));
        }
        self.bucket = Some(bucket);
    }

    pub(super) fn begin_store_outage(&mut self, only: Option<usize>, kind: StoreOutage, length: Duration) {
        let Some(bucket) = &self.bucket else { return };
        let affected = (0..self.machines.len()).filter(|machine| only.is_none_or(|only| only == *machine));
        affected.for_each(|machine| bucket.begin_outage(machine, kind));
        self.deferred.push((self.now + length, Deferred::RestoreStore));
    }

    /// Checks that the archive never lacks an object. A later base would hide that from the restores at the end.
    pub(super) fn monitor_backup(&mut self) {
        let Some(bucket) = self.bucket.as_ref().filter(|_| self.next_listing <= self.now) else { return };
        self.next_listing = self.now + LISTING_INTERVAL;
        // The archive is empty at first.
        let Ok(archive) = paused_runtime().block_on(Archive::open_at(bucket.copy(), None)) else { return };
        let timelines = archive.timelines();
        let of_keyspaces = timelines.iter().flat_map(|timeline| &timeline.keyspaces).flat_map(|it| &it.problems);
        let mut problems = timelines.iter().flat_map(|timeline| &timeline.problems).chain(of_keyspaces);
        if let Some(problem) = problems.find(|problem| !problem.ends_with("or is still uploading")) {
            self.next_listing = Duration::MAX;
            self.violation(Rule::Backup, format!("the archive is damaged: {problem}"));
        }
    }

    /// Leaves what it has restored with each tenant, to be compared with the ledger.
    pub(super) fn restore_backup(&mut self) {
        let Some(bucket) = self.bucket.clone().filter(|_| self.violations.is_empty()) else { return };
        if self.plan.encryption == Encryption::AtRestart {
            self.restart_members_without_key();
        }
        if let Err(text) = self.restore_from(&bucket) {
            self.violation(Rule::Backup, text);
        }
        let mut values =
            self.tenants.iter().map(|tenant| probe_value(tenant.keyspace)).chain([COMPRESSED_OBJECT.to_owned()]);
        if self.plan.encryption == Encryption::FromStart
            && let Some(object) = values.find_map(|value| bucket.find_text(&value))
        {
            self.violation(Rule::Backup, format!("{object} holds plaintext"));
        }
    }

    fn restore_from(&mut self, bucket: &Bucket) -> Result<(), String> {
        let end = self.now + CATCH_UP_MAX;
        let archive = loop {
            match self.open_if_complete(bucket) {
                Ok(archive) => break archive,
                Err(text) if self.now > end => return Err(format!("the backup does not catch up: {text}")),
                Err(_) => self.run_for(Duration::from_secs(1)),
            }
        };
        self.restore_point(&archive, Target::Latest)?;
        let windows: Vec<Window> = archive.timelines().into_iter().flat_map(|timeline| timeline.windows).collect();
        let Window { start, end, .. } = *self.random.pick(&windows);
        // What a time means after a clock has jumped is not defined.
        if self.machines.iter().all(|machine| machine.has_true_wall_clock()) {
            let length = end.time.duration_since(start.time).unwrap_or_default();
            let time = start.time + self.random.millis(0, length.as_millis() as u64);
            self.restore_point(&archive, Target::Time(time))?;
        }
        Ok(())
    }

    /// The current revision of each keyspace that the backup covers.
    fn covered_revisions(&self) -> Vec<(&'static str, i64)> {
        let revision = |keyspace: &'static str| {
            let replicas = self.handles.iter().filter_map(|handle| handle.replica(keyspace));
            let covered = replicas.filter(|replica| replica.keyspace_settings().zones.is_none());
            Some((keyspace, covered.map(|replica| replica.local().header().revision.get()).max()?))
        };
        self.tenants.iter().filter_map(|tenant| revision(tenant.keyspace)).collect()
    }

    /// Opens a copy of the archive, if its listing shows every write and no problem.
    fn open_if_complete(&self, bucket: &Bucket) -> Result<Archive, String> {
        let archive = paused_runtime().block_on(Archive::open_at(bucket.copy(), None));
        let archive = archive.map_err(|error| error.to_string())?;
        let chosen = archive.plan(Target::Latest).map_err(|error| error.to_string())?.timeline();
        let timeline = archive.timelines().into_iter().find(|timeline| timeline.id == chosen);
        let timeline = timeline.ok_or(format!("timeline {chosen} is not listed"))?;
        for (keyspace, revision) in self.covered_revisions() {
            let (windows, problems) = listing(&timeline, keyspace);
            if !problems.is_empty() || windows.last().is_none_or(|window| window.end.revision.get() != revision) {
                let windows: Vec<_> = windows.iter().map(Window::to_string).collect();
                return Err(format!("{keyspace} is at revision {revision}, and has {problems:?} and {windows:?}"));
            }
        }
        Ok(archive)
    }

    fn restore_point(&mut self, archive: &Archive, target: Target) -> Result<(), String> {
        self.log(format!("restoring {target}"));
        let mut plan = archive.plan(target).map_err(|error| error.to_string())?;
        // Which keyspaces may be missing is checked below.
        plan.skip_keyspace("*").map_err(|error| error.to_string())?;
        let mut lone = LoneMachine::new(&self.plan);
        lone.machine.options.encryption.clone_from(&self.machines[0].options.encryption);
        let cluster = lone.machine.restore_cluster(&plan).map_err(|text| format!("cannot restore {target}: {text}"))?;
        let covered = self.covered_revisions();
        for index in 0..self.tenants.len() {
            let keyspace = self.tenants[index].keyspace;
            let latest = covered.iter().find(|(name, _)| *name == keyspace).map(|(_, revision)| *revision);
            let Some((revision, is_complete)) = reached(&cluster, keyspace) else {
                if target == Target::Latest && latest.is_some() {
                    return Err(format!("{keyspace} is not restored: {:?}", cluster.keyspaces.get(keyspace)));
                }
                continue;
            };
            let allowed = match (target, latest) {
                (Target::Time(time), _) => self.revisions_at(index, time),
                (_, Some(latest)) => latest..=latest,
                (_, None) => return Err(format!("{keyspace} is restored, although it is limited to some zones")),
            };
            let may_lack_writes = !is_complete && target != Target::Latest;
            if revision > *allowed.end() || revision < *allowed.start() && !may_lack_writes {
                return Err(format!("{target} restores {keyspace} to revision {revision}, expected {allowed:?}"));
            }
            self.tenants[index].restored.push(lone.read(format!("the backup of {target}"), keyspace, revision)?);
        }
        Ok(())
    }

    /// The revisions that a tenant may have had at `time`, according to its clients' puts.
    fn revisions_at(&self, tenant: usize, time: SystemTime) -> RangeInclusive<i64> {
        let at = time.duration_since(UNIX_EPOCH + Duration::from_secs(WALL_START_SECONDS)).unwrap_or_default();
        let mut lowest = 0;
        let mut highest = i64::MAX;
        for entry in &self.tenants[tenant].history.lock().entries {
            let (Op::Put { .. }, Outcome::Done { revision, .. }) = (&entry.op, &entry.outcome) else { continue };
            if entry.end + CLOCK_SKEW < at {
                lowest = lowest.max(*revision);
            } else if entry.start > at + CLOCK_SKEW {
                highest = highest.min(revision - 1);
            }
        }
        lowest..=highest
    }
}

/// The windows and the problems of one keyspace.
pub(crate) fn listing<'a>(timeline: &'a Timeline, keyspace: &str) -> (&'a [Window], &'a [String]) {
    if keyspace == DEFAULT_KEYSPACE {
        return (&timeline.windows, &timeline.problems);
    }
    let listed = timeline.keyspaces.iter().find(|listed| listed.name == keyspace);
    listed.map_or((&[], &[]), |listed| (&listed.windows, &listed.problems))
}

/// The revision to which a keyspace was restored, and whether the restore claims that this is the target.
fn reached(cluster: &RestoredCluster, keyspace: &str) -> Option<(i64, bool)> {
    match cluster.keyspaces.get(keyspace) {
        Some(KeyspaceOutcome::Restored { revision, ends_early, .. }) => Some((revision.get(), ends_early.is_none())),
        _ => (keyspace == DEFAULT_KEYSPACE).then_some((cluster.member.revision.get(), true)),
    }
}
