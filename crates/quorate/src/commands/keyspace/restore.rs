//! `keyspace restore`: uploads a snapshot, or a point of a continuous backup, into a new keyspace.

use std::path::PathBuf;

use clap::Args;
use quorate_cli::commands::browse::failure;
use quorate_cli::commands::keyspace::{CreateArgs, Output, wait_for_creation};
use quorate_cli::context::Context;
use quorate_cli::error::{CliError, Exit};
use quorate_cli::output::progress::{Progress, Unit};
use quorate_cli::signals::Signals;
use quorate_client::{Client, Code, Error, KeyspaceSettings, RestoreOptions};

use super::source::{Selection, Source};
use crate::commands::backup::PointArgs;
use crate::commands::snapshot::ContentArgs;
use crate::keys::KeyArgs;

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

    /// The keyspace to take from a cluster's continuous backup [default: NAME, if the backup has named keyspaces]
    #[arg(long, value_name = "NAME")]
    from_keyspace: Option<String>,

    #[command(flatten)]
    content: ContentArgs,

    #[command(flatten)]
    keys: KeyArgs,
}

impl RestoreArgs {
    pub async fn run(self, context: &Context) -> Result<(), CliError> {
        // Checked first, so that a bad format cannot lose a generated password.
        let output = Output::new(context.options.write_out)?;
        let Self { keyspace, source, point, timeline, from_keyspace, content, keys } = self;
        let password = keyspace.root_password()?;
        let keyring = keys.keyring()?;
        let name = keyspace.name.clone();
        let bump = content.bump.bump(1)?;
        let mut settings = KeyspaceSettings::from(keyspace.options()?);
        let mut options = RestoreOptions::new().skip_hash_check(content.skip_hash_check);
        if let Some(password) = &password {
            options = options.root_password(password);
        }
        let client = context.without_keyspace().client().await?;
        check_name_is_free(&client, &name).await?;

        let mut signals = Signals::new()?;
        let upload = async {
            let selection = Selection {
                target: point.target(),
                timeline,
                keyspace: from_keyspace,
                needs_zones: settings.zones.is_none(),
            };
            let mut source = Source::open(source, selection, &name, keyring.as_ref()).await?;
            if let Some(archived) = source.settings() {
                // A keyspace that had reached its quota must come back too.
                options = options.may_exceed_quota(settings.quota_bytes.is_none() && archived.quota_bytes.is_some());
                settings = with_archived_limits(settings, archived);
            }
            // Certificates for this name were not issued for another keyspace's data.
            settings.reuse_name = settings.reuse_name.or(source.keyspace().map(|source| source == name));
            let options = options.settings(settings.into()).bump_revision(bump);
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
        let response = wait_for_creation(&name, &mut signals, upload.finish()).await?;
        if response.has_backup_auth && password.is_some() {
            eprintln!("warning: --root-password-file was not used, because the backup has its own root");
        }
        if let Some(keyspace) = response.keyspace.as_ref().filter(|_| bump > 0) {
            quorate_cli::hints::note_revision_jump(Some(keyspace.revision));
        }
        output.restored(&response)
    }
}

/// Takes over the zones and the limits that `given` does not set. The other settings may not suit a copy or another
/// cluster, so this only names them.
fn with_archived_limits(mut given: KeyspaceSettings, archived: &KeyspaceSettings) -> KeyspaceSettings {
    if given.zones.is_none() && archived.zones.is_some() {
        given.zones.clone_from(&archived.zones);
        // The zones may have too few members for the default number.
        if given.replicas.is_none() {
            given.replicas = archived.replicas;
            given.has_chosen_replicas = archived.has_chosen_replicas;
        }
    }
    let left_out = [
        ("--replicas", archived.replicas() > 3 && given.replicas.is_none()),
        ("--leader-zone", archived.leader_zone.is_some() && given.leader_zone.is_none()),
        ("--backup-url", archived.backup_url.is_some() && given.backup_url.is_none()),
        ("--client-ca-file", archived.client_ca.is_some() && given.client_ca.is_none()),
        ("--protect", archived.protect() && given.protect.is_none()),
    ];
    let left_out: Vec<_> = left_out.into_iter().filter_map(|(flag, is_left_out)| is_left_out.then_some(flag)).collect();
    if !left_out.is_empty() {
        eprintln!("Note: the keyspace also had {}, which a restore does not take over", left_out.join(", "));
    }
    let mut settings = given;
    settings.quota_bytes = settings.quota_bytes.or(archived.quota_bytes);
    settings.requests_per_second = settings.requests_per_second.or(archived.requests_per_second);
    settings.weight = settings.weight.or(archived.weight);
    if settings.retention_seconds.or(settings.retention_revisions).is_none() {
        settings.retention_seconds = archived.retention_seconds;
        settings.retention_revisions = archived.retention_revisions;
    }
    settings
}

/// Also finds a missing permission or an unreachable cluster, before a long download.
async fn check_name_is_free(client: &Client, name: &str) -> Result<(), CliError> {
    match client.keyspace_status(name).await {
        Ok(_) => Err(CliError::failed(format!("keyspace {name:?} already exists; restore under another name"))),
        Err(Error::Rejected { code: Code::NotFound, .. }) => Ok(()),
        Err(error) => Err(failure(error)),
    }
}
