//! Records a replica's decisions in the [journal](crate::journal), with the reasons that only their maker knows.

use super::Group;
use crate::journal::{Event, EventKind, Mention};
use quorate_core::MemberId;
use std::fmt::Display;

impl Group {
    pub(crate) fn record_event(&self, kind: EventKind, event: Event) {
        self.peers.record_event(self.state.keyspace_id, kind, event);
    }

    /// Call it before a transfer of the leadership. `reason` follows "because".
    pub(crate) fn record_handover(&self, successor: MemberId, reason: impl Display) {
        let event = Event::info(format!("{} hands over the leadership, because {reason}", Mention(self.state.member)));
        self.record_event(EventKind::Handover, event.detail(format!("to {}", Mention(successor))));
    }

    pub(super) fn record_failed_handover(&self, successor: MemberId) {
        let event = Event::info(format!("the handover by {} has failed", Mention(self.state.member)));
        self.record_event(EventKind::Handover, event.detail(format!("{} did not take over", Mention(successor))));
    }

    /// Call it before raising NOSPACE. `reason` follows "because".
    pub(super) fn record_no_space(&self, reason: impl Display) {
        let event = Event::critical(format!("{} raises NOSPACE, because {reason}", Mention(self.state.member)));
        self.record_event(EventKind::Alarm, event);
    }
}
