//! `member list`, `add`, `remove`, `update` and `promote`. `drain`, `replace` and `scale-down` are in submodules.

mod drain;
mod replace;
mod scale_down;

use clap::{Args, Subcommand};
use quorate_client::{Client, Error};
use quorate_proto::etcdserverpb::*;

use super::get::Consistency;
use crate::context::Context;
use crate::error::{CliError, describe};
use crate::go_compat::{parse_uint, quote};
use crate::output::{Format, Reply, print_line};

use drain::DrainArgs;
use replace::ReplaceArgs;
use scale_down::ScaleDownArgs;

/// Subcommands of `member`.
#[derive(Debug, Clone, Subcommand)]
pub enum MemberCommand {
    /// List the members
    #[command(after_help = "Example:\n  quorate member list -w table")]
    List {
        /// Read consistency: linearizable (l) or serializable (s)
        #[arg(long, default_value = "l")]
        consistency: Consistency,
    },
    /// Add a member and print the settings to start it with
    #[command(after_help = "Example:\n  quorate member add n4 --peer-urls=http://10.0.0.4:2380 --learner")]
    Add(AddArgs),
    /// Move all named keyspaces off a member, before removing it
    #[command(
        after_help = "Waits until the member is empty, and fails if problems block the drain for 30 s. The drain \
                      continues if the command exits.\n\nExamples:\n  quorate member drain n4\n  quorate member drain \
                      n4 --cancel"
    )]
    Drain(DrainArgs),
    /// Remove a member
    #[command(after_help = "Example:\n  quorate member remove 8e9e05c52164694d\n  quorate member remove n4")]
    Remove(IdArgs),
    /// Change the peer URLs of a member
    #[command(after_help = "Example:\n  quorate member update 8e9e05c52164694d --peer-urls=http://10.0.0.5:2380")]
    Update(UpdateArgs),
    /// Promote a learner to a voter
    #[command(after_help = "Example:\n  quorate member promote 8e9e05c52164694d")]
    Promote(IdArgs),
    /// Replace a failed member and print the settings to start the new one with
    #[command(
        override_usage = "quorate member replace [OPTIONS] --peer-urls <URLS> <MEMBER_ID> [NAME]",
        after_help = "Fails if the member is still responding or the cluster has lost quorum. If the command is \
                      interrupted, run it again.\n\nExample:\n  quorate member replace 8e9e05c52164694d n4 \
                      --peer-urls=http://10.0.0.4:2380"
    )]
    Replace(ReplaceArgs),
    /// Remove members one at a time until SIZE remain
    #[command(
        after_help = "Removes unreachable members first, then learners, then voters from the largest zone, and the \
                      leader last. Changes nothing unless the remaining members have a healthy quorum. Named keyspaces \
                      are first moved off the members to be removed. If the command is interrupted, run it \
                      again.\n\nExamples:\n  quorate member scale-down 3\n  quorate member scale-down 3 --keep n1,n2,n3"
    )]
    ScaleDown(ScaleDownArgs),
}

/// Arguments of `member add`.
#[derive(Debug, Clone, Default, Args)]
pub struct AddArgs {
    /// Name of the new member
    #[arg(value_name = "NAME")]
    name: Option<String>,

    #[arg(hide = true)]
    unexpected: Vec<String>,

    /// Comma-separated peer URLs
    #[arg(long, default_value = "", hide_default_value = true, value_name = "URLS")]
    peer_urls: String,

    /// Add the member as a learner, which replicates the log but does not vote
    #[arg(long)]
    learner: bool,
}

/// Arguments of `member drain`, `member remove` and `member promote`.
#[derive(Debug, Clone, Default, Args)]
pub struct IdArgs {
    /// The member's name or hexadecimal ID
    #[arg(value_name = "MEMBER_ID")]
    id: Option<String>,
}

/// Arguments of `member update`.
#[derive(Debug, Clone, Default, Args)]
pub struct UpdateArgs {
    #[command(flatten)]
    member: IdArgs,

