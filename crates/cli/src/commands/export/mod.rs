//! `export`: writes the keys of one revision as JSON Lines or CSV.

mod scan;

use std::collections::HashMap;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use quorate_client::Client;
use quorate_proto::etcdserverpb::LeaseTimeToLiveRequest;
use quorate_transfer::{ExportFormat, Lease, Output, Writer};

use crate::context::Context;
use crate::error::{CliError, Exit};
use crate::moment::Moment;
use crate::options::bytes;
use crate::output::progress::{Progress, Unit};
use crate::past::{BackupArg, Past};
use crate::signals::Signals;
use scan::Scan;

/// The TTL that stands for that of a lease which has ended since the exported revision, and is no longer known. Without
/// a lease, an imported lock would be held forever.
const ENDED_LEASE_TTL_SECONDS: i64 = 10;

/// Arguments of `export`.
#[derive(Debug, Clone, Args)]
#[command(
    override_usage = "quorate export [OPTIONS]",
    after_help = "`quorate import` restores every key and value byte for byte.\n\nExamples:\n  quorate export > \
                  all.jsonl\n  quorate export --prefix users/ --rev 1000 --format csv > users.csv\n  quorate export \
                  --output all.jsonl.gz"
)]
pub struct ExportArgs {
    /// Export only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: OsString,

    /// Revision or time to export [default: the latest]
    #[arg(long, default_value = "0", hide_default_value = true, value_name = "REVISION|TIME")]
    rev: Moment,

    /// File format [default: csv if --output ends in .csv, otherwise jsonl]
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<Format>,

    /// File to write instead of standard output; it appears only when complete, and is gzipped if it ends in .gz
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,

    #[command(flatten)]
    backup: BackupArg,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    #[value(alias = "json", alias = "ndjson")]
    Jsonl,
    Csv,
}

impl ExportArgs {
    /// Writes the export. If that fails, an output file keeps its previous content.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        if matches!(self.rev, Moment::Revision(..0)) {
            return Err(CliError::usage("--rev must not be negative"));
        }
        let client = context.client().await?;
        let past = Past::open(&client, self.rev, self.backup).await?;
        let scan = Scan::start(&client, bytes(&self.prefix), past, context.options.command_timeout).await?;
        let output = self.path().map_or_else(Output::stdout, Output::create).map_err(|error| self.failed(&error))?;
        // A write to a pipe can block, and has nothing to undo, so a signal just ends the process.
        if !output.is_file() {
            return self.copy(&client, scan, output).await;
        }
        let mut signals = Signals::new()?;
        tokio::select! {
            result = self.copy(&client, scan, output) => result,
            () = signals.next() => Err(CliError::new(Exit::Interrupted, "interrupted")),
        }
    }

    async fn copy(&self, client: &Client, mut scan: Scan, output: Output) -> Result<(), CliError> {
        let failed = |error| self.failed(&error);
        let mut writer = Writer::new(output, self.format()).map_err(failed)?;
        // A bar would overwrite records that go to the same terminal.
        let shows_progress = self.path().is_some() || !io::stdout().is_terminal();
        let progress = Progress::new("exporting", Unit::Keys);
        let mut leases = HashMap::new();
        let mut count = 0;
        while let Some(page) = scan.next_page().await? {
            for kv in &page {
                let lease = look_up_lease(client, kv.lease, &mut leases).await?;
                writer.write(&kv.key, &kv.value, lease).map_err(failed)?;
            }
            count += page.len() as u64;
            if shows_progress {
                progress.update(count, scan.key_count);
            }
        }
        writer.finish().and_then(Output::commit).map_err(failed)?;
        progress.clear();
        if self.path().is_some() || io::stderr().is_terminal() {
            eprintln!("Exported {count} {} at revision {}", if count == 1 { "key" } else { "keys" }, scan.revision);
        }
        Ok(())
    }

    /// The output file, or `None` for standard output.
    fn path(&self) -> Option<&Path> {
        self.output.as_deref().filter(|path| *path != Path::new("-"))
    }

    fn format(&self) -> ExportFormat {
        let name = self.path().map(|path| path.to_string_lossy().to_lowercase()).unwrap_or_default();
        match self.format {
            Some(Format::Csv) => ExportFormat::Csv,
            None if name.trim_end_matches(".gz").ends_with(".csv") => ExportFormat::Csv,
            Some(Format::Jsonl) | None => ExportFormat::JsonLines,
        }
    }

    fn failed(&self, error: &io::Error) -> CliError {
        match self.path() {
            // The reader closed the pipe deliberately.
            _ if error.kind() == io::ErrorKind::BrokenPipe => CliError::silent(Exit::Error),
            Some(path) => CliError::failed(format!("cannot write {}: {error}", path.display())),
            None => CliError::failed(format!("cannot write the output: {error}")),
        }
    }
}

/// Returns `None` for ID 0.
async fn look_up_lease(client: &Client, id: i64, known: &mut HashMap<i64, Lease>) -> Result<Option<Lease>, CliError> {
    if id == 0 {
        return Ok(None);
    }
    if let Some(lease) = known.get(&id) {
        return Ok(Some(*lease));
    }
    let granted = client.lease().lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await?.granted_ttl;
    let ttl_seconds = if granted > 0 { granted } else { ENDED_LEASE_TTL_SECONDS };
    Ok(Some(*known.entry(id).or_insert(Lease::new(id, ttl_seconds))))
}
