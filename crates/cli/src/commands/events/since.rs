//! [`Since`]: the events with which `quorate status` says since when the cluster has been as it is.

use quorate_client::Client;
use quorate_proto::quorate_v1::{ClusterEvent, EventsRequest};
use serde_json::Value;

use super::text::{date_time, headline, witnesses};
use crate::commands::status::age;

/// A problem that ended earlier is not what the operator has come for.
const RECENT_MILLIS: u64 = 3_600_000;

const EVENTS_MAX: usize = 3;

#[derive(Default)]
pub(crate) struct Since {
    events: Vec<ClusterEvent>,
    now_millis: u64,
}

impl Since {
    /// Empty if the server does not answer, or keeps no events. The status is of use without them.
    pub async fn fetch(client: &Client, is_healthy: bool) -> Self {
        let mut request = EventsRequest::default();
        request.limit = super::EVENTS_DEFAULT;
        let Ok(response) = client.recent().events(request).await else { return Self::default() };
        Self { events: select(response.events, response.now_millis, is_healthy), now_millis: response.now_millis }
    }

    /// One for each event, and a hint.
    pub fn sentences(&self) -> Vec<String> {
        let sentence = |event: &ClusterEvent| {
            let time = date_time(event.time_millis, &chrono::Local);
            let age = age(self.now_millis.saturating_sub(event.time_millis) / 1000);
            let witnesses = witnesses(event).filter(|_| event.is_ongoing).map(|text| format!(" ({text})"));
            format!("{time} ({age} ago), {}{}", headline(event), witnesses.unwrap_or_default())
        };
        let hint = (!self.events.is_empty()).then(|| "`quorate events` tells what happened".to_owned());
        self.events.iter().map(sentence).chain(hint).collect()
    }

    pub fn to_json(&self) -> Value {
        self.events.iter().map(super::event_to_json).collect()
    }
}

/// The starts of the ongoing problems, critical ones first. Without any, the end of the last problem if that is recent.
/// Beside a problem that has no event, that end would read as its cause, so only a healthy cluster gets it.
fn select(story: Vec<ClusterEvent>, now_millis: u64, is_healthy: bool) -> Vec<ClusterEvent> {
    let (mut ongoing, past): (Vec<_>, Vec<_>) = story.into_iter().partition(|event| event.is_ongoing);
    if ongoing.is_empty() && is_healthy {
        let last_end = past.into_iter().rfind(|event| event.severity == "resolved");
        return last_end.filter(|end| now_millis.saturating_sub(end.time_millis) < RECENT_MILLIS).into_iter().collect();
    }
    ongoing.sort_by_key(|event| (event.severity != "critical", !event.keyspaces.is_empty()));
    ongoing.truncate(EVENTS_MAX);
    ongoing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ongoing_problems_come_before_a_recent_recovery() {
        let selected = |events: &[(&str, bool)], now_millis, is_healthy| -> Vec<u64> {
            let story = (0..).zip(events).map(|(time_millis, (severity, is_ongoing))| {
                let mut event = ClusterEvent::default();
                event.time_millis = time_millis;
                event.severity = (*severity).into();
                event.is_ongoing = *is_ongoing;
                event
            });
            select(story.collect(), now_millis, is_healthy).iter().map(|event| event.time_millis).collect()
        };
        assert_eq!(selected(&[("warning", true), ("resolved", false), ("critical", true)], 9, false), [2, 0]);
        let recovered = [("warning", false), ("resolved", false), ("info", false)];
        assert_eq!(selected(&recovered, 9, true), [1]);
        assert!(selected(&recovered, 9, false).is_empty());
        assert!(selected(&recovered, RECENT_MILLIS + 1, true).is_empty());
    }
}
