//! Cluster health in two steps: [`Client::observe_health`](crate::Client::observe_health) collects facts, and
//! [`evaluate()`], a pure function, compares them with thresholds.
//!
//! ```no_run
//! use quorate_client::health::{Scope, Thresholds, evaluate};
//!
//! # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
//! let observation = client.observe_health(Scope::Cluster).await?;
//! for finding in evaluate(&observation, &Thresholds::default()).findings {
//!     println!("{}: {}. {}", finding.severity, finding.message, finding.remedy);
//! }
//! # Ok(())
//! # }
//! ```

mod alarms;
mod assessment;
mod backup;
mod cause;
mod checks;
mod evaluate;
mod keyspaces;
mod limits;
mod members;
mod observation;
mod observe;
mod recovery;
#[cfg(test)]
mod tests;

pub use assessment::{Assessment, Finding, Levels, Measurements, Severity, Thresholds};
pub use cause::Cause;
pub use checks::Check;
pub use evaluate::evaluate;
pub use observation::{Liveness, MemberObservation, Observation, Report};
pub use observe::{NOT_READY, Scope};
