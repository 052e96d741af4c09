//! etcd-compatible TLS: certificate reloading, client certificate authentication, revocation lists, allow lists,
//! version and cipher suite policy, and actionable error messages.
//!
//! The crate works on certificates and byte streams, independently of flags, HTTP and cluster membership. It uses
//! rustls with aws-lc-rs.

mod address;
mod algorithms;
mod certificate;
mod client;
mod client_ca;
mod error;
mod expiry;
mod files;
mod handshake;
mod handshake_limit;
mod log_limit;
mod member_check;
pub mod pem;
pub mod pki;
mod platform;
mod policy;
mod reload;
mod revocable;
mod self_check;
mod self_signed;
mod server;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod verify;

pub use certificate::Certificate;
pub use client::{Client, ClientOptions, ClientStream, Trust};
pub use client_ca::{ClientCa, TenantChain};
pub use error::Error;
pub use expiry::Expiry;
pub use files::KeyPair;
pub use handshake::{Counts, HandshakeError, REFUSED, Reason};
pub use policy::Policy;
#[doc(hidden)]
pub use revocable::Revocable;
pub use self_check::peer_rejections;
pub use self_signed::self_signed;
pub use server::{Accepted, ClientCertificates, Server, ServerOptions};
pub use tokio_rustls::server::TlsStream as ServerStream;
pub use verify::Allowed;
