//! Helpers shared by the tests and benchmarks of all crates: waits, programs, ports, processes and clusters.

mod cluster;
mod layers;
mod member;
mod ports;
mod process;
mod programs;
pub mod relay;
mod server;
mod source_paths;
pub mod wait;

pub use cluster::{ProcessCluster, STABLE_LEADER};
pub use layers::{assert_layers, assert_no_import_cycles};
pub use member::{Member, Url};
pub use ports::{free_address, free_network, free_port, free_port_range};
pub use process::{Process, Signal, log_tail, read_log};
pub use programs::{bundled, in_path, program, recent_etcd, scratch_dir, target_dir};
pub use server::Server;

/// Reports that the current test cannot run here. The caller then returns, and `cargo xtask test` lists the skip.
///
/// # Panics
/// With `CI=true`, because CI must run every test.
pub fn skip(needs: &str) {
    println!("skipped: needs {needs}");
    assert!(std::env::var("CI").as_deref() != Ok("true"), "CI must not skip this test: it needs {needs}");
}
