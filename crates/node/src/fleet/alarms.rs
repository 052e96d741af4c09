//! Clears the alarms of replicas that have left their keyspace, which would otherwise block its writes forever.

use super::Fleet;
use crate::Error;
use crate::cluster::membership;
use crate::keyspace::Group;
use futures::future::join_all;
use quorate_core::Command;

impl Fleet {
    /// Runs periodically, because an alarm can be committed after the removal of its replica.
    pub(super) async fn clear_orphaned_alarms(&self) {
        let mut led = self.named_replicas();
        led.retain(|replica| replica.group.role().is_leader && replica.group.has_leader());
        // The next round retries.
        join_all(led.iter().map(|replica| clear_orphaned(&replica.group))).await;
    }
}

pub(super) async fn clear_orphaned(group: &Group) -> Result<(), Error> {
    // An alarm for member 0 means that the replicas differ and none has a majority. That needs an operator.
    for alarm in group.state.store.alarms().into_iter().filter(|alarm| alarm.member.get() != 0) {
        if membership::find(group, alarm.member.get()) == Err(Error::MemberNotFound) {
            group.write(Command::AlarmDeactivate(alarm)).await?;
        }
    }
    Ok(())
}
