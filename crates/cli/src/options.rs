//! The global options, and the adapters that give clap etcdctl's flag syntax and environment variables.

use std::any::TypeId;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt as _;
use std::time::Duration;

use bytes::Bytes;
use clap::builder::{OsStr as ArgValue, TypedValueParser};
use clap::{ArgAction, Args, Command};

use crate::go_compat;
use crate::output::Format;

/// Options accepted by every command. Each can also be set with `QUORATE_<NAME>` or `ETCDCTL_<NAME>`.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalOptions {
    /// Comma-separated client addresses of the members
    #[arg(long, global = true, value_delimiter = ',', default_value = "127.0.0.1:2379", value_name = "ADDRESSES")]
    pub endpoints: Vec<String>,

    /// Cluster saved with `quorate context`, the path of a context file, or `none`
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,

    /// Keyspace to use instead of the default one
    #[arg(long, global = true, value_name = "NAME")]
    pub keyspace: Option<String>,

    /// Output format
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        default_value = "simple",
        value_name = "FORMAT",
        hide_possible_values = false
    )]
    pub write_out: Format,

    /// Print keys and values as \xNN, and IDs in hexadecimal
    #[arg(long, global = true)]
    pub hex: bool,

    /// Timeout for a command
    #[arg(long, global = true, default_value = "5s", value_parser = go_compat::parse_duration, value_name = "DURATION")]
    pub command_timeout: Duration,

    /// Timeout for opening a connection
    #[arg(long, global = true, default_value = "2s", value_parser = go_compat::parse_duration, value_name = "DURATION")]
    pub dial_timeout: Duration,

    /// Keepalive ping interval on idle connections; raised to 10s, since servers reject faster pings
    #[arg(long, global = true, default_value = "2s", value_parser = go_compat::parse_duration, value_name = "DURATION")]
    pub keepalive_time: Duration,

    /// Time to wait for a keepalive response before closing the connection
    #[arg(long, global = true, default_value = "6s", value_parser = go_compat::parse_duration, value_name = "DURATION")]
    pub keepalive_timeout: Duration,

    /// Maximum bytes that put and txn read from standard input; 0 means 128 MiB, the server's upper limit
    #[arg(long, global = true, value_name = "BYTES", hide_short_help = true)]
    pub max_request_bytes: Option<i64>,

    /// Ignored; accepted for etcdctl compatibility. Response size is unlimited
    #[arg(long, global = true, value_name = "BYTES", hide_short_help = true)]
    pub max_recv_bytes: Option<i64>,

    /// User to authenticate as; prompts for the password if none is given
    #[arg(long, global = true, value_name = "NAME[:PASSWORD]", hide_default_value = true)]
    pub user: Option<String>,

    /// Password for --user
    #[arg(long, global = true, value_name = "PASSWORD", hide_default_value = true)]
    pub password: Option<String>,

    /// Print the effective options to standard error
    #[arg(long, global = true)]
    pub debug: bool,

    /// Use plaintext for endpoints without a scheme, unless certificates are given
    #[arg(long, global = true, action = ArgAction::Set, default_value = "true", default_missing_value = "true",
          num_args = 0..=1, require_equals = true, value_parser = go_compat::parse_bool, value_name = "BOOL",
          hide_short_help = true)]
    pub insecure_transport: bool,

    /// Skip verification of the server certificate (for testing only)
    #[arg(long, global = true, hide_short_help = true)]
    pub insecure_skip_tls_verify: bool,

    /// Client certificate (PEM); requires --key
    #[arg(long, global = true, value_name = "FILE")]
    pub cert: Option<String>,

    /// Private key (PEM) for --cert
    #[arg(id = "tls_key", long = "key", global = true, value_name = "FILE")]
    pub key: Option<String>,

    /// CA bundle (PEM) for verifying servers; defaults to the system trust store
    #[arg(long, global = true, value_name = "FILE")]
    pub cacert: Option<String>,

    /// Discover endpoints from this domain's SRV records instead of using --endpoints
    #[arg(short, long, global = true, value_name = "DOMAIN", hide_short_help = true)]
    pub discovery_srv: Option<String>,

    /// Suffix of the SRV service name
    #[arg(long, global = true, value_name = "NAME", hide_short_help = true)]
    pub discovery_srv_name: Option<String>,

    /// DNS server (address:port) for SRV lookups, such as Consul; defaults to the system resolver
    #[arg(long, global = true, value_name = "ADDRESS", hide_short_help = true)]
    pub discovery_srv_server: Option<String>,

    /// Accept discovered members that lack TLS or a certificate for the discovery domain
    #[arg(long, global = true, action = ArgAction::Set, default_value = "true", default_missing_value = "true",
          num_args = 0..=1, require_equals = true, value_parser = go_compat::parse_bool, value_name = "BOOL",
          hide_short_help = true)]
    pub insecure_discovery: bool,
}

/// Reads option defaults from the environment. `QUORATE_<NAME>` takes precedence over `ETCDCTL_<NAME>`, and empty
/// variables are ignored.
pub fn with_environment(command: Command, variable: impl Fn(&str) -> Option<OsString>) -> Command {
    command.mut_args(|arg| {
        let Some(long) = arg.get_long().filter(|long| *long != "help" && *long != "version") else { return arg };
        match from_environment(long, &variable) {
            // Setting it as the default lets the command line override it.
            Some((_, value)) => arg.default_value(ArgValue::from(value)),
            None => arg,
        }
    })
}

/// The name and the value of the variable that sets the option `--LONG`, if one does.
pub(crate) fn from_environment(long: &str, variable: impl Fn(&str) -> Option<OsString>) -> Option<(String, OsString)> {
    let suffix = long.to_uppercase().replace('-', "_");
    let names = [format!("QUORATE_{suffix}"), format!("ETCDCTL_{suffix}")];
    names.into_iter().find_map(|name| variable(&name).filter(|value| !value.is_empty()).map(|value| (name, value)))
}

/// Makes options follow Go's flag syntax. A boolean may have a value (`--prefix=false`). Other options consume the next
/// argument even if it begins with a dash, as a password may. The last occurrence of an option wins.
pub fn with_go_flag_syntax(command: Command) -> Command {
    let command = command.args_override_self(true).mut_args(|arg| match arg.get_action() {
        ArgAction::SetTrue => arg
            .action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .default_value("false")
            .default_missing_value("true")
            .value_parser(clap::builder::NonEmptyStringValueParser::new().try_map(|text| go_compat::parse_bool(&text)))
            .hide_default_value(true)
            .hide_possible_values(true)
            .value_name("BOOL"),
        ArgAction::Set | ArgAction::Append if !arg.is_positional() => with_go_integers(arg).allow_hyphen_values(true),
        _ => arg,
    });
    command.mut_subcommands(with_go_flag_syntax)
}

/// Lets a 64-bit option take Go's integer syntax.
fn with_go_integers(arg: clap::Arg) -> clap::Arg {
    match arg.get_value_parser().type_id() {
        // These have parsers of their own, which take durations or check a range.
        _ if matches!(arg.get_long(), Some("ttl" | "resolver-ttl" | "if-revision")) => arg,
        id if id == TypeId::of::<i64>() => arg.value_parser(go_compat::parse_flag_integer::<i64>),
        id if id == TypeId::of::<u64>() => arg.value_parser(go_compat::parse_flag_integer::<u64>),
        _ => arg,
    }
}

/// The bytes of an argument.
pub fn bytes(argument: &OsStr) -> Bytes {
    Bytes::from(argument.to_os_string().into_vec())
}
