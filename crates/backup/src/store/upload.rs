//! Streams an object to a store with constant memory.

use super::{Location, PART_BYTES};
use crate::error::Result;
use object_store::local::LocalFileSystem;
use object_store::{MultipartUpload, ObjectStoreExt};
use std::ffi::OsString;
use std::fs::File;
use std::time::Duration;

/// The part size doubles after this many parts. Stores allow 10,000, so this covers terabytes.
const PARTS_PER_SIZE: usize = 2000;
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

/// An object that is being written. A small one takes one request, and a large one a multipart upload.
///
/// After an error, call [`Upload::abort`] to free the parts. Dropping it does the same in the background.
pub struct Upload {
    location: Location,
    name: String,
    buffer: Vec<u8>,
    multipart: Option<Box<dyn MultipartUpload>>,
    parts: usize,
}

impl Upload {
    pub(crate) fn new(location: Location, name: String) -> Self {
        Self { location, name, buffer: Vec::new(), multipart: None, parts: 0 }
    }

    /// Appends bytes.
    ///
    /// # Errors
    /// The store fails.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            let part_bytes = PART_BYTES << (self.parts / PARTS_PER_SIZE);
            if self.buffer.len() == part_bytes {
                self.send_part().await.map_err(|error| self.location.error(&self.name, &error))?;
                continue;
            }
            let (head, rest) = bytes.split_at(bytes.len().min(part_bytes - self.buffer.len()));
            self.buffer.extend_from_slice(head);
            bytes = rest;
        }
        Ok(())
    }

    async fn send_part(&mut self) -> object_store::Result<()> {
        let multipart = match &mut self.multipart {
            Some(multipart) => multipart,
            none => none.insert(self.location.request().put_multipart(&self.location.path(&self.name)).await?),
        };
        self.parts += 1;
        self.location.count_requests(1);
        multipart.put_part(std::mem::take(&mut self.buffer).into()).await?;
        // Otherwise the kernel writes hundreds of megabytes at once, and a WAL on the same disk waits behind them.
        // Completing the upload syncs the file again, and reports any failure.
        if let Some(path) = self.staging_file() {
            let _ = tokio::task::spawn_blocking(|| File::open(path)?.sync_data()).await;
        }
        Ok(())
    }

    /// Where a local store collects the parts.
    fn staging_file(&self) -> Option<OsString> {
        self.location.url().local_path()?;
        let mut path =
            LocalFileSystem::new().path_to_filesystem(&self.location.path(&self.name)).ok()?.into_os_string();
        path.push("#1");
        Some(path)
    }

    /// Makes the object visible.
    ///
    /// # Errors
    /// The store fails.
    pub async fn finish(&mut self) -> Result<()> {
        if self.multipart.is_none() {
            return self.location.put(&self.name, std::mem::take(&mut self.buffer).into()).await;
        }
        self.complete().await.map_err(|error| self.location.error(&self.name, &error))
    }

    async fn complete(&mut self) -> object_store::Result<()> {
        self.send_part().await?;
        if let Some(multipart) = &mut self.multipart {
            self.location.count_requests(1);
            multipart.complete().await?;
        }
        self.multipart = None;
        Ok(())
    }

    /// Frees the parts of an unfinished upload, if the store responds.
    pub async fn abort(mut self) {
        if let Some(multipart) = self.multipart.take() {
            abort(multipart).await;
        }
    }
}

async fn abort(mut multipart: Box<dyn MultipartUpload>) {
    if !matches!(tokio::time::timeout(ABORT_TIMEOUT, multipart.abort()).await, Ok(Ok(()))) {
        tracing::warn!("cannot abort a multipart upload; a lifecycle rule on the bucket should remove its parts");
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let (Some(multipart), Ok(runtime)) = (self.multipart.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(abort(multipart));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_file_that_is_synced_holds_the_parts() {
        let dir = tempfile::tempdir().unwrap();
        let location = Location::open(&format!("file://{}", dir.path().display()).parse().unwrap()).unwrap();
        let mut upload = Upload::new(location, "bases/first".into());
        upload.write(&vec![0; PART_BYTES + 1]).await.unwrap();
        assert_eq!(std::fs::metadata(upload.staging_file().unwrap()).unwrap().len(), PART_BYTES as u64);
    }
}
