//! A connection to an object store, rooted at a URL.

use super::mount::Mount;
use super::url::Service;
use super::variables::correct;
use super::{BackupUrl, Downloads, Upload};
use crate::error::{BackupError, Result};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{BackoffConfig, GetOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The most names that S3 and GCS return for one request.
const LISTING_PAGE: usize = 1000;

/// An archive or a single object in a store. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Location {
    url: Arc<BackupUrl>,
    store: Arc<dyn ObjectStore>,
    requests: Arc<AtomicU64>,
    mount: Arc<Mount>,
    /// Whether a read has found no object.
    has_vanished: Arc<AtomicBool>,
    /// The parts that a download requests at a time.
    pub(super) parts_ahead: usize,
}

/// Rides out throttling, but reports an outage within seconds, because the retries run out. The time limit exceeds the
/// client's 30 seconds for a request, so that one that times out is repeated.
fn retries() -> RetryConfig {
    let backoff =
        BackoffConfig { init_backoff: Duration::from_millis(100), max_backoff: Duration::from_secs(2), base: 2.0 };
    RetryConfig { backoff, max_retries: 10, retry_timeout: Duration::from_secs(45) }
}

/// Sends a checksum with each upload, which a bucket with Object Lock requires. As in Amazon's own tools, a variable
/// turns that off for stores that reject it.
fn s3_from_env() -> AmazonS3Builder {
    let builder = AmazonS3Builder::from_env();
    let is_off =
        std::env::var("AWS_REQUEST_CHECKSUM_CALCULATION").is_ok_and(|it| it.eq_ignore_ascii_case("when_required"));
    if is_off || builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_some() {
        return builder;
    }
    builder.with_checksum_algorithm(Checksum::SHA256)
}

/// What to do about an error in the client's configuration, if that is known.
fn remedy(message: &str) -> &'static str {
    if message.contains("No CA certificates") {
        "; install them, or set SSL_CERT_FILE"
    } else if message.contains("external_account") || message.contains("missing field `private_key`") {
        "; Google's external_account credentials (workload identity federation) are not supported, so use a service \
         account key, or the identity of the machine or pod"
    } else {
        ""
    }
}

impl Location {
    /// Configures a client from the cloud's usual environment variables. Sends no request.
    ///
    /// # Errors
    /// [`BackupError::Config`] if a variable or a credentials file is invalid.
    pub fn open(url: &BackupUrl) -> Result<Self> {
        fn shared(store: impl ObjectStore) -> Arc<dyn ObjectStore> {
            Arc::new(store)
        }
        let store = match &url.service {
            Service::S3(bucket) => correct(s3_from_env(), "AWS_", AmazonS3Builder::with_config)?
                .with_bucket_name(bucket)
                .with_retry(retries())
                .build()
                .map(shared),
            Service::Gcs(bucket) => {
                correct(GoogleCloudStorageBuilder::from_env(), "GOOGLE_", GoogleCloudStorageBuilder::with_config)?
                    .with_bucket_name(bucket)
                    .with_retry(retries())
                    .build()
                    .map(shared)
            }
            Service::Azure(name) => {
                correct(MicrosoftAzureBuilder::from_env(), "AZURE_", MicrosoftAzureBuilder::with_config)?
                    .with_container_name(name)
                    .with_retry(retries())
                    .build()
                    .map(shared)
            }
            Service::File(_) => Ok(shared(LocalFileSystem::new().with_fsync(true))),
            #[cfg(feature = "testing")]
            Service::Simulated => return Err(BackupError::Config(format!("{url} has no store"))),
        };
        let store = store.map_err(|error| {
            let message = describe(&error);
            let fix = remedy(&message);
            BackupError::Config(format!("{url}: {message}{fix}"))
        })?;
        Ok(Self::new(url.clone(), store))
    }

    fn new(url: BackupUrl, store: Arc<dyn ObjectStore>) -> Self {
        Self {
            url: Arc::new(url),
            store,
            requests: Arc::default(),
            mount: Arc::default(),
            has_vanished: Arc::default(),
            parts_ahead: super::download::REQUESTS_MAX,
        }
    }

    /// Lets a download hold about this much that has not been read yet, and at least one part.
    pub(crate) fn with_read_ahead(self, bytes: usize) -> Self {
        Self { parts_ahead: (bytes / super::PART_BYTES).clamp(1, super::download::REQUESTS_MAX), ..self }
    }

    /// Keeps the mount point of a local archive in `record`, so that [`Self::check_mounted`] knows it after a restart.
    pub(crate) fn with_mount_record(self, record: PathBuf) -> Self {
        Self { mount: Arc::new(Mount::recorded_in(record)), ..self }
    }

    /// Whether the archive is local, and existed during an earlier run of this member.
    pub(crate) fn was_seen_before(&self) -> bool {
        self.mount.was_seen_before()
    }

