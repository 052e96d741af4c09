//! How a member learns that its cluster no longer accepts it, and the messages with which it then stops.

use quorate_core::MemberId;
use tokio::sync::watch;

/// Set by the first task that finds out. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Expulsion(watch::Sender<Option<String>>);

impl Expulsion {
    pub fn report(&self, message: String) {
        self.0.send_modify(|first| *first = first.take().or(Some(message)));
    }

    /// Forgets a report that came from a rival timeline.
    pub fn dismiss(&self) {
        self.0.send_replace(None);
    }

    /// Returns the first message.
    pub async fn wait(&self) -> String {
        // Cannot fail, because `self` owns the sender.
        self.0.subscribe().wait_for(Option::is_some).await.ok().and_then(|message| message.clone()).unwrap_or_default()
    }
}

pub(crate) fn removed_message(member: MemberId) -> String {
    format!(
        "the member has been permanently removed from the cluster: member {member:x} cannot rejoin under this id; to \
         join again, delete its data directory and add it as a new member (`quorate member add`)"
    )
}

pub(crate) fn wiped_message(member: MemberId) -> String {
    format!(
        "the data directory of member {member:x} is not the one that the cluster knows: it was wiped or replaced. \
         Restore the original, or remove the member (`quorate member remove {member:x}`), add it again (`quorate \
         member add`), and start it with an empty data directory and --initial-cluster-state existing"
    )
}
