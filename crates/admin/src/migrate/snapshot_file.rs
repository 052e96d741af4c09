//! Downloads a snapshot into a file, encrypted if there is a key, and reads it back.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;

use quorate_bolt::Source;
use quorate_crypto::{
    CHUNK_BYTES, Encryptor, HEADER_BYTES, Keyring, MasterKey, SNAPSHOT_CONTEXT, STORED_CHUNK_BYTES, StreamKey,
};

use super::cluster::Cluster;
use super::error::Result;
use crate::report::{Progress, Silent};

/// A key that exists only in memory.
pub fn temporary_keyring() -> Keyring {
    Keyring::new(MasterKey::new(rand::random()))
}

/// The plaintext of a downloaded snapshot.
pub struct SnapshotFile {
    file: File,
    key: Option<StreamKey>,
}

impl SnapshotFile {
    /// Streams a snapshot into `file`, in the format of `snapshot save`.
    pub async fn download(
        cluster: &Cluster,
        mut file: File,
        keyring: Option<&Keyring>,
        progress: &dyn Progress,
    ) -> Result<Self> {
        let mut snapshot = cluster.snapshot().await?;
        let encryptor = keyring.map(|keyring| Encryptor::new(keyring, SNAPSHOT_CONTEXT));
        let mut encryptor = encryptor.transpose().map_err(io::Error::other)?;
        let mut written = 0;
        let mut sealed = Vec::new();
        while let Some(chunk) = snapshot.next().await {
            let chunk = cluster.tag(chunk)?;
            if let Some(encryptor) = &mut encryptor {
                encryptor.update(&chunk, &mut sealed).map_err(io::Error::other)?;
                file.write_all(&sealed)?;
                sealed.clear();
            } else {
                file.write_all(&chunk)?;
            }
            written += chunk.len() as u64;
            progress.update(written, written + snapshot.remaining_bytes());
        }
        let Some(encryptor) = encryptor else { return Ok(Self { file, key: None }) };
        encryptor.finish(&mut sealed).map_err(io::Error::other)?;
        file.write_all(&sealed)?;
        let mut header = [0; HEADER_BYTES];
        file.read_exact_at(&mut header, 0)?;
        let key = StreamKey::from_header(&header, keyring, SNAPSHOT_CONTEXT).map_err(io::Error::other)?;
        Ok(Self { file, key: Some(key) })
    }

    /// Downloads into an unnamed file, under a key that exists only in memory. The cluster may be encrypted at rest.
    pub async fn download_temporary(cluster: &Cluster) -> Result<Self> {
        Self::download(cluster, tempfile::tempfile()?, Some(&temporary_keyring()), &Silent).await
    }

    fn read_chunk(&self, key: &StreamKey, index: u64) -> io::Result<Vec<u8>> {
        let start = HEADER_BYTES as u64 + index * STORED_CHUNK_BYTES as u64;
        let length = self.file.metadata()?.len().saturating_sub(start).min(STORED_CHUNK_BYTES as u64);
        let mut stored = vec![0; length as usize];
        let mut plaintext = Vec::new();
        self.file.read_exact_at(&mut stored, start)?;
        key.open_chunk(index, &stored, &mut plaintext).map_err(io::Error::other)?;
        Ok(plaintext)
    }
}

impl Source for SnapshotFile {
    fn size(&self) -> io::Result<u64> {
        let stored = self.file.metadata()?.len();
        if self.key.is_some() { StreamKey::plaintext_bytes(stored).map_err(io::Error::other) } else { Ok(stored) }
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(key) = &self.key else { return self.file.read_at(buffer, offset) };
        let wanted = self.size()?.saturating_sub(offset).min(buffer.len() as u64) as usize;
        let mut done = 0;
        while done < wanted {
            let position = offset + done as u64;
            let chunk = self.read_chunk(key, position / CHUNK_BYTES as u64)?;
            let rest = &chunk[(position % CHUNK_BYTES as u64) as usize..];
            let length = rest.len().min(wanted - done);
            buffer[done..done + length].copy_from_slice(&rest[..length]);
            done += length;
        }
        Ok(done)
    }
}
