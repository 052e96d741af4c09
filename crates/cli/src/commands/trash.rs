//! The `trash` subcommands. They always connect to the default keyspace.

use std::time::{Duration, UNIX_EPOCH};

use clap::Subcommand;
use quorate_client::{DeletedKeyspace, TrashEntry, TrashListResponse, TrashPurgeResponse};
use serde_json::{Value, json};

use super::browse::failure;
use super::keyspace::{CreateArgs, Output, creation_failure};
use crate::context::Context;
use crate::error::CliError;
use crate::go_compat::{duration, human_bytes};
use crate::input::require_confirmation;
use crate::output::{print_line, printable};

/// Subcommands of `trash`.
#[derive(Debug, Clone, Subcommand)]
pub enum TrashCommand {
    /// List the trash of all members
    #[command(after_help = "Each line is a deleted keyspace, which `quorate keyspace undelete` brings back, or one \
                            member's copy of a keyspace that lost a recovery.\n\nExample:\n  quorate trash list")]
    List,

    /// Create a keyspace from an entry, which stays in the trash
    #[command(
        after_help = "An entry with authentication enabled keeps its users. Any other needs --root-password-file \
                            if the default keyspace has it enabled.\n\nExample:\n  quorate trash restore \
                            9c41d07be2a6f358 orders-old"
    )]
    Restore {
        /// ID of the entry
        id: String,

        #[command(flatten)]
        new: Box<CreateArgs>,
    },

    /// Delete entries for good
    #[command(after_help = "Asks for confirmation, unless --yes is given.\n\nExamples:\n  quorate trash purge \
                            9c41d07be2a6f358\n  quorate trash purge --all --yes")]
    Purge {
        /// IDs of the entries or deleted keyspaces
        #[arg(value_name = "ID", required_unless_present = "all", conflicts_with = "all")]
        ids: Vec<String>,

        /// Erase all deleted keyspaces, and the entries of all members
        #[arg(long)]
        all: bool,

        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

impl TrashCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        let output = Output::new(context.options.write_out)?;
        let context = context.without_keyspace();
        match self {
            Self::List => list(&context.for_outages().client().await?.trash_list().await.map_err(failure)?, output),
            Self::Restore { id, new } => restore(&context, &id, &new, output).await,
            Self::Purge { ids, all, yes } => purge(&context, (!all).then_some(ids), yes, output).await,
        }
    }
}

fn list(trash: &TrashListResponse, output: Output) -> Result<(), CliError> {
    if output == Output::Json {
        let entries: Value = trash.entries.iter().map(to_json).collect();
        let deleted: Value = trash.deleted_keyspaces.iter().map(deleted_to_json).collect();
        return print_line(
            json!({ "entries": entries, "deleted_keyspaces": deleted, "unreachable_members": trash.unreachable_members }),
        );
    }
    warn_of_unreachable(trash);
    if trash.entries.is_empty() && trash.deleted_keyspaces.is_empty() {
        return print_line("The trash is empty");
    }
    for keyspace in trash.deleted_keyspaces.iter().filter(|keyspace| !keyspace.obstacle.is_empty()) {
        eprintln!("Warning: {}: {}", deleted_summary(keyspace), printable(&keyspace.obstacle));
    }
    let mut entries: Vec<_> = trash.deleted_keyspaces.iter().map(as_entry).chain(trash.entries.clone()).collect();
    entries.sort_by_key(|entry| entry.time_millis);
    let row = |entry: &TrashEntry| {
        let age = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(Duration::from_millis(entry.time_millis));
        [
            entry.id.clone(),
            entry.keyspace.clone(),
            entry.member_name.clone(),
            entry.revision.to_string(),
            entry.keys.to_string(),
            human_bytes(entry.disk_bytes),
            duration(Duration::from_secs(age.as_secs())),
            entry.reason.clone(),
        ]
    };
    let titles = ["id", "keyspace", "member", "revision", "keys", "size", "age", "reason"];
    output.rows(titles, entries.iter().map(row).collect())
}

/// Sums up all copies of a deleted keyspace, for one line of the list.
fn as_entry(keyspace: &DeletedKeyspace) -> TrashEntry {
    let mut members: Vec<_> = keyspace.copies.iter().map(|copy| copy.member_name.as_str()).collect();
    members.sort_unstable();
    members.dedup();
    let left = Duration::from_millis(keyspace.expires_millis).saturating_sub(UNIX_EPOCH.elapsed().unwrap_or_default());
    let mut entry = keyspace.copies.first().cloned().unwrap_or_default();
    entry.id.clone_from(&keyspace.id);
    entry.keyspace.clone_from(&keyspace.name);
    entry.member_name = if members.is_empty() { "-".to_owned() } else { members.join(",") };
    entry.time_millis = keyspace.deleted_millis;
    entry.reason = format!("deleted; expires in {}", duration(Duration::from_secs(left.as_secs())));
    entry
}

