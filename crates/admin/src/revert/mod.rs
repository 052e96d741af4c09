//! Takes keys back to an earlier point while the cluster keeps serving, as `quorate revert` does.
//!
//! A preview compares that point with the present. It reads the keyspace's history, or its continuous backup once the
//! history is compacted. Applying the plan makes ordinary writes, each guarded by the key's revision in the preview.
//! Keys with a lease belong to running programs, so a revert skips them unless it is told otherwise.
//!
//! ```no_run
//! # async fn example(db: quorate_client::store::Db) -> Result<(), quorate_admin::revert::Error> {
//! use quorate_admin::revert::{Point, Revert};
//!
//! let plan = Revert::prefixes(["config/"], Point::Revision(100)).preview(&db).await?;
//! println!("{} keys to create", plan.counts.created);
//! let outcome = plan.apply().await?;
//! println!("{} keys had changed meanwhile", outcome.counts.left_alone);
//! # Ok(())
//! # }
//! ```

mod apply;
mod error;
mod kubernetes;
mod leases;
mod outcome;
mod plan;
mod preflight;
mod preview;
mod source;
mod spool;
mod step;

pub use error::Error;
pub use outcome::{Counts, Outcome};
pub use plan::Plan;
pub use step::{Action, Change};

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;

use crate::report::{Reporter, Silent};

/// The state to go back to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Point {
    /// The keys as they were at this revision.
    Revision(i64),
    /// No write from after this time, and every write from before its second, by the leader's clock.
    Time(SystemTime),
    /// Just before the latest deletion of a [Kubernetes namespace](Revert::kubernetes_namespace) began. The end of that
    /// deletion must not be compacted.
    BeforeDeletion,
}

/// What to revert. Continue with [`Revert::preview`].
#[must_use]
pub struct Revert {
    /// Sorted, and none selects a key that another does.
    prefixes: Vec<Bytes>,
    /// Whether `prefixes` are whole keys.
    is_exact: bool,
    excluded: Vec<Bytes>,
    /// If set, there is one prefix.
    namespace: Option<String>,
    point: Point,
    only_missing: bool,
    includes_leased: bool,
    keeps_current_values: bool,
    cluster_id: Option<u64>,
    reporter: Arc<dyn Reporter>,
}

impl Revert {
    /// Reverts exactly these keys.
    pub fn keys(keys: impl IntoIterator<Item = impl AsRef<[u8]>>, point: Point) -> Self {
        let keys: BTreeSet<_> = keys.into_iter().map(|key| Bytes::copy_from_slice(key.as_ref())).collect();
        Self {
            prefixes: keys.into_iter().collect(),
            is_exact: true,
            excluded: Vec::new(),
            namespace: None,
            point,
            only_missing: false,
            includes_leased: false,
            keeps_current_values: false,
            cluster_id: None,
            reporter: Arc::new(Silent),
        }
    }

    /// Reverts all keys that begin with one of `prefixes`.
    pub fn prefixes(prefixes: impl IntoIterator<Item = impl AsRef<[u8]>>, point: Point) -> Self {
        let mut revert = Self { is_exact: false, ..Self::keys(prefixes, point) };
        revert.prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        revert
    }

    /// Brings back the missing objects of a Kubernetes namespace. `etcd_prefix` is kube-apiserver's `--etcd-prefix`,
    /// usually `/registry`.
    pub fn kubernetes_namespace(etcd_prefix: impl AsRef<[u8]>, name: &str, point: Point) -> Self {
        let parts = etcd_prefix.as_ref().split(|byte| *byte == b'/').filter(|part| !part.is_empty());
        let prefix = parts.fold(b"/".to_vec(), |prefix, part| [&prefix, part, b"/"].concat());
        Self { namespace: Some(name.to_owned()), ..Self::prefixes([prefix], point).only_missing() }
    }

    /// Only creates the keys that have been deleted. Changed and new keys stay as they are.
    pub fn only_missing(self) -> Self {
        Self { only_missing: true, ..self }
    }

    /// Leaves out the keys that begin with `prefix`. Each call adds a prefix.
    pub fn exclude(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.excluded.push(Bytes::copy_from_slice(prefix.as_ref()));
        self
    }

    /// Also reverts the keys that had a lease at the point or have one now, unless the old lease has ended. This can give
    /// a lock two holders, or depose a leader, so stop the programs that hold the leases first.
    pub fn include_leased(self) -> Self {
        Self { includes_leased: true, ..self }
    }

    /// Keeps the values that the revert would overwrite, for [`Change::current_value`]. They need temporary space too.
    pub fn keep_current_values(self) -> Self {
        Self { keeps_current_values: true, ..self }
    }

    /// Fails with [`Error::OtherCluster`] unless the keyspace has this [ID](Plan::cluster_id). A revision means something
    /// else in every other keyspace.
    pub fn cluster_id(self, id: u64) -> Self {
        Self { cluster_id: Some(id), ..self }
    }

    /// Receives the progress.
    pub fn reporter(self, reporter: Arc<dyn Reporter>) -> Self {
        Self { reporter, ..self }
    }
}
