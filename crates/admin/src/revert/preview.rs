//! Turns the differences between a point and the present into a plan.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use quorate_client::store::{AnyStore, Store};
use quorate_client::{Error as ClientError, GetOptions};
use quorate_proto::quorate_v1::DiffRequest;
use quorate_transfer::display_key;

use super::kubernetes::{Namespace, Registry, Selection};
use super::source::{Source, read_key};
use super::spool::Spool;
use super::step::{Action, Step};
use super::{Counts, Error, Plan, Point, Revert, leases, outcome};
use crate::report::Unit;

impl Revert {
    /// Finds what the revert would do, and changes nothing. `store` is a client, or an embedded keyspace.
    ///
    /// For a Kubernetes namespace, this waits to see whether kube-controller-manager renews its lease, normally for 20
    /// seconds if it does not.
    ///
    /// # Errors
    /// The point cannot be read, or the caller may not read the prefixes. A point that has been compacted needs a
    /// continuous backup and the keyspace's root role.
    pub async fn preview(mut self, store: &impl Store) -> Result<Plan, Error> {
        let store = store.to_any();
        if self.is_exact && self.prefixes.first().is_some_and(Bytes::is_empty) {
            return Err(ClientError::InvalidArgument("a key cannot be empty".into()).into());
        }
        let mut namespace = match &self.namespace {
            Some(name) => Some(Namespace::new(Registry::new(&store, &self.prefixes[0]), &self.prefixes[0], name)?),
            None => None,
        };
        if let (Some(namespace), Point::BeforeDeletion) = (&namespace, self.point) {
            self.point = namespace.before_deletion().await?;
        }
        let mut source = Source::open(&store, &self).await?;
        let mut plan = self.empty_plan(&store, &source);
        let mut unused_exclusions: BTreeSet<_> = self.excluded.iter().collect();
        let mut found = 0;
        let progress = self.reporter.progress("comparing", Unit::Keys);
        for prefix in &self.prefixes {
            let mut request = DiffRequest::default();
            request.prefix = prefix.clone();
            request.key_contains = namespace.as_ref().map(Namespace::key_contains).unwrap_or_default();
            let found_before = found;
            loop {
                let page = source.page(request.clone()).await?;
                found += page.changes.len() as u64;
                let mut steps = Vec::new();
                for mut change in page.changes {
                    let Some(key) = change.before.as_ref().or(change.after.as_ref()).map(|kv| &kv.key) else {
                        continue;
                    };
                    let is_excluded = self.excluded.iter().any(|excluded| key.starts_with(excluded));
                    unused_exclusions.retain(|excluded| !key.starts_with(excluded));
                    if let Some(namespace) = &mut namespace {
                        // It also leaves out what depends on an excluded object.
                        if !namespace.observe(&mut change, is_excluded).await? {
                            continue;
                        }
                    } else if is_excluded {
                        plan.counts.excluded += 1;
                        continue;
                    }
                    steps.push(Step::undoing(change));
                }
                self.add_steps(&mut plan, steps).await?;
                if page.next.is_empty() {
                    break;
                }
                progress.update(found, 0);
                request.start = page.next;
            }
            if found == found_before && namespace.is_none() {
                plan.warnings.extend(self.warn_if_unmatched(&store, prefix).await?);
            }
        }
        progress.clear();
        plan.revision = source.revision;
        plan.is_from_backup = source.is_backup;
        plan.time = source.time().await?;
        let unused =
            |prefix: &Bytes| format!("no key to revert begins with {}, so it excludes nothing", display_key(prefix));
        plan.warnings.extend(unused_exclusions.into_iter().map(unused));
        if let Some(namespace) = namespace {
            plan.select(namespace.select(self.reporter.as_ref()).await?)?;
        }
        plan.counted()
    }

    fn empty_plan(&self, store: &AnyStore, source: &Source<'_>) -> Plan {
        Plan {
            revision: 0,
            time: None,
            cluster_id: source.cluster_id,
            current_revision: source.current_revision,
            is_from_backup: false,
            counts: Counts::default(),
            lease_ended: Vec::new(),
            leased: Vec::new(),
            transactions: 0,
            warnings: Vec::new(),
            prefixes: self.prefixes.clone(),
            creates_namespace: false,
            namespace_uid: None,
            stages: None,
            indivisible: BTreeSet::new(),
            is_authorized: AtomicBool::new(false),
            pauses: BTreeSet::new(),
            spool: Spool::new(),
            store: store.clone(),
            reporter: self.reporter.clone(),
        }
    }

    async fn add_steps(&self, plan: &mut Plan, mut steps: Vec<Step>) -> Result<(), Error> {
        steps.retain(|step| !self.only_missing || step.action() == Action::Create);
        for ended in leases::remove_ended(&plan.store, &mut steps).await? {
            plan.counts.lease_ended += 1;
            outcome::list(&mut plan.lease_ended, &ended.key);
        }
        for leased in steps.extract_if(.., |step| step.is_leased && !self.includes_leased) {
            plan.counts.leased += 1;
            outcome::list(&mut plan.leased, &leased.key);
        }
        if !self.keeps_current_values {
            steps.iter_mut().for_each(|step| step.current_value = None);
        }
        Ok(plan.spool.append(steps)?)
    }

    /// `prefix` has no differences. If it has no keys either, it is probably mistyped.
    async fn warn_if_unmatched(&self, store: &AnyStore, prefix: &Bytes) -> Result<Option<String>, ClientError> {
        let (has_keys, verb) = if self.is_exact {
            (read_key(store, prefix, None).await?.count > 0, "is named")
        } else {
            let first = store.get_with(&prefix[..], GetOptions::new().prefix().keys_only().limit(1)).await?;
            (!first.kvs.is_empty(), "begins with")
        };
        Ok((!has_keys).then(|| {
            format!(
                "no key {verb} {}, now or at that point; check the keyspace, and whether the keys begin with a slash",
                display_key(prefix)
            )
        }))
    }
}

impl Plan {
    fn select(&mut self, selection: Selection) -> Result<(), Error> {
        self.counts.skipped = selection.skipped;
        self.counts.excluded = selection.excluded;
        self.counts.withheld = selection.withheld;
        self.warnings.extend(selection.warnings);
        self.prefixes = selection.prefixes;
        self.creates_namespace = selection.creates_namespace;
        self.namespace_uid = selection.namespace_uid;
        self.stages = Some(selection.stages);
        self.indivisible = selection.indivisible;
        self.pauses = selection.pauses;
        let steps = selection.reservations.into_iter().map(|(now, value)| Step::required(now, value));
        Ok(self.spool.append(steps.collect())?)
    }
}
