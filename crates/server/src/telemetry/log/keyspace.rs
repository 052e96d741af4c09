//! Adds the key `keyspace` to the JSON lines that a replica's tasks log.

use std::fmt;
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::{JsonFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormattedFields};
use tracing_subscriber::registry::LookupSpan;

/// The name of the span in which the node runs a replica. Its only field is `keyspace`.
const REPLICA_SPAN: &str = "replica";

/// Wraps a format that writes one JSON object per line.
pub struct WithKeyspace<F>(pub F);

impl<S, F> FormatEvent<S, JsonFields> for WithKeyspace<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    F: FormatEvent<S, JsonFields>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, JsonFields>,
        mut out: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let span = context.event_scope().and_then(|mut spans| spans.find(|span| span.name() == REPLICA_SPAN));
        let Some(span) = span.filter(|_| event.fields().all(|field| field.name() != "keyspace")) else {
            return self.0.format_event(context, out, event);
        };
        let mut line = String::new();
        self.0.format_event(context, Writer::new(&mut line), event)?;
        let extensions = span.extensions();
        let span_fields = extensions.get::<FormattedFields<JsonFields>>().and_then(|object| object.strip_prefix('{'));
        match line.strip_suffix("}\n").zip(span_fields) {
            Some((event_fields, span_fields)) => writeln!(out, "{event_fields},{span_fields}"),
            None => out.write_str(&line),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_names_the_keyspace_of_its_span_once() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let json =
            tracing_subscriber::fmt::format().json().flatten_event(true).with_current_span(false).with_span_list(false);
        let subscriber = tracing_subscriber::fmt().fmt_fields(JsonFields::new()).event_format(WithKeyspace(json));
        tracing::subscriber::with_default(subscriber.with_writer(file.reopen().unwrap()).finish(), || {
            tracing::warn!("outside");
            let _entered = tracing::error_span!("replica", keyspace = "a").entered();
            tracing::warn!("inside");
            tracing::warn!(keyspace = "b", "with its own");
        });
        let text = std::fs::read_to_string(file.path()).unwrap();
        let keyspaces =
            text.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()["keyspace"].to_string());
        assert_eq!(keyspaces.collect::<Vec<_>>(), ["null", r#""a""#, r#""b""#]);
    }
}
