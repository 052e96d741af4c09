//! What every stage knows about a request: who sent it, what it asks for, what it may cost, and how it fails.

pub mod class;
pub mod connection;
pub mod headers;
pub mod limits;
pub mod method;
pub mod readiness;
pub mod status;
pub mod tracked;
