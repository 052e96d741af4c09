//! Checks the generated code against the definitions in `proto/` and against etcd's wire format.

mod contract;
mod generated;
