//! What the server and the embedded API need to route a call. `docs/contributing/adr/2027-01-05-who-serves.md` gives the
//! design.
//!
//! They ask [one rule](crate::LocalKeyspace::route) when a call arrives, and again while the call waits at a replica that
//! is in trouble.

pub(crate) mod attempt;
mod question;

pub use crate::condition::serving::{Client, Demand, Need, Others, Refusal, Route};
pub use attempt::Attempt;
pub(crate) use question::SharedQuestion;
