//! Wrappers for Unix and systemd facilities. Those of Linux alone are in `quorate-os`.

pub mod fd_limit;
pub mod filesystem;
pub mod runtime;
pub mod socket_activation;
pub mod systemd;
