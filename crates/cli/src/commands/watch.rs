//! `watch`: prints events and optionally runs a command for each.
//!
//! Uses the client's raw API, because the output formats include each response header. If the connection breaks, the
//! watch resumes on another endpoint after the last printed revision, re-authenticating if needed.

use std::ffi::OsString;
use std::io;
use std::process::Stdio;

use bytes::Bytes;
use clap::{Args, Command, FromArgMatches as _};
use quorate_client::{Client, Code, Error};
use quorate_endpoint::Backoff;
use quorate_proto::Span;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use quorate_proto::mvccpb::Event;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use crate::context::Context;
use crate::error::{CliError, Exit};
use crate::go_compat::{self, quote};
use crate::input::tokenizer;
use crate::input::{Input, excerpt, trim};
use crate::moment::Moment;
use crate::options::{bytes, with_go_flag_syntax};
use crate::output::{Reply, event_type_name, print_line};
use crate::past;

/// Consecutive auth rejections to retry before giving up. A member that has just started may reject even a fresh token.
const AUTH_RETRIES_MAX: u32 = 12;
/// Errors that mean the auth token is unknown or stale.
const STALE_TOKEN_ERRORS: [&str; 3] = ["invalid auth token", "revision of auth store is old", "user name is empty"];
/// Capacity of a watch stream's request queue, which carries the create request and progress requests.
const REQUESTS_MAX: usize = 8;
/// Maximum line length for `watch -i`.
const LINE_BYTES_MAX: usize = 8 << 20;
/// Maximum concurrent watches for `watch -i`. Each has its own stream.
const WATCHES_MAX: usize = 16_384;

const BAD_NUMBER: &str = "bad number of arguments";

/// Arguments of `watch`.
#[derive(Debug, Clone, Default, Args)]
pub struct WatchArgs {
    /// Key to watch, or the first key of a range
    #[arg(value_name = "KEY")]
    key: Option<OsString>,

    /// End of the range, exclusive
    #[arg(value_name = "RANGE_END")]
    range_end: Option<OsString>,

    /// Watch all keys that begin with KEY
    #[arg(long)]
    prefix: bool,

    /// Revision or time to start watching from
    #[arg(long, default_value = "0", hide_default_value = true, value_name = "REVISION|TIME")]
    rev: Moment,

    /// Also print the previous key-value pair
    #[arg(long)]
    prev_kv: bool,

    /// Request periodic progress notifications from the server
    #[arg(long)]
    progress_notify: bool,

    /// Read `watch` commands and `progress` from standard input
    #[arg(short, long)]
    interactive: bool,

    /// Command to run for each event
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// A watch range set by environment variables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EnvironmentRange {
    key: Option<OsString>,
    range_end: Option<OsString>,
}

impl EnvironmentRange {
    /// Reads `QUORATE_WATCH_KEY` and `QUORATE_WATCH_RANGE_END`, falling back to their `ETCDCTL_` equivalents.
    fn read(variable: impl Fn(&str) -> Option<OsString>) -> Result<Self, CliError> {
        let variable = |suffix: &str| {
            let names = [format!("QUORATE_{suffix}"), format!("ETCDCTL_{suffix}")];
            names.iter().find_map(|name| variable(name).filter(|value| !value.is_empty()))
        };
        let range = EnvironmentRange { key: variable("WATCH_KEY"), range_end: variable("WATCH_RANGE_END") };
        match &range {
            EnvironmentRange { key: None, range_end: Some(end) } => Err(CliError::usage(format!(
                "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}",
                quote(&bytes(end))
            ))),
            _ => Ok(range),
        }
    }
}

impl WatchArgs {
    /// Validates the number of arguments. `ends_with_separator` is true if the last one is `--`.
    fn check(&self, environment: &EnvironmentRange, ends_with_separator: bool) -> Result<(), CliError> {
        if ends_with_separator && self.command.is_empty() {
            return Err(CliError::usage(format!("{BAD_NUMBER} (found separator --, but no commands)")));
        }
        match (&self.key, &environment.key) {
            (Some(_), Some(_)) => Err(CliError::usage(format!("{BAD_NUMBER} (found conflicting environment key)"))),
            (None, None) => Err(CliError::usage(BAD_NUMBER)),
            (Some(_), None) | (None, Some(_)) => Ok(()),
        }
    }

