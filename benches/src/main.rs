//! Benchmarks that run the same load against two systems and compare them.
//!
//! Each system is a cluster on loopback that serves the etcd API. This crate starts them, drives them over gRPC,
//! and reads their CPU time and memory from `/proc`. It does not link the code that it measures.
//!
//! Absolute numbers on one machine can vary by a factor of two from hour to hour. The two systems therefore alternate
//! within a run ([`rounds`]), and the result is the ratio between them ([`report`]). A slow result is never an error.
//!
//! [`scenarios`] measures how costs grow with the data, and whether bulk operations stall other clients.

pub mod api_server;
pub mod chart;
pub mod cluster;
pub mod command;
pub mod connection;
pub mod control_plane;
pub mod costs;
pub mod cpu_limit;
pub mod data;
pub mod figure;
pub mod fleet;
pub mod floods;
pub mod kubernetes;
pub mod load;
pub mod overload;
pub mod pods;
pub mod report;
pub mod rounds;
pub mod scenarios;
pub mod space;
pub mod spread;
pub mod streams;
pub mod tls;
pub mod workload;
