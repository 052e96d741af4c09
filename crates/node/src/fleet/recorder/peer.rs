//! Notices that a peer has stopped answering this member's probes.

use super::absence::Absence;
use crate::journal::{Event, Mention, Problem};
use crate::peer::Peers;
use quorate_core::MemberId;
use std::time::Duration;

#[derive(Default)]
pub(super) struct PeerWatch {
    answers: u64,
    absence: Absence,
    /// The start of the outage, which keeps its first cause.
    outage: Option<Event>,
}

impl PeerWatch {
    pub fn observe(&mut self, peers: &Peers, member: MemberId, interval: Duration) -> Option<Problem> {
        let (answers, _) = peers.conditions.answers(member);
        let has_answered = std::mem::replace(&mut self.answers, answers) != answers && answers > 0;
        let silence = self.absence.observe(has_answered, interval);
        let peer = Mention(member);
        let down = || Event::warning(format!("{peer} does not respond"));
        if has_answered {
            self.outage = None;
        } else if peers.conditions.is_gone(member) {
            self.outage.get_or_insert_with(|| down().detail("its process has ended"));
        } else if let Some(silence) = silence {
            let cause = || peers.dial_error(member).unwrap_or_else(|| "requests to it time out".to_owned());
            self.outage.get_or_insert_with(|| down().detail(cause()).age(silence));
        }
        Some(self.outage.clone()?.until(format!("{peer} is back")))
    }
}
