//! Renders responses in each of etcdctl's output formats, and draws progress bars.
//!
//! Output is byte-for-byte the same as etcdctl 3.6's for every response that both support. The simple format prints
//! keys and values as raw bytes.

pub mod columns;
pub(crate) mod decoded;
mod fields;
pub mod json;
pub mod progress;
mod protobuf;
mod simple;
pub mod table;
#[cfg(test)]
mod tests;

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use clap::ValueEnum;
use quorate_interop::printable::is_printable;
use quorate_proto::etcdserverpb::*;

use crate::error::{CliError, Exit};
use crate::go_compat::quote;

/// The output formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Plain text.
    Simple,
    /// One JSON object per response, with the field names of etcd's Go client.
    Json,
    /// One `"Field" : value` per line.
    Fields,
    /// A table with borders.
    Table,
    /// The response message in protobuf wire format.
    Protobuf,
}

/// A response to print.
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs, reason = "variants are named after their RPCs")]
pub enum Reply<'a> {
    Put(&'a PutResponse),
    Get(&'a RangeResponse),
    Delete(&'a DeleteRangeResponse),
    Txn(&'a TxnResponse),
    Watch(&'a WatchResponse),
    LeaseGrant(&'a LeaseGrantResponse),
    LeaseRevoke { id: i64, response: &'a LeaseRevokeResponse },
    LeaseKeepAlive(&'a LeaseKeepAliveResponse),
    LeaseTimeToLive { response: &'a LeaseTimeToLiveResponse, keys: bool },
    LeaseList(&'a LeaseLeasesResponse),
    MemberAdd(&'a MemberAddResponse),
    MemberRemove { id: u64, response: &'a MemberRemoveResponse },
    MemberUpdate { id: u64, response: &'a MemberUpdateResponse },
    MemberPromote { id: u64, response: &'a MemberPromoteResponse },
    MemberList(&'a MemberListResponse),
    EndpointHealth(&'a [EndpointHealth]),
    EndpointStatus(&'a [(String, StatusResponse)]),
    EndpointHashKv(&'a [(String, HashKvResponse)]),
    Alarm(&'a AlarmResponse),
    MoveLeader { from: u64, to: u64, response: &'a MoveLeaderResponse },
    Downgrade { action: &'static str, response: &'a DowngradeResponse },
    SnapshotStatus(&'a SnapshotStatus),
    FileHash(&'a FileHash),
    AuthChange { header: &'a Option<ResponseHeader>, done: &'a str },
    AuthStatus(&'a AuthStatusResponse),
    UserGet { name: &'a str, response: &'a AuthUserGetResponse },
    UserList(&'a AuthUserListResponse),
    RoleGet { role: &'a str, response: &'a AuthRoleGetResponse },
    RoleList(&'a AuthRoleListResponse),
}

/// The result of `hashkv`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileHash {
    /// CRC-32C of the history.
    pub hash: u32,
    /// The newest revision included.
    pub hash_revision: i64,
    /// As in etcd, -1 if the history has never been compacted.
    pub compact_revision: i64,
}

/// The result of `snapshot status`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// CRC-32C of the file.
    pub hash: u32,
    /// The newest revision.
    pub revision: i64,
    /// Key versions plus the rows of the system tables.
    pub total_keys: u64,
    /// Size of the file.
    pub total_bytes: u64,
    /// Storage version of the snapshot.
    pub version: String,
}

/// The result of one endpoint's health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointHealth {
    /// The endpoint as the user gave it.
    pub endpoint: String,
    /// Time until the response or error.
    pub took: Duration,
    /// Why it is unhealthy.
    pub error: Option<String>,
}

/// Rendered output.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    /// For standard output.
    pub out: Vec<u8>,
    /// For standard error.
    pub err: Vec<u8>,
    /// The outcome of printing the start of `out` early. `None` keeps all of it.
    printed: Option<Result<(), CliError>>,
}

impl Streams {
    /// Call it after each key, so that the text of a long list never has to fit in memory.
    fn print_if_full(&mut self) {
        const BYTES_MAX: usize = 64 << 10;
        if let Some(printed) = self.printed.as_mut().filter(|_| self.out.len() >= BYTES_MAX) {
            if printed.is_ok() {
                *printed = write(&self.out, io::stdout().lock());
            }
            self.out.clear();
        }
    }
}

/// A format with its options.
#[derive(Debug, Clone, Copy)]
pub struct Printer {
    /// The format.
    pub format: Format,
    /// Print bytes as `\xNN`, and ids in hexadecimal where etcdctl does.
    pub hex: bool,
    /// Omit keys. Applies only to the simple format.
    pub values_only: bool,
}

impl Printer {
    /// Prints a response.
    pub fn print(&self, reply: Reply<'_>) -> Result<(), CliError> {
        let mut streams = self.render(reply, Streams { printed: Some(Ok(())), ..Streams::default() })?;
        streams.printed.transpose()?;
        // As with `cat`, keys and values appear as they are. Names, which other users choose, must not control the terminal.
        let is_data =
            matches!(reply, Reply::Put(_) | Reply::Get(_) | Reply::Delete(_) | Reply::Txn(_) | Reply::Watch(_));
        if !is_data && io::stdout().is_terminal() {
            streams.out = printable_lines(&String::from_utf8_lossy(&streams.out)).into_bytes();
        }
        write(&streams.out, io::stdout().lock())?;
        write(&streams.err, io::stderr().lock())
    }

    /// Renders a response, or fails if the format does not support it.
    fn render(&self, reply: Reply<'_>, mut streams: Streams) -> Result<Streams, CliError> {
        let supported = match self.format {
            Format::Simple => {
                simple::render(reply, *self, &mut streams);
                true
            }
            Format::Json => {
                json::render(reply, self.hex, &mut streams.out);
                true
            }
            Format::Fields => fields::render(reply, self.hex, &mut streams),
            Format::Table => table::render(reply, &mut streams.out),
            Format::Protobuf => protobuf::render(reply, &mut streams.out),
        };
        if supported { Ok(streams) } else { Err(self.unsupported()) }
    }

    /// The error for a response that has no rendering in this format.
    pub fn unsupported(&self) -> CliError {
        let name = self.format.to_possible_value().expect("no format is hidden");
        CliError::new(Exit::BadFeature, format!("{} not supported as output format", name.get_name()))
    }
}

/// Replaces control characters, so that free text cannot control the terminal.
pub fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

/// Like [`printable`], but keeps line ends and tabs.
pub fn printable_lines(text: &str) -> String {
    text.replace(|c: char| c.is_control() && !matches!(c, '\n' | '\t'), "\u{fffd}")
}

/// Printable text appears as it is. Anything else is quoted, so that it cannot add a line or control the terminal.
pub(crate) fn plain_or_quoted(bytes: &[u8]) -> String {
    // Quotes and backslashes need escaping only inside quotes.
    match str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && !text.starts_with('"') && text.chars().all(is_printable) => text.to_owned(),
        Ok(_) | Err(_) => quote(bytes),
    }
}

/// Quotes a word for a POSIX shell, if it needs that. The result cannot control the terminal.
pub fn shell_word(word: impl AsRef<std::ffi::OsStr>) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:,".contains(c);
    match word.as_ref().to_str().filter(|text| !text.contains(char::is_control)) {
        Some(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        Some(text) => format!("'{}'", text.replace('\'', r"'\''")),
        None => format!("$'{}'", word.as_ref().as_encoded_bytes().escape_ascii()),
    }
}

/// Prints a line to standard output.
pub fn print_line(text: impl std::fmt::Display) -> Result<(), CliError> {
    write(format!("{text}\n").as_bytes(), io::stdout().lock())
}

/// Writes to a stream and flushes it. A broken pipe fails silently, since the reader closed it deliberately.
pub fn write(bytes: &[u8], mut stream: impl io::Write) -> Result<(), CliError> {
    stream.write_all(bytes).and_then(|()| stream.flush()).map_err(write_error)
}

/// The error for output that could not be written.
pub fn write_error(error: io::Error) -> CliError {
    match error.kind() {
        io::ErrorKind::BrokenPipe => CliError::silent(Exit::Error),
        _ => CliError::failed(format!("cannot write the output: {error}")),
    }
}

/// The name that etcdctl prints for an event type.
pub(crate) fn event_type_name(event: &quorate_proto::mvccpb::Event) -> String {
    use quorate_proto::mvccpb::event::EventType;
    match EventType::try_from(event.r#type) {
        Ok(kind) => kind.as_str_name().to_owned(),
        Err(_) => event.r#type.to_string(),
    }
}

/// The name that etcdctl prints for an alarm.
pub(crate) fn alarm_name(alarm: i32) -> String {
    match AlarmType::try_from(alarm) {
        Ok(kind) => kind.as_str_name().to_owned(),
        Err(_) => alarm.to_string(),
    }
}

/// `writeln!` to a `Vec<u8>`, which cannot fail.
macro_rules! put {
    ($out:expr, $($arguments:tt)*) => {
        writeln!($out, $($arguments)*).expect("writing to a Vec cannot fail")
    };
}
use put;
