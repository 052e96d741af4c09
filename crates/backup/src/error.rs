//! The errors of this crate.

use quorate_crypto::CryptoError;

/// Why a backup operation failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The URL or a setting is invalid.
    #[error("{0}")]
    Config(String),
    /// The object store failed or rejected a request.
    #[error("{url}: {message}")]
    Store {
        /// The archive or object.
        url: String,
        /// The store's error, without the query strings that may hold credentials.
        message: String,
    },
    /// An object that the archive needs does not exist.
    #[error("{0}")]
    Missing(String),
    /// An object has the wrong content.
    #[error("{object} is corrupt: {reason}")]
    Corrupt {
        /// The object's name.
        object: String,
        /// What is wrong with it.
        reason: String,
    },
    /// An object needs a key or a version that is not available.
    #[error("cannot read {object}: {reason}")]
    Unreadable {
        /// The object's name.
        object: String,
        /// What is needed.
        reason: String,
    },
    /// No timeline, or more than one, holds the requested point.
    #[error("{0}")]
    Target(String),
    /// The backup of one named keyspace failed.
    #[error("keyspace {name}: {error}")]
    Keyspace {
        /// The keyspace.
        name: String,
        /// The cause.
        error: Box<BackupError>,
    },
    /// A restore would leave out named keyspaces that were not [skipped](crate::Plan::skip_keyspace).
    #[error("{reasons}. Nothing was restored; to restore the rest, add --skip-keyspace {skip}")]
    #[non_exhaustive]
    Incomplete {
        /// Why each is missing.
        reasons: String,
        /// The argument that skips them.
        skip: String,
    },
    /// Encryption failed.
    #[error(transparent)]
    Encryption(#[from] CryptoError),
    /// The node or its disk failed.
    #[error(transparent)]
    Node(#[from] quorate_node::Error),
    /// The backup task or a library that it uses panicked.
    #[error(transparent)]
    Panicked(#[from] quorate_node::env::bulkhead::Panicked),
    /// A local file failed.
    #[error("{path}: {error}")]
    Io {
        /// The file or directory.
        path: String,
        /// The cause.
        error: std::io::Error,
    },
}

impl BackupError {
    pub(crate) fn corrupt(object: &str, reason: impl ToString) -> Self {
        Self::Corrupt { object: object.to_owned(), reason: reason.to_string() }
    }

    pub(crate) fn in_keyspace(self, name: &str) -> Self {
        Self::Keyspace { name: name.to_owned(), error: Box::new(self) }
    }

    pub(crate) fn io(path: &std::path::Path, error: std::io::Error) -> Self {
        Self::Io { path: path.display().to_string(), error }
    }
}

pub(crate) type Result<T> = std::result::Result<T, BackupError>;
