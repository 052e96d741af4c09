//! Version output. Installers parse it, so when invoked as one of etcd's programs it starts with that program's line.

use std::path::Path;

use quorate_cli::error::CliError;
use quorate_cli::output::print_line;
use quorate_server::version::{BUILD, ETCD_SERVER};

/// The etcd API version that the commands use.
const API_VERSION: &str = "3.6";

/// The commit that `build.rs` found, or `unknown`.
const COMMIT: &str = env!("BUILD_COMMIT");

/// What follows the program's name in `quorate --version`. Scripts expect the version to be the first word.
pub const WITH_COMMIT: &str = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("BUILD_COMMIT"), ")");

fn is_invoked_as(name: &str) -> bool {
    std::env::args_os().next().is_some_and(|program| Path::new(&program).ends_with(name))
}

/// Prints the output of the `version` command.
pub fn print() -> Result<(), CliError> {
    match ["etcdctl", "etcdutl"].into_iter().find(|name| is_invoked_as(name)) {
        Some(name) => print_line(format_args!(
            "{name} version: {ETCD_SERVER}\nAPI version: {API_VERSION}\nquorate version: {BUILD}"
        ))?,
        None => print_line(format_args!("quorate version: {BUILD}\nAPI version: {API_VERSION}"))?,
    }
    print_commit_line()
}

/// Prints the last line of `quorate version` and of `quorate server --version`.
pub fn print_commit_line() -> Result<(), CliError> {
    print_line(format_args!("commit: {COMMIT}"))
}

/// Prints the first line of `etcd --version`, if the program runs under that name.
pub fn print_etcd_line() -> Result<(), CliError> {
    if is_invoked_as("etcd") { print_line(format_args!("etcd Version: {ETCD_SERVER}")) } else { Ok(()) }
}
