//! Reads the source of `keyspace restore` as an unencrypted snapshot file, in chunks.

use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;

use quorate_backup::{Archive, BackupError, BackupUrl, Plan, PointSnapshot, Target};
use quorate_cli::error::CliError;
use quorate_cli::go_compat::os_error;
use quorate_cli::output::progress::{Progress, Unit};
use quorate_client::KeyspaceSettings;
use quorate_crypto::{Decryptor, Keyring, is_encrypted};
use quorate_server::offline::SNAPSHOT_CONTEXT;

use crate::commands::backup::{
    despite_retention, note_origin, note_previous_timeline, warn_damaged_bases, warn_ends_early,
};
use crate::commands::snapshot_url::LocalSnapshot;

const DEFAULT_KEYSPACE: &str = "default";

const CHUNK_BYTES: u64 = 256 << 10;

pub enum Source {
    File(Box<SnapshotFile>),
    Point(Box<ArchivedPoint>),
}

pub struct ArchivedPoint {
    snapshot: PointSnapshot,
    settings: Option<KeyspaceSettings>,
    keyspace: Option<String>,
}

/// What to take from a continuous backup.
pub struct Selection {
    pub target: Option<Target>,
    pub timeline: Option<String>,
    pub keyspace: Option<String>,
    /// Whether the user has given no zones, so that the archived ones apply.
    pub needs_zones: bool,
}

impl Source {
    /// A URL is a continuous backup, unless it holds none and may name a snapshot. `name` is the new keyspace's.
    pub async fn open(
        argument: PathBuf,
        Selection { target, timeline, keyspace, needs_zones }: Selection,
        name: &str,
        keyring: Option<&Keyring>,
    ) -> Result<Self, CliError> {
        let url = argument.to_str().filter(|text| BackupUrl::is_url(text)).map(str::parse::<BackupUrl>);
        let url = url.transpose().map_err(CliError::usage)?;
        let has_point = target.is_some() || timeline.is_some() || keyspace.is_some();
        let Some(url) = url.filter(|url| !url.local_path().is_some_and(|path| path.is_file())) else {
            if has_point {
                let reason =
                    "--to-time, --to-revision, --timeline and --from-keyspace need the URL of a continuous backup";
                return Err(CliError::usage(reason));
            }
            if argument.is_dir() {
                let reason = "is a directory; give a continuous backup as a file:// URL";
                return Err(CliError::usage(format!("{} {reason}", argument.display())));
            }
            return SnapshotFile::open(LocalSnapshot::open_complete(argument).await?, keyring);
        };
        let archive = match Archive::open(&url, timeline.as_deref()).await {
            Err(BackupError::Target(no_backup)) if !has_point && url.local_path().is_none() => {
                let neither = |error: CliError| {
                    CliError::failed(format!("{no_backup}; as a snapshot: {}", error.message.unwrap_or_default()))
                };
                return SnapshotFile::open(LocalSnapshot::open(argument).await.map_err(neither)?, keyring);
            }
            archive => archive.map_err(CliError::failed)?,
        };
        let is_implied = keyspace.is_none();
        let keyspace = match &keyspace {
            Some(keyspace) => keyspace.as_str(),
            None => implied_keyspace(&archive, name)?,
        };
        let replay = async |archive: &Archive| {
            let plan = archive.plan_keyspace(keyspace, target.unwrap_or(Target::Latest)).map_err(CliError::failed)?;
            plan.ends_early().iter().try_for_each(|end| warn_ends_early(keyspace, end))?;
            note_origin(archive, &plan)?;
            note_previous_timeline(&plan)?;
            let settings = archived_settings(archive, &plan, needs_zones, keyring).await?;
            let progress = Progress::new("replaying", Unit::Bytes);
            let snapshot =
                plan.snapshot(keyring, |done, total| progress.update(done, total)).await.map_err(CliError::failed)?;
            let keyspace = archive.has_named_keyspaces().then(|| keyspace.to_owned());
            Ok(ArchivedPoint { snapshot, settings, keyspace })
        };
        let point = despite_retention(archive, timeline.as_deref(), replay).await?;
        if is_implied && point.snapshot.named_keyspaces().iter().any(|named| named == name) {
            return Err(CliError::failed(format!(
                "the cluster had a keyspace {name:?}, but its backup has only the default keyspace; to restore that \
                 under this name, add --from-keyspace {DEFAULT_KEYSPACE}"
            )));
        }
        warn_damaged_bases(point.snapshot.damaged_bases())?;
        Ok(Self::Point(Box::new(point)))
    }

    /// What a continuous backup records of the keyspace's settings.
    pub fn settings(&self) -> Option<&KeyspaceSettings> {
        match self {
            Self::File(_) => None,
            Self::Point(point) => point.settings.as_ref(),
        }
    }

