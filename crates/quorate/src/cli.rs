//! Defines the command line, parses it and dispatches to the commands.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use clap_complete::Shell;
use quorate_cli::command::ClientCommand;
use quorate_cli::commands::check::{ClientCheckCommand, health_cannot_run, health_usage_error};
use quorate_cli::commands::init::InitArgs;
use quorate_cli::context::Context;
use quorate_cli::error::{CliError, Exit};
use quorate_cli::options::{GlobalOptions, with_environment, with_go_flag_syntax};
use quorate_cli::output::{print_line, write};
use quorate_cli::{hints, saved_contexts};
use tokio::runtime::Builder;

use crate::commands::backup::BackupCommand;
use crate::commands::check::{self, CheckCommand};
use crate::commands::config::ConfigCommand;
use crate::commands::debug::DebugCommand;
use crate::commands::defrag::DefragArgs;
use crate::commands::hashkv::HashKvArgs;
use crate::commands::keyspace::{self, KeyspaceCommand};
use crate::commands::migrate::MigrateArgs;
use crate::commands::proxy::{GatewayCommand, GrpcProxyCommand};
use crate::commands::snapshot::SnapshotCommand;
use crate::commands::ui::UiArgs;
use crate::demo::DemoArgs;
use crate::help;

const AFTER_HELP: &str = "\
Any command but `server` can be abbreviated to any unique prefix: `quorate mem list`.

Exit codes, except for `server` and `check health`, which have their own:
  0    success
  1    request rejected or timed out; unhealthy endpoint; unknown command or option; invalid value
  2    authentication failed; lease query failed
  3    invalid input to `apply`, `txn` or `watch -i`
  4    a value that is not among an option's choices; `member replace` on a cluster of etcd
  5    command interrupted; watch, mirror or `snapshot save` failed
  6    `apply --check` found a difference
  7    the condition of `put` or `del` does not hold
  128  missing, extra or malformed arguments";

/// A replicated key-value database compatible with etcd's API.
#[derive(Debug, Parser)]
#[command(name = "quorate", version = crate::commands::version::WITH_COMMIT, after_help = AFTER_HELP,
          infer_subcommands = true, subcommand_required = true, arg_required_else_help = true, max_term_width = 100)]
struct Cli {
    #[command(flatten)]
    options: GlobalOptions,

    #[command(subcommand)]
    command: Commands,
}

// A command that needs only a client belongs in `ClientCommand`, which is not rebuilt when the node changes.
#[derive(Debug, Subcommand)]
enum Commands {
    #[command(flatten)]
    Client(ClientCommand),

