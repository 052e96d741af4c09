//! Reads the objects that exist now, and what the history still has of earlier ones.

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use quorate_client::store::AnyStore;
use quorate_client::{Db, Error, KeyValue};

/// Values with their `NAMESPACE/NAME`, or their `NAME` if they are cluster-scoped.
pub type Listing = BoxStream<'static, Result<(String, Bytes), Error>>;

/// The revision of each write, newest first, with its pair unless it is a deletion.
pub type Versions = BoxStream<'static, Result<(i64, Option<KeyValue>), Error>>;

pub trait Present: Sync {
    fn get(&self, path: &str) -> impl Future<Output = Result<Option<KeyValue>, Error>> + Send;

    /// The objects of one resource, in all namespaces.
    fn list(&self, resource: &str) -> impl Future<Output = Result<Listing, Error>> + Send;

    fn history(&self, path: &str) -> impl Future<Output = Result<Versions, Error>> + Send;
}

/// The keys of one API server.
pub struct Registry {
    db: Db,
    prefix: String,
}

impl Registry {
    pub fn new(store: &AnyStore, prefix: &[u8]) -> Self {
        Self { db: store.clone().into(), prefix: String::from_utf8_lossy(prefix).into_owned() }
    }
}

impl Present for Registry {
    async fn history(&self, path: &str) -> Result<Versions, Error> {
        let versions = self.db.history(format!("{}{path}", self.prefix)).await?;
        Ok(versions.map_ok(|version| (version.revision, version.kv)).boxed())
    }

    async fn get(&self, path: &str) -> Result<Option<KeyValue>, Error> {
        self.db.get(format!("{}{path}", self.prefix)).await
    }

    async fn list(&self, resource: &str) -> Result<Listing, Error> {
        let prefix = format!("{}{resource}/", self.prefix);
        let start = prefix.len();
        let keys = self.db.scan(prefix).await?;
        Ok(keys.map_ok(move |kv| (String::from_utf8_lossy(&kv.key[start..]).into_owned(), kv.value)).boxed())
    }
}
