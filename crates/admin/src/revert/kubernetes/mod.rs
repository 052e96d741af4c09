//! Chooses the keys that bring back a Kubernetes namespace, and their order.
//!
//! Only missing objects are chosen, so an object that exists now is never changed. No value is kept in memory.

mod controllers;
mod decode;
mod hazards;
mod jobs;
mod layout;
mod object;
mod order;
mod owners;
mod present;
mod reservations;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bytes::Bytes;
use futures::TryStreamExt as _;
use quorate_client::{KeyChange, KeyValue};

use self::hazards::Hazards;
use self::jobs::Jobs;
use self::layout::{JOBS, NAMESPACES, ObjectId};
use self::object::{Object, Objects};
use self::order::Order;
use self::present::Present;
pub(super) use self::present::Registry;
use super::{Error, Point};
use crate::report::Reporter;

/// Collects what a namespace has lost since the revert's target.
pub(super) struct Namespace<P> {
    /// A key that was not observed was the same at the target as it is here.
    present: P,
    prefix: String,
    name: String,
    /// The state at the target, if the namespace's own key has changed since.
    state_then: Option<State>,
    missing: Objects,
    /// Objects that were deleted and then created anew.
    replaced: Vec<ObjectId>,
    hazards: Hazards,
    jobs: Jobs,
    skipped: u64,
    skipped_uids: HashSet<String>,
}

/// What to restore.
pub(super) struct Selection {
    /// The keys to write, with their stages. Stages are written in order, and may share a transaction.
    pub stages: BTreeMap<Bytes, usize>,
    /// The stages that must wait until the garbage collector has seen the earlier ones, or it deletes some of those.
    pub pauses: BTreeSet<usize>,
    /// The stages that must not be split between transactions.
    pub indivisible: BTreeSet<usize>,
    /// The allocation maps that lack an address of a restored Service, each with its new value.
    pub reservations: Vec<(KeyValue, Bytes)>,
    /// The number of missing objects that are not restored, such as Events and controllers' pods.
    pub skipped: u64,
    /// The number of those that are not restored because they would do harm.
    pub withheld: u64,
    /// The number of those that the caller has left out, with what they own and what needs them.
    pub excluded: u64,
    pub warnings: Vec<String>,
    pub creates_namespace: bool,
    pub namespace_uid: Option<String>,
    /// A prefix such as `/registry/secrets/NAME/` for each kind that is restored.
    pub prefixes: Vec<Bytes>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Absent,
    Active,
    Terminating,
    Unreadable,
}

impl State {
    fn of(namespace: Option<&KeyValue>) -> Self {
        let Some(kv) = namespace else { return Self::Absent };
        match decode::metadata(&kv.value) {
            Some(metadata) if metadata.is_terminating() => Self::Terminating,
            Some(_) => Self::Active,
            // A deletion begins with an update, so the first version is never terminating.
            None if kv.version == 1 => Self::Active,
            None => Self::Unreadable,
        }
    }
}

impl<P: Present> Namespace<P> {
    /// `prefix` is kube-apiserver's `--etcd-prefix`, ending in a slash.
    pub(super) fn new(present: P, prefix: &[u8], name: &str) -> Result<Self, Error> {
        let is_dns_label = (1..=63).contains(&name.len())
            && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
            && name.trim_matches('-') == name;
        if !is_dns_label {
            return Err(Error::Kubernetes(format!(
                "{name:?} is not a namespace name; expected up to 63 lowercase letters, digits and inner hyphens"
            )));
        }
        let prefix = str::from_utf8(prefix)
            .map_err(|_| Error::Kubernetes("the prefix is not UTF-8; give kube-apiserver's --etcd-prefix".into()))?;
        Ok(Self {
            present,
            prefix: prefix.to_owned(),
            name: name.to_owned(),
            state_then: None,
            missing: Objects::new(),
            replaced: Vec::new(),
            hazards: Hazards::default(),
            jobs: Jobs::default(),
            skipped: 0,
            skipped_uids: HashSet::new(),
        })
    }

    /// Bytes that every key of the namespace contains.
    pub(super) fn key_contains(&self) -> Bytes {
        format!("/{}", self.name).into()
    }