    /// Run a cluster member
    #[command(disable_help_flag = true)]
    Server {
        /// etcd-compatible options: see `quorate server --help`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },

    /// Validate or print a server configuration
    // The alias keeps an abbreviation that became ambiguous.
    #[command(subcommand, alias = "con")]
    Config(ConfigCommand),

    /// Write the certificates, keys and configuration of a secure cluster
    #[command(
        after_help = "Members that start from these files have mutual TLS, authentication, autopilot, encryption at \
                      rest, compaction and continuous backup on. No host is contacted, and no key is ever \
                      replaced.\n\nExamples:\n  quorate init --hosts db1,db2,db3 --backup-url s3://backups/main\n  \
                      quorate init --add db4,db5 --cluster-size 5"
    )]
    Init(InitArgs),

    /// Open the web console with this command line's endpoints and credentials
    #[command(after_help = "Serves the console on 127.0.0.1 until interrupted, and prints a link that signs one \
                            browser in. The members need no options for this.\n\nExample:\n  quorate ui --endpoints \
                            db1:2379,db2:2379 --cacert ca.crt --cert root.crt --key root.key")]
    Ui(UiArgs),

    /// Run a local demo cluster and report its events
    #[command(
        after_help = "Data, logs and port assignments are kept in the directory and reused by the next run. A member \
                      that exits is restarted after a few seconds, so you can kill one to watch a \
                      failover.\n\nExamples:\n  quorate demo\n  quorate demo --dir five --nodes 5 --base-port 5000"
    )]
    Demo(DemoArgs),

    /// Create, restore, inspect, change and delete keyspaces
    #[command(subcommand)]
    Keyspace(KeyspaceCommand),

    /// Defragment members' storage to release unused disk space
    #[command(after_help = "Examples:\n  quorate defrag --cluster\n  quorate defrag --data-dir /var/lib/quorate")]
    Defrag(DefragArgs),

    /// Save, inspect and restore snapshots
    #[command(subcommand)]
    Snapshot(SnapshotCommand),

    /// List, verify and restore a continuous backup
    #[command(subcommand)]
    Backup(BackupCommand),

    /// Hash the key-value history in a snapshot file, as `endpoint hashkv` does for a member
    #[command(
        name = "hashkv",
        override_usage = "quorate hashkv [OPTIONS] <FILE>",
        after_help = "Prints the hash, the revision it covers and the compact revision (-1 if never \
                      compacted).\n\nExample:\n  quorate hashkv backup.db"
    )]
    HashKv(HashKvArgs),

    /// Inspect the data directory of a stopped member
    #[command(subcommand)]
    Debug(DebugCommand),

    /// Check the cluster's health, or run a load test against it
    #[command(subcommand)]
    Check(CheckCommand),

    /// Move a running etcd cluster to Quorate, keeping revisions, leases and users
    #[command(
        override_usage = "quorate migrate [OPTIONS] --from <ENDPOINTS>",
        after_help = "Copies the source into --keyspace, then follows it and prints the lag. The global TLS and user \
                      options apply to the target. Without --keyspace, the cluster must be empty, and a large source \
                      needs --data-dir to seed it before it starts.\n\nTo finish, stop the source's clients and \
                      run the command again with --cutover. Both processes exit with 0 if the clusters \
                      match.\n\nExamples:\n  quorate migrate --from 10.0.0.9:2379 --keyspace shop\n  \
                      quorate migrate --from 10.0.0.9:2379 --keyspace shop --cutover"
    )]
    Migrate(Box<MigrateArgs>),

    /// Run a TCP gateway in front of the cluster
    #[command(subcommand)]
    Gateway(GatewayCommand),

    /// Run a gRPC proxy in front of the cluster
    #[command(subcommand)]
    GrpcProxy(GrpcProxyCommand),

    /// Print the global options
    Options,

    /// Generate man pages for all commands
    #[command(after_help = "Example:\n  quorate man /usr/local/share/man/man1")]
    Man(ManArgs),

    /// Print the version
    Version,

    /// Print a shell completion script
    #[command(after_help = "Example:\n  source <(quorate completion bash)")]
    Completion(CompletionArgs),
}

impl Commands {
    /// Whether the command sends no requests of its own to a cluster, so that it cannot honour `--keyspace`.
    fn is_offline(&self) -> bool {
        match self {
            Self::Snapshot(command) => !matches!(command, SnapshotCommand::Save(_)),
            Self::Defrag(args) => args.is_offline(),
            command => matches!(
                command,
                Self::Config(_)
                    | Self::Client(ClientCommand::Cert(_))
                    | Self::Init(_)
                    | Self::Demo(_)
                    | Self::Backup(_)
                    | Self::HashKv(_)
                    | Self::Debug(_)
                    | Self::Gateway(_)
            ),
        }
    }

    /// Which saved contexts the command may take its endpoints and credentials from.
    fn saved_context_use(&self) -> saved_contexts::Use {
        match self {
            Self::Gateway(_) | Self::GrpcProxy(_) => saved_contexts::Use::Named,
            Self::Client(ClientCommand::Context(_))
            | Self::Options
            | Self::Man(_)
            | Self::Version
            | Self::Completion(_) => saved_contexts::Use::Never,
            command if command.is_offline() => saved_contexts::Use::Never,
            _ => saved_contexts::Use::NamedOrCurrent,
        }
    }

    /// Whether the command may create keys, data directories, snapshots or temporary copies of them. The others keep
    /// their umask, because they write public certificates or pass it on to the user's programs.
    fn writes_data_files(&self) -> bool {
        matches!(
            self,
            Self::Snapshot(_)
                | Self::Backup(_)
                | Self::Keyspace(_)
                | Self::Defrag(_)
                | Self::HashKv(_)
                | Self::Debug(_)
                | Self::Migrate(_)
                | Self::Init(_)
                | Self::Demo(_)
        )
    }
}

