//! Runs `programs/chaos_client.py`, which uses the Python package etcd3, and parses its history.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use quorate_checker::history::{Entry, Op, Outcome, Seen};
use rustix::time::{ClockId, clock_gettime};
use serde_json::Value;

use crate::client::Target;
use crate::load::LoadSpec;
use crate::pki;
use crate::programs::Program;
use crate::tools::{Python, script};

/// The first client number. It keeps the Python clients' values distinct from the Rust clients'.
const FIRST_NUMBER: usize = 100_000;
const CLIENTS: usize = 3;

/// The running Python clients.
#[derive(Debug)]
pub struct PythonClient {
    program: Program,
    file: PathBuf,
    epoch_ns: i128,
}

impl PythonClient {
    /// Starts the clients with the keys and the delay of `spec`, and with timestamps relative to `epoch`. They send no
    /// metadata, so `endpoints` must select the keyspace. Reports a skip and returns `None` if Python or the package is
    /// missing.
    ///
    /// # Panics
    /// When the certificates for `https` endpoints cannot be written.
    pub fn start(
        spec: &LoadSpec,
        target: &Target,
        endpoints: &[String],
        epoch: Instant,
        file: &Path,
    ) -> Option<PythonClient> {
        let python = Python::of("python-etcd3", "etcd3")?;
        let mut command = python.command(&script("chaos_client.py"));
        let numbers = [FIRST_NUMBER, CLIENTS].map(|number| number.to_string());
        let keys = [spec.keys.to_string(), spec.seed.to_string()];
        command.arg(file).args(numbers).arg(spec.prefix).args(keys);
        command.arg(target.value_prefix()).arg(spec.pause.as_secs_f64().to_string());
        command.args(endpoints.iter().filter_map(|endpoint| Some(endpoint.split_once("://")?.1)));
        if endpoints.iter().any(|endpoint| endpoint.starts_with("https://")) {
            let dir = file.with_extension("certs");
            std::fs::create_dir_all(&dir).expect("a directory");
            command.envs(
                ["CA_CERT", "CERT_CERT", "CERT_KEY"]
                    .into_iter()
                    .zip(pki::client_files(&dir, target.keyspace.as_deref())),
            );
        }
        let epoch_ns = monotonic_ns() - epoch.elapsed().as_nanos() as i128;
        let mut program = Program::start(command);
        program.expect_line("ready");
        Some(PythonClient { program, file: file.to_owned(), epoch_ns })
    }

    /// Stops the clients and returns their history.
    ///
    /// # Errors
    /// When the history file cannot be read or parsed.
    pub fn finish(self) -> Result<Vec<Entry>> {
        self.program.close_input_and_finish();
        let text = std::fs::read_to_string(&self.file).with_context(|| self.file.display().to_string())?;
        text.lines().map(|line| entry(line, self.epoch_ns).with_context(|| line.to_owned())).collect()
    }
}

/// Reads the clock behind `Instant`.
fn monotonic_ns() -> i128 {
    let now = clock_gettime(ClockId::Monotonic);
    i128::from(now.tv_sec) * 1_000_000_000 + i128::from(now.tv_nsec)
}

fn entry(line: &str, epoch_ns: i128) -> Result<Entry> {
    let line: Value = serde_json::from_str(line)?;
    let text = |name: &str| line[name].as_str().map(str::to_owned).with_context(|| name.to_owned());
    let number = |value: &Value| value.as_i64().context("a number");
    let time = |name: &str| -> Result<_> {
        let since = i128::from(number(&line[name])?) - epoch_ns;
        Ok(std::time::Duration::from_nanos(u64::try_from(since).context("timestamp precedes the epoch")?))
    };
    let key = text("key")?;
    let op = match text("op")?.as_str() {
        "put" => Op::Put { key, value: text("value")? },
        "cas" => Op::Cas { key, expected: number(&line["expected"])?, value: text("value")? },
        "get" => Op::Get { key, serializable: false },
        "stale" => Op::Get { key, serializable: true },
        other => bail!("unknown operation {other:?}"),
    };
    let outcome = match (line["revision"].as_i64(), line["read"].as_array()) {
        (None, _) => Outcome::Unknown,
        (Some(revision), None) => Outcome::Wrote { revision },
        (Some(revision), Some(read)) => Outcome::Read { revision, seen: seen(read.first())? },
    };
    Ok(Entry { start: time("start")?, end: time("end")?, op, outcome })
}

fn seen(read: Option<&Value>) -> Result<Option<Seen>> {
    let Some(Value::Array(fields)) = read else { return Ok(None) };
    let [value, create_revision, mod_revision, version] = fields.as_slice() else { bail!("{} fields", fields.len()) };
    Ok(Some(Seen {
        value: value.as_str().context("a value")?.to_owned(),
        create_revision: create_revision.as_i64().context("a revision")?,
        mod_revision: mod_revision.as_i64().context("a revision")?,
        version: version.as_i64().context("a version")?,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn parses_history_lines() {
        let line =
            r#"{"op":"put","key":"k","value":"v","expected":0,"start":1500,"revision":7,"read":null,"end":2500}"#;
        let put = entry(line, 1000).expect("a call");
        assert_eq!((put.start, put.end), (Duration::from_nanos(500), Duration::from_nanos(1500)));
        assert_eq!(put.outcome, Outcome::Wrote { revision: 7 });

        let line =
            r#"{"op":"cas","key":"k","value":"v","expected":3,"start":1,"revision":7,"read":[["w",2,6,4]],"end":2}"#;
        let cas = entry(line, 0).expect("a call");
        let seen = Seen { value: "w".to_owned(), create_revision: 2, mod_revision: 6, version: 4 };
        assert_eq!(cas.outcome, Outcome::Read { revision: 7, seen: Some(seen) });

        let line = r#"{"op":"get","key":"k","value":"v","expected":0,"start":1,"revision":7,"read":[null],"end":2}"#;
        assert_eq!(entry(line, 0).expect("a call").outcome, Outcome::Read { revision: 7, seen: None });
        let line = r#"{"op":"stale","key":"k","value":"v","expected":0,"start":1,"error":"no","end":2}"#;
        assert_eq!(entry(line, 0).expect("a call").outcome, Outcome::Unknown);
        entry("{}", 0).expect_err("a line without fields");
    }
}
