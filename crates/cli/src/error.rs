//! Command errors: a message for standard error and an exit code.
//!
//! The codes match etcdctl's, so existing scripts keep working.

use std::fmt::Display;
use std::process::ExitCode;

use quorate_admin::migrate;
use quorate_client::Error;

use crate::go_compat::ParseError;
use crate::output::write_error;

/// A non-zero exit code. The numbers are a stable interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// A request was rejected or timed out, or an option or command is unknown.
    Error,
    /// Connecting or authenticating failed, or a lease query or keep-alive did.
    BadConnection,
    /// Invalid input to `apply`, `txn` or `watch -i`.
    InvalidInput,
    /// An unsupported option value, or `member replace` on a cluster of etcd.
    BadFeature,
    /// The command was interrupted, or a watch, a mirror or `snapshot save` failed.
    Interrupted,
    /// `apply --check` found a difference.
    Differs,
    /// The condition of a `put` or a `del` does not hold.
    Conflict,
    /// Missing, extra or malformed arguments.
    BadArguments,
    /// The exit code of the command that `lock` ran.
    Command(u8),
    /// The state that `check health` reports, as a Nagios plugin.
    Plugin(u8),
}

impl Exit {
    /// The numeric exit code.
    pub const fn code(self) -> u8 {
        match self {
            Exit::Error => 1,
            Exit::BadConnection => 2,
            Exit::InvalidInput => 3,
            Exit::BadFeature => 4,
            Exit::Interrupted => 5,
            Exit::Differs => 6,
            Exit::Conflict => 7,
            Exit::BadArguments => 128,
            Exit::Command(code) | Exit::Plugin(code) => code,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit.code())
    }
}

/// Why a command failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CliError {
    /// Exit code of the process.
    pub exit: Exit,
    /// Printed after `Error: `. `None` if the cause has already been printed.
    pub message: Option<String>,
}

impl CliError {
    /// An error with a message.
    pub fn new(exit: Exit, message: impl Display) -> Self {
        CliError { exit, message: Some(message.to_string()) }
    }

    /// An error whose cause has already been printed.
    pub fn silent(exit: Exit) -> Self {
        CliError { exit, message: None }
    }

    /// A failure with the default exit code.
    pub fn failed(message: impl Display) -> Self {
        CliError::new(Exit::Error, message)
    }

    /// Invalid arguments.
    pub fn usage(message: impl Display) -> Self {
        CliError::new(Exit::BadArguments, message)
    }

    /// Failure to create a client. Like etcdctl, treats failed authentication as a connection error.
    pub(crate) fn connection(error: &Error) -> Self {
        match error {
            Error::InvalidArgument(_) => CliError::usage(error),
            _ => CliError::new(Exit::BadConnection, describe(error)),
        }
    }
}

/// A failed request.
impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        CliError::failed(describe(&error))
    }
}

impl From<migrate::Error> for CliError {
    fn from(error: migrate::Error) -> Self {
        match error {
            migrate::Error::Request { side, source: Error::InvalidArgument(message) } => {
                CliError::usage(format!("{side}: {message}"))
            }
            migrate::Error::Report(error) => write_error(error),
            migrate::Error::Interrupted => CliError::new(Exit::Interrupted, error),
            other => CliError::failed(other),
        }
    }
}

impl From<ParseError> for CliError {
    fn from(error: ParseError) -> Self {
        CliError::usage(error)
    }
}

/// Formats a client error, using etcdctl's wording for timeouts.
pub fn describe(error: &Error) -> String {
    match error.code() {
        Some(quorate_client::Code::DeadlineExceeded) => "context deadline exceeded".to_owned(),
        _ => error.to_string(),
    }
}
