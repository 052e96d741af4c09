//! Engine and store errors. Unless noted otherwise, they are fatal for the affected group.

use quorate_core::Rejection;
use std::io;
use std::path::PathBuf;

const CORRUPTION_ADVICE: &str = "in a cluster, let the member rebuild (--self-rebuild) or run \
    `quorate member replace`; for a single member, restore a snapshot. \
    Run `quorate debug verify` to list all corruption";

/// An engine operation failed.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// Another process has the database open.
    #[error("{} is in use by another process; stop it or give this member its own data directory", path.display())]
    InUse {
        /// The file or directory.
        path: PathBuf,
    },
    /// The files use a format that this version does not support.
    #[error(
        "{} has an unsupported format ({found}); run the version that wrote it, or replace the member with \
         `quorate member replace`", path.display()
    )]
    Format {
        /// The file or directory.
        path: PathBuf,
        /// The format found.
        found: String,
    },
    /// The files are corrupt.
    #[error("{place} is corrupt ({what}); {CORRUPTION_ADVICE}")]
    Corrupt {
        /// The file, and the location within it if known.
        place: String,
        /// A description of the problem.
        what: String,
    },
    /// A write was rejected before it started because the disk is nearly full. Nothing is lost, and it can be retried.
    #[error("cannot write to {}: too little free space; free or enlarge that disk", path.display())]
    NoSpace {
        /// The engine's directory.
        path: PathBuf,
    },
    /// A system call failed. The engine must be reopened, even if the cause was a full disk: unlike with
    /// [`EngineError::NoSpace`], the write had already started.
    #[error(
        "storage engine at {}: {source}; check the disk and its free space, then restart the member", path.display()
    )]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

impl EngineError {
    /// Whether a write was rejected for lack of space before it started, which leaves the engine usable.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::NoSpace { .. } => true,
            Self::Io { .. } | Self::InUse { .. } | Self::Format { .. } | Self::Corrupt { .. } => false,
        }
    }
}

/// A store operation failed.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A row is corrupt or missing.
    #[error("{place} is corrupt ({what}); {CORRUPTION_ADVICE}")]
    Corrupt {
        /// The row's engine key, which identifies its table and group.
        place: String,
        /// A description of the problem.
        what: String,
    },
    /// The rows were written by a newer version of this program.
    #[error("{place} has format {found}, but this version supports only up to {known}; run the version that wrote it")]
    NewerFormat {
        /// The engine's name, or `snapshot`.
        place: String,
        /// The version found.
        found: u32,
        /// The newest supported version.
        known: u32,
    },
    /// The requested revision is compacted or in the future. This is the caller's error, and is not fatal.
    #[error(transparent)]
    Rejected(Rejection),
}

impl StorageError {
    /// Whether a write was rejected for lack of space before it started, and can be retried.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::Engine(error) => error.is_disk_full(),
            Self::Corrupt { .. } | Self::NewerFormat { .. } | Self::Rejected(_) => false,
        }
    }

    /// Whether the error indicates corrupt data on disk.
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Corrupt { .. } | Self::Engine(EngineError::Corrupt { .. }) => true,
            Self::Engine(
                EngineError::InUse { .. }
                | EngineError::Format { .. }
                | EngineError::NoSpace { .. }
                | EngineError::Io { .. },
            )
            | Self::NewerFormat { .. }
            | Self::Rejected(_) => false,
        }
    }
}

impl From<Rejection> for StorageError {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}
