//! A simulated object store for the continuous backup, with latency and outages.

use crate::plan::StoreOutage;
use crate::random::Random;
use crate::versions::Versions;
use async_trait::async_trait;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use parking_lot::Mutex;
use quorate_backup::Location;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The longest time that a request, or its response, is in flight.
const LATENCY_MAX_MS: u64 = 60;

/// How long a client waits for a store that does not respond.
const TIMEOUT: Duration = Duration::from_secs(4);

pub struct Bucket {
    objects: InMemory,
    state: Mutex<State>,
}

struct State {
    random: Random,
    /// By machine.
    outages: BTreeMap<usize, StoreOutage>,
    /// The uploads that are still on their way, although their clients have given up.
    delayed: Vec<(Path, PutPayload)>,
    /// Whether objects can be neither replaced nor deleted.
    is_write_once: bool,
    versions: Option<Versions>,
    requests: usize,
}

impl Bucket {
    pub fn new(random: Random) -> Arc<Bucket> {
        let state = State {
            random,
            outages: BTreeMap::new(),
            delayed: Vec::new(),
            is_write_once: false,
            versions: None,
            requests: 0,
        };
        Arc::new(Bucket { objects: InMemory::new(), state: Mutex::new(state) })
    }

    /// The bucket as one machine reaches it.
    pub fn connect(self: &Arc<Self>, machine: usize) -> Location {
        Location::simulated(Arc::new(Connection { bucket: self.clone(), machine }))
    }

    /// A copy of the objects that exist now, without latency or outages.
    pub fn copy(&self) -> Location {
        Location::simulated(Arc::new(self.objects.fork()))
    }

    #[cfg(test)]
    pub fn set_write_once(&self, is_write_once: bool) {
        self.state.lock().is_write_once = is_write_once;
    }

    #[cfg(test)]
    pub fn set_versions(&self, versions: Versions) {
        self.state.lock().versions = Some(versions);
    }

    #[cfg(test)]
    pub fn with_versions<T>(&self, access: impl FnOnce(&mut Versions) -> T) -> T {
        access(self.state.lock().versions.as_mut().unwrap())
    }

    /// As [`Self::copy`], without the objects whose lock has ended.
    #[cfg(test)]
    pub fn copy_locked(&self) -> Location {
        let copy = self.objects.fork();
        let objects: Vec<ObjectMeta> = immediately(copy.list(None).try_collect());
        for object in objects.iter().filter(|object| !self.with_versions(|all| all.is_locked(&object.location))) {
            immediately(copy.delete(&object.location));
        }
        Location::simulated(Arc::new(copy))
    }

    #[cfg(test)]
    pub fn requests(&self) -> usize {
        self.state.lock().requests
    }

    /// The number of objects whose path contains `text`.
    #[cfg(test)]
    pub fn count(&self, text: &str) -> usize {
        let objects: Vec<ObjectMeta> = immediately(self.objects.list(None).try_collect());
        objects.iter().filter(|object| object.location.as_ref().contains(text)).count()
    }

    async fn check_unlocked(&self, path: &Path) -> Result<()> {
        let is_write_once = self.state.lock().is_write_once;
        if is_write_once && self.objects.head(path).await.is_ok() {
            let source = "the object is locked".into();
            return Err(object_store::Error::PermissionDenied { path: path.to_string(), source });
        }
        Ok(())
    }

    pub fn begin_outage(&self, machine: usize, outage: StoreOutage) {
        self.state.lock().outages.insert(machine, outage);
    }

    /// Ends every outage. The delayed uploads arrive.
    pub fn end_outages(&self) {
        let mut state = self.state.lock();
        state.outages.clear();
        for (path, payload) in state.delayed.drain(..) {
            immediately(self.objects.put(&path, payload));
        }
    }

