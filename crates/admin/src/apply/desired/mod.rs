//! The desired state, after validation. A value of these types has no problem that can be found without a cluster.

mod document;
mod validate;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_client::KeyspaceSettings;
use quorate_proto::Span;

use super::text::{self, shown};
use super::{Error, ROOT};
use validate::Source;

const FILE_BYTES_MAX: u64 = 4 << 20;

/// The keyspaces, users, roles and permissions that a cluster should have.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Desired {
    pub(super) top: Scope,
    pub(super) keyspaces: Option<Vec<Keyspace>>,
}

impl Desired {
    /// Reads a YAML file, and the passwords that it refers to. Relative paths start at the file's directory.
    ///
    /// # Errors
    /// [`Error::Invalid`], with the line of each problem.
    pub fn from_file(path: &Path) -> Result<Self, Error> {
        let name = path.display().to_string();
        let file = File::open(path).map_err(|error| Error::Invalid(format!("cannot read {name}: {error}")))?;
        // The directory of a pipe, such as /dev/fd, holds no password files.
        let directory = path.parent().filter(|_| path.is_file()).unwrap_or(Path::new(""));
        Self::read(file, &name, directory)
    }

    /// Like [`from_file`](Self::from_file). Messages call the input `name`, and paths start at the working directory.
    ///
    /// # Errors
    /// [`Error::Invalid`], with the line of each problem.
    pub fn from_yaml(reader: impl Read, name: &str) -> Result<Self, Error> {
        Self::read(reader, name, Path::new(""))
    }

    /// Takes a state with the same keys as the file, but with passwords in memory: a user has `password` and
    /// `previous-password`, and the keys that read them from files and variables are rejected. A key whose value is
    /// `null` counts as left out.
    ///
    /// # Errors
    /// [`Error::Invalid`].
    pub fn from_json(mut value: serde_json::Value) -> Result<Self, Error> {
        remove_nulls(&mut value);
        let document = serde_json::from_value(value).map_err(|error| Error::Invalid(error.to_string()))?;
        validate::validate(document, Source::Memory)
    }

    fn read(reader: impl Read, name: &str, directory: &Path) -> Result<Self, Error> {
        let text = text::read(reader, FILE_BYTES_MAX).map_err(|why| format!("cannot read {name}: {why}"));
        let document = text.and_then(|text| document::parse(&text, name)).map_err(Error::Invalid)?;
        validate::validate(document, Source::File { name, directory })
    }
}

/// A program writes an absent option as `null`, whereas in a file that is a mistake.
fn remove_nulls(value: &mut serde_json::Value) {
    if let Some(object) = value.as_object_mut() {
        object.retain(|_, value| !value.is_null());
        object.values_mut().for_each(remove_nulls);
    } else if let Some(array) = value.as_array_mut() {
        array.iter_mut().for_each(remove_nulls);
    }
}

/// What is declared inside one keyspace. `None` means that the part is not managed.
#[derive(Debug, Clone, Default)]
pub(super) struct Scope {
    pub auth: Option<bool>,
    pub users: Option<BTreeMap<String, User>>,
    /// A role without a list of permissions keeps those that it has.
    pub roles: Option<BTreeMap<String, Option<Permissions>>>,
    /// The certificate and key with which to log in.
    pub root_certificate: Option<(PathBuf, PathBuf)>,
}

impl Scope {
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.as_ref()?.get(name)
    }

    pub fn root_password(&self) -> Option<&Secret> {
        self.user(ROOT)?.password.as_ref()
    }

    /// Whether comparing or changing it needs the root role, given whether authentication is on.
    pub fn needs_login(&self, is_auth_on: bool) -> bool {
        self.users.is_some() || self.roles.is_some() || self.auth == Some(!is_auth_on)
    }
}

#[derive(Debug, Clone)]
pub(super) struct User {
    pub password: Option<Secret>,
    /// Used only to log in while the password is being changed.
    pub previous_password: Option<Secret>,
    /// The roles that it must have.
    pub roles: BTreeSet<String>,
    /// Whether its roles were listed, so that it must have no others.
    pub has_exact_roles: bool,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// A role has at most one permission per range.
pub(super) type Permissions = BTreeMap<KeyRange, Access>;

/// A range as the API encodes it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyRange {
    pub key: Bytes,
    pub range_end: Bytes,
}

impl KeyRange {
    pub fn new(span: Span, key: impl Into<Bytes>) -> Self {
        let (key, range_end) = span.bounds(key);
        Self { key, range_end }
    }
}

impl fmt::Display for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is = |span| *self == Self::new(span, self.key.clone());
        let key = shown(&self.key);
        if *self == Self::new(Span::Prefix, Bytes::new()) {
            f.write_str("all keys")
        } else if is(Span::Single) {
            write!(f, "key {key}")
        } else if is(Span::FromKey) {
            write!(f, "keys from {key}")
        } else if is(Span::Prefix) {
            write!(f, "prefix {key}")
        } else {
            write!(f, "keys from {key} until {}", shown(&self.range_end))
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
    ReadWrite,
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::ReadWrite => "readwrite",
        })
    }
}

#[derive(Debug, Clone)]
pub(super) struct Keyspace {
    pub name: String,
    /// One that is absent is not managed.
    pub settings: KeyspaceSettings,
    pub scope: Scope,
}
