//! `keyspace restore`: uploads a snapshot, or a point of a continuous backup, into a new keyspace.

use std::path::PathBuf;

use clap::Args;
use quorate_client::{Client, Code, Error, RestoreOptions};

use super::CreateArgs;
use super::output::Output;
use super::source::{Selection, Source};
use crate::commands::backup::PointArgs;
use crate::commands::browse::failure;
use crate::commands::snapshot::ContentArgs;
use crate::context::Context;
use crate::error::{CliError, Exit, describe};
use crate::keys::KeyArgs;
use crate::output::progress::{Progress, Unit};
use crate::signals::Signals;

/// Arguments of `keyspace restore`.
#[derive(Debug, Clone, Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    keyspace: CreateArgs,

    /// Snapshot file, or the s3://, gs://, az:// or file:// URL of a snapshot or a continuous backup
    #[arg(value_name = "SOURCE")]
    source: PathBuf,

    #[command(flatten)]
    point: PointArgs,

    /// Use only this timeline of a continuous backup, or those whose id starts with this text
    #[arg(long, value_name = "ID")]
    timeline: Option<String>,

    /// The keyspace to take from a cluster's continuous backup [default: NAME if the backup has it, otherwise default]
    #[arg(long, value_name = "NAME")]
    from_keyspace: Option<String>,

    #[command(flatten)]
    content: ContentArgs,

    #[command(flatten)]
    keys: KeyArgs,
}

impl RestoreArgs {
    pub async fn run(self, context: &Context, output: Output) -> Result<(), CliError> {
        let Self { keyspace, source, point, timeline, from_keyspace, content, keys } = self;
        let password = keyspace.root_password()?;
        let keyring = keys.keyring()?;
        let name = keyspace.name;
        let bump = content.bump.bump(1)?;
        let mut options =
            RestoreOptions::new().settings(keyspace.settings.options()?).skip_hash_check(content.skip_hash_check);
        if let Some(password) = &password {
            options = options.root_password(password);
        }
        let client = context.client().await?;
        check_name_is_free(&client, &name).await?;

        let mut signals = Signals::new()?;
        let upload = async {
            let selection = Selection { target: point.target(), timeline, keyspace: from_keyspace };
            let mut source = Source::open(source, selection, &name, keyring.as_ref()).await?;
            let options = options.bump_revision(source.bump_amount(bump, keyring.as_ref()).await);
            let mut upload = client.begin_keyspace_restore(&name, options).await.map_err(failure)?;
            let progress = Progress::new("uploading", Unit::Bytes);
            let total = source.remaining_bytes();
            while let Some(chunk) = source.next().await? {
                upload.write(&chunk).await.map_err(failure)?;
                progress.update(total - source.remaining_bytes(), total);
            }
            Ok::<_, CliError>(upload)
        };
        let upload = tokio::select! {
            upload = upload => upload?,
            () = signals.next() => return Err(CliError::new(Exit::Interrupted, "interrupted: nothing was restored")),
        };
        let advice = format!("The keyspace may exist: check with `quorate keyspace status {name}`");
        let restored = tokio::select! {
            restored = upload.finish() => restored,
            () = signals.next() => return Err(CliError::new(Exit::Interrupted, format!("interrupted. {advice}"))),
        };
        match restored {
            Ok(response) => {
                if response.has_backup_auth && password.is_some() {
                    eprintln!("warning: --root-password-file was not used, because the backup has its own root");
                }
                output.restored(&response)
            }
            Err(error @ Error::UnknownOutcome { .. }) => {
                Err(CliError::failed(format!("{}. {advice}", describe(&error))))
            }
            Err(error) => Err(failure(error)),
        }
    }
}

/// Also finds a missing permission or an unreachable cluster, before a long download.
async fn check_name_is_free(client: &Client, name: &str) -> Result<(), CliError> {
    match client.keyspace_status(name).await {
        Ok(_) => Err(CliError::failed(format!("keyspace {name:?} already exists; restore under another name"))),
        Err(Error::Rejected { code: Code::NotFound, .. }) => Ok(()),
        Err(error) => Err(failure(error)),
    }
}