#[derive(Debug, Args)]
struct ManArgs {
    /// Output directory, created if missing
    directory: std::path::PathBuf,
}

#[derive(Debug, Args)]
struct CompletionArgs {
    /// Shell to generate the script for
    shell: Shell,
}

/// A parsed command line.
pub struct Invocation {
    command: Commands,
    context: Context,
}

/// Maps etcd's command line to ours. When invoked as `etcd`, the binary behaves as `quorate server`, so existing
/// systemd units and manifests work unchanged.
pub fn map_etcd_arguments(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let is_etcd = arguments.first().is_some_and(|program| std::path::Path::new(program).ends_with("etcd"));
    if is_etcd && arguments.get(1).is_none_or(|word| word != "server") {
        arguments.insert(1, "server".into());
    }
    if let [_, first, second, ..] = &arguments[..]
        && first == "server"
        && (second == "gateway" || second == "grpc-proxy")
    {
        arguments.remove(1);
    }
    arguments
}

/// Parses a command line, including the program name. On error, prints the usage error or the requested help.
pub fn parse(arguments: &[OsString]) -> Result<Invocation, ExitCode> {
    let mut command = command();
    let parsed = command
        .try_get_matches_from_mut(separate_server_options(arguments))
        .and_then(|matches| Cli::from_arg_matches(&matches).map(|cli| (cli, matches)));
    match parsed {
        Ok((cli, matches)) => {
            let given = command.get_arguments().filter(|option| is_explicit(&matches, option.get_id().as_str()));
            let flags = given.filter_map(clap::Arg::get_long).map(str::to_owned).collect();
            let mut context = Context::from_command_line(cli.options, flags);
            context.keyed_command = keyed_command(&command, &matches);
            Ok(Invocation { command: cli.command, context })
        }
        Err(error) if is_help(&error) => {
            let path = subcommand_path(&command, arguments);
            let text = if help::wants_short(arguments) {
                help::short(self::command(), &path)
            } else {
                let text = if path.is_empty() { help::commands(&self::command()) } else { error.render().to_string() };
                format!("{}\n\n{}", text.trim_end(), help::GLOBAL_OPTIONS_HINT)
            };
            if error.use_stderr() {
                eprintln!("{text}");
            } else {
                // A failure to print the help cannot be reported.
                let _ = print_line(text);
            }
            Err(exit_code(&error))
        }
        Err(error) => {
            let error = with_synonyms(error, &command, arguments);
            // A failure to print the error cannot be reported.
            let _ = error.print();
            if error.use_stderr() && is_health_check(&command, arguments) {
                return Err(health_usage_error(&error));
            }
            Err(exit_code(&error))
        }
    }
}

/// The name and the first argument of a command for which that is a key or a prefix.
fn keyed_command(root: &Command, matches: &ArgMatches) -> Option<(String, Vec<u8>)> {
    const KEYED: [&str; 10] = ["put", "get", "del", "watch", "ls", "du", "history", "diff", "lock", "elect"];
    let (name, matches) = matches.subcommand().filter(|(name, _)| KEYED.contains(name))?;
    let argument = root.find_subcommand(name)?.get_positionals().next()?;
    let key = matches.get_raw(argument.get_id().as_str())?.next()?;
    Some((name.to_owned(), key.as_encoded_bytes().to_vec()))
}

/// For a word that names a feature, suggests its commands instead of those that are spelled like it. Never suggests an
/// abbreviation that the help does not list.
fn with_synonyms(mut error: clap::Error, root: &Command, arguments: &[OsString]) -> clap::Error {
    let word = context(&error, ContextKind::InvalidSubcommand);
    let before = arguments.split(|argument| argument == word).next().unwrap_or_default();
    let is_top_level = subcommand_path(root, before).is_empty();
    let synonyms: &[&str] = match word {
        "undo" | "rollback" => &["quorate revert"],
        "undelete" => &["quorate keyspace undelete", "quorate revert"],
        "restore" => &["quorate backup restore", "quorate snapshot restore", "quorate keyspace restore"],
        _ if !is_top_level => return error,
        "rm" | "remove" | "delete" => &["quorate del"],
        "set" | "write" => &["quorate put"],
        "console" | "dashboard" => &["quorate ui"],
        "health" => &["quorate check health"],
        "info" => &["quorate status"],
        _ => &[],
    };
    let mut commands: Vec<String> = synonyms.iter().map(ToString::to_string).collect();
    if let Some(ContextValue::Strings(similar)) = error.remove(ContextKind::SuggestedSubcommand)
        && commands.is_empty()
    {
        commands = similar;
        commands.retain(|name| root.get_subcommands().any(|command| command.get_name() == name));
    }
    if !commands.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(commands));
    }
    error
}

