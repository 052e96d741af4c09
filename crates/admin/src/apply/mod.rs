//! Brings keyspaces, users, roles and permissions to a declared state. `docs/guides/APPLY.md` describes the format.
//!
//! [`plan`] compares the cluster with a [`Desired`] state and changes nothing. [`Plan::execute`] makes the changes and
//! compares again until no difference is left. Neither keeps state of its own, so a run may be interrupted at any
//! point, and several runs with the same input may overlap.
//!
//! ```no_run
//! use quorate_admin::apply::{Cluster, Desired, Prune, plan};
//! use quorate_client::{ConnectOptions, TlsOptions};
//!
//! # async fn example() -> Result<(), quorate_admin::apply::Error> {
//! let desired = Desired::from_json(serde_json::json!({
//!     "auth": true,
//!     "users": [{"name": "root"}],
//!     "keyspaces": [{
//!         "name": "team-a",
//!         "quota": "2GiB",
//!         "users": [{"name": "root", "password": "secret"}, {"name": "app", "roles": ["app"]}],
//!         "roles": [{"name": "app", "permissions": [{"access": "readwrite", "prefix": "app/"}]}],
//!     }],
//! }))?;
//! let cluster = Cluster::new(["https://10.0.0.1:2379"], ConnectOptions::new())
//!     .tls(TlsOptions::new().ca_file("ca.crt"))
//!     .certificate("root.crt", "root.key");
//! plan(&cluster, &desired, Prune::nothing()).await?.execute(|change| println!("{change}")).await?;
//! # Ok(())
//! # }
//! ```

mod auth_plan;
mod change;
mod cluster;
mod desired;
mod error;
mod execute;
mod keyspace_plan;
mod lock_order;
mod observe;
mod planner;
mod prune;
mod step;
mod text;

pub use change::{Action, Change, Kind};
pub use cluster::Cluster;
pub use desired::Desired;
pub use error::Error;
pub use planner::{Plan, plan};
pub use prune::Prune;

/// The keyspace that every cluster has.
const DEFAULT_KEYSPACE: &str = "default";

/// The name of both the user that authentication requires and the role that allows everything.
const ROOT: &str = "root";

/// Starts the name of the temporary user that can undo `auth enable`. See `execute::enable_for_certificate`.
const RESCUE_USER_PREFIX: &str = "quorate-apply-rescue-";
