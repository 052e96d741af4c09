//! `quorate`: the server, the client and the demo cluster in one binary.
//!
//! `quorate server` passes its arguments unchanged to `quorate-server`. All other commands are parsed in [`cli`]. Those
//! that need only a client are implemented in `quorate-cli`, and the rest in [`commands`] and [`demo`].

// Replaces std's `eprintln!` in every module.
#[macro_use(eprintln)]
extern crate quorate_cli;

mod allocator;
mod cli;
mod commands;
mod demo;
#[cfg(test)]
mod documents;
mod help;
mod keys;

use std::ffi::OsString;
use std::process::ExitCode;

use quorate_cli::error::{CliError, Exit};
use quorate_cli::input::REQUEST_BYTES_MAX;
use quorate_cli::output::printable_lines;

const _: () = assert!(REQUEST_BYTES_MAX == quorate_server::REQUEST_BYTES_MAX);

fn main() -> ExitCode {
    quorate_server::panics::install();
    let arguments = cli::map_etcd_arguments(std::env::args_os().collect());
    if arguments.get(1).is_some_and(|command| command == "server") {
        return serve(arguments);
    }
    let invocation = match cli::parse(&arguments) {
        Ok(invocation) => invocation,
        Err(exit) => return exit,
    };
    match cli::run(invocation) {
        Ok(()) => ExitCode::SUCCESS,
        Err(CliError { exit, message }) => {
            if let Some(message) = message {
                eprintln!("Error: {}", printable_lines(&message));
            }
            exit.into()
        }
    }
}

fn serve(arguments: Vec<OsString>) -> ExitCode {
    quorate_server::make_new_files_private();
    if let Err(message) = demo::exit_with_parent() {
        eprintln!("Error: {message}");
        return ExitCode::FAILURE;
    }
    let arguments: Result<Vec<String>, OsString> = arguments.into_iter().skip(2).map(OsString::into_string).collect();
    match arguments {
        Ok(arguments) => commands::server::run(arguments),
        Err(argument) => {
            eprintln!("Error: the argument {argument:?} is not UTF-8");
            Exit::BadArguments.into()
        }
    }
}
