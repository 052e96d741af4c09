//! The conventions of other software that Quorate's server and command line both follow: Go's flag values, etcd's SRV
//! records and the values that Kubernetes stores.
//!
//! This crate lets the client commands build without the server. It has no stable API.

#[doc(hidden)]
pub mod kubernetes;
#[doc(hidden)]
pub mod literal;
#[doc(hidden)]
pub mod printable;
#[doc(hidden)]
pub mod srv;
