//! `quorate-bench`: benchmarks that run the same load against two systems and compare them.
//!
//! Each system is a cluster on loopback that serves the etcd API. This program starts them, drives them over gRPC,
//! and reads their CPU time and memory from `/proc`. Only the commands `calls`, `embedded`, `engine` and `index` link the code
//! that they measure.
//!
//! Absolute numbers on one machine can vary by a factor of two from hour to hour. The two systems therefore alternate
//! within a run ([`rounds`]), and the result is the ratio between them ([`report`]). A slow result is never an error.
//!
//! [`scenarios`] measures how costs grow with the data, and whether bulk operations stall other clients.
//! [`sweep`] times every operation once, to find those that are slower than on etcd.

mod api_server;
mod chart;
mod cluster;
mod commands;
mod connection;
mod control_plane;
mod costs;
mod cpu_clock;
mod cpu_limit;
mod data;
mod endpoints;
mod figure;
mod fleet;
mod floods;
mod hour;
mod kubernetes;
mod load;
mod overload;
mod pods;
mod report;
mod rounds;
mod scenarios;
mod space;
mod spread;
mod streams;
mod sweep;
mod timed_command;
mod tls;
mod workload;

use clap::Parser;

fn main() -> anyhow::Result<()> {
    commands::CommandLine::parse().run()
}
