//! Records events in the [journal](crate::journal), and sends the peers a copy of what only this member knows.
//!
//! A copy is sent once and may be lost. Those that arrive tell what a member did before it died or restarted.

use super::Peers;
use crate::common::ids::{KeyspaceId, Recipient};
use crate::journal::{Event, EventKind, Problem, Source};
use quorate_core::MemberId;
use quorate_proto::peer as pb;
use std::sync::atomic::Ordering::Relaxed;

impl Peers {
    /// Records something that this member did, or that happened to it.
    pub(crate) fn record_event(&self, keyspace: KeyspaceId, kind: EventKind, event: Event) {
        self.send_copy(&self.journal.record(self.own_source(keyspace, kind), &event));
    }

    /// Replaces this member's problems of one kind.
    pub(crate) fn report_problems(&self, keyspace: KeyspaceId, kind: EventKind, problems: Vec<Problem>) {
        let recorded = self.journal.report(self.own_source(keyspace, kind), problems);
        // Each member sees these for itself.
        if !matches!(kind, EventKind::Quorum | EventKind::Alarm) {
            recorded.iter().for_each(|event| self.send_copy(event));
        }
    }

    /// Why the latest attempt to connect to a member failed, if it did.
    pub(crate) fn dial_error(&self, member: MemberId) -> Option<String> {
        let traffic = self.traffic(member);
        traffic.cannot_be_dialled.load(Relaxed).then(|| traffic.dial_error.lock().clone())
    }

    fn own_source(&self, keyspace: KeyspaceId, kind: EventKind) -> Source {
        Source { keyspace, kind, member: self.identity.member_id }
    }

    /// Leaves out named keyspaces, because a thousand of them may have an event at once.
    fn send_copy(&self, event: &pb::Event) {
        if event.keyspaces.is_empty() {
            for member in self.linked() {
                drop(self.send(member, Recipient::DEFAULT, pb::request::Kind::Event(event.clone())));
            }
        }
    }
}