    /// Has no start revision, because finding that of a time needs a connection.
    fn request(&self, environment: &EnvironmentRange) -> Result<WatchCreateRequest, CliError> {
        let key = self.key.as_ref().or(environment.key.as_ref()).ok_or_else(|| CliError::usage(BAD_NUMBER))?;
        let range_end = self.range_end.as_ref().or(environment.range_end.as_ref());
        let (key, range_end) = match range_end {
            Some(_) if self.prefix => {
                return Err(CliError::usage("`range_end` and `--prefix` are mutually exclusive"));
            }
            Some(range_end) => (bytes(key), bytes(range_end)),
            None if self.prefix => Span::Prefix.bounds(bytes(key)),
            None => (bytes(key), Bytes::new()),
        };
        Ok(WatchCreateRequest {
            key,
            range_end,
            prev_kv: self.prev_kv,
            progress_notify: self.progress_notify,
            ..Default::default()
        })
    }

    /// Watches until the server cancels the watch or the command is interrupted.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let environment = EnvironmentRange::read(|name| std::env::var_os(name))?;
        if self.interactive {
            return run_interactive(&environment, context).await;
        }
        let ends_with_separator = std::env::args_os().next_back().is_some_and(|last| last == "--");
        self.check(&environment, ends_with_separator)?;
        let mut request = self.request(&environment)?;
        let client = context.client().await?;
        request.start_revision = start_revision(&client, self.rev).await?;
        // Progress requests are only sent in interactive mode.
        let (_sender, progress_requests) = mpsc::channel(1);
        Watcher::new(context, client, request, self.command, progress_requests).run().await?;
        Err(CliError::new(Exit::Interrupted, "watch is canceled by the server"))
    }
}

/// A watch from a time begins with the first write after it.
async fn start_revision(client: &Client, start: Moment) -> Result<i64, CliError> {
    match start {
        Moment::Revision(revision) => Ok(revision),
        Moment::Time(time) => Ok(past::recorded_revision(client, time).await? + 1),
    }
}

/// Executes `watch` and `progress` commands from standard input.
async fn run_interactive(environment: &EnvironmentRange, context: &Context) -> Result<(), CliError> {
    let client = context.client().await?;
    let mut lines = stdin_lines();
    let mut watchers = JoinSet::new();
    let mut progress_senders: Vec<mpsc::Sender<()>> = Vec::new();
    loop {
        let line = tokio::select! {
            line = lines.recv() => line.transpose(),
            Some(result) = watchers.join_next() => match result {
                // A watch canceled by the server has already printed the reason.
                Ok(outcome) => { outcome?; continue }
                Err(error) => return Err(CliError::failed(error)),
            },
        };
        let unreadable =
            |reason: String| CliError::new(Exit::InvalidInput, format!("error reading watch request line: {reason}"));
        let line = line.map_err(|error| unreadable(error.to_string()))?.ok_or_else(|| unreadable("EOF".to_owned()))?;
        match parse_line(trim(&line), environment)? {
            Line::Invalid(message) => eprintln!("{message}"),
            Line::Progress => {
                progress_senders.retain(|sender| !sender.is_closed());
                for sender in &progress_senders {
                    // If the channel is full, a progress request is already pending.
                    let _ = sender.try_send(());
                }
            }
            Line::Watch { .. } if watchers.len() >= WATCHES_MAX => {
                return Err(unreadable(format!("more than {WATCHES_MAX} watches")));
            }
            Line::Watch { mut request, start, command } => {
                request.start_revision = start_revision(&client, start).await?;
                let (sender, progress_requests) = mpsc::channel(1);
                progress_senders.push(sender);
                watchers.spawn(Watcher::new(context, client.clone(), *request, command, progress_requests).run());
            }
        }
    }
}

/// Reads on a thread, so that waiting for a line can be cancelled without losing part of it.
fn stdin_lines() -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        loop {
            let line = Input::new(io::stdin().lock(), LINE_BYTES_MAX).line();
            if line.as_ref().is_ok_and(Vec::is_empty) || sender.blocking_send(line).is_err() {
                break;
            }
        }
    });
    lines
}

#[derive(Debug, PartialEq)]
enum Line {
    Watch {
        request: Box<WatchCreateRequest>,
        start: Moment,
        command: Vec<OsString>,
    },
    Progress,
    /// An invalid line, with the message to print.
    Invalid(String),
}

