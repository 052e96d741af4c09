//! Options for logging, the audit log and tracing.

use super::settings::Settings;
use super::{LogOutput, at_least_one, choice};
use crate::error::StartError;
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

const MIB: u64 = 1 << 20;
const DAY: Duration = Duration::from_secs(86_400);

/// When a log file is rotated, and how long rotated files are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// Maximum file size. A file exceeds it only if a single line does.
    pub bytes_max: u64,
    /// Number of rotated files to keep; `None` keeps all.
    pub files_max: Option<usize>,
    /// How long to keep rotated files; `None` keeps them forever.
    pub age_max: Option<Duration>,
    /// Whether rotated files are compressed, as `NAME.gz`.
    pub compress: bool,
}

/// What happens to a request when the audit log's queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    /// The response is delayed until the queue has space.
    Wait,
    /// The response is sent, and the audit line is dropped and counted.
    Drop,
}

/// Audit log settings.
#[derive(Clone, Debug)]
pub struct AuditOptions {
    /// Path to the audit log.
    pub path: PathBuf,
    /// Whether reads are logged too.
    pub reads: bool,
    /// When the file is rotated.
    pub rotation: Rotation,
    /// Maximum total size of queued lines.
    pub queue_bytes_max: usize,
    /// What happens when the queue is full.
    pub when_full: WhenFull,
}

/// The denominator of [`TraceOptions::per_million`].
pub const MILLION: u32 = 1_000_000;

/// Distributed tracing settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceOptions {
    /// `host:port` of the collector.
    pub address: String,
    /// The service name in traces.
    pub service_name: String,
    /// The service instance ID in traces; empty to omit it.
    pub instance_id: String,
    /// Requests sampled per million, among those without a trace context.
    pub per_million: u32,
}

/// Reads `--log-outputs`, removing duplicates.
pub fn outputs(settings: &mut Settings) -> Result<Vec<LogOutput>, StartError> {
    let mut outputs = Vec::new();
    for name in settings.list("log-outputs") {
        let output = match name.as_str() {
            "default" | "stderr" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            "systemd/journal" => {
                let text = "--log-outputs: systemd/journal writes to stderr, which systemd forwards to the journal";
                settings.warnings.push(text.into());
                LogOutput::Stderr
            }
            path => LogOutput::File(path.trim_prefix("file://").into()),
        };
        if !outputs.contains(&output) {
            outputs.push(output);
        }
    }
    if outputs.is_empty() {
        return Err(StartError::config("--log-outputs must name at least one output"));
    }
    Ok(outputs)
}

/// Reads `--enable-log-rotation` and `--log-rotation-config-json`.
pub fn rotation(settings: &mut Settings, outputs: &[LogOutput]) -> Result<Option<Rotation>, StartError> {
    if !settings.boolean("enable-log-rotation")? {
        return Ok(None);
    }
    if outputs.iter().filter(|output| matches!(output, LogOutput::File(_))).count() != 1 {
        // etcd's message.
        return Err(StartError::config(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined",
        ));
    }
    let text = settings.text("log-rotation-config-json").to_owned();
    let invalid = |why: &str| StartError::config(format!("--log-rotation-config-json: {why}: {text}"));
    let Ok(Value::Object(fields)) = serde_json::from_str(&text) else { return Err(invalid("not a JSON object")) };
    let mut rotation = Rotation { bytes_max: 100 * MIB, files_max: None, age_max: None, compress: false };
    for (name, value) in fields {
        let number = value.as_u64().ok_or_else(|| invalid(&format!("{name} must be a non-negative integer")));
        let enabled = value.as_bool().ok_or_else(|| invalid(&format!("{name} must be true or false")));
        // Go matches JSON keys without regard to case, and skips nulls.
        match name.to_ascii_lowercase().as_str() {
            _ if value.is_null() => {}
            "filename" => {
                settings.warnings.push("--log-rotation-config-json: filename is ignored; use --log-outputs".into())
            }
            "maxsize" => rotation.bytes_max = Some(number?).filter(|mib| *mib > 0).unwrap_or(100).saturating_mul(MIB),
            "maxage" => {
                let days = u32::try_from(number?).unwrap_or(u32::MAX);
                rotation.age_max = (days > 0).then(|| DAY.saturating_mul(days));
            }
            "maxbackups" => {
                let files = usize::try_from(number?).unwrap_or(usize::MAX);
                rotation.files_max = (files > 0).then_some(files);
            }
            "compress" => rotation.compress = enabled?,
            "localtime" => {
                let warning = "--log-rotation-config-json: localtime has no effect: file names always use UTC";
                settings.warnings.extend(enabled?.then(|| warning.to_owned()));
            }
            _ => return Err(invalid(&format!("unknown field {name}"))),
        }
    }
    Ok(Some(rotation))
}

/// Reads the `--audit-log-*` flags.
pub fn audit(settings: &Settings) -> Result<Option<AuditOptions>, StartError> {
    let options = AuditOptions {
        path: settings.text("audit-log-path").into(),
        reads: settings.boolean("audit-log-reads")?,
        rotation: Rotation {
            bytes_max: settings.integer("audit-log-max-bytes")?,
            files_max: Some(settings.integer("audit-log-max-files")?),
            age_max: None,
            compress: false,
        },
        queue_bytes_max: at_least_one(settings, "audit-log-queue-bytes")?,
        when_full: choice(settings, "audit-log-when-full", &[("wait", WhenFull::Wait), ("drop", WhenFull::Drop)])?,
    };
    Ok((!options.path.is_empty()).then_some(options))
}
