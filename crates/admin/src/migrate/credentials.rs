//! Reads password hashes and the authentication setting from a snapshot. No API returns the hashes, and etcd 3.4 has
//! none for the setting.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use prost::Message as _;
use quorate_bolt::{Database, ReadError};
use quorate_client::ConnectOptions;
use quorate_proto::authpb::User;

use super::cluster::Cluster;
use super::error::{Error, Result};
use super::snapshot_file::SnapshotFile;

#[derive(Default)]
pub struct Credentials {
    pub is_enabled: bool,
    /// The auth revision, which every change to users or roles increments.
    pub revision: u64,
    /// The password hash of each user that has one.
    pub hashes: BTreeMap<String, Bytes>,
}

impl Credentials {
    /// Downloads a snapshot into an unnamed temporary file and reads it.
    pub async fn download(cluster: &Cluster) -> Result<Self> {
        Ok(Self::read(SnapshotFile::download_temporary(cluster).await?)?)
    }

    pub fn read(file: SnapshotFile) -> Result<Self, ReadError> {
        let database = Database::open(file)?;
        let mut credentials = Credentials::default();
        for bucket in database.buckets()?.iter().filter(|bucket| bucket.name().starts_with(b"auth")) {
            let mut cursor = bucket.cursor();
            while let Some((_, leaf)) = cursor.next_leaf(&database)? {
                for (key, value) in leaf {
                    credentials.add(bucket.name(), &key, value)?;
                }
            }
        }
        Ok(credentials)
    }

    /// Checks that the options can log in to a target that has these credentials.
    pub fn check_login(&self, options: &ConnectOptions) -> Result<()> {
        if !self.is_enabled || options.has_credentials() {
            return Ok(());
        }
        let reason = "the target will require authentication, as the source does; add --user or --cert for it";
        Err(Error::Unsuitable(reason.to_owned()))
    }

    fn add(&mut self, bucket: &[u8], key: &[u8], value: Bytes) -> io::Result<()> {
        match (bucket, key) {
            (b"auth", b"authEnabled") => self.is_enabled = value[..] == [1],
            (b"auth", b"authRevision") => {
                self.revision = u64::from_be_bytes(value[..].try_into().map_err(io::Error::other)?);
            }
            (b"authUsers", _) => {
                let user = User::decode(value).map_err(io::Error::other)?;
                if !user.password.is_empty() && !user.options.is_some_and(|options| options.no_password) {
                    self.hashes.insert(String::from_utf8_lossy(key).into_owned(), user.password);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Whether etcd produced this hash. Passwords that are set on Quorate use argon2id.
pub fn is_bcrypt(hash: &[u8]) -> bool {
    hash.starts_with(b"$2")
}