    /// The first object that contains `text`.
    pub fn find_text(&self, text: &str) -> Option<Path> {
        let objects: Vec<ObjectMeta> = immediately(self.objects.list(None).try_collect());
        objects.into_iter().map(|object| object.location).find(|path| {
            let content = immediately(immediately(self.objects.get(path)).bytes());
            content.windows(text.len()).any(|window| window == text.as_bytes())
        })
    }
}

/// The result of a request to the store in memory, which neither waits nor fails.
fn immediately<T>(request: impl Future<Output = Result<T>>) -> T {
    match request.now_or_never() {
        Some(Ok(response)) => response,
        Some(Err(error)) => panic!("the store in memory has failed: {error}"),
        None => panic!("the store in memory has blocked"),
    }
}

#[derive(Clone)]
struct Connection {
    bucket: Arc<Bucket>,
    machine: usize,
}

fn failure(reason: &str) -> object_store::Error {
    object_store::Error::Generic { store: "simulated", source: reason.into() }
}

impl Connection {
    fn outage(&self) -> Option<StoreOutage> {
        self.bucket.state.lock().outages.get(&self.machine).copied()
    }

    async fn travel(&self) {
        let latency = self.bucket.state.lock().random.millis(1, LATENCY_MAX_MS);
        tokio::time::sleep(latency).await;
    }

    fn list_after(&self, prefix: Option<&Path>, offset: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let connection = self.clone();
        let prefix = prefix.cloned();
        let offset = offset.cloned();
        let listing = async move {
            let Bucket { objects, state } = &*connection.bucket;
            let list = async {
                let delay = state.lock().versions.as_mut().map(|all| all.list(prefix.as_ref(), offset.as_ref()));
                if let Some(delay) = delay {
                    tokio::time::sleep(delay).await;
                }
                Ok(objects.list_with_offset(prefix.as_ref(), &offset.clone().unwrap_or_default()))
            };
            connection.send(list).await
        };
        futures::stream::once(listing).try_flatten().boxed()
    }

    /// Carries a request to the store, and its response back.
    async fn send<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        self.bucket.state.lock().requests += 1;
        self.travel().await;
        let outage = self.outage();
        if outage == Some(StoreOutage::Refused) {
            return Err(failure("connection refused"));
        }
        let response = request.await;
        self.travel().await;
        if outage == Some(StoreOutage::ResponsesLost) && self.bucket.state.lock().random.chance(500) {
            return Err(failure("connection reset"));
        }
        response
    }
}

#[async_trait]
impl ObjectStore for Connection {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        if self.outage() == Some(StoreOutage::UploadsDelayed) {
            self.bucket.state.lock().delayed.push((path.clone(), payload));
            tokio::time::sleep(TIMEOUT).await;
            return Err(failure("timed out"));
        }
        let put = async {
            if self.outage() == Some(StoreOutage::UploadsRefused) {
                return Err(failure("no space left"));
            }
            self.bucket.check_unlocked(path).await?;
            if let Some(versions) = &mut self.bucket.state.lock().versions {
                versions.put(path);
            }
            self.bucket.objects.put_opts(path, payload, options).await
        };
        self.send(put).await
    }

    async fn put_multipart_opts(&self, path: &Path, options: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.send(self.bucket.objects.put_multipart_opts(path, options)).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.send(self.bucket.objects.get_opts(path, options)).await
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let connection = self.clone();
        let delete = move |path: Path| {
            let connection = connection.clone();
            async move {
                let delete = async {
                    connection.bucket.check_unlocked(&path).await?;
                    if let Some(versions) = &mut connection.bucket.state.lock().versions {
                        versions.delete(&path);
                    }
                    connection.bucket.objects.delete(&path).await
                };
                connection.send(delete).await.map(|()| path)
            }
        };
        paths.and_then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_after(prefix, None)
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.list_after(prefix, Some(offset))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.send(self.bucket.objects.list_with_delimiter(prefix)).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.send(self.bucket.objects.copy_opts(from, to, options)).await
    }
}

impl fmt::Display for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the bucket from m{}", self.machine)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
