//! `keyspace delete`: moves a keyspace to the trash, or erases it.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use clap::Args;
use quorate_client::{Client, Code, Error, KeyspaceDeleteRequest, KeyspaceDeleteResponse, KeyspaceSettings};
use serde_json::json;

use super::output::Output;
use super::own_root;
use crate::commands::browse::failure;
use crate::connection_flags::connection_flags;
use crate::context::Context;
use crate::error::CliError;
use crate::go_compat::duration;
use crate::input::confirm;
use crate::output::print_line;

/// Arguments of `keyspace delete`.
#[derive(Debug, Clone, Args)]
pub struct DeleteArgs {
    /// Name of the keyspace
    name: String,

    /// Erase the data at once; if no keyspace has the name, erase the deleted ones that had it
    #[arg(long)]
    purge: bool,

    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl DeleteArgs {
    pub async fn run(self, context: &Context, output: Output) -> Result<(), CliError> {
        let name = &self.name;
        if !self.yes && !io::stdin().is_terminal() {
            return Err(CliError::usage("cannot ask for confirmation without a terminal; add --yes to delete"));
        }
        let client = context.client().await?;
        let status = match client.keyspace_status(name).await {
            Err(missing @ Error::Rejected { code: Code::NotFound, .. }) if self.purge => {
                self.purge_deleted(&client, missing).await?;
                return match output {
                    Output::Json => self.print(context, KeyspaceDeleteResponse::default(), output),
                    _ => print_line(format_args!("The deleted keyspace {name} is erased from the trash")),
                };
            }
            status => status.map_err(failure)?,
        };
        if status.settings.as_ref().is_some_and(KeyspaceSettings::protect) {
            return Err(CliError::failed(format!(
                "keyspace {name} is protected from deletion; lift that with `quorate keyspace update {name} --protect=false`"
            )));
        }
        if let Some(error) = status.backups.iter().map(|backup| &backup.error).find(|error| !error.is_empty()) {
            eprintln!("warning: the backup of keyspace {name} may lack its latest writes: {error}");
        }
        let action = if self.purge { "permanently erases the running" } else { "deletes" };
        self.confirm(&format!("This {action} keyspace {name} (keys: {})", status.keys))?;
        let mut request = KeyspaceDeleteRequest::default();
        request.name.clone_from(name);
        request.purge = Some(self.purge);
        request.cluster_id = status.cluster_id;
        let delete = async |client: &Client| client.keyspace_delete_with(request.clone()).await;
        self.print(context, own_root::manage(context, &client, name, delete).await?, output)
    }

    /// Purges by ID, which spares a keyspace that takes the name during the confirmation.
    async fn purge_deleted(&self, client: &Client, missing: Error) -> Result<(), CliError> {
        let deleted = client.trash_list().await.map_err(failure)?.deleted_keyspaces;
        let ids: Vec<_> =
            deleted.into_iter().filter(|keyspace| keyspace.name == self.name).map(|keyspace| keyspace.id).collect();
        if ids.is_empty() {
            return Err(failure(missing));
        }
        self.confirm(&format!("This permanently erases keyspace {} from the trash ({})", self.name, ids.join(", ")))?;
        client.trash_purge(&ids).await.map(drop).map_err(failure)
    }

    fn confirm(&self, consequence: &str) -> Result<(), CliError> {
        if self.yes || confirm(&format!("{consequence}. Type its name to confirm: "), &self.name)? {
            Ok(())
        } else {
            Err(CliError::failed("the name does not match; nothing was deleted"))
        }
    }

    fn print(&self, context: &Context, deleted: KeyspaceDeleteResponse, output: Output) -> Result<(), CliError> {
        let name = &self.name;
        if deleted.is_backup_behind {
            eprintln!("warning: the backup did not catch up in time, so a restore of {name} may lack its last writes");
        }
        if deleted.earlier_deletions > 0 {
            eprintln!("Note: the trash still has an earlier keyspace named {name}; see `quorate trash list`");
        }
        if output == Output::Json {
            return print_line(json!({ "deleted": name, "kept_seconds": deleted.kept_seconds }));
        }
        print_line(format_args!("Keyspace {name} deleted"))?;
        if deleted.kept_seconds == 0 {
            return print_line(
                "Its data is erased, and cannot be undeleted. A member that is down erases its copy when it returns",
            );
        }
        let arguments = [vec![name.clone()], connection_flags(context)].concat().join(" ");
        let kept = duration(Duration::from_secs(deleted.kept_seconds));
        print_line(format_args!(
            "Its data is kept for {kept}, unless disk space runs low. Undo: quorate keyspace undelete {arguments}"
        ))
    }
}