    /// Comma-separated peer URLs
    #[arg(long, default_value = "", hide_default_value = true, value_name = "URLS")]
    peer_urls: String,
}

/// Resolves an argument to a member ID, with etcdctl's errors.
async fn resolve_id(member: Option<&str>, context: &Context) -> Result<u64, CliError> {
    let member = member.ok_or_else(|| CliError::usage("member ID is not provided"))?;
    match find_member(member, context).await? {
        Some(id) => Ok(id),
        None => parse_uint(member, 16)
            .map_err(|error| CliError::usage(format!("bad member ID arg ({error}), expecting ID in Hex"))),
    }
}

/// The ID of the member that has this ID or, failing that, this name. A name such as `db1` is also valid hexadecimal,
/// so only the member list can tell which it is.
///
/// Fails if several members have the name, as while a wiped member replaces its old self.
pub async fn find_member(name: &str, context: &Context) -> Result<Option<u64>, CliError> {
    let as_id = parse_uint(name, 16).ok();
    // Serializable, because there may be no quorum. The server rejects a stale ID later.
    let request = MemberListRequest { linearizable: false };
    let list = match context.client().await?.cluster().member_list(request).await {
        // An ID needs no list. If the user lacks a permission, the command itself reports that.
        Err(Error::Rejected { .. }) if as_id.is_some() => return Ok(None),
        list => list?,
    };
    if list.members.iter().any(|member| Some(member.id) == as_id) {
        return Ok(as_id);
    }
    // A member that has not started has no name.
    let is_named = |member: &&Member| member.name == name && !name.is_empty();
    let ids: Vec<u64> = list.members.iter().filter(is_named).map(|member| member.id).collect();
    if ids.len() > 1 {
        let ids: Vec<String> = ids.iter().map(|id| format!("{id:x}")).collect();
        return Err(CliError::usage(format!("several members are named {name:?}; use an ID: {}", ids.join(", "))));
    }
    Ok(ids.first().copied())
}

/// The current members or, with a warning, those that a member without a leader knows of.
pub async fn list_members(client: &Client) -> Result<MemberListResponse, Error> {
    match client.cluster().member_list(MemberListRequest { linearizable: true }).await {
        Err(error) if error.is_no_leader() => {
            let list = client.cluster().member_list(MemberListRequest { linearizable: false }).await?;
            eprintln!("Warning: {error}, so the member list may be out of date");
            Ok(list)
        }
        listed => listed,
    }
}

/// Splits a comma-separated list of peer URLs.
fn split_urls(urls: &str) -> Result<Vec<String>, CliError> {
    if urls.is_empty() {
        return Err(CliError::usage("member peer urls not provided"));
    }
    // Normalized so that they compare equal to the member list's. The server rejects invalid ones.
    Ok(urls
        .split(',')
        .map(|url| quorate_endpoint::normalize_advertised(url).unwrap_or_else(|_| url.to_owned()))
        .collect())
}

impl MemberCommand {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        if let Some(keyspace) = context.named_keyspace()
            && !matches!(self, MemberCommand::List { .. } | MemberCommand::Drain(_))
        {
            return Err(CliError::usage(format!(
                "this command changes the whole cluster, but keyspace {keyspace:?} is selected; add --keyspace \"\""
            )));
        }
        match self {
            MemberCommand::List { consistency } => {
                let client = context.for_outages().client().await?;
                let response = match consistency {
                    Consistency::Linearizable => list_members(&client).await?,
                    Consistency::Serializable => client.cluster().member_list(MemberListRequest::default()).await?,
                };
                context.print(Reply::MemberList(&response))
            }
            MemberCommand::Add(args) => add(args, context).await,
            MemberCommand::Drain(args) => args.run(context).await,
            MemberCommand::Remove(args) => {
                let id = resolve_id(args.id.as_deref(), context).await?;
                let response = remove(&context.client().await?, id).await?;
                context.print(Reply::MemberRemove { id, response: &response })
            }
            MemberCommand::Update(args) => {
                let id = resolve_id(args.member.id.as_deref(), context).await?;
                let request = MemberUpdateRequest { id, peer_urls: split_urls(&args.peer_urls)? };
                let response = context.client().await?.cluster().member_update(request).await?;
                context.print(Reply::MemberUpdate { id, response: &response })
            }
            MemberCommand::Replace(args) => args.run(context).await,
            MemberCommand::ScaleDown(args) => args.run(context).await,
            MemberCommand::Promote(args) => {
                let id = resolve_id(args.id.as_deref(), context).await?;
                let response = context.client().await?.cluster().member_promote(MemberPromoteRequest { id }).await?;
                context.print(Reply::MemberPromote { id, response: &response })
            }
        }
    }
}