fn parse_line(line: &[u8], environment: &EnvironmentRange) -> Result<Line, CliError> {
    let words = tokenizer::split(line)?;
    let line = excerpt(line);
    match words.first() {
        None => return Ok(Line::Invalid(format!("Invalid command: {line} (watch and progress supported)"))),
        Some(word) if word == "progress" => return Ok(Line::Progress),
        Some(word) if word != "watch" => {
            return Ok(Line::Invalid(format!("Invalid command {line} (only support watch)")));
        }
        Some(_) if words.len() < 2 && environment.key.is_none() => {
            return Ok(Line::Invalid(format!("Invalid command {line} (command type or key is not provided)")));
        }
        Some(_) => {}
    }
    let parser = with_go_flag_syntax(WatchArgs::augment_args(Command::new("watch")));
    let matches = parser.try_get_matches_from(&words);
    let args = matches.and_then(|matches| WatchArgs::from_arg_matches(&matches));
    let args = args.map_err(|error| CliError::usage(error.to_string().trim_end()))?;
    args.check(environment, words.last().is_some_and(|last| last == "--"))?;
    Ok(match args.request(environment) {
        Ok(request) => Line::Watch { request: Box::new(request), start: args.rev, command: args.command },
        Err(failure) => Line::Invalid(format!("Invalid command {line} ({})", failure.message.unwrap_or_default())),
    })
}

/// Runs one watch across reconnects, until the server cancels it or a fatal error occurs.
struct Watcher {
    context: Context,
    client: Client,
    /// Its start revision is always just past the last printed event.
    request: WatchCreateRequest,
    command: Vec<OsString>,
    progress_requests: mpsc::Receiver<()>,
    /// Consecutive retryable auth rejections.
    auth_retries: u32,
    /// The cluster whose revisions the start revision counts.
    cluster_id: Option<u64>,
}

/// Why a watch stream ended.
enum StreamEnd {
    /// The server canceled the watch.
    Canceled,
    /// The connection broke; the watch can resume on another endpoint.
    Broken(String),
    /// The server rejected the watch; it may succeed after re-authenticating.
    Rejected(String),
}

impl Watcher {
    /// `client` must have been created from `context`.
    fn new(
        context: &Context,
        client: Client,
        request: WatchCreateRequest,
        command: Vec<OsString>,
        progress_requests: mpsc::Receiver<()>,
    ) -> Self {
        Watcher {
            context: context.clone(),
            client,
            request,
            command,
            progress_requests,
            auth_retries: 0,
            cluster_id: None,
        }
    }

    async fn run(mut self) -> Result<(), CliError> {
        let mut outage = false;
        loop {
            let reason = match self.run_stream(&mut outage).await? {
                StreamEnd::Canceled => return Ok(()),
                StreamEnd::Broken(reason) => reason,
                StreamEnd::Rejected(reason) => {
                    self.reauthenticate().await?;
                    reason
                }
            };
            // One message per outage is enough.
            if !std::mem::replace(&mut outage, true) {
                eprintln!("watch interrupted, retrying ({reason})");
            }
            tokio::time::sleep(Backoff::BACKGROUND.delay()).await;
        }
    }

    /// Gets a new token by creating a new client, because the raw watch API does not refresh rejected tokens.
    async fn reauthenticate(&mut self) -> Result<(), CliError> {
        let endpoints = self.client.endpoints();
        let options = self.context.connect_options(&endpoints)?;
        match Client::connect(endpoints.as_slice(), options).await {
            Ok(client) => self.client = client,
            // Keep the old token. The watch will be rejected again, which retries this.
            Err(Error::Unavailable { .. }) => {}
            Err(error) => return Err(CliError::connection(&error)),
        }
        Ok(())
    }

    /// Whether the watch was rejected for a temporary reason and has retries left. Either the token expired, since an
    /// open stream does not keep it alive, or there was no leader to validate it.
    fn should_retry_auth(&mut self, response: &WatchResponse) -> bool {
        let reason = &response.cancel_reason;
        let is_rejected = response.created && response.canceled && self.context.user().is_some();
        let is_temporary =
            reason.contains("code = Unavailable") || STALE_TOKEN_ERRORS.iter().any(|error| reason.ends_with(error));
        self.auth_retries = if is_rejected && is_temporary { self.auth_retries + 1 } else { 0 };
        (1..=AUTH_RETRIES_MAX).contains(&self.auth_retries)
    }

