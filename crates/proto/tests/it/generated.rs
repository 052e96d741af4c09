//! Checks that `generated/` matches `proto/`. After changing a `.proto` file, rewrite it with
//! `UPDATE_EXPECT=1 cargo test -p quorate-proto generated`.
//!
//! The code is committed because a protobuf compiler would be a third of the crates that the client's users build.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

use prost::Message;
use prost_types::FileDescriptorSet;

const FILES: &[&str] = &[
    "etcd/api/mvccpb/kv.proto",
    "etcd/api/authpb/auth.proto",
    "etcd/api/etcdserverpb/header.proto",
    "etcd/api/etcdserverpb/kv.proto",
    "etcd/api/etcdserverpb/watch.proto",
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
    "quorate/v1/recent.proto",
    "quorate/v1/keyspaces.proto",
    "quorate/v1/recovery.proto",
    "quorate/v1/session.proto",
    "quorate/v1/peer.proto",
    "quorate/v1/autopilot.proto",
    "quorate/v1/forward.proto",
    "quorate/v1/timeline.proto",
    "quorate/v1/fleet.proto",
    "quorate/v1/recovery_peer.proto",
];

/// Each file in `generated/`, and the output of [`generate`] that it is.
const OUTPUTS: &[(&str, &str)] = &[
    ("etcdserverpb.rs", "etcd/etcdserverpb.rs"),
    ("mvccpb.rs", "etcd/mvccpb.rs"),
    ("authpb.rs", "etcd/authpb.rs"),
    ("v3lockpb.rs", "etcd/v3lockpb.rs"),
    ("v3electionpb.rs", "etcd/v3electionpb.rs"),
    ("health.rs", "etcd/grpc.health.v1.rs"),
    ("quorate_v1.rs", "current/quorate.v1.rs"),
    ("peer.rs", "current/quorate.peer.v1.rs"),
    ("autopilot_v1.rs", "current/quorate.autopilot.v1.rs"),
    ("fleet_v1.rs", "fleet/quorate.fleet.v1.rs"),
    ("descriptors.bin", "descriptors.bin"),
];

/// Fields whose wire name would become an odd Rust name (`peer_ur_ls`).
const RUST_NAMES: &[(&str, &str)] = &[("peerURLs", "peer_urls"), ("clientURLs", "client_urls")];

/// Files whose messages can gain fields without breaking Rust callers. Put new public messages in such a file.
const NON_EXHAUSTIVE: &[&str] = &[
    "quorate/v1/diagnostics.proto",
    "quorate/v1/browse.proto",
    "quorate/v1/overview.proto",
    "quorate/v1/activity.proto",
    "quorate/v1/recent.proto",
    "quorate/v1/keyspaces.proto",
    "quorate/v1/recovery.proto",
    "quorate/v1/session.proto",
];

#[test]
fn the_generated_code_is_current() -> Result<(), Box<dyn Error>> {
    let out = tempfile::tempdir()?;
    generate(out.path())?;
    for (name, output) in OUTPUTS {
        let path = Path::new("generated").join(name);
        let expected = fs::read(out.path().join(output))?;
        if fs::read(&path).ok().as_ref() != Some(&expected) {
            assert!(env::var_os("UPDATE_EXPECT").is_some(), "{name} is out of date; run this with UPDATE_EXPECT=1");
            fs::write(path, expected)?;
        }
    }
    Ok(())
}

fn generate(out: &Path) -> Result<(), Box<dyn Error>> {
    // A symlink to the top-level directory. `cargo package` follows it and includes the files.
    let root = Path::new("proto");
    let mut compiler = protox::Compiler::new([root])?;
    compiler.include_source_info(true).include_imports(true).open_files(FILES)?;
    let descriptors = compiler.file_descriptor_set();
    write_descriptor_set(out, descriptors.clone())?;
    let descriptors = with_rust_names(descriptors);

    generator(out, "etcd")?.compile_fds(descriptors.clone())?;

    // The generator assumes a module per package level, so Quorate's packages need explicit paths to etcd's types.
    let files = descriptors.file.iter().filter(|file| NON_EXHAUSTIVE.contains(&file.name()));
    let messages = files.flat_map(|file| file.message_type.iter().map(|m| format!(".{}.{}", file.package(), m.name())));
    messages
        .fold(generator(out, "current")?, |builder, path| builder.message_attribute(path, "#[non_exhaustive]"))
        .extern_path(".etcdserverpb", "crate::etcdserverpb")
        .extern_path(".mvccpb", "crate::mvccpb")
        .compile_fds(descriptors.clone())?;
    generator(out, "fleet")?
        .extern_path(".quorate.v1", "crate::quorate_v1")
        .extern_path(".etcdserverpb", "crate::etcdserverpb")
        .extern_path(".mvccpb", "crate::mvccpb")
        .boxed(".quorate.fleet.v1.Request.kind.call")
        .boxed(".quorate.fleet.v1.Request.kind.replace")
        .boxed(".quorate.fleet.v1.Response.call")
        .boxed(".quorate.fleet.v1.RecoveryRequest.step.fork")
        .boxed(".quorate.fleet.v1.RecoveryRequest.step.offer_trash")
        .compile_fds(descriptors)?;
    Ok(())
}

/// A generator that writes to its own directory.
fn generator(out: &Path, directory: &str) -> Result<tonic_prost_build::Builder, Box<dyn Error>> {
    let directory = out.join(directory);
    fs::create_dir_all(&directory)?;
    Ok(tonic_prost_build::configure().out_dir(directory).build_transport(false).bytes(".").emit_rerun_if_changed(false))
}

/// Writes the descriptor set for reflection, with the original field names and without comments.
fn write_descriptor_set(out: &Path, mut descriptors: FileDescriptorSet) -> Result<(), Box<dyn Error>> {
    for file in &mut descriptors.file {
        file.source_code_info = None;
    }
    let path = out.join("descriptors.bin");
    fs::write(path, descriptors.encode_to_vec())?;
    Ok(())
}

/// Renames fields for the code generator. The wire format uses only field numbers, so it is unaffected.
fn with_rust_names(mut descriptors: FileDescriptorSet) -> FileDescriptorSet {
    let fields = descriptors.file.iter_mut().flat_map(|f| &mut f.message_type).flat_map(|m| &mut m.field);
    for field in fields {
        if let Some((_, rust)) = RUST_NAMES.iter().find(|(wire, _)| field.name() == *wire) {
            field.name = Some((*rust).to_owned());
        }
    }
    descriptors
}