    /// The last point before the namespace's latest deletion began.
    pub(super) async fn before_deletion(&self) -> Result<Point, Error> {
        let mut versions = self.present.history(&self.own_id().path(&self.name)).await?;
        let mut first_revision = None;
        let mut first_time = None;
        while let Some((revision, kv)) = versions.try_next().await? {
            match (State::of(kv.as_ref()), first_revision) {
                (State::Absent, None) => first_revision = Some(revision),
                (State::Terminating, _) => {
                    first_revision = Some(revision);
                    first_time = kv.and_then(|kv| decode::metadata(&kv.value)?.deletion_timestamp?.time());
                }
                // It has been created again since.
                (State::Active | State::Unreadable, None) => {}
                (State::Active, Some(first)) => return Ok(Point::Revision(first - 1)),
                (State::Absent | State::Unreadable, Some(_)) => break,
            }
        }
        // The beginning of a slow deletion may be compacted, but each later version records its time.
        first_time.map(Point::Time).ok_or_else(|| {
            Error::Kubernetes(format!(
                "the history does not show when a deletion of the namespace {} under {} began, because there was none, \
                 it has been compacted, or namespaces are encrypted; give a time before it with --to-time",
                self.name, self.prefix
            ))
        })
    }

    /// Takes a key that differs between the target (`before`) and now (`after`). Returns whether it may be restored. For
    /// a Job or a CronJob, `before` may become a later version.
    pub(super) async fn observe(&mut self, change: &mut KeyChange, is_excluded: bool) -> Result<bool, Error> {
        let kv = change.before.as_ref().or(change.after.as_ref());
        let path = kv.and_then(|kv| str::from_utf8(&kv.key).ok()?.strip_prefix(&self.prefix));
        let Some(id) = path.and_then(|path| ObjectId::parse(path, &self.name)) else { return Ok(false) };
        if id.resource == NAMESPACES {
            self.state_then = Some(State::of(change.before.as_ref()));
        }
        let Some(before) = &mut change.before else { return Ok(false) };
        if id.resource == "events" {
            self.skipped += u64::from(change.after.is_none());
            return Ok(false);
        }
        let object = Object::read(&id, before);
        // Controllers replace their pods, and an old EndpointSlice would send traffic to the old pods' IPs.
        let is_derived = matches!(id.resource.as_str(), "pods" | "endpointslices")
            && object.owners.iter().any(|owner| owner.controller);
        if is_derived || object.is_terminating {
            self.skipped += u64::from(change.after.is_none());
            self.skipped_uids.extend(object.uid);
            return Ok(false);
        }
        if let Some(after) = &change.after {
            let is_replaced = match (object.uid, decode::metadata(&after.value)) {
                (Some(uid), Some(now)) => uid != now.uid,
                _ => before.create_revision != after.create_revision,
            };
            self.replaced.extend(is_replaced.then_some(id));
            return Ok(false);
        }
        let keeps_progress = !matches!(id.resource.as_str(), JOBS | "cronjobs")
            || self.jobs.advance(before, &id, &self.name, &self.present).await?;
        if is_excluded && id.resource == NAMESPACES {
            return Err(Error::Kubernetes("the namespace itself cannot be excluded".into()));
        } else if is_excluded {
            self.hazards.add(hazards::EXCLUDED, &id);
        } else if !keeps_progress {
            self.hazards.add("it may have finished after that point, and would then run again", &id);
        }
        let object = Object::read(&id, before);
        self.missing.insert(id, object);
        Ok(true)
    }

