//! `cargo xtask figures`: runs the published benchmarks, and generates the manual's tables from their results.
//!
//! A result holds every figure that its program reported, so a table can change without a new measurement.

mod machine;
mod render;
mod results;
mod tables;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cargo::{target_dir, workspace_root};
use crate::step::{Steps, capture, exec};
use crate::{bench, etcd, files, pgo, tools};

const PAGES: [&str; 2] = ["README.md", "docs/concepts/PERFORMANCE.md"];

/// The name and command of each benchmark, the most important first. [`locate`] resolves the words in capitals.
const BENCHMARKS: &[(&str, &str)] = &[
    ("puts", "quorate-bench --etcd ETCD --workloads put --clients 1,64 --rounds 3 --seconds 10 --warm-up 0.5"),
    ("gets", "quorate-bench --etcd ETCD --workloads get --clients 64,1000 --rounds 3 --seconds 10 --warm-up 0.5"),
    (
        "tls-txn",
        "quorate-bench --etcd ETCD --scenarios txn,plain,tls --sizes 10000 --scenario-rounds 3 --seconds 10 \
         --warm-up 0.5",
    ),
    (
        "zones",
        "quorate-bench --etcd ETCD --scenarios wan --no-wan-floor --peer-rtt-ms 40 --sizes 1000 --scenario-rounds 3 \
         --seconds 10",
    ),
    (
        "apiserver",
        "quorate-bench space --peer ETCD --kube-apiserver APISERVER --pods 2000 --no-uncompressed --no-generated",
    ),
    ("space", "quorate-bench space --peer ETCD --pods 30000 --value-bytes 10000 --no-uncompressed"),
    ("control-plane", "quorate-bench nodes QUORATE ETCD --nodes 1000,5000 --no-search --seconds 30"),
    ("large", "quorate-bench --etcd ETCD --scenarios memory,restart,catch-up,restore --sizes 1000000 --settle 6"),
    ("keyspaces", "quorate-bench fleet --seconds 10 idle 100 3"),
    ("overload", "quorate-bench fleet --seconds 15 spread 100"),
    ("restart", "quorate-bench fleet overload 1000"),
    ("flood", "quorate-bench fleet --seconds 10 flood writes"),
    ("embedded", "quorate-bench embedded QUORATE --seconds 10 --no-sled"),
    ("backup", "quorate-bench backup --pods --megabytes 1000 --rounds 1 --round-megabytes 500"),
    ("revert", "quorate-bench revert --keys 100000 --pods 100000"),
    ("import", "quorate-bench transfer QUORATE 300000 --formats csv"),
    ("watches", "quorate-bench --etcd ETCD --workloads watch --rounds 1 --seconds 10 --warm-up 0.5"),
    ("low-rate", "quorate-bench --etcd ETCD --workloads put --clients 16 --rate 12 --rounds 1 --seconds 20"),
    ("hour", "quorate-bench hour --nodes 10000 --chart docs/concepts/hour.svg"),
];

/// Runs the named benchmarks, or all of them, and rewrites the tables.
pub fn run(args: &[String]) -> Result<()> {
    if matches!(args, [flag] if flag == "--render") {
        return rewrite_pages();
    }
    let (no_build, names): (Vec<_>, Vec<_>) = args.iter().partition(|arg| *arg == "--no-build");
    let selected = if names.is_empty() {
        BENCHMARKS.to_vec()
    } else {
        names.iter().map(|name| find(name)).collect::<Result<_>>()?
    };
    ensure!(server()?.ends_with("quorate"), "the file in QUORATE_BIN must be named `quorate`");
    if no_build.is_empty() {
        if std::env::var_os("QUORATE_BIN").is_some() { bench::build_without_server()? } else { pgo::build_server()? }
    }
    let mut steps = Steps::default();
    for (name, line) in selected {
        steps.run(name, || measure(name, line));
    }
    steps.run("tables", rewrite_pages);
    steps.finish()
}

/// The server to measure: `QUORATE_BIN`, or else the one that is published.
fn server() -> Result<PathBuf> {
    bench::server_or(pgo::server())
}

fn find(name: &str) -> Result<(&'static str, &'static str)> {
    BENCHMARKS.iter().copied().find(|(known, _)| *known == name).with_context(|| {
        let names: Vec<_> = BENCHMARKS.iter().map(|(name, _)| *name).collect();
        format!("unknown benchmark `{name}`; choose from {}", names.join(", "))
    })
}

/// Runs one benchmark, and replaces its result if it succeeds.
fn measure(name: &str, line: &str) -> Result<()> {
    let (program, args) = line.split_once(' ').context("the command has no arguments")?;
    let mut command = Command::new(bench::program(program));
    let mut versions = vec![version(server()?)?];
    for word in args.split(' ') {
        let path = locate(word)?;
        let literal = if word.starts_with("docs/") { workspace_root().join(word) } else { word.into() };
        command.arg(path.as_ref().unwrap_or(&literal));
        versions.extend(path.map(version).transpose()?);
    }
    versions.dedup();
    // The system's temporary directory may be in memory, where an fsync is free.
    let dir = target_dir().join("figures");
    let log = dir.join(format!("{name}.jsonl"));
    files::write(&log, "", 0o644)?;
    command.current_dir(&dir).env("TMPDIR", &dir);
    command.env("QUORATE_BIN", server()?).env("QUORATE_BENCH_FIGURES", &log);
    let setup = json!({ "command": line, "versions": versions, "cpu": machine::cpu()?, "cores": std::thread::available_parallelism()?.get() });
    machine::wait_until_quiet()?;
    exec(&mut command)?;
    files::write(&results::path(name), results::encode(&setup, &fs::read_to_string(log)?)?, 0o644)
}

/// The program that a word of a command stands for, if any. Fetches it if necessary.
fn locate(word: &str) -> Result<Option<PathBuf>> {
    Ok(match word {
        "QUORATE" => Some(server()?),
        "ETCD" => Some(etcd::fetch()?),
        "APISERVER" => {
            let path = target_dir().join("tools/conda/bin/kube-apiserver");
            if !path.is_file() {
                tools::fetch_for_slow_tests();
            }
            Some(path)
        }
        _ => None,
    })
}

fn version(program: PathBuf) -> Result<String> {
    let output = capture(Command::new(program).arg("--version"))?;
    Ok(output.lines().next().unwrap_or_default().replace(" Version:", ""))
}

fn rewrite_pages() -> Result<()> {
    let results = results::load()?;
    for page in PAGES {
        let path = workspace_root().join(page);
        fs::write(&path, render::page(&fs::read_to_string(&path)?, &results).context(page)?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pages_show_the_saved_results() {
        let results = results::load().unwrap();
        let pages = PAGES.map(|page| fs::read_to_string(workspace_root().join(page)).unwrap()).concat();
        assert!(render::page(&pages, &results).unwrap() == pages, "run `cargo xtask figures --render`");
        for table in tables::TABLES {
            assert!(pages.contains(&format!("{}{} -->", render::BEGIN, table.name)), "no page has {}", table.name);
            for (_, benchmark, _) in table.rows {
                find(benchmark).unwrap();
            }
        }
    }
}
