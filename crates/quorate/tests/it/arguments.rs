//! Arguments in the forms that users have: compressed snapshots, member names and durations.

use std::io::{Cursor, Write as _};
use std::process::Command;

use flate2::write::GzEncoder;
use quorate_testkit::{Member, Process};
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use crate::programs::{Etcd, QUORATE, is_healthy, quorate_server};

/// Runs a command in the server's directory. Returns its output, or its errors if it fails.
fn run(server: &Etcd, line: &str) -> Result<String, String> {
    let mut command = Command::new(QUORATE);
    command.env_clear().current_dir(server.dir()).args(["--command-timeout=60s", "--endpoints", &server.endpoint()]);
    let output = command.args(line.split(' ')).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn zip(bytes: &[u8], names: &[&str]) -> Vec<u8> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for name in names {
        archive.start_file(*name, SimpleFileOptions::default()).unwrap();
        archive.write_all(bytes).unwrap();
    }
    archive.finish().unwrap().into_inner()
}

#[test]
fn compressed_snapshots_are_read_like_plain_ones() {
    let server = Etcd::start(&quorate_server());
    run(&server, "put a 1").unwrap();
    run(&server, "snapshot save plain").unwrap();
    let plain = std::fs::read(server.dir().join("plain")).unwrap();
    let write = |name: &str, bytes: &[u8]| std::fs::write(server.dir().join(name), bytes).unwrap();
    let status = |name: &str| run(&server, &format!("snapshot status {name}"));
    let zstd = zstd::encode_all(&plain[..], 1).unwrap();
    for (format, bytes) in [("gzip", gzip(&plain)), ("zstd", zstd), ("zip", zip(&plain, &["s", "__MACOSX/._s"]))] {
        write(format, &bytes);
        assert_eq!(status(format).unwrap(), status("plain").unwrap());
        write("cut", &bytes[..bytes.len() / 2]);
        let error = status("cut").unwrap_err();
        assert!(error.contains(&format!("cut cannot be decompressed as {format}")), "{error}");
    }
    run(&server, "snapshot save saved --compress").unwrap();
    assert!(server.dir().join("saved").metadata().unwrap().len() < plain.len() as u64 / 4);
    assert_eq!(run(&server, "hashkv saved").unwrap(), run(&server, "hashkv plain").unwrap());
    assert_eq!(run(&server, "hashkv gzip").unwrap(), run(&server, "hashkv plain").unwrap());
    run(&server, "snapshot restore zip --data-dir restored").unwrap();
    run(&server, "keyspace restore copy zstd --replicas 1").unwrap();
    assert_eq!(run(&server, "--keyspace copy get a").unwrap(), "a\n1\n");

    for (bytes, expected) in [
        (zip(&plain, &["one", "two"]), "other is a zip archive with 2 files"),
        (gzip(&[&[0; 257][..], b"ustar"].concat()), "other is a tar archive"),
        (gzip(b"text"), "other"),
    ] {
        write("other", &bytes);
        let error = status("other").unwrap_err();
        assert!(error.contains(expected) && !error.contains("/dev/fd"), "{error}");
    }
}

#[test]
fn a_ttl_may_be_a_duration() {
    let server = Etcd::start(&quorate_server());
    assert!(run(&server, "lease grant 1d").unwrap().contains("TTL(86400s)"));
    run(&server, "lock --ttl 2m l /bin/true").unwrap();
}

#[test]
fn a_name_that_is_valid_hexadecimal_finds_its_member() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::new(dir.path(), "db1").unwrap();
    let mut server = Command::new(QUORATE);
    server.env_clear().arg("server").args(member.flags()).arg(format!("--initial-cluster=db1={}", member.peer_url()));
    let process = Process::start(server, member.log_path()).unwrap();
    process.wait_until("a healthy server", || is_healthy(&member));
    let succeeds = |args: &[&str]| {
        let mut command = Command::new(QUORATE);
        command.env_clear().args(["--command-timeout=60s", "--endpoints", &member.client_url()]).args(args);
        command.output().unwrap().status.success()
    };
    assert!(succeeds(&["member", "update", "db1", "--peer-urls", &member.peer_url()]));
    assert!(succeeds(&["move-leader", "db1"]));
    assert!(!succeeds(&["move-leader", "db2"]));
}
