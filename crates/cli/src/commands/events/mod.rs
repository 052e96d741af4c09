//! `quorate events`: what happened in the cluster lately, as all members together remember it.

pub(crate) mod since;
mod text;

use std::time::SystemTime;

use clap::Args;
use quorate_client::Error;
use quorate_proto::quorate_v1::{ClusterEvent, EventsRequest, EventsResponse};
use quorate_proto::unix_time::time_to_millis;
use serde_json::{Value, json};

use crate::context::Context;
use crate::error::CliError;
use crate::moment::past_time;
use crate::output::{print_line, printable};
use crate::time_input;

/// Without `--since`, only this many of the newest events are shown.
const EVENTS_DEFAULT: u32 = 100;

/// Arguments of `events`.
#[derive(Debug, Clone, Args)]
pub struct EventsArgs {
    /// Show all events from this time on, such as "30m ago" or 03:00, instead of the last 100
    #[arg(long, value_name = "TIME", value_parser = past_time)]
    since: Option<SystemTime>,

    /// Leave out the events after this time
    #[arg(long, value_name = "TIME", value_parser = time_input::time)]
    until: Option<SystemTime>,
}

impl EventsArgs {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let is_json = context.wants_json_or_simple()?;
        if self.since.zip(self.until).is_some_and(|(since, until)| until < since) {
            return Err(CliError::usage("--until is earlier than --since"));
        }
        let mut request = EventsRequest::default();
        request.since_millis = self.since.map_or(0, time_to_millis);
        request.until_millis = self.until.map_or(0, |until| time_to_millis(until).max(1));
        request.limit = if self.since.is_some() { 0 } else { EVENTS_DEFAULT };
        let response = fetch(&context.for_outages(), request).await?;
        if is_json {
            return print_line(to_json(&response));
        }
        for problem in &response.problems {
            eprintln!("Warning: {}", printable(problem));
        }
        print_line(text::render(&response, &chrono::Local))
    }
}

/// During an upgrade, only some of the endpoints may have the call.
async fn fetch(context: &Context, request: EventsRequest) -> Result<EventsResponse, CliError> {
    let response = context.client().await?.recent().events(request).await;
    if !response.as_ref().is_err_and(Error::is_unimplemented) {
        return Ok(response?);
    }
    for endpoint in context.endpoints().await?.chunks(1) {
        if let Ok(client) = context.client_for(endpoint).await
            && let Ok(response) = client.recent().events(request).await
        {
            return Ok(response);
        }
    }
    Err(CliError::failed("the server keeps no events; it runs etcd, or Quorate 0.4.0 or earlier"))
}

fn to_json(response: &EventsResponse) -> Value {
    json!({
        "events": response.events.iter().map(event_to_json).collect::<Value>(),
        "omitted": response.omitted,
        "known_since": text::rfc3339(response.known_since_millis),
        "problems": response.problems,
    })
}

fn event_to_json(event: &ClusterEvent) -> Value {
    json!({
        "time": text::rfc3339(event.time_millis),
        "kind": event.kind,
        "severity": event.severity,
        "message": event.message,
        "detail": event.detail,
        "keyspaces": event.keyspaces,
        "seen_by": event.seen_by,
        "is_ongoing": event.is_ongoing,
        "repeats": event.repeats,
        "last_time": text::rfc3339(event.last_time_millis),
    })
}
