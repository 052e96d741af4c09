//! `quorate top`: the keyspaces, users, clients and key prefixes that cause the load.

use std::cmp::Reverse;
use std::io::{IsTerminal as _, stdout};
use std::time::Duration;

use clap::{Args, ValueEnum};
use indicatif::DecimalBytes;
use quorate_client::Error;
use quorate_proto::quorate_v1::{LoadSource, TopRequest, TopResponse};
use serde_json::{Value, json};

use crate::context::Context;
use crate::error::CliError;
use crate::go_compat;
use crate::output::columns::{self, REPORT_WIDTH};
use crate::output::{Format, Printer, plain_or_quoted, print_line, printable, table};

const INTERVAL_MIN: Duration = Duration::from_millis(100);
const ROWS_DEFAULT: usize = 10;

/// Moves the cursor to the top left and erases the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// Arguments of `top`.
#[derive(Debug, Clone, Args)]
pub struct TopArgs {
    /// Print one report and exit
    #[arg(long)]
    once: bool,

    /// What to rank by
    #[arg(long, value_enum, ignore_case = true, default_value = "requests")]
    sort_by: Measure,

    /// Rows in each table, up to 50; by default 10, or what fits on the screen
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=50))]
    limit: Option<u8>,

    /// Time between reports
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_interval)]
    interval: Duration,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Measure {
    Requests,
    Bytes,
    Time,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = go_compat::parse_duration(text).map_err(|error| error.to_string())?;
    if interval < INTERVAL_MIN { Err(format!("it must be at least {INTERVAL_MIN:?}")) } else { Ok(interval) }
}

impl TopArgs {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        // Rejects the formats that the report does not have.
        context.wants_json()?;
        let printer = context.printer();
        let service = context.client().await?.activity();
        let first = service.top(TopRequest::default()).await;
        if first.as_ref().is_err_and(Error::is_unimplemented) {
            return Err(CliError::failed("the server does not count its load; it runs etcd or an older Quorate"));
        }
        self.print(first?, &printer)?;
        if self.once {
            return Ok(());
        }
        loop {
            tokio::time::sleep(self.interval).await;
            match service.top(TopRequest::default()).await {
                Ok(response) => self.print(response, &printer)?,
                Err(error @ Error::Rejected { .. }) => return Err(error.into()),
                // An operator may be watching an outage.
                Err(error) => eprintln!("Warning: no report: {}", printable(&error.to_string())),
            }
        }
    }

    fn print(&self, mut response: TopResponse, printer: &Printer) -> Result<(), CliError> {
        let is_json = printer.format == Format::Json;
        let has_borders = printer.format == Format::Table;
        let redraws = !self.once && !is_json && stdout().is_terminal();
        let screen = rustix::termios::tcgetwinsize(stdout()).ok().filter(|size| redraws && size.ws_row > 0);
        // Each of the four tables also takes a title and an empty line, and may have three borders.
        let other_lines = response.problems.len() + 4 * if has_borders { 5 } else { 2 };
        let fitting = screen.map(|size| usize::from(size.ws_row).saturating_sub(other_lines) / 4);
        let rows = self.limit.map(usize::from).or(fitting).unwrap_or(ROWS_DEFAULT).max(1);
        let TopResponse { keyspaces, users, clients, prefixes, .. } = &mut response;
        for sources in [keyspaces, users, clients, prefixes] {
            sources.sort_by_key(|source| match self.sort_by {
                Measure::Requests => Reverse(source.millirequests_per_second),
                Measure::Bytes => Reverse(source.bytes_per_second),
                Measure::Time => Reverse(source.micros_per_second),
            });
            sources.truncate(rows);
        }
        if printer.hex {
            for source in &mut response.prefixes {
                source.name = source.name.iter().flat_map(|byte| format!("\\x{byte:02x}").into_bytes()).collect();
            }
        }
        if is_json {
            return print_line(to_json(&response));
        }
        let width = screen.map_or(REPORT_WIDTH, |size| size.ws_col.into());
        let text = to_text(&response, if has_borders { Layout::Borders } else { Layout::Columns { width } });
        match (redraws, self.once) {
            (true, _) => print_line(format_args!("{CLEAR_SCREEN}{text}")),
            (false, true) => print_line(text),
            (false, false) => print_line(format_args!("{text}\n")),
        }
    }
}

