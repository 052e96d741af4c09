//! The file and directory names in a data directory. `docs/contributing/STORAGE-FORMAT.md` describes each.

use super::files;
use quorate_node::env::OsEnv;
use quorate_node::{EngineKind, Error, KEYSPACES_DIR, SUSPECT_FILE};
use sha2::{Digest, Sha256};
use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};

pub(super) const IDENTITY: &str = "IDENTITY";
pub(super) const WAL: &str = "wal";
/// Quorate's WAL directory inside a `--wal-dir` that already holds etcd's segments.
pub(super) const NESTED_WAL: &str = "quorate-wal";
const RETIRED: &str = "RETIRED";
const MARKER_PREFIX: &str = "QUORATE-";
const MARKER_REQUIRED: &str = "MEMBER-DIR";
/// Covers both bbolt meta pages at the largest page size. Every transaction rewrites one of them.
const FINGERPRINT_BYTES: u64 = 128 << 10;

/// The actual WAL directory, given the value of `--wal-dir`.
pub(crate) fn effective_wal_dir(wal_dir: PathBuf) -> PathBuf {
    Some(wal_dir.join(NESTED_WAL)).filter(|nested| nested.is_dir()).unwrap_or(wal_dir)
}

/// The random id that a data directory gets when it is created or restored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DirId(u64);

impl DirId {
    pub fn of(dir: &Path) -> Result<Option<Self>, Error> {
        Ok(quorate_node::data_dir_id(dir, &OsEnv::new())?.map(Self))
    }

    pub fn require(dir: &Path) -> Result<Self, Error> {
        Self::of(dir)?.ok_or_else(|| Layout(dir).error("IDENTITY is missing"))
    }
}

impl fmt::Display for DirId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Layout<'a>(pub &'a Path);

impl Layout<'_> {
    pub fn error(self, message: &str) -> Error {
        Error::Fatal(format!("{}: {message}", self.0.display()))
    }

    pub fn identity(self) -> PathBuf {
        self.0.join(IDENTITY)
    }

    /// Whether the member has recorded its removal from the cluster.
    pub fn is_retired(self) -> bool {
        self.0.join(RETIRED).exists()
    }

    pub fn has_engine(self) -> bool {
        EngineKind::ALL.into_iter().filter_map(|engine| engine.path(self.0)).any(|path| path.exists())
    }

    /// The entries that belong to one identity, other than the identity file itself.
    pub fn data_entries(self) -> Result<Vec<String>, Error> {
        let known = [
            WAL,
            "GENERATION",
            "PEERS",
            "REBUILD",
            RETIRED,
            "RIVALS",
            "rebuild",
            SUSPECT_FILE,
            KEYSPACES_DIR,
            MARKER_REQUIRED,
        ];
        let mut names = files::names(self.0)?;
        names.retain(|name| name.starts_with("engine.") || known.contains(&name.as_str()));
        names.sort();
        Ok(names)
    }

    pub fn member(self) -> PathBuf {
        self.0.join("member")
    }

    pub fn marker(self, id: DirId) -> PathBuf {
        self.member().join(format!("{MARKER_PREFIX}{id}"))
    }

    pub fn markers(self) -> Result<Vec<DirId>, Error> {
        let parse = |name: &String| u64::from_str_radix(name.strip_prefix(MARKER_PREFIX)?, 16).ok().map(DirId);
        Ok(files::names(&self.member())?.iter().filter_map(parse).collect())
    }

    /// Exists once the member has started with a marker. Directories written by older versions have neither.
    pub fn marker_required(self) -> PathBuf {
        self.0.join(MARKER_REQUIRED)
    }

    pub fn restored(self, id: DirId) -> PathBuf {
        self.member().join(format!("restored-{id}"))
    }

    pub fn import(self) -> PathBuf {
        self.0.join("etcd-import.tmp")
    }

    pub fn replaced(self, id: DirId) -> PathBuf {
        self.0.join(format!("replaced-{id}"))
    }

    /// Staged files that a marker has committed and that are not completely installed.
    pub fn staged(self, markers: &[DirId]) -> Result<Option<(DirId, PathBuf)>, Error> {
        for &id in markers {
            for dir in [self.restored(id), self.import()] {
                if DirId::of(&dir)? == Some(id) {
                    return Ok(Some((id, dir)));
                }
            }
        }
        Ok(None)
    }

    pub fn etcd_db(self) -> PathBuf {
        self.member().join("snap/db")
    }

    /// The file that records the import of etcd's database in its present state.
    pub fn import_receipt(self) -> Result<PathBuf, Error> {
        let db = self.etcd_db();
        let mut head = Vec::new();
        let read = std::fs::File::open(&db).and_then(|file| file.take(FINGERPRINT_BYTES).read_to_end(&mut head));
        read.map_err(files::at(&db))?;
        let fingerprint = Sha256::digest(head)[..8].iter().fold(0, |all, byte| (all << 8) | u64::from(*byte));
        Ok(db.with_file_name(format!("QUORATE-IMPORTED-{fingerprint:016x}")))
    }
}
