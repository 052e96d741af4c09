//! `quorate debug verify` detects a flipped bit in every kind of file of a stopped member, reports its location and
//! modifies nothing. Quorate only.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use quorate_tests::quorate::Quorate;

// The engines have different files.
engine_tests! {
    a_flipped_bit_is_found_in_every_kind_of_file: redb sled;
}

/// Reads every file below `dir`.
pub(crate) fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            let content = fs::read(&path).expect("a file");
            found.insert(path, content);
        }
    }
    found
}

/// Returns the offsets at which to flip a bit. Some have no effect, because engines leave stale pages behind.
fn flip_offsets(name: &str, content: &[u8]) -> Vec<usize> {
    if name == "IDENTITY" {
        return vec![content.len() / 2];
    }
    if name.starts_with("wal") || name == "engine.redb" {
        // These files store values verbatim.
        let needle = b"value-077-";
        let found = content.windows(needle.len()).enumerate().filter(|(_, window)| window == needle);
        return found.map(|(offset, _)| offset).collect();
    }
    let written: Vec<usize> =
        content.iter().enumerate().filter(|(_, byte)| **byte != 0).map(|(offset, _)| offset).collect();
    if written.len() < 1000 { Vec::new() } else { written.into_iter().rev().step_by(977).take(8).collect() }
}

async fn a_flipped_bit_is_found_in_every_kind_of_file(engines: Engines) {
    let Some(quorate) = Quorate::find() else { return };
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1).on(engines)).await else { return };
    let client = cluster.client(0);
    for number in 0..200 {
        client.put(&format!("key{number:03}"), &format!("value-{number:03}-{}", "x".repeat(300))).await.expect("a put");
    }
    let dir = cluster.data_dir(0);
    let text = dir.to_str().expect("a path in UTF-8").to_owned();
    let verify = ["debug", "verify", "--data-dir", &text];
    let (code, printed) = quorate.run_failing(&verify);
    assert!(code == Some(1) && printed.contains("in use by another process"), "{printed}");
    // An idle member checkpoints its index to the engine.
    crate::slow::corruption::wait_checkpoint(&cluster, 0).await;
    cluster.terminate(0).await;

    let before = files(&dir);
    let printed = quorate.run(&verify).expect("verification passes");
    assert!(printed.contains("200 records, ") && printed.ends_with("no fault was found\n"), "{printed}");
    let json = quorate.run(&["debug", "verify", "--data-dir", &text, "-w", "json"]).expect("verification passes");
    assert!(json.contains(r#""records":200,"#) && json.contains(r#""faultCount":0,"faults":[]"#), "{json}");
    assert!(files(&dir) == before, "nothing was changed");

    let mut detected = 0;
    for (path, content) in &before {
        let name = path.strip_prefix(&dir).expect("a path in the data directory").display().to_string();
        let flip_offsets = flip_offsets(&name, content);
        let mut found = 0;
        for &offset in &flip_offsets {
            let mut flipped = content.clone();
            flipped[offset] ^= 4;
            fs::write(path, &flipped).expect("write the corrupted file");
            let output = quorate.output(&["debug", "verify", "--data-dir", &text, "-w", "json"]);
            assert!(fs::read(path).expect("a file") == flipped, "nothing was changed");
            let json = String::from_utf8_lossy(&output.stdout).into_owned();
            if output.status.success() {
                continue;
            }
            found += 1;
            assert_eq!(output.status.code(), Some(1), "{name} at {offset}: {output:?}");
            assert!(!json.contains(r#""faultCount":0"#), "{json}");
            let is_log = name.starts_with("wal");
            let is_redb = name == "engine.redb";
            assert!(
                json.contains(if name.starts_with("engine") { "engine." } else { &name }),
                "{name} at {offset}: {json}"
            );
            assert!(!is_log || json.contains(r#""offset":"#), "{json}");
            assert!(!is_redb || json.contains("record row") && json.contains(r#""revision":79"#), "{json}");
        }
        fs::write(path, content).expect("the flip is undone");
        assert!(flip_offsets.is_empty() || found > 0, "{name} at {flip_offsets:?}");
        detected += found;
    }
    assert!(detected >= 3, "expected faults in the identity, WAL and engine; found {detected}");
    quorate.run(&verify).expect("verification passes again");
}
