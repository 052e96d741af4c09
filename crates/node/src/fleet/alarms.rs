//! Reports a keyspace's alarms, and clears those of replicas that have left it or are down, which would otherwise block
//! its writes forever.

use crate::cluster::membership;
use crate::common::error::Error;
use crate::keyspace::Group;
use crate::replica::Replica;
use futures::future::join_all;
use quorate_core::{AlarmKind, Command};
use quorate_proto::fleet_v1::ReplicaReport;
use quorate_proto::quorate_v1::KeyspaceAlarm;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The most alarms of other members in one report. A client can raise alarms for invented member IDs.
const OTHERS_MAX: usize = 16;

/// After this many election timeouts without a response, a member's lack of space no longer blocks writes.
const SILENT_ELECTIONS: u32 = 10;

/// Runs periodically, because an alarm can be committed after the removal of its replica.
pub(super) async fn clear_orphaned_where_leading(replicas: &[Arc<Replica>]) {
    let led = replicas.iter().filter(|replica| replica.group.role().is_leader && replica.group.has_leader());
    // The next round retries.
    join_all(led.map(|replica| clear_orphaned(&replica.group))).await;
}

pub(super) async fn clear_orphaned(group: &Group) -> Result<(), Error> {
    // An alarm for member 0 means that the replicas differ and none has a majority. That needs an operator.
    for alarm in group.state.store.alarms().into_iter().filter(|alarm| alarm.member.get() != 0) {
        if membership::find(group, alarm.member) == Err(Error::MemberNotFound) {
            group.write(Command::AlarmDeactivate(alarm)).await?;
        }
    }
    clear_no_space_of_silent(group).await
}

/// A member that is down or stuck stores nothing, and cannot clear its own alarm. It raises that again if necessary.
pub(crate) async fn clear_no_space_of_silent(group: &Group) -> Result<(), Error> {
    for alarm in group.state.store.alarms().into_iter().filter(|alarm| alarm.kind == AlarmKind::NoSpace) {
        let is_peer = alarm.member != group.state.member && membership::find(group, alarm.member).is_ok();
        // A leader that has never heard from it counts from its election.
        let silence = group.raft.since_response().remove(&alarm.member).or_else(|| group.raft.since_contact());
        let is_silent = silence >= Some(group.options.raft.election * SILENT_ELECTIONS);
        let is_down = is_silent || group.is_follower_stalled(alarm.member);
        if is_peer && is_down && group.has_leader() && !group.options.alarm_sticky {
            let member = format!("{:x}", alarm.member);
            tracing::warn!(parent: &group.state.span, member, "clearing the NOSPACE alarm of a member that is down");
            group.write(Command::AlarmDeactivate(alarm)).await?;
        }
    }
    Ok(())
}

/// The kinds of this member's alarms.
pub(super) fn own(group: &Group) -> Vec<String> {
    let own = group.state.store.alarms().into_iter().filter(|alarm| alarm.member == group.state.member);
    own.map(|alarm| alarm.kind.name().to_owned()).collect()
}

pub(super) fn of_others(group: &Group) -> Vec<KeyspaceAlarm> {
    let others = group.state.store.alarms().into_iter().filter(|alarm| alarm.member != group.state.member);
    others.take(OTHERS_MAX).map(|alarm| describe(alarm.member.get(), alarm.kind.name())).collect()
}

/// The alarms in the reports of these members, without duplicates.
pub(super) fn from_reports<'a>(reports: impl Iterator<Item = (u64, &'a ReplicaReport)>) -> Vec<KeyspaceAlarm> {
    let mut raised = BTreeSet::new();
    for (reporter, report) in reports {
        raised.extend(report.alarms.iter().map(|kind| (reporter, kind)));
        raised.extend(report.alarms_of_others.iter().map(|alarm| (alarm.member_id, &alarm.kind)));
    }
    raised.into_iter().map(|(member_id, kind)| describe(member_id, kind)).collect()
}

fn describe(member_id: u64, kind: &str) -> KeyspaceAlarm {
    let mut alarm = KeyspaceAlarm::default();
    alarm.member_id = member_id;
    kind.clone_into(&mut alarm.kind);
    alarm
}
