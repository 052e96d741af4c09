//! Tests that saturate the CPU, so nextest runs nothing beside them.

mod kube_revert;
mod large_request;
mod oversized;
