//! The `keyspace` subcommands, except `restore`. They connect to the default keyspace, whatever is selected.

mod creation;
mod delete;
mod output;
mod own_root;
mod recover;
mod settings;
mod undelete;

use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use futures::future::LocalBoxFuture;
use quorate_client::{Client, KeyspaceOptions};
use quorate_proto::etcdserverpb::StatusRequest;

use super::browse::failure;
use crate::context::Context;
use crate::error::CliError;
use crate::go_compat::os_error;
use crate::input;
use crate::signals::Signals;
pub(crate) use creation::creation_failure;
pub use creation::wait_for_creation;
use delete::DeleteArgs;
pub use output::Output;
pub(crate) use output::{if_reported, to_json};
use recover::RecoverArgs;
use settings::{NewSettingArgs, SettingArgs};
use undelete::UndeleteArgs;

/// Subcommands of `keyspace`.
#[derive(Debug, Clone, Subcommand)]
pub enum ClientKeyspaceCommand {
    /// Create a keyspace
    #[command(
        after_help = "Waits until the keyspace serves requests, for up to 20 s more than --command-timeout. If the \
                      default keyspace has authentication enabled, so does the new one, and a generated root password \
                      is printed once, unless --open is given.\n\nExamples:\n  quorate keyspace create team-a\n  quorate keyspace create eu \
                      --zones eu-1,eu-2,eu-3 --quota 2GiB --retention 1h"
    )]
    Create(CreateArgs),

    /// Rebuild a keyspace that has lost its quorum for good from a surviving replica
    #[command(after_help = "Shows what may be lost and asks for confirmation, unless --yes is given. Writes that the \
                      survivor had not received are lost, so first try to bring the other members back. The default \
                      keyspace must have a quorum, which `quorate recover` does not need.\n\nExamples:\n  quorate \
                      keyspace recover team-a\n  quorate keyspace recover --all --yes")]
    Recover(RecoverArgs),

    /// List the keyspaces
    #[command(after_help = "Example:\n  quorate keyspace list -w table")]
    List,

    /// Show the settings, replicas and problems of a keyspace
    #[command(after_help = "Example:\n  quorate keyspace status team-a")]
    Status {
        /// Name of the keyspace
        name: String,
    },

    /// Change the settings of a keyspace
    #[command(
        after_help = "Changes only the given settings. Replicas move afterwards, in the background.\n\nExamples:\n  \
                      quorate keyspace update team-a --replicas 5 --quota 8GiB\n  quorate keyspace update eu \
                      --zones \"\""
    )]
    Update {
        /// Name of the keyspace
        name: String,

        #[command(flatten)]
        settings: SettingArgs,
    },

    /// Move a keyspace to the trash, or erase it
    #[command(after_help = "Asks you to type the name, unless --yes is given. The data is kept \
                      for the members' --trash-retention.\n\nExamples:\n  quorate keyspace delete team-a\n  \
                      quorate keyspace delete team-a --purge")]
    Delete(DeleteArgs),

    /// Bring a deleted keyspace back from the trash
    #[command(after_help = "It returns with every acknowledged write, its history, users, leases and settings. Flags \
                      change those settings.\n\nExamples:\n  quorate keyspace undelete team-a\n  quorate keyspace \
                      undelete team-a --as team-a-old")]
    Undelete(UndeleteArgs),
}

/// Arguments of `keyspace create`.
#[derive(Debug, Clone, Args)]
pub struct CreateArgs {
    /// 1 to 63 lowercase letters, digits and inner hyphens
    pub name: String,

    #[command(flatten)]
    settings: NewSettingArgs,

    /// Enable authentication, with the first line of this file as the password of root
    #[arg(long, value_name = "FILE")]
    root_password_file: Option<PathBuf>,
}

impl ClientKeyspaceCommand {
    /// Runs the command.
    pub fn run(self, context: &Context) -> LocalBoxFuture<'_, Result<(), CliError>> {
        // Unboxed, every subcommand would be compiled in the binary, which awaits it.
        Box::pin(self.dispatch(context))
    }

    async fn dispatch(self, context: &Context) -> Result<(), CliError> {
        // Checked first, so that a bad format cannot lose a generated password.
        let output = Output::new(context.options.write_out)?;
        let context = context.without_keyspace();
        match self {
            Self::Create(args) => args.run(&context, output).await,
            Self::Recover(args) => args.run(&context, output).await,
            Self::List => output.list(&context.for_outages().client().await?.keyspace_list().await.map_err(failure)?),
            Self::Status { name } => {
                output.status(&context.for_outages().client().await?.keyspace_status(&name).await.map_err(failure)?)
            }
            Self::Update { name, settings } => {
                let options = settings.options()?;
                if options == KeyspaceOptions::new() {
                    return Err(CliError::usage("no setting is given; see `quorate keyspace update --help`"));
                }
                let update = async |client: &Client| client.keyspace_update(&name, options.clone()).await;
                output.updated(&own_root::manage(&context, &context.client().await?, &name, update).await?)
            }
            Self::Delete(args) => args.run(&context, output).await,
            Self::Undelete(args) => args.run(&context, output).await,
        }
    }
}

impl CreateArgs {
    /// The settings that the flags give.
    pub fn options(&self) -> Result<KeyspaceOptions, CliError> {
        self.settings.clone().options()
    }

    /// Reads `--root-password-file`.
    pub fn root_password(&self) -> Result<Option<String>, CliError> {
        let is_stdin = |file: &Option<PathBuf>| file.as_deref() == Some(Path::new("-"));
        if is_stdin(&self.root_password_file) && is_stdin(&self.settings.common.client_ca_file) {
            return Err(CliError::usage("only one of --root-password-file and --client-ca-file can be standard input"));
        }
        self.root_password_file.as_deref().map(read_password).transpose()
    }

    async fn run(self, context: &Context, output: Output) -> Result<(), CliError> {
        let password = self.root_password()?;
        let client = context.client().await?;
        // An unreachable cluster fails here, within the normal timeout.
        client.maintenance().status(StatusRequest {}).await?;
        let options = self.settings.options()?;
        let creation = client.keyspace_create(&self.name, options, password.as_deref());
        output.created(&wait_for_creation(&self.name, &mut Signals::new()?, creation).await?)
    }
}

fn read_password(path: &Path) -> Result<String, CliError> {
    let failed = |reason: &str| CliError::usage(format!("cannot read a password from {}: {reason}", path.display()));
    let file = std::fs::File::open(input::file_or_stdin(path)).map_err(|error| failed(&os_error(&error)))?;
    let line = input::password_from(io::BufReader::new(file)).map_err(|error| failed(&os_error(&error)))?;
    match line.trim_start_matches('\u{feff}') {
        "" => Err(failed("the first line is empty")),
        password => Ok(password.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_the_first_line_of_its_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (content, expected) in [
            (&b"secret"[..], Some("secret")),
            (b"\xef\xbb\xbf s \r\nmore\n", Some(" s ")),
            (b"", None),
            (b"\nsecret", None),
            (b"\xff\xfes\0", None),
        ] {
            std::fs::write(&file, content).unwrap();
            assert_eq!(read_password(file.path()).ok().as_deref(), expected, "{content:?}");
        }
    }
}
