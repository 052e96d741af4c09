//! `quorate server`: runs a member and maps the result to an exit code. Its flags are defined in `quorate-server`.

use std::ffi::OsString;
use std::process::ExitCode;

use quorate_cli::output::print_line;
use quorate_server::{ServerConfig, StartError, print_exit_reason};

use super::config::environment;
use crate::help;

/// Runs a member until it shuts down.
pub fn run(arguments: Vec<String>) -> ExitCode {
    let wants_short_help = help::wants_short(&arguments);
    let config = environment().and_then(|env| ServerConfig::parse(arguments.into_iter().map(OsString::from), env));
    match config.and_then(|config| quorate_server::run_with_allocator(config, Some(crate::allocator::purge))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(StartError::Usage(error)) if error.kind() == clap::error::ErrorKind::DisplayHelp && wants_short_help => {
            let _ = print_line(help::SERVER);
            ExitCode::SUCCESS
        }
        Err(StartError::Usage(error)) => {
            // clap prints help and version to stdout and errors to stderr. Write errors, such as a closed pipe, are
            // ignored.
            let wants_version = error.kind() == clap::error::ErrorKind::DisplayVersion;
            if wants_version {
                let _ = super::version::print_etcd_line();
            }
            let _ = error.print();
            if wants_version {
                let _ = super::version::print_commit_line();
            }
            ExitCode::from(StartError::Usage(error).exit_code())
        }
        Err(error) => {
            print_exit_reason(&format!("quorate server: {error}"));
            ExitCode::from(error.exit_code())
        }
    }
}