    /// The name that the data had, if that is known. Only a cluster's continuous backup records it.
    pub fn keyspace(&self) -> Option<&str> {
        match self {
            Self::File(_) => None,
            Self::Point(point) => point.keyspace.as_deref(),
        }
    }

    /// For a progress bar. Never increases.
    pub fn remaining_bytes(&self) -> u64 {
        match self {
            Self::File(file) => file.remaining_bytes,
            Self::Point(point) => point.snapshot.remaining_bytes(),
        }
    }

    /// `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, CliError> {
        match self {
            Self::File(file) => file.next(),
            Self::Point(point) => Ok(point.snapshot.next().await.map_err(CliError::failed)?.map(Vec::from)),
        }
    }
}

/// The keyspace to take from the archive if the user names none. A keyspace's own archive has it as `default`.
fn implied_keyspace<'a>(archive: &Archive, name: &'a str) -> Result<&'a str, CliError> {
    if !archive.has_named_keyspaces() {
        return Ok(DEFAULT_KEYSPACE);
    }
    if !archive.has_keyspace(name) {
        // A lost catalog may have listed it.
        if let Err(error @ BackupError::Missing(_)) = archive.plan_keyspace(name, Target::Latest) {
            return Err(CliError::failed(error));
        }
        return Err(CliError::failed(format!(
            "the backup has no keyspace {name:?}; choose one with --from-keyspace. `quorate backup list` shows them"
        )));
    }
    eprintln!("Taking keyspace {name} from the backup; --from-keyspace chooses another");
    Ok(name)
}

/// The settings that the archive records for the keyspace of `plan`.
async fn archived_settings(
    archive: &Archive,
    plan: &Plan,
    needs_zones: bool,
    keyring: Option<&Keyring>,
) -> Result<Option<KeyspaceSettings>, CliError> {
    let unknown_zones = |error| {
        CliError::failed(format!(
            "cannot read the zones to which the keyspace was limited: {error}; give them with --zones, or \"\" for all"
        ))
    };
    if needs_zones && let Some(placement) = archive.placement(plan).await.map_err(unknown_zones)? {
        return Ok(Some(placement));
    }
    // The data is worth having without them.
    Ok(archive.keyspace_settings(plan, keyring).await.unwrap_or_else(|error| {
        eprintln!("warning: cannot read the quota and the other settings of the keyspace: {error}");
        None
    }))
}

pub struct SnapshotFile {
    snapshot: LocalSnapshot,
    file: File,
    remaining_bytes: u64,
    /// Read ahead, so that a missing key is found before the upload starts. `None` at the end.
    next: Option<Vec<u8>>,
    decryptor: Option<Decryptor>,
}

impl SnapshotFile {
    fn open(snapshot: LocalSnapshot, keyring: Option<&Keyring>) -> Result<Source, CliError> {
        let failed = |error| snapshot.error(format!("open {}: {}", snapshot.path.display(), os_error(&error)));
        let file = File::open(&snapshot.path).map_err(failed)?;
        let remaining_bytes = file.metadata().map_err(failed)?.len();
        let mut source = Self { snapshot, file, remaining_bytes, next: None, decryptor: None };
        let first = source.read()?;
        source.decryptor = is_encrypted(&first).then(|| Decryptor::new(keyring, SNAPSHOT_CONTEXT));
        source.next = source.decrypt(first)?;
        Ok(Source::File(Box::new(source)))
    }

    fn next(&mut self) -> Result<Option<Vec<u8>>, CliError> {
        let Some(chunk) = self.next.take() else { return Ok(None) };
        let stored = self.read()?;
        self.next = self.decrypt(stored)?;
        Ok(Some(chunk))
    }

    /// Empty at the end of the file.
    fn read(&mut self) -> Result<Vec<u8>, CliError> {
        let mut stored = Vec::with_capacity(CHUNK_BYTES as usize);
        (&self.file).take(CHUNK_BYTES).read_to_end(&mut stored).map_err(|error| self.error(os_error(&error)))?;
        self.remaining_bytes = self.remaining_bytes.saturating_sub(stored.len() as u64);
        Ok(stored)
    }

    fn decrypt(&mut self, stored: Vec<u8>) -> Result<Option<Vec<u8>>, CliError> {
        let Some(mut decryptor) = self.decryptor.take() else { return Ok(Some(stored).filter(|it| !it.is_empty())) };
        let mut plaintext = Vec::new();
        if stored.is_empty() {
            decryptor.finish(&mut plaintext).map_err(|error| self.error(error))?;
        } else {
            decryptor.update(&stored, &mut plaintext).map_err(|error| self.error(error))?;
            self.decryptor = Some(decryptor);
        }
        Ok(Some(plaintext))
    }

    fn error(&self, reason: impl std::fmt::Display) -> CliError {
        self.snapshot.error(format!("{}: cannot read the snapshot: {reason}", self.snapshot.path.display()))
    }
}