    /// Opens a stream and processes it until it ends.
    async fn run_stream(&mut self, outage: &mut bool) -> Result<StreamEnd, CliError> {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(self.request.clone())) };
        requests.try_send(create).expect("the channel is new");
        let mut stream = match self.client.watches().watch(ReceiverStream::new(receiver)).await {
            Ok(stream) => stream,
            Err(Error::Unavailable { code, message }) if is_transient(code) => return Ok(StreamEnd::Broken(message)),
            Err(error) => return Err(error.into()),
        };
        loop {
            tokio::select! {
                message = stream.message() => match message {
                    Ok(Some(response)) => {
                        if self.should_retry_auth(&response) {
                            return Ok(StreamEnd::Rejected(response.cancel_reason));
                        }
                        *outage = false;
                        if self.handle_response(&response).await? {
                            return Ok(StreamEnd::Canceled);
                        }
                    }
                    Ok(None) => return Ok(StreamEnd::Broken("the server closed the stream".to_owned())),
                    Err(status) if is_transient(status.code()) => {
                        return Ok(StreamEnd::Broken(status.message().to_owned()));
                    }
                    Err(status) => return Err(CliError::failed(status.message())),
                },
                Some(()) = self.progress_requests.recv() => {
                    let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
                    // If the queue is full, progress requests are already pending.
                    let _ = requests.try_send(WatchRequest { request_union: Some(request) });
                }
            }
        }
    }

    /// Prints a response and runs the command for its events. Returns true if the watch was canceled.
    async fn handle_response(&mut self, response: &WatchResponse) -> Result<bool, CliError> {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if response.canceled {
            eprintln!("watch was canceled ({})", cancel_reason(response));
            self.context.print(Reply::Watch(response))?;
            return Ok(true);
        }
        if response.created {
            // A proxy may leave the ID out.
            let cluster_id = response.header.map(|header| header.cluster_id).filter(|id| *id != 0);
            if cluster_id.is_some_and(|id| *self.cluster_id.get_or_insert(id) != id) {
                let message = "watch was canceled: the cluster or keyspace has been replaced; read the keys again";
                return Err(CliError::new(Exit::Interrupted, message));
            }
            // Pin the start revision, so that a reconnect does not skip events.
            if self.request.start_revision == 0 {
                self.request.start_revision = revision + 1;
            }
            return Ok(false);
        }
        if response.events.is_empty() {
            print_line(format_args!("progress notify: {revision}"))?;
            self.request.start_revision = self.request.start_revision.max(revision + 1);
        }
        self.context.print(Reply::Watch(response))?;
        for event in &response.events {
            self.run_command(revision, event).await?;
            let printed = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            self.request.start_revision = self.request.start_revision.max(printed + 1);
        }
        Ok(false)
    }

    /// Runs the command without standard input, which `watch -i` may be reading.
    async fn run_command(&self, revision: i64, event: &Event) -> Result<(), CliError> {
        let Some((program, arguments)) = self.command.split_first() else { return Ok(()) };
        let kv = event.kv.clone().unwrap_or_default();
        let outcome = tokio::process::Command::new(program)
            .args(arguments)
            .env("ETCD_WATCH_REVISION", revision.to_string())
            .env("ETCD_WATCH_EVENT_TYPE", quote(event_type_name(event).as_bytes()))
            .env("ETCD_WATCH_KEY", quote(&kv.key))
            .env("ETCD_WATCH_VALUE", quote(&kv.value))
            .stdin(Stdio::null())
            .status()
            .await;
        let reason = match outcome {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) => go_compat::exit_status(status),
            Err(error) => error.to_string(),
        };
        let words: Vec<String> = self.command.iter().map(|word| quote(&bytes(word))).collect();
        eprintln!("command [{}] error ({reason})", words.join(" "));
        Err(CliError::silent(Exit::Error))
    }
}

/// Whether a new stream may succeed.
fn is_transient(code: Code) -> bool {
    matches!(
        code,
        Code::Unavailable | Code::Internal | Code::Unknown | Code::DeadlineExceeded | Code::Aborted | Code::Cancelled
    )
}