async fn restore(context: &Context, id: &str, new: &CreateArgs, output: Output) -> Result<(), CliError> {
    let password = new.root_password()?;
    let client = context.client().await?;
    // A cluster without a quorum fails here, within the normal timeout.
    client.member_list().await?;
    let client = client.with_timeout(context.long_timeout());
    let restored = client.trash_restore(id, &new.name, new.options()?, password.as_deref()).await;
    let keyspace = restored.map_err(|error| creation_failure(&new.name, error))?;
    let event = format!("restored at revision {} (keys: {})", keyspace.revision, keyspace.keys);
    output.new_keyspace(&keyspace, &event, "")
}

/// Without `ids`, purges what the trash holds now. An entry that arrives during the confirmation stays.
async fn purge(context: &Context, ids: Option<Vec<String>>, yes: bool, output: Output) -> Result<(), CliError> {
    let client = context.for_outages().client().await?;
    let trash = client.trash_list().await.map_err(failure)?;
    let misses_members = ids.is_none() && !trash.unreachable_members.is_empty();
    warn_of_unreachable(&trash);
    let deleted = trash.deleted_keyspaces.iter().map(|keyspace| (&keyspace.id, deleted_summary(keyspace)));
    let listed: Vec<_> = deleted.chain(trash.entries.iter().map(|entry| (&entry.id, summary(entry)))).collect();
    let ids = ids.unwrap_or_else(|| listed.iter().map(|(id, _)| String::clone(id)).collect());
    let mut response = TrashPurgeResponse::default();
    if !ids.is_empty() {
        if !yes {
            listed.iter().filter(|(id, _)| ids.contains(id)).for_each(|(_, summary)| eprintln!("{summary}"));
            require_confirmation("This may delete the only copy of acknowledged writes", "purge", "purge")?;
        }
        let client = context.long_running_client(&client).await?;
        response = client.trash_purge(&ids).await.map_err(failure)?;
    }
    let TrashPurgeResponse { purged, purged_keyspaces, .. } = response;
    if output == Output::Json {
        let keyspaces: Value = purged_keyspaces.iter().map(deleted_to_json).collect();
        print_line(json!({ "purged": purged.iter().map(to_json).collect::<Value>(), "purged_keyspaces": keyspaces }))?;
    } else if ids.is_empty() && !misses_members {
        print_line("The trash is empty")?;
    } else {
        let mut summaries = purged_keyspaces.iter().map(deleted_summary).chain(purged.iter().map(summary));
        summaries.try_for_each(|summary| print_line(format_args!("Purged {summary}")))?;
    }
    if misses_members {
        return Err(CliError::failed(
            "the members that do not respond keep their trash; purge again when they are back",
        ));
    }
    Ok(())
}

fn warn_of_unreachable(trash: &TrashListResponse) {
    if !trash.unreachable_members.is_empty() {
        let members = printable(&trash.unreachable_members.join(", "));
        eprintln!("Warning: this leaves out the members that do not respond: {members}");
    }
}

fn summary(TrashEntry { id, keyspace, member_name, revision, keys, .. }: &TrashEntry) -> String {
    printable(&format!("{id}: keyspace {keyspace} on {member_name}, at revision {revision} (keys: {keys})"))
}

fn deleted_summary(DeletedKeyspace { id, name, .. }: &DeletedKeyspace) -> String {
    printable(&format!("{id}: deleted keyspace {name}"))
}

fn deleted_to_json(keyspace: &DeletedKeyspace) -> Value {
    json!({
        "id": keyspace.id,
        "name": keyspace.name,
        "deleted_millis": keyspace.deleted_millis,
        "expires_millis": keyspace.expires_millis,
        "obstacle": Some(&keyspace.obstacle).filter(|text| !text.is_empty()),
        "copies": keyspace.copies.iter().map(to_json).collect::<Value>(),
    })
}

fn to_json(entry: &TrashEntry) -> Value {
    json!({
        "id": entry.id,
        "keyspace": entry.keyspace,
        "member_name": entry.member_name,
        "timeline": entry.timeline,
        "reason": entry.reason,
        "time_millis": entry.time_millis,
        "revision": entry.revision,
        "keys": entry.keys,
        "disk_bytes": entry.disk_bytes,
    })
}
