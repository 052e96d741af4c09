//! Decides who serves a call: this replica, another one, or none. `docs/contributing/adr/2027-01-05-who-serves.md` gives
//! the design.
//!
//! [`who_serves`] is the only rule. The server and the embedded API ask it when a call arrives, and again while the call
//! waits at a replica that is in trouble.

pub(crate) mod attempt;
mod decision;
mod outage;

pub use attempt::Attempt;
pub use decision::{Client, Contact, Demand, Need, Others, Refusal, ReplicaState, Route, who_serves};
pub(crate) use outage::{Outage, SAMPLES_PER_ELECTION};
