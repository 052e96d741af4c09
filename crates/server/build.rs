//! Generates tonic's server stubs for the unary methods. The messages come from `quorate-proto`.
//!
//! That crate's public stubs use tonic's default codec and include the streaming methods, and neither suits the
//! server: see `grpc::codec` and `grpc::stream`.

use std::error::Error;

const FILES: &[&str] = &[
    "etcd/api/etcdserverpb/kv.proto",
    "etcd/api/etcdserverpb/lease.proto",
    "etcd/api/etcdserverpb/cluster.proto",
    "etcd/api/etcdserverpb/maintenance.proto",
    "etcd/api/etcdserverpb/auth.proto",
    "etcd/api/v3lockpb/v3lock.proto",
    "etcd/api/v3electionpb/v3election.proto",
    "grpc/health/v1/health.proto",
    "quorate/v1/extension.proto",
    "quorate/v1/diagnostics.proto",
    "quorate/v1/browse.proto",
    "quorate/v1/overview.proto",
    "quorate/v1/activity.proto",
    "quorate/v1/keyspaces.proto",
    "quorate/v1/recovery.proto",
];

/// Protobuf packages and their modules in `quorate-proto`.
const PACKAGES: &[(&str, &str)] = &[
    ("authpb", "authpb"),
    ("etcdserverpb", "etcdserverpb"),
    ("grpc.health.v1", "health"),
    ("mvccpb", "mvccpb"),
    ("quorate.v1", "quorate_v1"),
    ("v3electionpb", "v3electionpb"),
    ("v3lockpb", "v3lockpb"),
];

fn main() -> Result<(), Box<dyn Error>> {
    // A symlink to the top-level directory. `cargo package` follows it and includes the files.
    println!("cargo::rerun-if-changed=proto");
    let mut descriptors = protox::compile(FILES, ["proto"])?;
    for file in &mut descriptors.file {
        // Comments are matched to methods by position, which the filter changes.
        file.source_code_info = None;
        for service in &mut file.service {
            service.method.retain(|method| !method.server_streaming());
        }
    }
    let mut builder = tonic_prost_build::configure();
    for (package, module) in PACKAGES {
        builder = builder.extern_path(format!(".{package}"), format!("::quorate_proto::{module}"));
    }
    builder.build_client(false).codec_path("crate::grpc::codec::Codec").compile_fds(descriptors)?;
    Ok(())
}
