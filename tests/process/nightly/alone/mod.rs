//! Tests that saturate the CPU, so nextest runs nothing beside them.

mod hostile;
mod kube_revert;
mod large_request;
mod overload;
