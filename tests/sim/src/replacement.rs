//! State machine that removes a member and adds it back with an empty disk, while other faults continue. The member may
//! first have lost its disk, or may restart after its removal.

use parking_lot::Mutex;
use quorate_core::MemberId;
use quorate_node::Member;
use std::sync::Arc;
use std::time::Duration;

/// The result of a background call: `None` while pending, `Some(None)` after a timeout, or the response.
pub type ResponseSlot<T> = Arc<Mutex<Option<Option<T>>>>;

/// A member replacement in progress.
pub struct Replacement {
    pub machine: usize,
    /// The member being removed.
    pub old: MemberId,
    pub stage: Stage,
    pub reason: Reason,
}

/// Why a member is being replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The operator requested it.
    Requested,
    /// It lost its disk.
    LostDisk {
        /// Whether it was a voter before the loss.
        voted: bool,
    },
    /// It will restart with its old disk after the removal, and must be rejected.
    RestartAfterRemoval,
}

/// What a replacement is waiting for.
pub enum Stage {
    /// The operator to notice the lost disk, which happens at this time.
    Unnoticed(Duration),
    /// The removal to be acknowledged.
    Removing(ResponseSlot<bool>),
    /// The member list, because the outcome of the removal is unknown.
    ConfirmingRemoval(ResponseSlot<Vec<Member>>),
    /// The restarted member to learn that it was removed.
    Returned {
        /// When it was restarted.
        since: Duration,
        /// Whether it has stopped because of the removal.
        stopped: bool,
    },
    /// The addition to be acknowledged. The disk has been wiped.
    Adding(ResponseSlot<bool>),
    /// The member list, because the outcome of the addition is unknown.
    ConfirmingAddition(ResponseSlot<Vec<Member>>),
}

/// The next action of a replacement.
pub enum Next {
    Wait,
    ListMembers,
    /// The old member still exists, so retry the removal.
    Remove,
    /// The old member was removed. Restart it anyway.
    Return,
    /// The old member was removed. Wipe its disk and add a new member.
    Wipe,
    /// Retry the addition.
    Add,
    /// Start the new member.
    Start,
}

impl Replacement {
    /// Chooses the next action from the responses so far. `url` is the machine's peer URL.
    pub fn next(&self, url: &str, now: Duration) -> Next {
        let after_removal = if self.reason == Reason::RestartAfterRemoval { Next::Return } else { Next::Wipe };
        let has_url = |members: &[Member]| members.iter().any(|member| member.peer_urls.iter().any(|u| u == url));
        match &self.stage {
            Stage::Unnoticed(until) if now < *until => Next::Wait,
            Stage::Unnoticed(_) => Next::Remove,
            Stage::Returned { stopped: false, .. } => Next::Wait,
            Stage::Returned { stopped: true, .. } => Next::Wipe,
            Stage::Removing(response) => match *response.lock() {
                None => Next::Wait,
                Some(Some(true)) => after_removal,
                Some(Some(false) | None) => Next::ListMembers,
            },
            Stage::ConfirmingRemoval(response) => match response.lock().as_ref() {
                None => Next::Wait,
                Some(None) => Next::ListMembers,
                // An empty list stands for an error.
                Some(Some(members)) if members.is_empty() => Next::ListMembers,
                Some(Some(members)) if members.iter().any(|member| member.id == self.old) => Next::Remove,
                Some(Some(_)) => after_removal,
            },
            Stage::Adding(response) => match *response.lock() {
                None => Next::Wait,
                Some(Some(true)) => Next::Start,
                Some(Some(false) | None) => Next::ListMembers,
            },
            Stage::ConfirmingAddition(response) => match response.lock().as_ref() {
                None => Next::Wait,
                Some(None) => Next::ListMembers,
                Some(Some(members)) if members.is_empty() => Next::ListMembers,
                Some(Some(members)) if has_url(members) => Next::Start,
                Some(Some(_)) => Next::Add,
            },
        }
    }
}