fn is_help(error: &clap::Error) -> bool {
    matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand)
}

/// Whether a command line that does not parse was meant to run `check health`.
fn is_health_check(root: &Command, arguments: &[OsString]) -> bool {
    subcommand_path(root, arguments) == ["check", "health"]
}

/// The full names of the subcommands in a command line that does not parse.
fn subcommand_path<'a>(root: &'a Command, arguments: &[OsString]) -> Vec<&'a str> {
    let takes_value = |word: &str| {
        root.get_arguments().filter(|option| !option.is_require_equals_set()).any(|option| {
            option.get_long().is_some_and(|long| word == format!("--{long}"))
                || option.get_short().is_some_and(|short| word == format!("-{short}"))
        })
    };
    let mut command = root;
    let mut path = Vec::new();
    let mut words = arguments.iter().skip(1).map(|word| word.to_string_lossy());
    while let Some(word) = words.next() {
        let mut matching = command.get_subcommands().filter(|subcommand| subcommand.get_name().starts_with(&*word));
        let abbreviated = matching.next().filter(|_| matching.next().is_none());
        if takes_value(&word) {
            words.next();
        } else if let Some(subcommand) = command.find_subcommand(&*word).or(abbreviated) {
            command = subcommand;
            path.push(subcommand.get_name());
        }
    }
    path
}

/// Inserts `--` before the server options of `config check` and `config dump`, unless it is already there. Some server
/// options have the same names as global options.
fn separate_server_options(arguments: &[OsString]) -> Vec<OsString> {
    let word = |index: usize| arguments.get(index).and_then(|argument| argument.to_str()).unwrap_or_default();
    // Accept abbreviations, as clap does. `con` is the shortest one of `config`.
    let is = |index, command: &str, min_len: usize| word(index).len() >= min_len && command.starts_with(word(index));
    let mut all = arguments.to_vec();
    let dumps = is(2, "dump", 1);
    if !is(1, "config", 3) || !(dumps || is(2, "check", 1)) {
        return all;
    }
    let mut index = 3;
    while dumps && (word(index).starts_with("-o") || word(index).starts_with("--output")) {
        index += if matches!(word(index), "-o" | "--output") { 2 } else { 1 };
    }
    if index < all.len() && !matches!(word(index), "--" | "-h" | "--help") {
        all.insert(index, "--".into());
    }
    all
}

/// The commands and options as the manual describes them, without defaults from the environment.
fn definition() -> Command {
    let command = Cli::command()
        .mut_subcommand("keyspace", |command| in_order(command, keyspace::ORDER))
        .mut_subcommand("check", |command| in_order(command, check::ORDER));
    in_order(command, &help::command_order())
}

/// Sorts the subcommands, which two crates declare. The help follows `display_order`. Completions follow clap's own
/// list, in which `mut_subcommand` moves a command to the end.
fn in_order(command: Command, names: &str) -> Command {
    let names = names.split_whitespace().enumerate();
    names.fold(command, |command, (position, name)| command.mut_subcommand(name, |named| named.display_order(position)))
}

/// The parser. Its help leaves the global options to `quorate options`.
pub(crate) fn command() -> Command {
    let command = definition().mut_args(|option| if option.is_global_set() { option.hide(true) } else { option });
    with_environment(with_go_flag_syntax(command), |name| std::env::var_os(name))
}

/// Whether the option was given on the command line, before or after the subcommand.
fn is_explicit(matches: &ArgMatches, id: &str) -> bool {
    let here = matches.try_contains_id(id).is_ok() && matches.value_source(id) == Some(ValueSource::CommandLine);
    here || matches.subcommand().is_some_and(|(_, matches)| is_explicit(matches, id))
}

