//! Chooses the keys that bring back a Kubernetes namespace, and their order.
//!
//! Only missing objects are chosen, so an object that exists now is never changed. No value is kept in memory.

mod decode;
mod layout;
mod object;
mod order;
mod owners;
mod present;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bytes::Bytes;
use quorate_client::{Db, KeyChange, KeyValue};

use self::layout::{NAMESPACES, ObjectId};
use self::object::{Object, Objects};
use self::order::Order;
use self::present::{Present, Registry};
use super::Error;

/// Collects what a namespace has lost since the revert's target.
pub(super) struct Namespace {
    prefix: String,
    name: String,
    /// The state at the target, if the namespace's own key has changed since.
    state_then: Option<State>,
    missing: Objects,
    /// Objects that were deleted and then created anew.
    replaced: Vec<ObjectId>,
    skipped: u64,
    skipped_uids: HashSet<String>,
}

/// What to restore.
pub(super) struct Selection {
    /// The keys to create, with their stages. Stages are written in order, and may share a transaction.
    pub stages: BTreeMap<Bytes, usize>,
    /// The stages that must wait until the garbage collector has seen the earlier ones, or it deletes some of those.
    pub pauses: BTreeSet<usize>,
    /// The number of missing objects that are not restored, such as Events and controllers' pods.
    pub skipped: u64,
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

impl Namespace {
    /// `prefix` is kube-apiserver's `--etcd-prefix`, ending in a slash.
    pub(super) fn new(prefix: &[u8], name: &str) -> Result<Self, Error> {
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
            prefix: prefix.to_owned(),
            name: name.to_owned(),
            state_then: None,
            missing: Objects::new(),
            replaced: Vec::new(),
            skipped: 0,
            skipped_uids: HashSet::new(),
        })
    }

    /// Bytes that every key of the namespace contains.
    pub(super) fn key_contains(&self) -> Bytes {
        format!("/{}", self.name).into()
    }

    /// Takes a key that differs between the target (`before`) and now (`after`). Returns whether it may be restored.
    pub(super) fn observe(&mut self, change: &KeyChange) -> bool {
        let kv = change.before.as_ref().or(change.after.as_ref());
        let path = kv.and_then(|kv| str::from_utf8(&kv.key).ok()?.strip_prefix(&self.prefix));
        let Some(id) = path.and_then(|path| ObjectId::parse(path, &self.name)) else { return false };
        if id.resource == NAMESPACES {
            self.state_then = Some(State::of(change.before.as_ref()));
        }
        let Some(before) = &change.before else { return false };
        if id.resource == "events" {
            self.skipped += u64::from(change.after.is_none());
            return false;
        }
        let object = Object::read(&id, before);
        // Controllers replace their pods, and an old EndpointSlice would send traffic to the old pods' IPs.
        let is_derived = matches!(id.resource.as_str(), "pods" | "endpointslices")
            && object.owners.iter().any(|owner| owner.controller);
        if is_derived || object.is_terminating {
            self.skipped += u64::from(change.after.is_none());
            self.skipped_uids.extend(object.uid);
            return false;
        }
        let Some(after) = &change.after else {
            self.missing.insert(id, object);
            return true;
        };
        let is_replaced = match (object.uid, decode::metadata(&after.value)) {
            (Some(uid), Some(now)) => uid != now.uid,
            _ => before.create_revision != after.create_revision && after.version == 1,
        };
        if is_replaced {
            self.replaced.push(id);
        }
        false
    }

    /// `db` reads the present. A key that was not observed was the same at the target as it is now.
    pub(super) async fn finish(self, db: &Db) -> Result<Selection, Error> {
        let registry = Registry { db, prefix: self.prefix.clone() };
        self.select(&registry).await
    }

    async fn select(mut self, present: &impl Present) -> Result<Selection, Error> {
        let own_id = ObjectId::new(NAMESPACES, &self.name);
        let state_now = State::of(present.get(&own_id.path(&self.name)).await?.as_ref());
        let creates_namespace = self.missing.contains_key(&own_id);
        let mut warnings = Vec::from_iter(self.check_state(state_now, creates_namespace)?);
        self.skip_dependants_of_skipped();
        let owners = owners::find(&self.missing, &self.name, present).await?;
        warnings.extend(warnings::check(&self.missing, &owners, present).await?);
        if !self.replaced.is_empty() {
            warnings.push(format!(
                "objects that were created anew are left alone ({}); to get an old one back, revert its key",
                warnings::summarize(&self.replaced)
            ));
        }
        let Self { prefix, name, missing, skipped, .. } = self;
        let Order { stages, pauses } = order::sort(&missing, &owners);
        let resources: BTreeSet<_> = missing.keys().filter(|id| **id != own_id).map(|id| &id.resource).collect();
        Ok(Selection {
            stages: stages
                .into_iter()
                .map(|(id, stage)| (format!("{prefix}{}", id.path(&name)).into(), stage))
                .collect(),
            pauses,
            skipped,
            // Warnings quote stored names, which must not control a terminal.
            warnings: warnings.iter().map(|warning| warning.replace(char::is_control, "\u{fffd}")).collect(),
            creates_namespace,
            namespace_uid: missing.get(&own_id).and_then(|namespace| namespace.uid.clone()),
            prefixes: resources.iter().map(|resource| format!("{prefix}{resource}/{name}/").into()).collect(),
        })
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
                let is_orphan = id.resource != NAMESPACES
                    && !object.owners.is_empty()
                    && object.owners.iter().all(|owner| self.skipped_uids.contains(&owner.uid));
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
