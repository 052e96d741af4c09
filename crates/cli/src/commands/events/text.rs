//! The default output of `events`. An event has one line, so that `grep` finds all of it.

use std::fmt::Display;

use chrono::{DateTime, SecondsFormat, TimeZone, Utc};
use quorate_proto::quorate_v1::{ClusterEvent, EventsResponse};

use crate::output::printable;

/// A longer list of keyspaces or members is abbreviated.
const NAMES_MAX: usize = 3;

fn utc(millis: u64) -> DateTime<Utc> {
    millis.try_into().ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default()
}

pub(super) fn rfc3339(millis: u64) -> String {
    utc(millis).to_rfc3339_opts(SecondsFormat::Millis, true)
}

pub(super) fn date_time(millis: u64, zone: &impl TimeZone<Offset: Display>) -> String {
    utc(millis).with_timezone(zone).format("%F %T").to_string()
}

pub(super) fn render(response: &EventsResponse, zone: &impl TimeZone<Offset: Display>) -> String {
    let offset = utc(response.now_millis).with_timezone(zone).format("%:z");
    let known_since = date_time(response.known_since_millis, zone);
    let mut lines = vec![format!("The members remember back to {known_since}. Times are in the zone {offset}.")];
    match response.omitted {
        0 => {}
        1 => lines.push("1 earlier event is left out; see --since and --until.".to_owned()),
        omitted => lines.push(format!("{omitted} earlier events are left out; see --since and --until.")),
    }
    if response.events.is_empty() {
        lines.push("There are no events in that time.".to_owned());
    }
    lines.extend(response.events.iter().map(|event| line(event, zone)));
    lines.join("\n")
}

fn line(event: &ClusterEvent, zone: &impl TimeZone<Offset: Display>) -> String {
    let mut notes = Vec::new();
    notes.extend((!event.detail.is_empty()).then(|| event.detail.clone()));
    notes.extend(witnesses(event));
    if event.repeats > 0 {
        notes.push(format!("{} times until {}", event.repeats + 1, date_time(event.last_time_millis, zone)));
    }
    notes.extend(event.is_ongoing.then(|| "ONGOING".to_owned()));
    let notes = if notes.is_empty() { String::new() } else { format!(" ({})", notes.join("; ")) };
    let time = date_time(event.time_millis, zone);
    printable(&format!("{time}  {:<8}  {}{notes}", event.severity, headline(event)))
}

/// The message, after its keyspaces.
pub(super) fn headline(event: &ClusterEvent) -> String {
    match event.keyspaces.len() {
        0 => event.message.clone(),
        1 => format!("keyspace {}: {}", list(&event.keyspaces), event.message),
        _ => format!("keyspaces {}: {}", list(&event.keyspaces), event.message),
    }
}

/// Who saw it, if that matters: a member that is cut off misses all the others, and the leader.
pub(super) fn witnesses(event: &ClusterEvent) -> Option<String> {
    matches!(event.kind.as_str(), "peer" | "quorum").then(|| format!("seen by {}", list(&event.seen_by)))
}

fn list(names: &[String]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, others)) if others.len() > 1 => format!("{} and {} more", first.join(", "), others.len()),
        Some(_) | None => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_has_one_line_however_many_keyspaces_it_concerns() {
        let mut event = ClusterEvent::default();
        event.time_millis = 7_800_000;
        event.last_time_millis = 7_860_000;
        event.repeats = 11;
        event.kind = "quorum".into();
        event.severity = "critical".into();
        event.message = "no leader".into();
        event.detail = "a\n\x1b[2J".into();
        event.keyspaces = (0..1000).map(|index| format!("k{index}")).collect();
        event.seen_by = vec!["m1".into(), "m2".into()];
        event.is_ongoing = true;
        let mut response = EventsResponse::default();
        response.events.push(event);
        response.omitted = 2;
        expect_test::expect![[r#"
            The members remember back to 1970-01-01 01:00:00. Times are in the zone +01:00.
            2 earlier events are left out; see --since and --until.
            1970-01-01 03:10:00  critical  keyspaces k0, k1, k2 and 997 more: no leader (a��[2J; seen by m1, m2; 12 times until 1970-01-01 03:11:00; ONGOING)"#]]
        .assert_eq(&render(&response, &chrono::FixedOffset::east_opt(3600).unwrap()));
    }
}
