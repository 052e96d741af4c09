//! Reads the source of `keyspace restore` as an unencrypted snapshot file, in chunks.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _};
use std::path::PathBuf;

use quorate_backup::{Archive, BackupError, BackupUrl, PointSnapshot, Target};
use quorate_cli::error::CliError;
use quorate_cli::go_compat::os_error;
use quorate_cli::input::confirm;
use quorate_cli::output::progress::{Progress, Unit};
use quorate_client::KeyspaceSettings;
use quorate_crypto::{Decryptor, Keyring, is_encrypted};
use quorate_server::offline::{self, Revision, SNAPSHOT_CONTEXT};

use crate::commands::backup::{
    despite_retention, note_origin, note_previous_timeline, warn_damaged_bases, warn_ends_early,
};
use crate::commands::revision_bump::fixed_bump;
use crate::commands::snapshot_url::LocalSnapshot;

const CHUNK_BYTES: u64 = 256 << 10;

pub enum Source {
    File(Box<SnapshotFile>),
    Point(Box<ArchivedPoint>),
}

pub struct ArchivedPoint {
    snapshot: PointSnapshot,
    settings: Option<KeyspaceSettings>,
}

/// What to take from a continuous backup.
pub struct Selection {
    pub target: Option<Target>,
    pub timeline: Option<String>,
    pub keyspace: Option<String>,
}

impl Source {
    /// A URL is a continuous backup, unless it holds none and may name a snapshot. `name` is the new keyspace's.
    pub async fn open(
        argument: PathBuf,
        Selection { target, timeline, keyspace }: Selection,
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
            return SnapshotFile::open(LocalSnapshot::open(argument).await?, keyring);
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
        let implied = if archive.has_keyspace(name) { name } else { "default" };
        if keyspace.is_none() && archive.has_named_keyspaces() {
            if implied == name {
                eprintln!("Taking keyspace {name} from the backup; --from-keyspace chooses another");
            } else {
                confirm_fallback(name).await?;
            }
        }
        let keyspace = keyspace.as_deref().unwrap_or(implied);
        let replay = async |archive: &Archive| {
            let plan = archive.plan_keyspace(keyspace, target.unwrap_or(Target::Latest)).map_err(CliError::failed)?;
            plan.ends_early().iter().try_for_each(|end| warn_ends_early(keyspace, end))?;
            note_origin(archive, &plan)?;
            note_previous_timeline(&plan)?;
            let progress = Progress::new("replaying", Unit::Bytes);
            let snapshot =
                plan.snapshot(keyring, |done, total| progress.update(done, total)).await.map_err(CliError::failed)?;
            // The data is worth having without them.
            let settings = archive.keyspace_settings(&plan, keyring).await.unwrap_or_else(|error| {
                eprintln!("warning: cannot read the quota and the other settings of keyspace {keyspace}: {error}");
                None
            });
            Ok(ArchivedPoint { snapshot, settings })
        };
        let point = despite_retention(archive, timeline.as_deref(), replay).await?;
        warn_damaged_bases(point.snapshot.damaged_bases())?;
        Ok(Self::Point(Box::new(point)))
    }

    /// Turns `bump` into a plain amount, which members of every version accept.
    pub async fn bump_amount(&self, bump: u64, keyring: Option<&Keyring>) -> u64 {
        let is_amount = offline::bump_amount(Revision::ZERO, bump) == bump;
        if is_amount {
            return bump;
        }
        let revision = match self {
            Self::File(file) => file.revision(keyring).await,
            Self::Point(point) => Some(point.snapshot.revision()),
        };
        match revision {
            Some(revision) => offline::bump_amount(revision, bump),
            None => fixed_bump("pass a larger --bump-revision, because the file's revision cannot be read beforehand"),
        }
    }

    /// Only a cluster's continuous backup has the settings of its keyspaces.
    pub fn settings(&self) -> Option<&KeyspaceSettings> {
        match self {
            Self::File(_) => None,
            Self::Point(point) => point.settings.as_ref(),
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

/// A mistyped name would give a tenant the data of `default`. Scripts rely on that fallback, so only a terminal is asked.
async fn confirm_fallback(name: &str) -> Result<(), CliError> {
    eprintln!(
        "warning: the backup has no keyspace {name:?}, so this restores the data of keyspace default under that name. \
         `quorate backup list` shows its keyspaces, and --from-keyspace chooses one"
    );
    if !io::stdin().is_terminal() {
        return Ok(());
    }
    // The runtime does not wait for this thread, so an interrupt ends the command without an answer.
    let (answer, answered) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || answer.send(confirm("Type default to confirm: ", "default")).is_ok());
    if answered.await.map_err(CliError::failed)?? {
        Ok(())
    } else {
        Err(CliError::failed("the answer does not match; nothing was restored"))
    }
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

    /// `None` for a pipe, which can be read only once, and for a damaged file. The cluster reports the damage, or
    /// accepts it with `--skip-hash-check`.
    async fn revision(&self, keyring: Option<&Keyring>) -> Option<Revision> {
        let path = Some(self.snapshot.path.clone()).filter(|path| path.is_file())?;
        let keyring = keyring.cloned();
        let read = move || {
            let progress = Progress::new("reading", Unit::Bytes);
            offline::snapshot_status_with(&path, keyring.as_ref(), |done, total| progress.update(done, total))
        };
        Some(tokio::task::spawn_blocking(read).await.ok()?.ok()?.revision)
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
