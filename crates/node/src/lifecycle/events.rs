//! Records in the [journal](crate::journal) how a member starts and why it stops.

use crate::common::error::Error;
use crate::journal::{Event, EventKind, Mention};
use crate::keyspace::Group;

pub(super) fn record_unusual_start(cluster: &Group, is_forced: bool, is_rebuilt: bool) {
    let me = Mention(cluster.state.member);
    if is_forced {
        let forced = Event::warning(format!("{me} forms a cluster by itself, because of --force-new-cluster"));
        cluster.record_event(EventKind::Process, forced);
    }
    if is_rebuilt {
        cluster.record_event(EventKind::Process, Event::warning(format!("{me} has rebuilt its data from its peers")));
    }
}

/// Only the peers' copies of this event outlive the member.
pub(super) fn record_stop(cluster: &Group, reason: Option<Error>) {
    let me = Mention(cluster.state.member);
    let event = match reason {
        None | Some(Error::Stopped) => Event::info(format!("{me} shuts down, because it was told to")),
        Some(Error::Removed(_)) => Event::info(format!("{me} shuts down, because it was removed")),
        Some(Error::Rebuild(why)) => Event::warning(format!("{me} stops to rebuild its data")).detail(why),
        Some(error) => Event::critical(format!("{me} stops because of an error")).detail(error.to_string()),
    };
    cluster.record_event(EventKind::Process, event);
}
