//! Restores a whole cluster: the default keyspace, and then every named keyspace that existed at the same moment.

use super::keyspaces::{Keyspaces, Known};
use super::plan::{Plan, last_point_before_wrong_clock, trim};
use super::replay::{Replayed, Replayer};
use super::selection::{Choice, Selected, choose_from_earlier, select};
use super::summary::{Point, system_time};
use super::target::Target;
use crate::error::{BackupError, Result};
use crate::format::Cause;
use bytes::Bytes;
use quorate_core::Revision;
use quorate_crypto::Keyring;
use quorate_node::archive::{BaseInstall, ClusterReplay, decode_settings, keyspaces_in_base};
use quorate_node::env::Env;
use quorate_node::{Config, RestorePurpose, Restored};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

/// In place of a name, stands for the keyspaces that the archive lacks.
const ALL_MISSING: &str = "*";

/// The result of [`Plan::restore_cluster`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RestoredCluster {
    /// The new member and its default keyspace.
    pub member: Restored,
    /// As [declared](Plan::declare), or else as the members' addresses show.
    pub purpose: RestorePurpose,
    /// The revision that the default keyspace reached, before the bump.
    pub replayed_revision: Revision,
    /// Every named keyspace that the timeline knows, by name.
    pub keyspaces: BTreeMap<String, KeyspaceOutcome>,
    /// Damage in the archive that may hide a keyspace, or the newest writes of one.
    pub problems: Vec<String>,
    /// Describes the corrupt bases in whose place an older base and the log were replayed. Nothing is missing.
    pub damaged_bases: Vec<String>,
}

/// What a restore did about one named keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyspaceOutcome {
    /// It is in the new cluster.
    #[non_exhaustive]
    Restored {
        /// The revision that was reached, before the bump.
        revision: Revision,
        /// Where its backup ends, if that is before the target, so that later writes may be missing.
        ends_early: Option<Point>,
        /// How many more replicas it wants than the new cluster has members.
        replicas_missing: usize,
    },
    /// It did not exist at the target, for this reason.
    Absent(String),
    /// It existed but was [skipped](Plan::skip_keyspace), for this reason.
    LeftOut(String),
}

impl Plan {
    /// Leaves a named keyspace out of the restore, which otherwise fails if that keyspace's backup is missing or damaged.
    /// `*` stands for all that the archive lacks, including those whose names were lost with its catalog.
    ///
    /// # Errors
    /// [`BackupError::Target`] if the timeline has no such keyspace.
    pub fn skip_keyspace(&mut self, name: &str) -> Result<()> {
        let timelines = self.keyspaces.iter().chain(&self.earlier);
        let is_known = timelines.flat_map(|it| it.known.values()).any(|known| known.listed.name == name);
        // Without a catalog, only the base has the names.
        if name != ALL_MISSING && !is_known && self.has_catalog_at(self.replayer.target()) {
            let timeline = self.timeline();
            let message = format!("timeline {timeline} has no named keyspace {name:?}; see `quorate backup list`");
            return Err(BackupError::Target(message));
        }
        self.skipped.push(name.to_owned());
        Ok(())
    }

    /// Says what the restored cluster is to the original, whatever its members' addresses are.
    pub fn declare(&mut self, purpose: RestorePurpose) {
        self.declared = Some(purpose);
    }