    pub(super) async fn select(mut self, reporter: &dyn Reporter) -> Result<Selection, Error> {
        let own_id = self.own_id();
        let state_now = State::of(self.present.get(&own_id.path(&self.name)).await?.as_ref());
        let creates_namespace = self.missing.contains_key(&own_id);
        let mut warnings = Vec::from_iter(self.check_state(state_now, creates_namespace)?);
        self.skip_dependants_of_skipped();
        let Self { present, prefix, name, mut missing, mut replaced, mut hazards, jobs, skipped, .. } = self;
        let key = |id: &ObjectId| format!("{prefix}{}", id.path(&name));

        hazards.find(&missing, &replaced, &present).await?;
        let candidates = missing.len();
        let (reasons, excluded) = hazards.withhold(&mut missing, key);
        warnings.extend(reasons);
        let owners = owners::find(&missing, &name, &present).await?;
        warnings.extend(warnings::check(&missing, &owners, &present).await?);
        warnings.extend(jobs.warnings(&missing));
        replaced.sort_by_key(|id| id.resource != "secrets");
        if !replaced.is_empty() {
            warnings.push(format!(
                "objects that were created anew are left alone: {}; to get an old one back, revert its key with --exact",
                replaced.iter().map(key).collect::<Vec<_>>().join(", ")
            ));
        }
        // This may take a while, so it precedes the reading of the allocation maps, which must not change afterwards.
        let may_race = !missing.is_empty() && !controllers::have_stopped(&present, reporter).await?;
        let reservations = reservations::reserve(&missing, &present, &mut warnings).await?;

        let Order { stages, mut pauses, indivisible } = order::sort(&missing, &owners);
        if may_race {
            warnings.push(controllers::WARNING.to_owned());
        } else {
            pauses.clear();
        }
        // No Service may return before its addresses are reserved.
        let first_stage = usize::from(!reservations.is_empty());
        let objects = stages.into_iter().map(|(id, stage)| (Bytes::from(key(id)), first_stage + stage));
        let resources: BTreeSet<_> = missing.keys().filter(|id| **id != own_id).map(|id| &id.resource).collect();
        Ok(Selection {
            stages: objects.chain(reservations.iter().map(|(map, _)| (map.key.clone(), 0))).collect(),
            pauses: pauses.iter().map(|stage| first_stage + stage).collect(),
            indivisible: indivisible.iter().map(|stage| first_stage + stage).collect(),
            reservations,
            skipped,
            excluded: excluded as u64,
            withheld: (candidates - excluded - missing.len()) as u64,
            // Warnings quote stored names, which must not control a terminal.
            warnings: warnings.iter().map(|warning| warning.replace(char::is_control, "\u{fffd}")).collect(),
            creates_namespace,
            namespace_uid: missing.get(&own_id).and_then(|namespace| namespace.uid.clone()),
            prefixes: resources.iter().map(|resource| format!("{prefix}{resource}/{name}/").into()).collect(),
        })
    }

    fn own_id(&self) -> ObjectId {
        ObjectId::new(NAMESPACES, &self.name)
    }

    /// Refuses a namespace that Kubernetes would empty again. Returns a warning if that cannot be ruled out.
    fn check_state(&self, now: State, creates_namespace: bool) -> Result<Option<String>, Error> {
        let Self { prefix, name, .. } = self;
        let refuse = |reason: &str| Err(Error::Kubernetes(format!("the namespace {name} {reason}")));
        let then = self.state_then.unwrap_or(now);
        if then == State::Absent {
            return refuse(&format!(
                "did not exist under {prefix} at that time; check the name, the keyspace and the prefix, and choose a \
                 time before it was deleted"
            ));
        }
        if then == State::Terminating {
            return refuse("was already terminating at that time; choose a time before its deletion began");
        }
        if now == State::Terminating {
            return refuse("is still terminating, so Kubernetes would delete its objects again; wait until it is gone");
        }
        if now == State::Absent && !creates_namespace {
            return refuse("was deleted during the preview; repeat the revert");
        }
        Ok([then, now].contains(&State::Unreadable).then(|| {
            format!(
                "the namespace {name} is encrypted or unreadable; make sure that it was not terminating at that time \
                 and is not terminating now, or Kubernetes will delete its objects again"
            )
        }))
    }

    /// The garbage collector would delete these at once. An example is the ResourceClaim of a controller's pod.
    fn skip_dependants_of_skipped(&mut self) {
        loop {
            let skipped_before = self.skipped;
            self.missing.retain(|id, object| {
                let is_orphan = id.resource != NAMESPACES && object.is_owned_only_by(&self.skipped_uids);
                if is_orphan {
                    self.skipped += 1;
                    self.skipped_uids.extend(object.uid.take());
                }
                !is_orphan
            });
            if self.skipped == skipped_before {
                return;
            }
        }
    }
}