fn exit_code(error: &clap::Error) -> ExitCode {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            ExitCode::SUCCESS
        }
        // clap also reports a missing value as `InvalidValue`, with an empty value.
        ErrorKind::InvalidValue if !context(error, ContextKind::InvalidValue).is_empty() => Exit::BadFeature.into(),
        ErrorKind::UnknownArgument if !context(error, ContextKind::InvalidArg).starts_with('-') => {
            Exit::BadArguments.into()
        }
        ErrorKind::MissingRequiredArgument => Exit::BadArguments.into(),
        _ => Exit::Error.into(),
    }
}

fn context(error: &clap::Error, kind: ContextKind) -> &str {
    match error.get(kind) {
        Some(ContextValue::String(text)) => text,
        _ => "",
    }
}

/// Runs a command to completion.
pub fn run(invocation: Invocation) -> Result<(), CliError> {
    let is_proxy = matches!(invocation.command, Commands::Gateway(_) | Commands::GrpcProxy(_));
    let runtime = if is_proxy { Builder::new_multi_thread() } else { Builder::new_current_thread() }
        .enable_all()
        .build()
        .map_err(|error| CliError::failed(format!("cannot start: {error}")))?;
    let Invocation { command, mut context } = invocation;
    quorate_cli::signals::end_first_process().map_err(|error| CliError::failed(format!("cannot start: {error}")))?;
    if context.has_flag("keyspace") && context.named_keyspace().is_some() && command.is_offline() {
        return Err(CliError::usage("--keyspace does not apply to this command, which sends no requests to a cluster"));
    }
    let context_use = command.saved_context_use();
    saved_contexts::apply(&mut context, context_use).map_err(|error| match command {
        Commands::Check(CheckCommand::Client(ClientCheckCommand::Health(_))) => health_cannot_run(error, &context),
        _ => error,
    })?;
    if context.options.debug {
        context.print_options();
    }
    if command.writes_data_files() {
        quorate_server::make_new_files_private();
    }
    let mut outcome = runtime.block_on(dispatch(command, &context));
    // Do not wait for threads that are blocked on standard input or a DNS lookup.
    runtime.shutdown_background();
    if let Err(CliError { message: Some(message), .. }) = &mut outcome
        && context_use != saved_contexts::Use::Never
        && let Some(hint) = hints::for_error(message, &context)
    {
        *message += &format!("\n{hint}");
    }
    outcome
}

async fn dispatch(command: Commands, context: &Context) -> Result<(), CliError> {
    match command {
        Commands::Server { .. } => {
            Err(CliError::usage("`server` must be the first argument, unabbreviated: quorate server --name ..."))
        }
        Commands::Client(command) => command.run(context).await,
        Commands::Config(command) => command.run(),
        Commands::Init(args) => crate::commands::init::run(args),
        Commands::Ui(args) => args.run(context).await,
        Commands::Demo(args) => args.run().await,
        Commands::Keyspace(command) => command.run(context).await,
        Commands::Defrag(args) => args.run(context).await,
        Commands::Snapshot(command) => command.run(context).await,
        Commands::Backup(command) => command.run(context).await,
        Commands::HashKv(args) => args.run(context).await,
        Commands::Debug(command) => command.run(context),
        Commands::Check(command) => command.run(context).await,
        Commands::Migrate(args) => args.run(context).await,
        Commands::Gateway(command) => command.run(context).await,
        Commands::GrpcProxy(command) => command.run(context).await,
        Commands::Options => print_line(help::global_options(&with_go_flag_syntax(definition()))),
        Commands::Man(args) => write_manual(&args.directory),
        Commands::Version => crate::commands::version::print(),
        Commands::Completion(args) => {
            let mut script = Vec::new();
            clap_complete::generate(args.shell, &mut definition(), "quorate", &mut script);
            write(&script, std::io::stdout().lock())
        }
    }
}