    /// As [`Plan::restore`], and says what became of each named keyspace. With [`Target::Revision`], which is a
    /// revision of the default keyspace, they return to the last moment at which it had that revision.
    ///
    /// # Errors
    /// As [`Plan::restore`].
    pub async fn restore_cluster(
        &self,
        config: &Config,
        keyring: Option<&Keyring>,
        revision_bump: u64,
        env: &Arc<dyn Env>,
        mut progress: impl FnMut(u64, u64) + Send,
    ) -> Result<RestoredCluster> {
        // This refuses before the replay, which may take long. Only that tells the time of a revision.
        let planned = match self.replayer.target() {
            target @ (Target::Latest | Target::Time(_)) => Some(self.plan_keyspaces(target, keyring).await?),
            Target::Revision(_) => None,
        };
        let mut done = self.replayer.bytes();
        let mut names_in_base = Vec::new();
        let begin = |header: &[u8]| {
            names_in_base = keyspaces_in_base(header)?;
            BaseInstall::new(config, keyring, env.clone(), header)
        };
        let Replayed { replay: mut default, stopped_ms, mut damaged_bases } =
            self.replayer.run(begin, keyring, &mut |bytes| progress(bytes, done)).await?;
        let target = match self.replayer.target() {
            Target::Revision(_) => stopped_ms.map_or(self.end, |at| Target::Time(system_time(at.saturating_sub(1)))),
            target @ (Target::Latest | Target::Time(_)) => target,
        };
        let replayed_revision = default.revision();
        let purpose = default.set_purpose(self.declared)?;
        let mut cluster = ClusterReplay::new(default, revision_bump)?;
        let (replays, mut keyspaces) = match planned {
            Some(planned) => planned,
            None => self.plan_keyspaces(target, keyring).await?,
        };
        // Format 1 has no catalog, so the base is the only sign that there were named keyspaces.
        if !self.has_catalog_at(target) {
            for name in names_in_base {
                let is_replayed = replays.iter().any(|replay| replay.name == name);
                if !is_replayed && matches!(keyspaces.get(&name), None | Some(KeyspaceOutcome::Absent(_))) {
                    let reason = "the archive has only the default keyspace at this point; restore it from a backup \
                                  of its own with `quorate keyspace restore`";
                    keyspaces.insert(name, KeyspaceOutcome::LeftOut(reason.into()));
                }
            }
            self.check_skipped(&keyspaces, target)?;
        }
        let total = done + replays.iter().map(|replay| replay.replayer.bytes()).sum::<u64>();
        for replay in replays {
            let outcome =
                replay.run(&mut cluster, &mut damaged_bases, keyring, &mut |bytes| progress(done + bytes, total)).await;
            keyspaces.insert(replay.name.clone(), outcome.map_err(|error| error.in_keyspace(&replay.name))?);
            done += replay.replayer.bytes();
        }
        let problems = self.keyspaces_at(target).map(|keyspaces| keyspaces.problems.clone()).unwrap_or_default();
        Ok(RestoredCluster {
            replayed_revision,
            purpose,
            member: cluster.finish(&self.timeline()).await?,
            keyspaces,
            problems,
            damaged_bases,
        })
    }

    fn keyspaces_at(&self, target: Target) -> Option<&Keyspaces> {
        Some(self.keyspaces.as_ref()?.current_at(&self.earlier, target))
    }

    fn has_catalog_at(&self, target: Target) -> bool {
        self.keyspaces_at(target).is_some_and(|keyspaces| keyspaces.version_at(target).is_some())
    }

    /// Fails unless the caller has agreed to do without every keyspace that is left out.
    fn check_skipped(&self, outcomes: &BTreeMap<String, KeyspaceOutcome>, target: Target) -> Result<()> {
        if self.skipped.iter().any(|name| name == ALL_MISSING) {
            return Ok(());
        }
        if let Some(problem) = self.keyspaces_at(target).and_then(|keyspaces| keyspaces.catalog_problem_at(target)) {
            let reasons = format!("keyspaces may be missing: {problem}");
            return Err(BackupError::Incomplete { reasons, skip: format!("'{ALL_MISSING}'") });
        }
        let mut names = Vec::new();
        let mut reasons = Vec::new();
        for (name, outcome) in outcomes.iter().filter(|(name, _)| !self.skipped.contains(name)) {
            if let KeyspaceOutcome::LeftOut(reason) = outcome {
                names.push(name.as_str());
                reasons.push(format!("keyspace {name} would be dropped: {reason}"));
            }
        }
        if names.is_empty() {
            return Ok(());
        }
        Err(BackupError::Incomplete { reasons: reasons.join("; "), skip: names.join(",") })
    }

