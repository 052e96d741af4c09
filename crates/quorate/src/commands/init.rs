//! `init`, which needs the backup crate only to parse `--backup-url`. The rest is in `quorate-cli`.

use quorate_backup::BackupUrl;
use quorate_cli::commands::init::{BackupDestination, InitArgs};
use quorate_cli::error::CliError;

/// Runs the command.
pub fn run(args: InitArgs) -> Result<(), CliError> {
    args.run(|text| {
        let url = text.parse::<BackupUrl>().map_err(|error| error.to_string())?;
        Ok(BackupDestination { url: url.to_string(), is_local: url.local_path().is_some() })
    })
}