async fn remove(client: &Client, id: u64) -> Result<MemberRemoveResponse, CliError> {
    match client.cluster().member_remove(MemberRemoveRequest { id }).await {
        Ok(response) => Ok(response),
        Err(error) => Err(CliError::failed(explain_removal_error(client, id, &error).await)),
    }
}

/// Suggests a drain if the member's keyspaces may be why it cannot be removed.
async fn explain_removal_error(client: &Client, id: u64, error: &Error) -> String {
    let reason = "etcdserver: unhealthy cluster";
    // The client reports this as an unknown outcome because of its status code, but the member was not removed.
    if !describe(error).ends_with(reason) {
        return describe(error);
    }
    let keyspaces = client.keyspace_list().await.unwrap_or_default();
    let mut replicas = keyspaces.iter().filter(|keyspace| keyspace.name != "default").flat_map(|named| &named.replicas);
    if replicas.any(|replica| replica.member_id == id) {
        format!(
            "{reason}. The member holds replicas of keyspaces. If `quorate status` shows another member as down, start \
             that; otherwise move them first with `quorate member drain {id:x}`"
        )
    } else {
        reason.to_owned()
    }
}

async fn add(args: AddArgs, context: &Context) -> Result<(), CliError> {
    let name = args.name.ok_or_else(|| CliError::usage("member name not provided"))?;
    if !args.unexpected.is_empty() {
        let url = args.unexpected.iter().find(|argument| argument.to_lowercase().starts_with("http"));
        let hint = url.map(|url| format!(", did you mean --peer-urls={url}")).unwrap_or_default();
        return Err(CliError::usage(format!("too many arguments{hint}")));
    }
    let request = MemberAddRequest { peer_urls: split_urls(&args.peer_urls)?, is_learner: args.learner };
    let response = context.client().await?.cluster().member_add(request).await?;
    context.print(Reply::MemberAdd(&response))?;
    if context.options.write_out != Format::Simple {
        return Ok(());
    }

    let new_id = response.member.as_ref().map_or(0, |member| member.id);
    print_line("")?;
    print_start_environment(&name, new_id, &response.members, &args.peer_urls)
}

/// Prints the environment variables that start the new member.
fn print_start_environment(name: &str, new_id: u64, members: &[Member], peer_urls: &str) -> Result<(), CliError> {
    let entries = members.iter().flat_map(|member| {
        let name = if member.id == new_id { name } else { &member.name };
        member.peer_urls.iter().map(move |url| format!("{name}={url}"))
    });
    let cluster = entries.collect::<Vec<String>>().join(",");
    print_line(format_args!("ETCD_NAME={}", quote(name.as_bytes())))?;
    print_line(format_args!("ETCD_INITIAL_CLUSTER={}", quote(cluster.as_bytes())))?;
    print_line(format_args!("ETCD_INITIAL_ADVERTISE_PEER_URLS={}", quote(peer_urls.as_bytes())))?;
    print_line("ETCD_INITIAL_CLUSTER_STATE=\"existing\"")
}