    /// Returns the keyspaces to replay, and the outcome for the others. Fails if one is missing and not skipped.
    async fn plan_keyspaces(
        &self,
        target: Target,
        keyring: Option<&Keyring>,
    ) -> Result<(Vec<KeyspaceReplay>, BTreeMap<String, KeyspaceOutcome>)> {
        let mut replays = Vec::new();
        let mut outcomes = BTreeMap::new();
        let Some(keyspaces) = self.keyspaces_at(target) else { return Ok((replays, outcomes)) };
        let location = self.replayer.location();
        let mut versions = BTreeMap::new();
        for (name, Selected { known, version, choice }) in select(keyspaces, target) {
            let name = name.to_owned();
            if self.skipped.contains(&name) {
                outcomes.insert(name, KeyspaceOutcome::LeftOut("it was skipped on request".into()));
                continue;
            }
            if let Entry::Vacant(entry) = versions.entry(version)
                && !matches!(choice, Choice::Absent(_))
            {
                entry.insert(keyspaces.settings(location, keyring, version).await?);
            }
            let settings = versions.get(&version).and_then(|it| it.get(&known.listed.id)).cloned().unwrap_or_default();
            let choice = match choice {
                Choice::NotArchived => choose_from_earlier(&self.earlier, known, target),
                choice => choice,
            };
            let outcome = match choice {
                Choice::Restore { track, span, ends_early } => {
                    // With a revision, the user has already given up on the clock.
                    if let Some(point) = last_point_before_wrong_clock(&span, self.replayer.target()) {
                        return Err(wrong_clock(target, point).in_keyspace(&name));
                    }
                    let replayer = Replayer::restoring(location, track, trim(span, target), target);
                    replays.push(KeyspaceReplay { name, settings, replayer, ends_early });
                    continue;
                }
                Choice::Damaged(missing) => return Err(BackupError::Missing(missing).in_keyspace(&name)),
                Choice::Absent(_) if known.first_version == 0 && is_repair(known) && keyspaces.began_after(target) => {
                    KeyspaceOutcome::LeftOut("the timeline that may have had it at this point is lost".into())
                }
                Choice::Absent(reason) => KeyspaceOutcome::Absent(reason),
                Choice::NotArchived => KeyspaceOutcome::LeftOut("the archive has no base of it at this point".into()),
                Choice::NotCovered => KeyspaceOutcome::LeftOut(not_covered(&name, &settings)),
            };
            outcomes.insert(name, outcome);
        }
        self.check_skipped(&outcomes, target)?;
        Ok((replays, outcomes))
    }
}

fn is_repair(known: &Known) -> bool {
    known.origin.is_some_and(|origin| origin.cause == Cause::Repaired)
}

fn wrong_clock(target: Target, last_certain: Point) -> BackupError {
    BackupError::Target(format!(
        "the leader's clock was wrong around {target}, so it is not known which writes after {} came before it; choose \
         another time, or leave those writes out by giving a revision of the default keyspace with --to-revision",
        last_certain.rfc3339()
    ))
}

pub(super) fn not_covered(name: &str, settings: &[u8]) -> String {
    let settings = decode_settings(settings).unwrap_or_default();
    let zones = settings.zones.as_ref().map(|zones| zones.names.join(",")).unwrap_or_default();
    let reason = format!("it is limited to zones {zones}, so this archive does not hold it");
    match settings.backup_url() {
        "" => format!("{reason}, and it had no backup of its own"),
        url => format!(
            "{reason}; once the cluster runs, use `quorate keyspace restore {name} {url} --zones {zones} \
             --replicas {} --backup-url {url}`",
            settings.replicas()
        ),
    }
}

struct KeyspaceReplay {
    name: String,
    settings: Bytes,
    replayer: Replayer,
    ends_early: Option<Point>,
}

impl KeyspaceReplay {
    async fn run(
        &self,
        cluster: &mut ClusterReplay,
        damage: &mut Vec<String>,
        keyring: Option<&Keyring>,
        progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<KeyspaceOutcome> {
        let begin = |header: &[u8]| cluster.begin_keyspace(&self.name, &self.settings, header);
        let Replayed { replay, damaged_bases, .. } = self.replayer.run(begin, keyring, progress).await?;
        damage.extend(damaged_bases);
        let revision = replay.revision();
        if !cluster.finish_keyspace(replay)? {
            return Ok(KeyspaceOutcome::Absent("it was still being created at this point".into()));
        }
        let wanted = decode_settings(&self.settings).unwrap_or_default().replicas() as usize;
        let replicas_missing = wanted.saturating_sub(cluster.members());
        Ok(KeyspaceOutcome::Restored { revision, ends_early: self.ends_early, replicas_missing })
    }
}
