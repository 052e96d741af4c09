//! Tests of in-process nodes.

mod cluster;
mod embedding;
mod log_edit;
mod old_members;
mod validation;
