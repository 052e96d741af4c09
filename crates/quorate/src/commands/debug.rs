//! `debug verify`: offline verification of a stopped member's data directory.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use clap::{Args, Subcommand};
use quorate_cli::context::Context;
use quorate_cli::error::{CliError, Exit};
use quorate_cli::output::progress::{Progress, Unit};
use quorate_server::offline::{self, DiskFault, Verified, VerifiedReplica};

use super::debug_report::DirectoryCheck;
use crate::keys::KeyArgs;

/// Maximum number of faults listed. The reported count includes all of them.
const FAULTS_MAX: usize = 1000;

/// Subcommands of `debug`.
#[derive(Debug, Clone, Subcommand)]
pub enum DebugCommand {
    /// Check the data directory of a stopped member for corruption
    #[command(
        after_help = "Reads the write-ahead log, and every keyspace's storage engine rows and index, verifies all \
                      checksums, and cross-checks them. Nothing is modified. Prints one line per fault with its \
                      location, and exits with 1 if any is found. Each sled database is first copied to \
                      TMPDIR.\n\nExamples:\n  quorate \
                      debug verify --data-dir /var/lib/quorate\n  quorate debug verify --data-dir /var/lib/quorate -w \
                      json"
    )]
    Verify(VerifyArgs),
}

/// Arguments of `debug verify`.
#[derive(Debug, Clone, Args)]
pub struct VerifyArgs {
    /// Data directory of the member
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,

    /// Write-ahead log directory, if it is not under --data-dir
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,

    #[command(flatten)]
    keys: KeyArgs,
}

impl DebugCommand {
    /// Runs the command.
    pub fn run(self, context: &Context) -> Result<(), CliError> {
        match self {
            Self::Verify(args) => args.run(context),
        }
    }
}

impl VerifyArgs {
    fn run(self, context: &Context) -> Result<(), CliError> {
        let keyring = self.keys.keyring()?;
        let faults = Arc::new(Mutex::new(Vec::new()));
        report_panics(context, &faults, self.data_dir.clone());
        let progress = Progress::new("verifying", Unit::Bytes);
        let verified = offline::verify_keyspaces(
            self.data_dir,
            self.wal_dir,
            keyring.as_ref(),
            &mut |fault| record(&faults, fault),
            &mut |done, total| progress.update(done, total),
        );
        drop(progress);
        let (verified, replicas) = verified.map_err(CliError::failed)?;
        let count = verified.faults;
        print_report(context, verified, replicas, &faults)?;
        if count == 0 { Ok(()) } else { Err(CliError::silent(Exit::Error)) }
    }
}

type Faults = Arc<Mutex<Vec<DiskFault>>>;

fn record(faults: &Faults, fault: DiskFault) {
    let mut faults = faults.lock().unwrap_or_else(PoisonError::into_inner);
    if faults.len() < FAULTS_MAX {
        faults.push(fault);
    }
}

fn print_report(
    context: &Context,
    verified: Verified,
    replicas: Vec<VerifiedReplica>,
    faults: &Faults,
) -> Result<(), CliError> {
    let faults = faults.lock().unwrap_or_else(PoisonError::into_inner).clone();
    DirectoryCheck { verified, replicas, faults }.print(context.printer())
}

/// A storage engine may panic on a corrupt file. Installs a hook that prints the faults found so far, with the panic as
/// the last one, and exits.
fn report_panics(context: &Context, faults: &Faults, data_dir: PathBuf) {
    let context = context.clone();
    let faults = faults.clone();
    std::panic::set_hook(Box::new(move |panic| {
        record(
            &faults,
            DiskFault {
                file: data_dir.clone(),
                offset: None,
                row: None,
                key: None,
                revision: None,
                problem: format!("the storage engine cannot read its files: {panic}"),
            },
        );
        let count = faults.lock().unwrap_or_else(PoisonError::into_inner).len() as u64;
        // A failure to print the report cannot be reported.
        let _ = print_report(&context, Verified { faults: count, ..Verified::default() }, Vec::new(), &faults);
        std::process::exit(Exit::Error.code().into());
    }));
}