#[derive(Clone, Copy)]
enum Layout {
    Columns { width: usize },
    Borders,
}

impl Layout {
    fn lines<const N: usize>(self, titles: [&str; N], rows: impl Iterator<Item = [String; N]>) -> Vec<String> {
        match self {
            Self::Columns { width } => columns::table(titles, rows, width),
            Self::Borders => {
                let mut out = Vec::new();
                table::draw(&titles, &rows.collect::<Vec<_>>(), &mut out);
                String::from_utf8_lossy(&out).lines().map(str::to_owned).collect()
            }
        }
    }
}

fn rates(source: &LoadSource) -> [String; 3] {
    [
        format!("{:.1}", source.millirequests_per_second as f64 / 1e3),
        DecimalBytes(source.bytes_per_second).to_string(),
        format!("{:.1} ms", source.micros_per_second as f64 / 1e3),
    ]
}

fn to_text(response: &TopResponse, layout: Layout) -> String {
    let mut lines: Vec<String> = response.problems.iter().map(|it| format!("Warning: {}", printable(it))).collect();
    if response.keyspaces.is_empty() {
        lines.push("No requests in the last 5 seconds.".to_owned());
        return lines.join("\n");
    }
    let totals = response.keyspaces.iter().map(|source| {
        let [requests, bytes, time] = rates(source);
        [source.keyspace.clone(), requests, bytes, time]
    });
    lines.extend(layout.lines(["KEYSPACE", "REQUESTS/S", "BYTES/S", "TIME/S"], totals));
    let lists = [("USER", &response.users), ("CLIENT", &response.clients), ("PREFIX", &response.prefixes)];
    for (title, sources) in lists.into_iter().filter(|(_, sources)| !sources.is_empty()) {
        let rows = sources.iter().map(|source| {
            let [requests, bytes, time] = rates(source);
            let name = if source.name.is_empty() { "-".to_owned() } else { plain_or_quoted(&source.name) };
            [name, source.keyspace.clone(), requests, bytes, time]
        });
        lines.push(String::new());
        lines.extend(layout.lines([title, "KEYSPACE", "REQUESTS/S", "BYTES/S", "TIME/S"], rows));
    }
    lines.join("\n")
}

fn to_json(response: &TopResponse) -> Value {
    let row = |source: &LoadSource| {
        json!({
            "keyspace": source.keyspace,
            "name": str::from_utf8(&source.name).map_or_else(|_| plain_or_quoted(&source.name), str::to_owned),
            "requests_per_second": source.millirequests_per_second as f64 / 1e3,
            "bytes_per_second": source.bytes_per_second,
            "seconds_per_second": source.micros_per_second as f64 / 1e6,
        })
    };
    let list = |sources: &[LoadSource]| sources.iter().map(row).collect::<Value>();
    json!({
        "keyspaces": list(&response.keyspaces),
        "users": list(&response.users),
        "clients": list(&response.clients),
        "prefixes": list(&response.prefixes),
        "problems": response.problems,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenants_keys_cannot_control_the_operators_terminal() {
        let mut source = LoadSource::default();
        source.name = b"\x1b[2J\n\xff"[..].into();
        let mut response = TopResponse::default();
        response.keyspaces.push(LoadSource::default());
        response.prefixes.push(source);
        for layout in [Layout::Columns { width: REPORT_WIDTH }, Layout::Borders] {
            let text = to_text(&response, layout);
            assert!(text.contains(r#""\x1b[2J\n\xff""#) && !text.contains('\x1b'), "{text}");
        }
    }
}
