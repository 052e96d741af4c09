//! `import`: writes the records of files to the cluster, and prints a summary.

mod args;

use quorate_admin::import::{Counts, Error};
use quorate_client::{Code, Error as ClientError};
use quorate_transfer::{Staged, display_key};

use crate::context::Context;
use crate::error::{CliError, Exit, describe};
use crate::output::{Format, print_line};
use crate::signals::Signals;
pub use args::ImportArgs;

/// How many keys a dry run shows.
const PREVIEW_KEYS: usize = 3;

impl ImportArgs {
    /// Imports the files, or only checks them.
    pub async fn run(mut self, context: &Context) -> Result<(), CliError> {
        let context = &self.take_tls_key(context)?;
        if !matches!(context.options.write_out, Format::Simple | Format::Json) {
            return Err(CliError::new(Exit::BadFeature, "import prints its summary only as simple or json"));
        }
        self.check_password_source(context)?;
        let importer = self.importer();
        let connect = async { context.client().await.map_err(|error| error.message.unwrap_or_default()) };
        let staged = importer.read(self.files.clone(), self.options(), connect).await?;
        let client = context.client().await?;
        let mut signals = Signals::new()?;
        let written = if self.dry_run { "nothing was written" } else { "run the import again to finish it" };
        let outcome = tokio::select! {
            outcome = importer.run(&client, &staged) => outcome,
            () = signals.next() => return Err(CliError::new(Exit::Interrupted, format!("interrupted: {written}"))),
        };
        match outcome {
            Ok(counts) => self.report(&staged, Some(counts), context.options.write_out),
            Err(Error::Cluster(error)) if self.dry_run && is_unreachable(&error) => {
                self.report(&staged, None, context.options.write_out)?;
                let message = format!("only the input was checked, because the cluster is unavailable: {error}");
                Err(CliError::new(Exit::BadConnection, message))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// `counts` is `None` if a dry run could not reach the cluster.
    fn report(&self, staged: &Staged, counts: Option<Counts>, format: Format) -> Result<(), CliError> {
        let records = staged.record_count();
        if format == Format::Json {
            let mut summary = counts.map_or_else(|| serde_json::json!({}), |counts| serde_json::json!(counts));
            summary["records"] = records.into();
            summary["dry_run"] = self.dry_run.into();
            return print_line(summary);
        }
        let noun = if records == 1 { "record" } else { "records" };
        let details = counts.map(|Counts { written, unchanged, skipped, .. }| {
            let action = if self.dry_run { "to write" } else { "written" };
            format!(": {written} {action}, {unchanged} unchanged, {skipped} skipped")
        });
        let details = details.unwrap_or_default();
        if !self.dry_run {
            return print_line(format_args!("Imported {records} {noun}{details}"));
        }
        print_line(format_args!("Dry run of {records} {noun}{details}"))?;
        for entry in staged.records().take(PREVIEW_KEYS) {
            let (record, _) = entry.map_err(CliError::failed)?;
            print_line(format_args!("  {}", display_key(&record.key)))?;
        }
        if records > PREVIEW_KEYS as u64 { print_line("  ...") } else { Ok(()) }
    }
}

fn is_unreachable(error: &ClientError) -> bool {
    matches!(error, ClientError::Unavailable { code: Code::Unavailable | Code::DeadlineExceeded, .. })
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        let cause = |error: &Error| match error {
            Error::Cluster(error) => describe(error),
            other => other.to_string(),
        };
        match error {
            Error::Input(quorate_transfer::Error::Options(message)) => CliError::usage(message),
            Error::Incomplete { done, total, source } => CliError::failed(format!(
                "{}\nThe import stopped after at least {done} of {total} records. Run it again to finish.",
                cause(&source)
            )),
            other => CliError::failed(format!("{}\nNothing was written.", cause(&other))),
        }
    }
}
