//! Opens new keyspaces between the rounds, whose survey costs time for every replica in the cluster.
//!
//! This only hurries the usual case. The rounds take over if a member is down, or a replica is slow to start.

use super::replica_steps;
use crate::cluster::catalog::Catalog;
use crate::fleet::survey::{Condition, Survey};
use crate::fleet::{Fleet, KeyspaceError};
use futures::future::try_join_all;
use quorate_proto::fleet_v1::KeyspaceRecord;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(15);

/// With more new keyspaces, one survey of all is cheaper.
const KEYSPACES_MAX: usize = 16;

/// Returns once no keyspace is new, or after about an election timeout.
pub(super) async fn open_new_keyspaces(fleet: &Fleet) -> Result<(), KeyspaceError> {
    let deadline = Instant::now() + fleet.config.election_timeout;
    while fleet.cluster().role().is_leader && Instant::now() < deadline {
        let catalog = fleet.catalog()?;
        let new: Vec<_> = catalog.keyspaces().filter(|record| !record.is_ready && record.restore.is_none()).collect();
        if new.is_empty() || new.len() > KEYSPACES_MAX {
            break;
        }
        let advances: Vec<_> = new.into_iter().map(|record| advance(fleet, &catalog, record)).collect();
        if try_join_all(advances).await?.contains(&false) {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Takes the keyspace's next step if that is due. Returns false if one of its replicas is down.
async fn advance(fleet: &Fleet, catalog: &Catalog, record: &KeyspaceRecord) -> Result<bool, KeyspaceError> {
    let survey = fleet.surveyor.survey(Some(record.id)).await?;
    if are_in_step(record, &survey) {
        // The planner leaves out every keyspace whose leader is not in the survey.
        replica_steps::run(fleet, catalog, &survey, false).await?;
    }
    let is_alive = |replica| matches!(survey.condition(replica), Condition::Running | Condition::Starting);
    Ok(record.replicas.iter().all(is_alive))
}

/// Whether every replica has a leader, and either all or none serve. The keyspace is then healthy when it opens.
fn are_in_step(record: &KeyspaceRecord, survey: &Survey) -> bool {
    let all_report = |is_serving| {
        let mut reports = record.replicas.iter().map(|replica| survey.report(replica));
        reports.all(|report| report.is_some_and(|report| report.has_leader && report.is_serving == is_serving))
    };
    all_report(false) || all_report(true)
}
