//! The result of `debug verify`, in each output format that supports it.

use std::io::{self, IsTerminal as _};

use quorate_cli::error::CliError;
use quorate_cli::go_compat::{human_bytes, quote};
use quorate_cli::output::json::{Object, array, object, write_line};
use quorate_cli::output::{Format, Printer, printable_lines, write};
use quorate_server::offline::{DiskFault, Verified, VerifiedReplica};

/// The result of `debug verify`.
pub struct DirectoryCheck {
    /// Totals for the data that was read.
    pub verified: Verified,
    /// The results for each keyspace.
    pub replicas: Vec<VerifiedReplica>,
    /// The faults found, truncated to a limit.
    pub faults: Vec<DiskFault>,
}

impl DirectoryCheck {
    /// Prints the result, or fails if the format does not support it.
    pub fn print(&self, printer: Printer) -> Result<(), CliError> {
        let mut out = Vec::new();
        match printer.format {
            Format::Simple => out.extend(simple(self).bytes()),
            Format::Fields => out.extend(fields(self).bytes()),
            Format::Json => write_line(&json(self).into(), &mut out),
            Format::Table | Format::Protobuf => return Err(printer.unsupported()),
        }
        // Names from a damaged file must not control the terminal.
        if io::stdout().is_terminal() {
            out = printable_lines(&String::from_utf8_lossy(&out)).into_bytes();
        }
        write(&out, io::stdout().lock())
    }
}

fn simple(check: &DirectoryCheck) -> String {
    let mut lines = Vec::new();
    for fault in &check.faults {
        let mut location = fault.file.display().to_string();
        if let Some(offset) = fault.offset {
            location.push_str(&format!(" at {offset}"));
        }
        if let Some(row) = &fault.row {
            location.push_str(&format!(", {row}"));
        }
        if let Some(key) = &fault.key {
            location.push_str(&format!(", key \"{}\"", key.escape_ascii()));
        }
        if let Some(revision) = fault.revision {
            location.push_str(&format!(", revision {revision}"));
        }
        lines.push(format!("{location}: {}", fault.problem));
    }
    let verified = &check.verified;
    if verified.faults > check.faults.len() as u64 {
        lines.push(format!("and {} more", verified.faults - check.faults.len() as u64));
    }
    let log = &verified.log;
    let rows = &verified.rows;
    lines.push(format!("log: {} segments, {} records, {}", log.segments, log.records, human_bytes(log.bytes)));
    if let Some(at) = log.torn_at {
        lines.push(format!(
            "log: torn write at {at} from a crash; it was never acknowledged and is truncated at the next start"
        ));
    }
    lines.push(format!(
        "engine: {} rows, {}: {} records, {} keys in the index, {} inactive rows",
        rows.rows,
        human_bytes(rows.bytes),
        rows.records,
        rows.index_rows,
        rows.other_rows
    ));
    for replica in &check.replicas {
        let outcome = if replica.faults == 0 { "ok" } else { "DAMAGED" };
        let revision = replica.rows.revisions.values().map(|revision| revision.get()).max().unwrap_or_default();
        let size = human_bytes(replica.rows.bytes);
        lines.push(format!(
            "keyspace {}: engine {outcome}, {} rows, {size}, revision {revision}",
            replica.keyspace, replica.rows.rows
        ));
    }
    match verified.faults {
        0 => lines.push("no fault was found".to_owned()),
        1 => lines.push("1 fault was found".to_owned()),
        many => lines.push(format!("{many} faults were found")),
    }
    lines.join("\n") + "\n"
}

fn fields(check: &DirectoryCheck) -> String {
    let mut lines = vec![format!("\"Faults\" : {}", check.verified.faults)];
    for replica in &check.replicas {
        lines.push(format!("\"Keyspace\" : {}", quote(replica.keyspace.as_bytes())));
        lines.push(format!("\"EngineFaults\" : {}", replica.faults));
    }
    for fault in &check.faults {
        lines.push(format!("\"File\" : {}", quote(fault.file.display().to_string().as_bytes())));
        if let Some(offset) = fault.offset {
            lines.push(format!("\"Offset\" : {offset}"));
        }
        lines.push(format!("\"Row\" : {}", quote(fault.row.as_deref().unwrap_or_default().as_bytes())));
        lines.push(format!("\"Revision\" : {}", fault.revision.map_or(0, |revision| revision.get())));
        lines.push(format!("\"Problem\" : {}\n", quote(fault.problem.as_bytes())));
    }
    lines.join("\n") + "\n"
}

fn json(check: &DirectoryCheck) -> Object<'_> {
    let verified = &check.verified;
    let log = &check.verified.log;
    let rows = &check.verified.rows;
    let log = object()
        .field("segments", log.segments)
        .field("records", log.records)
        .field("bytes", log.bytes)
        .optional("tornAt", log.torn_at);
    let rows = object()
        .field("rows", rows.rows)
        .field("bytes", rows.bytes)
        .field("records", rows.records)
        .field("keys", rows.index_rows)
        .field("otherRows", rows.other_rows)
        .field("revision", rows.revisions.values().map(|revision| revision.get()).max().unwrap_or_default());
    let keyspaces = check.replicas.iter().map(|replica| {
        object()
            .field("name", &replica.keyspace)
            .field("group", u64::from(replica.group.get()))
            .field("rows", replica.rows.rows)
            .field("bytes", replica.rows.bytes)
            .field("revision", replica.rows.revisions.values().map(|revision| revision.get()).max().unwrap_or_default())
            .field("engineFaults", replica.faults)
    });
    let faults = check.faults.iter().map(|fault| {
        let file = object().field("file", fault.file.display().to_string());
        // Zero is a valid offset, so it is not omitted.
        let location = if let Some(offset) = fault.offset { file.field("offset", offset) } else { file };
        location
            .optional("row", fault.row.as_deref())
            .optional("key", fault.key.as_deref())
            .optional("revision", fault.revision.map(|revision| revision.get()))
            .field("problem", &fault.problem)
    });
    object()
        .optional("clusterID", verified.cluster_id.map(|id| format!("{id:x}")))
        .optional("memberID", verified.member_id.map(|id| format!("{id:x}")))
        .optional("engine", verified.engine.map(|engine| engine.name()))
        .field("log", log)
        .field("rows", rows)
        .field("keyspaces", array(keyspaces))
        .field("faultCount", verified.faults)
        .field("faults", array(faults))
}