    /// The root of a simulated store.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub fn simulated(store: Arc<dyn ObjectStore>) -> Self {
        Self::new(BackupUrl::simulated(), store)
    }

    #[cfg(feature = "testing")]
    pub(crate) fn is_simulated(&self) -> bool {
        self.url.service == Service::Simulated
    }

    /// The store, for one request.
    pub(super) fn request(&self) -> &dyn ObjectStore {
        self.count_requests(1);
        self.store.as_ref()
    }

    pub(super) fn count_requests(&self, count: usize) {
        self.requests.fetch_add(count as u64, Relaxed);
    }

    /// Counts the requests of this location and its clones. Retries are not included.
    pub(crate) fn requests(&self) -> Arc<AtomicU64> {
        self.requests.clone()
    }

    /// The URL.
    pub fn url(&self) -> &BackupUrl {
        &self.url
    }

    /// Starts writing the object that the URL names. It appears only when the upload is finished.
    pub fn upload(&self) -> Upload {
        Upload::new(self.clone(), String::new())
    }

    /// Copies the object that the URL names to `file`. Calls `progress` with the completed and total bytes.
    ///
    /// # Errors
    /// The object does not exist, or the store or the file fails.
    pub async fn download(&self, file: &mut impl Write, mut progress: impl FnMut(u64, u64)) -> Result<()> {
        let size = self.request().head(&self.url.path).await.map_err(|error| self.error("", &error))?.size;
        let mut downloads = Downloads::new(self, vec![(String::new(), 0..size)]);
        let mut done = 0;
        while let Some(chunk) = downloads.next().await? {
            let failed = |error| BackupError::Io { path: format!("the local copy of {}", self.url), error };
            file.write_all(&chunk.bytes).map_err(failed)?;
            done += chunk.bytes.len() as u64;
            progress(done, size);
        }
        Ok(())
    }

    pub(super) fn path(&self, name: &str) -> Path {
        name.split('/').filter(|part| !part.is_empty()).fold(self.url.path.clone(), Path::join)
    }

    pub(super) fn error(&self, name: &str, error: &object_store::Error) -> BackupError {
        let url = if name.is_empty() { self.url.to_string() } else { format!("{}/{name}", self.url) };
        BackupError::Store { url, message: describe(error) }
    }

    /// Creates a local archive's directory for its owner alone, because it will hold all keys and password hashes.
    pub(crate) async fn create_private_directory(&self) -> Result<()> {
        let Some(path) = self.url.local_path() else { return Ok(()) };
        self.check_mounted().await?;
        let owned = path.to_owned();
        let create = move || std::fs::DirBuilder::new().recursive(true).mode(0o700).create(owned);
        tokio::task::spawn_blocking(create).await.unwrap_or(Ok(())).map_err(|error| BackupError::io(path, error))
    }

    /// Fails if the archive is local, and its file system has been unmounted since an earlier call.
    pub(crate) async fn check_mounted(&self) -> Result<()> {
        let Some(path) = self.url.local_path() else { return Ok(()) };
        let mount = self.mount.clone();
        let owned = path.to_owned();
        let checked = tokio::task::spawn_blocking(move || mount.check(&owned)).await;
        checked.unwrap_or(Ok(())).map_err(|error| BackupError::io(path, error))
    }

    /// Writes an object. In an archive, its name determines its content, so a write-once bucket may refuse it if it
    /// has it already. That happens to markers, and to an upload that is repeated because its response was lost.
    pub(crate) async fn put(&self, name: &str, bytes: Bytes) -> Result<()> {
        self.check_mounted().await?;
        let path = self.path(name);
        let size = bytes.len() as u64;
        let Err(error) = self.request().put(&path, bytes.into()).await else { return Ok(()) };
        // An object that the URL itself names, such as a snapshot, can have any content.
        let may_exist = is_refusal(&error) && !name.is_empty();
        if may_exist && self.request().head(&path).await.is_ok_and(|object| object.size == size) {
            return Ok(());
        }
        Err(self.error(name, &error))
    }

    /// Whether a deleted object may leave a delete marker, which listings have to pass over.
    pub(crate) fn may_keep_versions(&self) -> bool {
        self.url.local_path().is_none()
    }

    /// Gives an object new content, and returns whether that succeeded. A write-once bucket refuses it.
    pub(crate) async fn overwrite(&self, name: &str, bytes: Bytes) -> bool {
        let outcome = self.request().put(&self.path(name), bytes.into()).await;
        outcome.inspect_err(|error| tracing::debug!(error = describe(error), "cannot overwrite an object")).is_ok()
    }

    pub(super) async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes> {
        self.read(name, range).await.map_err(|error| self.error(name, &error))
    }

    async fn read(&self, name: &str, range: Range<u64>) -> object_store::Result<Bytes> {
        let path = self.path(name);
        let outcome = match self.url.local_path() {
            Some(_) => self.request().get_range(&path, range).await,
            None => self.read_resuming(&path, range).await,
        };
        self.has_vanished.fetch_or(matches!(outcome, Err(object_store::Error::NotFound { .. })), Relaxed);
        outcome
    }

    /// The client limits the time and the retries of a whole request, which a slow link exceeds. This continues where
    /// such a request ended, and fails only if one brings no bytes at all.
    async fn read_resuming(&self, path: &Path, mut range: Range<u64>) -> object_store::Result<Bytes> {
        let mut content = Vec::new();
        while !range.is_empty() {
            let options = GetOptions { range: Some(range.clone().into()), ..GetOptions::default() };
            let response = self.request().get_opts(path, options).await?;
            // The object may be shorter than the range.
            range.end = response.range.end;
            let start = range.start;
            content.reserve_exact(range.end.saturating_sub(start) as usize);
            let mut body = response.into_stream();
            loop {
                match body.try_next().await {
                    Ok(Some(bytes)) => {
                        range.start += bytes.len() as u64;
                        content.extend_from_slice(&bytes);
                    }
                    Ok(None) => return Ok(content.into()),
                    Err(error) if range.start == start => return Err(error),
                    Err(_) => break,
                }
            }
        }
        Ok(content.into())
    }

    /// Whether a read has found no object since [`Self::forget_vanished`].
    pub(crate) fn has_vanished(&self) -> bool {
        self.has_vanished.load(Relaxed)
    }

    pub(crate) fn forget_vanished(&self) {
        self.has_vanished.store(false, Relaxed);
    }

    /// The first `bytes` of an object, or `None` if it does not exist.
    pub(crate) async fn get_start(&self, name: &str, bytes: u64) -> Result<Option<Bytes>> {
        if bytes == 0 {
            return Ok(Some(Bytes::new()));
        }
        match self.read(name, 0..bytes).await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            outcome => outcome.map(Some).map_err(|error| self.error(name, &error)),
        }
    }

    /// The names of the directories directly under the URL.
    pub(crate) async fn directories(&self) -> Result<Vec<String>> {
        let listing = self.request().list_with_delimiter(Some(&self.url.path)).await;
        let prefixes = listing.map_err(|error| self.error("", &error))?.common_prefixes;
        Ok(prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    /// The parsed name and the size of the objects in `directory`, in no particular order. Skips names that do not
    /// parse, and may skip those that sort before `after`.
    pub(crate) async fn list<T>(
        &self,
        directory: &str,
        after: Option<&str>,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Vec<(T, u64)>> {
        let prefix = self.path(directory);
        let mut objects = match after {
            Some(after) => self.request().list_with_offset(Some(&prefix), &prefix.clone().join(after)),
            None => self.request().list(Some(&prefix)),
        };
        let mut found = Vec::new();
        while let Some(object) = objects.try_next().await.map_err(|error| self.error(directory, &error))? {
            found.extend(object.location.filename().and_then(&parse).map(|name| (name, object.size)));
        }
        self.count_requests(found.len() / LISTING_PAGE);
        Ok(found)
    }

    /// Deletes objects that have expired. One that is already gone is not an error.
    pub(crate) async fn delete(&self, names: Vec<String>) -> Result<()> {
        self.try_delete(names).await.map_err(|error| {
            let mut message = describe(&error);
            if is_refusal(&error) {
                message.push_str("; if the bucket locks objects, set --backup-retention above its period, or to 0");
            }
            BackupError::Store { url: self.url.to_string(), message }
        })
    }

    /// Deletes objects that newer ones have replaced, and returns whether that succeeded. A write-once bucket keeps them
    /// for a while, which does no harm. If the store permits no deletes at all, [`Self::delete`] reports that.
    pub(crate) async fn discard(&self, names: Vec<String>) -> bool {
        let outcome = self.try_delete(names).await;
        outcome.inspect_err(|error| tracing::debug!(error = describe(error), "cannot delete replaced objects")).is_ok()
    }

    /// Stops at the first error.
    async fn try_delete(&self, names: Vec<String>) -> object_store::Result<()> {
        let location = self.clone();
        let paths = futures::stream::iter(names).map(move |name| {
            location.count_requests(1);
            Ok(location.path(&name))
        });
        let mut results = self.store.delete_stream(paths.boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Whether the store has answered with HTTP 403, 409 or 412, as it does for a locked object.
fn is_refusal(error: &object_store::Error) -> bool {
    use object_store::Error::{AlreadyExists, PermissionDenied, Precondition};
    matches!(error, PermissionDenied { .. } | AlreadyExists { .. } | Precondition { .. })
}

/// One line with the error and its root cause. Query strings are removed, because Azure's hold credentials.
fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let cause = std::iter::successors(error.source(), |cause| cause.source()).last().map(ToString::to_string);
    if let Some(cause) = cause.filter(|cause| !text.contains(cause)) {
        text = format!("{text}: {cause}");
    }
    if text.contains("URL scheme is not allowed") {
        text.push_str("; an http:// endpoint needs AWS_ALLOW_HTTP=true, or the same variable of its cloud");
    }
    let words = text.split_whitespace().map(|word| match word.split_once('?') {
        Some((url, _)) if url.contains("://") => url,
        _ => word,
    });
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_lose_their_query_strings() {
        let error = std::io::Error::other("PUT https://a.example/c/x?sig=secret&se=1 failed:\n<?xml?>");
        assert_eq!(describe(&error), "PUT https://a.example/c/x failed: <?xml?>");
    }
}
