//! The harness for end-to-end tests: real server processes, fault injection and consistency checks.
//!
//! - [`cluster`] starts, kills, pauses and restarts members. [`secure`] does the same for TLS clusters.
//! - [`network`], [`disk`], [`syncs`], [`clock`] and [`memory`] provide partitions, power cuts, fsync faults, clock
//!   changes and memory limits.
//! - [`client`] calls etcd's API on one member, and [`http`] sends plain HTTP requests.
//! - [`pki`] holds the certificates of clusters and clients that use TLS.
//! - [`engines`] selects storage engines. `engine_tests!` runs a test on several selections.
//! - [`load`] runs concurrent clients and records a [`history`], which `quorate-checker` checks for linearizability.
//! - [`replicas`] compares the members' data by hash.
//! - [`burst`] sends thousands of messages at once, framed as grpc-go does.
//! - [`chaos`] implements `cargo xtask chaos`, which combines all of these under a seeded fault schedule.
//! - [`incidents`] implements `cargo xtask incidents`, which compares what applications suffer on etcd and Quorate.
//! - [`manual`] extracts the recipes from the manual.
//! - [`quorate`] runs the CLI of the binary under test, unless that is etcd.
//! - [`tools`] finds third-party programs, and [`programs`] runs client scripts. [`go`] builds programs with etcd's
//!   Go client, and [`kubernetes`] runs kube-apiserver.
//!
//! Waits, processes, ports and the server binary come from [`quorate_testkit`].
//!
//! The harness uses only etcd's flags and wire API, so the same tests run against etcd: `QUORATE_BIN=/usr/bin/etcd
//! cargo nextest run -p quorate-tests`. If etcd fails a test, the test is wrong.

pub mod burst;
pub mod chaos;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod disk;
pub mod dns;
pub mod engines;
pub mod go;
pub mod history;
pub mod http;
pub mod incidents;
pub mod kubernetes;
pub mod load;
pub mod manual;
pub mod memory;
pub mod network;
pub mod oversized;
pub mod pki;
pub mod programs;
pub mod quorate;
pub mod replicas;
pub mod secure;
pub mod streams;
pub mod syncs;
pub mod tools;
