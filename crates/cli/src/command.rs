//! The top-level commands that need only a client. The binary adds its own to them.

use clap::Subcommand;
use futures::future::LocalBoxFuture;

use crate::commands::alarm::AlarmCommand;
use crate::commands::apply::ApplyArgs;
use crate::commands::auth::AuthCommand;
use crate::commands::browse::{DiffArgs, DuArgs, HistoryArgs, LsArgs};
use crate::commands::cert::CertArgs;
use crate::commands::compaction::CompactionArgs;
use crate::commands::contexts::ContextCommand;
use crate::commands::del::DelArgs;
use crate::commands::downgrade::DowngradeCommand;
use crate::commands::elect::ElectArgs;
use crate::commands::endpoint::EndpointArgs;
use crate::commands::events::EventsArgs;
use crate::commands::export::ExportArgs;
use crate::commands::get::GetArgs;
use crate::commands::import::ImportArgs;
use crate::commands::lease::LeaseCommand;
use crate::commands::lock::LockArgs;
use crate::commands::make_mirror::MirrorArgs;
use crate::commands::member::MemberCommand;
use crate::commands::move_leader::MoveLeaderArgs;
use crate::commands::put::PutArgs;
use crate::commands::recover::RecoverArgs;
use crate::commands::revert::RevertArgs;
use crate::commands::role::RoleCommand;
use crate::commands::status::StatusArgs;
use crate::commands::top::TopArgs;
use crate::commands::trash::TrashCommand;
use crate::commands::txn::TxnArgs;
use crate::commands::user::UserCommand;
use crate::commands::watch::WatchArgs;
use crate::context::Context;
use crate::error::CliError;

