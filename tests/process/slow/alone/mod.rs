//! Tests that saturate the CPU, so nextest runs nothing beside them.

pub mod kube_apiserver;
