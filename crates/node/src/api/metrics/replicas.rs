//! Exports the [table](super::table) for a member's replicas, and limits the number of series.
//!
//! Every replica has the few series that alerts need, so no fault is hidden by the limit. At most [`DETAILED_MAX`] have
//! the others.

use super::table::{Kind, ROWS, Reading, Row};
use crate::cluster::catalog::Catalog;
use crate::common::metrics::{Family, Scrape};
use crate::lifecycle::Running;
use crate::replica::Replica;
use quorate_proto::fleet_v1::{KeyspaceRecord, ReplicaState};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

/// The most replicas of named keyspaces for which a member exports all metrics.
const DETAILED_MAX: usize = 100;

/// The metrics that are 0, instead of absent, for a replica that should run here and does not.
const ZERO_WHILE_STOPPED: [&str; 3] = ["has_leader", "is_leader", "is_serving"];

/// Adds a replica's metrics under the names that have no `keyspace` label.
pub(super) fn add_unlabelled(replica: &Replica, out: &mut Scrape) {
    let reading = Reading::new(replica);
    for row in ROWS {
        if let Some(name) = row.unlabelled_name {
            family(out, row, name, &[]).sample([], (row.read)(&reading));
        }
    }
    replica.group.state.metrics.applies.scrape(out);
}

/// Adds a replica's metrics under all their names, for a page that shows no other replica.
pub(super) fn add_alone(replica: &Replica, out: &mut Scrape) {
    add_unlabelled(replica, out);
    if !replica.kind().represents_member() {
        add_labelled(&[Reading::new(replica)], &[], out);
    }
}

/// Adds the metrics of the named keyspaces.
pub(super) fn add_named(running: &Running, out: &mut Scrape) {
    let catalog = running.fleet.catalog().unwrap_or_default();
    add_catalog(running, &catalog, out);

    let mut replicas = running.fleet.replicas.named();
    replicas.sort_by_cached_key(|replica| rank(is_healthy(replica), replica.rate_limit.admitted.load(Relaxed)));
    // A replica of a deleted keyspace may still run beside that of its namesake, and a series must be unique.
    let is_listed = |replica: &Replica| {
        catalog.find(&replica.keyspace).is_none_or(|record| record.id == replica.group.state.keyspace_id.get())
    };
    let mut names = BTreeSet::new();
    let unique = replicas.iter().filter(|replica| is_listed(replica) && names.insert(replica.keyspace.as_str()));
    let readings: Vec<Reading> = unique.map(|replica| Reading::new(replica)).collect();

    let me = running.identity.member_id;
    let should_run = |record: &KeyspaceRecord| {
        record.replicas.iter().any(|listed| listed.member_id == me.get() && listed.state() != ReplicaState::Retired)
    };
    let expected = catalog.keyspaces().filter(|record| should_run(record)).map(|record| record.name.as_str());
    let stopped: Vec<&str> = expected.filter(|name| !names.contains(name)).collect();
    add_labelled(&readings, &stopped, out);
}

/// A keyspace whose replicas are all down has no other series, so alerts compare with these.
fn add_catalog(running: &Running, catalog: &Catalog, out: &mut Scrape) {
    out.gauge("quorate_keyspaces", "Named keyspaces in the cluster.", catalog.keyspaces().len());
    let help = "Replicas that the keyspace should have. Exported by the default keyspace's voters.";
    let mut family = out.gauge_vec("quorate_keyspace_replicas", help, &["keyspace"]);
    // A member without a leader may list keyspaces that have been deleted.
    if running.group.role().is_learner || !running.group.has_leader() {
        return;
    }
    for record in catalog.keyspaces().filter(|record| record.is_ready) {
        let wanted = record.settings.as_ref().and_then(|settings| settings.replicas);
        family.sample([&record.name], wanted.map_or(record.replicas.len() as u64, u64::from));
    }
}

/// Only the first [`DETAILED_MAX`] of `readings` get all rows.
fn add_labelled(readings: &[Reading], stopped: &[&str], out: &mut Scrape) {
    for row in ROWS {
        let mut family = family(out, row, &format!("quorate_keyspace_{}", row.suffix), &["keyspace"]);
        for reading in readings.iter().take(replicas_max(row)) {
            family.sample([&reading.replica.keyspace], (row.read)(reading));
        }
        if ZERO_WHILE_STOPPED.contains(&row.suffix) {
            stopped.iter().for_each(|name| family.sample([name], false));
        }
    }
}

fn replicas_max(row: &Row) -> usize {
    if row.is_for_every_replica { usize::MAX } else { DETAILED_MAX }
}

fn is_healthy(replica: &Replica) -> bool {
    let group = &replica.group;
    replica.can_serve() && group.has_leader() && group.stall().is_none() && group.state.store.alarms().is_empty()
}

/// Orders unhealthy replicas first, and then the busiest. The count of calls is a total since the start, so the order
/// changes slowly and series rarely come and go.
fn rank(is_healthy: bool, calls: u64) -> impl Ord {
    (is_healthy, Reverse(calls))
}

fn family<'a, const N: usize>(
    out: &'a mut Scrape,
    row: &Row,
    name: &str,
    labels: &'static [&'static str; N],
) -> Family<'a, N> {
    match row.kind {
        Kind::Counter => out.counter_vec(name, row.help, labels),
        Kind::Gauge => out.gauge_vec(name, row.help, labels),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unhealthy_replica_comes_before_the_busiest() {
        assert!(rank(false, 0) < rank(true, u64::MAX));
        assert!(rank(true, 2) < rank(true, 1));
    }

    #[test]
    fn a_thousand_replicas_stay_within_the_bound_in_the_manual() {
        let series: usize = ROWS.iter().map(|row| replicas_max(row).min(1000)).sum();
        let of_catalog = 1000;
        let of_backups = 3 * 1000;
        assert!(series + of_catalog + of_backups <= 27_000, "{series}");
    }

    #[test]
    fn alerts_use_only_metrics_that_every_replica_has() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/prometheus/rules/quorate-keyspaces.yml");
        let rules = std::fs::read_to_string(path).unwrap();
        let words: BTreeSet<&str> = rules.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').collect();
        for row in ROWS.iter().filter(|row| !row.is_for_every_replica) {
            assert!(!words.contains(format!("quorate_keyspace_{}", row.suffix).as_str()), "{}", row.suffix);
        }
    }
}