/// The cancellation reason, as etcd's Go client reports it.
fn cancel_reason(response: &WatchResponse) -> &str {
    match response.cancel_reason.as_str() {
        _ if response.compact_revision != 0 => "etcdserver: mvcc: required revision has been compacted",
        "" => "etcdserver: mvcc: required revision is a future revision",
        reason => reason,
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use std::assert_matches;

    use super::*;

    fn environment(key: &str, range_end: &str) -> Result<EnvironmentRange, CliError> {
        EnvironmentRange::read(|name| match name {
            "ETCDCTL_WATCH_KEY" => Some(key.into()),
            "ETCDCTL_WATCH_RANGE_END" => Some(range_end.into()),
            _ => None,
        })
    }

    fn check(environment: &EnvironmentRange, lines: &[&str], expected: Expect) {
        let outcome = |line: &&str| match parse_line(line.as_bytes(), environment) {
            Ok(Line::Watch { request: r, start, command }) => {
                let WatchCreateRequest { key, range_end, prev_kv, progress_notify, .. } = *r;
                let start_revision = start.revision().unwrap();
                let command = if command.is_empty() { String::new() } else { format!(" -- {command:?}") };
                format!(
                    "{line}\n    {key:?}..{range_end:?} rev={start_revision} prev_kv={prev_kv} \
                     progress_notify={progress_notify}{command}\n"
                )
            }
            Ok(other) => format!("{line}\n    {other:?}\n"),
            Err(failure) => format!("{line}\n    exit {}: {}\n", failure.exit.code(), failure.message.unwrap()),
        };
        expected.assert_eq(&lines.iter().map(outcome).collect::<String>());
    }

    #[test]
    fn lines_without_an_environment() {
        let lines = [
            "watch foo",
            "watch foo bar",
            "watch --prefix foo --rev 1 --prev-kv --progress-notify",
            "watch --prefix ''",
            "watch foo bar --rev=5 -- echo 'watch event' received",
            "watch foo --prefix=false -- echo --prefix",
            "watch foo bar --prefix",
            "watch",
            "watch --rev 1",
            "watch foo --",
            "watch foo -- echo --",
            "progress",
            "foo",
            "",
        ];
        check(
            &EnvironmentRange::default(),
            &lines,
            expect![[r#"
            watch foo
                b"foo"..b"" rev=0 prev_kv=false progress_notify=false
            watch foo bar
                b"foo"..b"bar" rev=0 prev_kv=false progress_notify=false
            watch --prefix foo --rev 1 --prev-kv --progress-notify
                b"foo"..b"fop" rev=1 prev_kv=true progress_notify=true
            watch --prefix ''
                b"\0"..b"\0" rev=0 prev_kv=false progress_notify=false
            watch foo bar --rev=5 -- echo 'watch event' received
                b"foo"..b"bar" rev=5 prev_kv=false progress_notify=false -- ["echo", "watch event", "received"]
            watch foo --prefix=false -- echo --prefix
                b"foo"..b"" rev=0 prev_kv=false progress_notify=false -- ["echo", "--prefix"]
            watch foo bar --prefix
                Invalid("Invalid command watch foo bar --prefix (`range_end` and `--prefix` are mutually exclusive)")
            watch
                Invalid("Invalid command watch (command type or key is not provided)")
            watch --rev 1
                exit 128: bad number of arguments
            watch foo --
                exit 128: bad number of arguments (found separator --, but no commands)
            watch foo -- echo --
                b"foo"..b"" rev=0 prev_kv=false progress_notify=false -- ["echo", "--"]
            progress
                Progress
            foo
                Invalid("Invalid command foo (only support watch)")

                Invalid("Invalid command:  (watch and progress supported)")
        "#]],
        );
    }

    #[test]
    fn lines_with_an_environment() {
        let lines = ["watch", "watch --rev 1 -- echo hi", "watch foo", "watch -- "];
        check(
            &environment("foo", "goo").unwrap(),
            &lines,
            expect![[r#"
            watch
                b"foo"..b"goo" rev=0 prev_kv=false progress_notify=false
            watch --rev 1 -- echo hi
                b"foo"..b"goo" rev=1 prev_kv=false progress_notify=false -- ["echo", "hi"]
            watch foo
                exit 128: bad number of arguments (found conflicting environment key)
            watch -- 
                exit 128: bad number of arguments (found separator --, but no commands)
        "#]],
        );
        assert_eq!(environment("", "goo").unwrap_err().exit, Exit::BadArguments);
        assert_eq!(environment("", "").unwrap(), EnvironmentRange::default());
    }

    #[test]
    fn keys_may_hold_any_bytes() {
        let line = parse_line(b"watch \xff", &EnvironmentRange::default()).unwrap();
        assert_matches!(line, Line::Watch { request, .. } if request.key[..] == [0xff]);
    }

    #[test]
    fn quorate_variables_win() {
        let range = EnvironmentRange::read(|name| name.ends_with("WATCH_KEY").then(|| name.into())).unwrap();
        assert_eq!(range.key, Some("QUORATE_WATCH_KEY".into()));
    }
}
