//! `config check` and `config dump`. The options themselves are defined and validated in `quorate-server`.

use std::ffi::OsString;

use clap::{Args, Subcommand, ValueEnum};
use quorate_cli::error::{CliError, Exit};
use quorate_cli::input::file_or_stdin;
use quorate_cli::output::{print_line, write};
use quorate_server::{DumpFormat, StartError};

/// Subcommands of `config`.
#[derive(Debug, Clone, Subcommand)]
pub enum ConfigCommand {
    /// Validate a configuration file or `quorate server` options
    #[command(
        override_usage = "quorate config check [FILE | SERVER OPTIONS...]",
        after_help = "Unless a file is given, environment variables are read as the server reads them. Exits with 0 \
                      if a server would start with this configuration, and 1 otherwise.\n\nExamples:\n  quorate \
                      config check /etc/quorate.yaml\n  quorate config check --name n1 --data-dir /var/lib/quorate"
    )]
    Check(ServerArgs),

    /// Print every option with its effective value and source; secrets are masked
    #[command(
        override_usage = "quorate config dump [-o FORMAT] [FILE | SERVER OPTIONS...]",
        after_help = "The YAML output is a valid configuration file.\n\nExamples:\n  quorate config dump \
                      /etc/quorate.yaml\n  quorate config dump -o json --name n1"
    )]
    Dump(DumpArgs),
}

/// A configuration file, or options.
#[derive(Debug, Clone, Args)]
pub struct ServerArgs {
    /// A configuration file, or `quorate server` options
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "FILE | SERVER OPTIONS")]
    arguments: Vec<OsString>,
}

/// Arguments of `config dump`.
#[derive(Debug, Clone, Args)]
pub struct DumpArgs {
    /// Output format
    #[arg(short = 'o', long = "output", value_name = "FORMAT", default_value = "yaml")]
    output: Output,

    #[command(flatten)]
    server: ServerArgs,
}

/// The formats of `config dump`.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Output {
    /// A configuration file with comments.
    Yaml,
    /// An object that maps each option to its value and source.
    Json,
}

impl ConfigCommand {
    /// Runs the command.
    pub fn run(self) -> Result<(), CliError> {
        match self {
            ConfigCommand::Check(args) => {
                let warnings = quorate_server::check(args.for_server()?, environment().map_err(config_error)?)
                    .map_err(config_error)?;
                for warning in warnings {
                    eprintln!("Warning: {warning}");
                }
                print_line("OK")
            }
            ConfigCommand::Dump(args) => {
                let format = match args.output {
                    Output::Yaml => DumpFormat::Yaml,
                    Output::Json => DumpFormat::Json,
                };
                let text =
                    quorate_server::dump(args.server.for_server()?, environment().map_err(config_error)?, format)
                        .map_err(config_error)?;
                write(text.as_bytes(), std::io::stdout().lock())
            }
        }
    }
}

impl ServerArgs {
    /// Converts to server arguments. A single argument that is not an option names a configuration file.
    fn for_server(self) -> Result<Vec<OsString>, CliError> {
        let is_file = |argument: &OsString| argument == "-" || !argument.as_encoded_bytes().starts_with(b"-");
        match self.arguments.as_slice() {
            [file] if is_file(file) => Ok(vec!["--config-file".into(), file_or_stdin(file.as_ref()).into()]),
            [file, extra, ..] if is_file(file) => Err(CliError::failed(format!(
                "{extra:?} follows the file; give one file as the last argument, or else only server options"
            ))),
            _ => Ok(self.arguments),
        }
    }
}

/// The variables that may set server options. A value that is not UTF-8 is an error: skipping `ETCD_DATA_DIR` would
/// start the member on the wrong directory.
pub fn environment() -> Result<Vec<(String, String)>, StartError> {
    let server = quorate_server::command();
    let is_option = |name: &str| {
        let flag = name.strip_prefix("ETCD_").or_else(|| name.strip_prefix("QUORATE_")).unwrap_or_default();
        let flag = flag.to_ascii_lowercase().replace('_', "-");
        server.get_arguments().any(|option| option.get_id() == flag.as_str())
    };
    let variables =
        std::env::vars_os().filter_map(|(name, value)| match (name.into_string().ok()?, value.into_string()) {
            (name, Ok(value)) => Some(Ok((name, value))),
            (name, Err(_)) => {
                is_option(&name).then(|| Err(StartError::Config(format!("the value of {name} is not valid UTF-8"))))
            }
        });
    variables.collect()
}

fn config_error(error: StartError) -> CliError {
    match error {
        StartError::Usage(usage) => {
            // clap's message already has an "error:" prefix and a hint.
            let _ = usage.print();
            CliError::silent(Exit::Error)
        }
        error => CliError::failed(error),
    }
}