/// Writes `quorate.1`, and `quorate-<command>.1` for each command.
fn write_manual(directory: &std::path::Path) -> Result<(), CliError> {
    let failed = |error: std::io::Error| {
        CliError::failed(format!("cannot write manual pages to {}: {error}", directory.display()))
    };
    std::fs::create_dir_all(directory).map_err(failed)?;
    clap_mangen::generate_to(definition(), directory).map_err(failed)?;
    // The server parses its own options and takes no global ones, so overwrite the page generated above.
    let server = quorate_server::command().name("quorate-server").display_name("quorate-server");
    let mut page = Vec::new();
    clap_mangen::Man::new(server).render(&mut page).map_err(failed)?;
    std::fs::write(directory.join("quorate-server.1"), page).map_err(failed)?;
    print_line(format_args!("Manual pages written to {}", directory.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn every_command_has_its_place_in_the_order() {
        let root = definition();
        let group = |name| root.find_subcommand(name).unwrap();
        let order = help::command_order();
        for (command, order) in
            [(&root, order.as_str()), (group("keyspace"), keyspace::ORDER), (group("check"), check::ORDER)]
        {
            let names: Vec<&str> = command.get_subcommands().map(Command::get_name).collect();
            assert_eq!(names, order.split_whitespace().collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_health_check_is_recognized_in_a_command_line_that_does_not_parse() {
        for (line, expected) in [
            ("check health --nothing", true),
            ("che hea extra", true),
            ("-w nothing --hex --user put check --nothing 1 health", true),
            ("check perf --nothing", false),
            ("put check health --nothing", false),
            ("--user check endpoint health --nothing", false),
        ] {
            let arguments: Vec<OsString> = format!("quorate {line}").split(' ').map(OsString::from).collect();
            assert_eq!(is_health_check(&command(), &arguments), expected, "{line}");
        }
    }

    #[test]
    fn abbreviations_from_before_newer_commands_still_work() {
        for (line, expected) in [("con check", "config"), ("i file", "import"), ("r list", "role"), ("u list", "user")]
        {
            let matches = command().try_get_matches_from(format!("quorate {line}").split(' ')).unwrap();
            assert_eq!(matches.subcommand_name(), Some(expected));
        }
    }

    fn suggestion(words: &str) -> String {
        let arguments: Vec<OsString> = format!("quorate {words} -h").split(' ').map(OsString::from).collect();
        with_synonyms(command().try_get_matches_from(&arguments).unwrap_err(), &command(), &arguments).to_string()
    }

    #[test]
    fn no_hidden_abbreviation_or_unrelated_command_is_suggested() {
        for (words, unwanted) in [("rx", "'r'"), ("conx", "'con'"), ("member rm", "quorate del")] {
            let said = suggestion(words);
            assert!(!said.contains(unwanted), "{said}");
        }
    }

    #[test]
    fn the_key_of_a_command_is_kept_for_hints() {
        for (line, key) in [("put a b", Some("a")), ("get a --prefix", Some("a")), ("move-leader 1", None)] {
            let arguments: Vec<OsString> = format!("quorate {line}").split(' ').map(OsString::from).collect();
            let kept = parse(&arguments).ok().unwrap().context.keyed_command;
            assert_eq!(kept.map(|(_, key)| key), key.map(Vec::from), "{line}");
        }
    }

    #[test]
    fn the_name_of_a_feature_leads_to_its_command() {
        for (word, expected) in [
            ("undo", "'quorate revert'"),
            ("undelete", "'quorate keyspace undelete'"),
            ("restore", "'quorate backup restore'"),
            ("histroy", "'history'"),
            ("rm", "'quorate del'"),
            ("set", "'quorate put'"),
            ("health", "'quorate check health'"),
        ] {
            let said = suggestion(word);
            assert!(said.contains(expected), "{said}");
        }
    }

    #[test]
    fn server_options_are_separated_from_global_options() {
        for (given, separated) in [
            ("config check --discovery-srv x --user y", "config check -- --discovery-srv x --user y"),
            ("conf c --debug", "conf c -- --debug"),
            ("config check etcd.yaml", "config check -- etcd.yaml"),
            ("config check -- --debug", "config check -- --debug"),
            ("config check --help", "config check --help"),
            ("config check", "config check"),
            ("config dump -o json --debug", "config dump -o json -- --debug"),
            ("config dump --output=json --debug", "config dump --output=json -- --debug"),
            ("config dump -o", "config dump -o"),
            ("config --help", "config --help"),
            ("check perf --debug", "check perf --debug"),
            ("co check --debug", "co check --debug"),
        ] {
            let arguments: Vec<OsString> = format!("quorate {given}").split(' ').map(OsString::from).collect();
            let expected: Vec<OsString> = format!("quorate {separated}").split(' ').map(OsString::from).collect();
            assert_eq!(separate_server_options(&arguments), expected, "{given}");
        }
    }

    #[test]
    fn accepts_etcd_arguments_when_invoked_as_etcd() {
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        for (given, ours) in [
            ("etcd", "etcd server"),
            ("/bin/etcd --name a", "/bin/etcd server --name a"),
            ("etcd gateway start", "etcd gateway start"),
            ("quorate server grpc-proxy start", "quorate grpc-proxy start"),
            ("quorate get gateway", "quorate get gateway"),
            ("etcdctl get a", "etcdctl get a"),
        ] {
            assert_eq!(map_etcd_arguments(words(given)), words(ours), "{given}");
        }
    }

    #[test]
    fn insecure_discovery_is_off_by_default_for_proxies() {
        for (line, expected) in [
            ("get a", true),
            ("grpc-proxy start", false),
            ("gateway start", false),
            ("grpc-proxy start --insecure-discovery", true),
        ] {
            let matches = with_go_flag_syntax(definition()).get_matches_from(format!("quorate {line}").split(' '));
            assert_eq!(Cli::from_arg_matches(&matches).unwrap().options.insecure_discovery, expected, "{line}");
        }
    }

    #[test]
    fn every_command_has_a_manual_page() {
        let dir = tempfile::tempdir().unwrap();
        write_manual(dir.path()).unwrap();
        let page = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
        assert!(page("quorate-put.1").contains("ignore"));
        assert!(page("quorate-server.1").contains("storage\\-engine"));
    }

    #[test]
    fn global_options_match_etcdctl() {
        let etcdctl = [
            "cacert",
            "cert",
            "command-timeout",
            "debug",
            "dial-timeout",
            "discovery-srv",
            "discovery-srv-name",
            "endpoints",
            "hex",
            "insecure-discovery",
            "insecure-skip-tls-verify",
            "insecure-transport",
            "keepalive-time",
            "keepalive-timeout",
            "key",
            "max-recv-bytes",
            "max-request-bytes",
            "password",
            "user",
            "write-out",
        ];
        let command = command();
        let mut ours: Vec<&str> = command.get_arguments().filter_map(clap::Arg::get_long).collect();
        ours.sort_unstable();
        ours.retain(|name| !["version", "context", "discovery-srv-server", "keyspace"].contains(name));
        assert_eq!(ours, etcdctl);
    }

    #[test]
    fn precedence_is_command_line_then_quorate_then_etcdctl_variables() {
        let endpoints = |variables: &[(&str, &str)], arguments: &[&str]| {
            let variable = |name: &str| {
                let found = variables.iter().find(|(variable, _)| *variable == name);
                found.map(|(_, value)| OsString::from(value))
            };
            let command = with_environment(with_go_flag_syntax(definition()), variable);
            let matches = command.try_get_matches_from([&["quorate"], arguments].concat()).unwrap();
            Cli::from_arg_matches(&matches).unwrap().options.endpoints
        };
        let etcdctl = ("ETCDCTL_ENDPOINTS", "a:1,b:2");
        let quorate = ("QUORATE_ENDPOINTS", "c:3");
        assert_eq!(endpoints(&[], &["version"]), ["127.0.0.1:2379"]);
        assert_eq!(endpoints(&[("QUORATE_ENDPOINTS", ""), etcdctl], &["version"]), ["a:1", "b:2"]);
        assert_eq!(endpoints(&[etcdctl, quorate], &["version"]), ["c:3"]);
        assert_eq!(endpoints(&[etcdctl, quorate], &["version", "--endpoints=d:4"]), ["d:4"]);
        assert_eq!(endpoints(&[etcdctl], &["--endpoints", "d:4", "version"]), ["d:4"]);
    }
}
