//! `apply`: brings keyspaces, users, roles and permissions to the state in a file.

use std::io;
use std::path::PathBuf;

use clap::Args;
use quorate_admin::apply::{self, Action, Change, Cluster, Desired, Error, Prune};
use serde_json::json;

use crate::context::Context;
use crate::error::{CliError, Exit, describe};
use crate::output::print_line;

/// Arguments of `apply`.
#[derive(Debug, Clone, Args)]
#[command(
    after_help = "Marks additions with +, changes with ~ and deletions with -. A second run changes nothing.\n\n\
                        Examples:\n  quorate apply -f cluster.yaml --dry-run\n  quorate apply -f cluster.yaml \
                        --prune\n\nA file:\n  auth: true\n  users:\n    - {name: root, password-file: \
                        root.password}\n    - {name: app, password-env: APP_PASSWORD, roles: [app]}\n  roles:\n    - \
                        {name: app, permissions: [{access: readwrite, prefix: app/}]}"
)]
pub struct ApplyArgs {
    /// YAML file with the desired state; - for standard input
    #[arg(short, long, value_name = "FILE", required = true)]
    file: Vec<PathBuf>,

    /// Print the changes without making them
    #[arg(long)]
    dry_run: bool,

    /// Like --dry-run, but exit with 6 if there is a change to make
    #[arg(long)]
    check: bool,

    /// Delete the keyspaces, users, roles and passwords that the file does not declare
    #[arg(long)]
    prune: bool,

    /// Let --prune delete these keyspaces although they hold data
    #[arg(long, value_name = "KEYSPACES", value_delimiter = ',')]
    delete_data: Vec<String>,
}

impl ApplyArgs {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let is_json = context.wants_json_or_simple()?;
        let prune = self.prune()?;
        let desired = self.desired()?;
        let cluster = cluster(context).await?;
        let plan = apply::plan(&cluster, &desired, prune).await.map_err(failure)?;

        let is_dry_run = self.dry_run || self.check;
        let notes = plan.notes().to_vec();
        let mut changes = Vec::new();
        // A reader that closes the output must not stop the run halfway.
        let mut printed = Ok(());
        let mut record = |change: &Change| {
            if !is_json && printed.is_ok() {
                printed = print_line(change);
            }
            changes.push(change.clone());
        };
        let outcome = if is_dry_run {
            plan.changes().iter().for_each(&mut record);
            Ok(())
        } else {
            plan.execute(&mut record).await.map_err(failure)
        };

        if is_json {
            let mut report =
                json!({"changed": !changes.is_empty(), "dry_run": is_dry_run, "changes": changes, "notes": notes});
            if let Err(error) = &outcome {
                report["error"] = json!(error.message);
            }
            printed = print_line(report);
        } else if outcome.is_ok() && printed.is_ok() {
            notes.iter().try_for_each(|note| print_line(format_args!("Note: {note}")))?;
            print_line(summary(&changes, is_dry_run))?;
        }
        outcome.and(printed)?;
        if self.check && !changes.is_empty() { Err(CliError::silent(Exit::Differs)) } else { Ok(()) }
    }

    fn prune(&self) -> Result<Prune, CliError> {
        match (self.prune, self.delete_data.is_empty()) {
            (true, _) => Ok(Prune::everything(self.delete_data.clone())),
            (false, true) => Ok(Prune::nothing()),
            (false, false) => Err(CliError::usage("--delete-data requires --prune")),
        }
    }

    fn desired(&self) -> Result<Desired, CliError> {
        match &self.file[..] {
            [path] if path.as_os_str() == "-" => Desired::from_yaml(io::stdin().lock(), "stdin").map_err(failure),
            [path] => Desired::from_file(path).map_err(failure),
            // If the last one won, as for other options, --prune would delete what the others declare.
            _ => Err(CliError::usage("give --file only once")),
        }
    }
}

async fn cluster(context: &Context) -> Result<Cluster, CliError> {
    let endpoints = context.endpoints().await?;
    // The library chooses the user for each keyspace.
    let mut anonymous = context.clone();
    anonymous.options.user = None;
    let mut cluster = Cluster::new(&endpoints, anonymous.connect_options(&endpoints)?);
    if let Some(tls) = context.tls(&endpoints)? {
        cluster = cluster.tls(tls);
    }
    if let (Some(certificate), Some(key)) = (&context.options.cert, &context.options.key) {
        cluster = cluster.certificate(certificate, key);
    }
    if let Some((name, password)) = context.credentials()? {
        cluster = cluster.user(name, password);
    }
    if let Some(keyspace) = context.named_keyspace() {
        cluster = cluster.keyspace(keyspace);
    }
    Ok(cluster)
}

fn summary(changes: &[Change], is_dry_run: bool) -> String {
    let count = |action| changes.iter().filter(|change| change.action == action).count();
    let [added, changed, deleted] = [Action::Create, Action::Update, Action::Delete].map(count);
    if changes.is_empty() {
        "No changes.".to_owned()
    } else if is_dry_run {
        format!("Dry run: {added} to add, {changed} to change, {deleted} to delete.")
    } else {
        format!("Applied: {added} added, {changed} changed, {deleted} deleted.")
    }
}

fn failure(error: Error) -> CliError {
    match error {
        Error::Invalid(message) => CliError::new(Exit::InvalidInput, message),
        Error::NoAccess(message) => CliError::new(Exit::BadConnection, message),
        Error::Request { action, source, .. } => CliError::failed(format!("{action}: {}", describe(&source))),
        error => CliError::failed(error),
    }
}