/// A top-level command of this crate. A new one also needs a place in the binary's `cli::ORDER`.
// The aliases keep abbreviations that became ambiguous.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Save and select clusters, so that endpoints and certificates are typed once
    #[command(subcommand)]
    Context(ContextCommand),

    /// Show the members, keyspaces, backup and problems of the cluster
    #[command(after_help = "Exits with 1 if a problem is critical. For monitoring, use `quorate check \
                      health`.\n\nExamples:\n  quorate status --wait 1m\n  quorate status -w json")]
    Status(StatusArgs),

    /// Show what happened lately: elections, outages, alarms, limits and changes of membership
    #[command(
        after_help = "Merges what all members remember. Works without a quorum.\n\nExamples:\n  quorate events\n  \
                            quorate events --since 03:00 --until 03:20\n  quorate events --keyspace team-a -w json"
    )]
    Events(EventsArgs),

    /// Show which keyspaces, users, clients and key prefixes cause the load
    #[command(after_help = "Adds up what all members served in the last 5 to 10 seconds, until interrupted. Time is \
                            the total latency of the calls.\n\nExamples:\n  quorate top\n  quorate top --once \
                            --sort-by bytes --keyspace team-a")]
    Top(TopArgs),

    /// Create, renew and list TLS certificates
    Cert(CertArgs),

    /// Write a key
    #[command(
        override_usage = "quorate put [OPTIONS] <KEY> [VALUE]",
        after_help = "Put '--' before a value that begins with '-'.\n\nExamples:\n  quorate put greeting hello\n  \
                      quorate put greeting -- -hello-\n  quorate put picture < picture.png\n  quorate put session 1 \
                      --lease 32695410dcc0ca06\n  quorate put session 1 --ttl 30s"
    )]
    Put(PutArgs),

    /// Read a key or a range of keys
    #[command(
        override_usage = "quorate get [OPTIONS] <KEY> [RANGE_END]",
        after_help = "Examples:\n  quorate get greeting\n  quorate get --prefix users/ --keys-only\n  quorate get a m \
                      --limit 10 --sort-by MODIFY --order DESCEND\n  quorate get picture --raw > \
                      picture.png\n  quorate get greeting --rev 7\n  quorate get /registry/pods/default/web --decode"
    )]
    Get(GetArgs),

    /// Delete a key or a range of keys
    #[command(
        override_usage = "quorate del [OPTIONS] <KEY> [RANGE_END]",
        after_help = "Examples:\n  quorate del greeting\n  quorate del --prefix users/ --prev-kv\n  quorate del a m \
                      --range"
    )]
    Del(DelArgs),

    /// List one level of the key hierarchy
    #[command(after_help = "Entries that end with the separator have keys below them.\n\nExamples:\n  quorate ls\n  \
                            quorate ls /registry/pods/\n  quorate ls user: --separator :")]
    Ls(LsArgs),

    /// Print the versions of a key or the changes under a prefix, newest first
    #[command(after_help = "Compaction discards old versions, but a continuous backup keeps them.\n\nExamples:\n  \
                            quorate history greeting --limit 10\n  quorate history config/ --prefix --deletions \
                            --since '6h ago'")]
    History(HistoryArgs),

    /// Print the keys that differ between two revisions
    #[command(after_help = "Marks added keys with +, deleted keys with - and modified keys with ~.\n\nExample:\n  \
                            quorate diff config/ --from-rev 100 --to-rev 120")]
    Diff(DiffArgs),

    /// Take keys back to an earlier time or revision
    Revert(RevertArgs),

    /// Show which prefixes hold the most keys and bytes
    #[command(after_help = "Counts live keys and their values, which it has to read.\n\nExample:\n  quorate du \
                            /registry/ --limit 10")]
    Du(DuArgs),

    /// Execute requests atomically in a conditional transaction
    #[command(
        alias = "t",
        override_usage = "quorate txn [OPTIONS]",
        after_help = "Reads three sections from standard input, each ended by an empty line: the conditions, the \
                      requests to execute if all of them hold, and the requests to execute otherwise.\n\n  condition  \
                      TARGET(\"KEY\") OPERATOR \"OPERAND\", with a space on each side of the operator\n  TARGET     \
                      version (ver), create (c), mod (m), value (val), lease\n  OPERATOR   = != < >\n  request    a \
                      put, get or del command with its options\n\nExample:\n  quorate txn <<'END'\n  \
                      mod(\"greeting\") > \"0\"\n\n  put greeting \"hello again\"\n\n  put greeting hello\n\n  END"
    )]
    Txn(TxnArgs),

    /// Watch a key or a range of keys for changes
    #[command(
        override_usage = "quorate watch [OPTIONS] <KEY> [RANGE_END] [-- COMMAND...]",
        after_help = "COMMAND runs once per event, with ETCD_WATCH_REVISION set and with ETCD_WATCH_EVENT_TYPE, \
                      ETCD_WATCH_KEY and ETCD_WATCH_VALUE as quoted strings. KEY and RANGE_END can also be set with \
                      QUORATE_WATCH_KEY and QUORATE_WATCH_RANGE_END.\n\nExamples:\n  quorate watch greeting\n  \
                      quorate watch --prefix users/ --rev 100 --prev-kv\n  quorate watch greeting -- sh -c 'echo \
                      $ETCD_WATCH_VALUE'"
    )]
    Watch(WatchArgs),

    /// Write the keys of one revision as JSON Lines or CSV
    Export(ExportArgs),

    /// Load an export of Quorate, MongoDB, DynamoDB or Cassandra, or any CSV or JSON Lines file
    #[command(alias = "i")]
    Import(ImportArgs),

    /// Discard the history before a revision or a time
    #[command(
        override_usage = "quorate compaction [OPTIONS] <REVISION|TIME>",
        after_help = "Examples:\n  quorate compaction 1000\n  quorate compaction '1h ago'"
    )]
    Compaction(CompactionArgs),

    /// Grant, renew, inspect and revoke leases
    #[command(subcommand)]
    Lease(LeaseCommand),

    /// Bring keyspaces, users and roles to the state in a file
    Apply(ApplyArgs),

    /// Enable or disable authentication
    #[command(subcommand)]
    Auth(AuthCommand),

    /// Manage users
    #[command(subcommand, alias = "u")]
    User(UserCommand),

    /// Manage roles and their permissions
    #[command(subcommand, alias = "r")]
    Role(RoleCommand),

    /// Hold a lock while a command runs, or until interrupted
    #[command(
        override_usage = "quorate lock [OPTIONS] <NAME> [COMMAND]...",
        after_help = "Waits until the lock is free. COMMAND runs with the lock's key in ETCD_LOCK_KEY and a fencing \
                      token, which increases with each holder, in ETCD_LOCK_REV. Exits with COMMAND's exit \
                      code. If the lock is lost, stops COMMAND and exits with 1.\n\nExamples:\n  quorate lock jobs/cleanup\n  quorate lock jobs/cleanup --ttl 5 -- sh -c \
                      'echo $ETCD_LOCK_REV'"
    )]
    Lock(LockArgs),

    /// Campaign in a leader election, or observe one
    #[command(
        override_usage = "quorate elect [OPTIONS] <NAME> [PROPOSAL]",
        after_help = "Examples:\n  quorate elect leader host-1\n  quorate elect leader --listen"
    )]
    Elect(ElectArgs),

    /// Bring back keyspaces that have lost their quorum or have a split brain
    #[command(
        after_help = "Shows what each keyspace keeps and may lose, and asks for confirmation. Changes nothing in a \
                            healthy cluster, and can be repeated. Exits with 1 if a keyspace cannot be \
                            recovered.\n\nExamples:\n  quorate recover --dry-run\n  quorate recover\n  quorate recover \
                            --keep 5f3a9c0e12b7d846"
    )]
    Recover(RecoverArgs),

    /// Manage deleted keyspaces and the data that a recovery has set aside
    #[command(subcommand)]
    Trash(TrashCommand),

    /// Manage cluster membership
    #[command(subcommand)]
    Member(MemberCommand),

    /// Show the health, status or hash of endpoints
    Endpoint(EndpointArgs),

    /// List and disarm alarms
    #[command(subcommand)]
    Alarm(AlarmCommand),

    /// Transfer leadership to another member
    #[command(
        override_usage = "quorate move-leader [OPTIONS] <MEMBER_ID>",
        after_help = "--endpoints must include the current leader.\n\nExample:\n  quorate move-leader 8e9e05c52164694d"
    )]
    MoveLeader(MoveLeaderArgs),

    /// Downgrade the cluster to the previous minor version
    #[command(subcommand)]
    Downgrade(DowngradeCommand),

    /// Continuously mirror keys to another cluster
    #[command(
        override_usage = "quorate make-mirror [OPTIONS] <DESTINATION>",
        after_help = "Runs until interrupted, and prints the number of keys copied every 30 s.\n\nExample:\n  quorate \
                      make-mirror --prefix users/ 10.0.1.1:2379"
    )]
    MakeMirror(MirrorArgs),
}

impl ClientCommand {
    /// Runs the command.
    pub fn run(self, context: &Context) -> LocalBoxFuture<'_, Result<(), CliError>> {
        // Unboxed, every command would be compiled in the binary, which awaits it.
        Box::pin(dispatch(self, context))
    }
}

async fn dispatch(command: ClientCommand, context: &Context) -> Result<(), CliError> {
    match command {
        ClientCommand::Context(command) => command.run(context).await,
        ClientCommand::Status(args) => args.run(context).await,
        ClientCommand::Events(args) => args.run(context).await,
        ClientCommand::Top(args) => args.run(context).await,
        ClientCommand::Cert(args) => args.run(context),
        ClientCommand::Put(args) => args.run(context).await,
        ClientCommand::Get(args) => args.run(context).await,
        ClientCommand::Del(args) => args.run(context).await,
        ClientCommand::Ls(args) => args.run(context).await,
        ClientCommand::History(args) => args.run(context).await,
        ClientCommand::Diff(args) => args.run(context).await,
        ClientCommand::Revert(args) => args.run(context).await,
        ClientCommand::Du(args) => args.run(context).await,
        ClientCommand::Txn(args) => args.run(context).await,
        ClientCommand::Watch(args) => args.run(context).await,
        ClientCommand::Export(args) => args.run(context).await,
        ClientCommand::Import(args) => args.run(context).await,
        ClientCommand::Compaction(args) => args.run(context).await,
        ClientCommand::Lease(command) => command.run(context).await,
        ClientCommand::Apply(args) => args.run(context).await,
        ClientCommand::Auth(command) => command.run(context).await,
        ClientCommand::User(command) => command.run(context).await,
        ClientCommand::Role(command) => command.run(context).await,
        ClientCommand::Lock(args) => args.run(context).await,
        ClientCommand::Elect(args) => args.run(context).await,
        ClientCommand::Recover(args) => args.run(context).await,
        ClientCommand::Trash(command) => command.run(context).await,
        ClientCommand::Member(command) => command.run(context).await,
        ClientCommand::Endpoint(args) => args.run(context).await,
        ClientCommand::Alarm(command) => command.run(context).await,
        ClientCommand::MoveLeader(args) => args.run(context).await,
        ClientCommand::Downgrade(command) => command.run(context).await,
        ClientCommand::MakeMirror(args) => args.run(context).await,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use clap::{Args as _, Command, FromArgMatches as _};

    use super::*;
    use crate::options::{GlobalOptions, with_go_flag_syntax};

    /// The binary's command line, without its own commands.
    pub(crate) fn command() -> Command {
        with_go_flag_syntax(ClientCommand::augment_subcommands(GlobalOptions::augment_args(Command::new("quorate"))))
    }

    /// Parses a `get` command line.
    fn get(line: &str) -> (GetArgs, GlobalOptions) {
        let matches = command().try_get_matches_from(line.split(' ')).unwrap();
        match ClientCommand::from_arg_matches(&matches).unwrap() {
            ClientCommand::Get(args) => (args, GlobalOptions::from_arg_matches(&matches).unwrap()),
            command => panic!("{command:?}"),
        }
    }

    #[test]
    fn the_last_occurrence_of_an_option_wins() {
        let (args, options) = get("quorate -w json -w table get a --limit 1 --prefix --limit 2 --prefix");
        assert_eq!((args.request().unwrap().limit, options.write_out), (2, crate::output::Format::Table));
        let (_, options) = get("quorate --endpoints a:1 --endpoints b:2,c:3 get a");
        assert_eq!(options.endpoints, ["a:1", "b:2", "c:3"]);
    }

    #[test]
    fn values_of_options_may_begin_with_a_dash() {
        let (args, options) = get("quorate --user ann --password -pw get a --limit 3");
        assert_eq!((args.request().unwrap().limit, options.password.as_deref()), (3, Some("-pw")));
        let (_, options) = get("quorate get a --password --hex --user ann");
        assert_eq!((options.password.as_deref(), options.hex), (Some("--hex"), false));
    }
}
