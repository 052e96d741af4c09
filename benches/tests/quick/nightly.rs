//! Checks that the benchmark runs to completion and writes its reports. Speed is not checked.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_testkit::{in_path, recent_etcd, skip};
use serde_json::Value;

/// Returns the server under evaluation and its peer, or `None` if the test is skipped.
fn servers() -> Option<[PathBuf; 2]> {
    let Some(etcd) = recent_etcd("etcd").or_else(|| in_path("etcd")) else {
        skip("etcd (cargo xtask install-tools)");
        return None;
    };
    // `cargo xtask test` sets this to the server that it built. Otherwise, compare etcd with itself.
    Some([std::env::var_os("QUORATE_BIN").map_or_else(|| etcd.clone(), PathBuf::from), etcd])
}

/// Runs the benchmark in `dir`, and returns its output and its JSON report.
fn bench(dir: &Path, [candidate, peer]: &[PathBuf; 2], args: &[&str], succeeds: bool) -> (String, Value) {
    let output = Command::new(env!("CARGO_BIN_EXE_quorate-bench"))
        .current_dir(dir)
        .args(args)
        .args(["--json", "out.json"])
        .args(["--a-bin".as_ref(), candidate.as_os_str(), "--b-bin".as_ref(), peer.as_os_str()])
        .output()
        .expect("the load test starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.success(), succeeds, "{stdout}\n{stderr}");
    let json = std::fs::read_to_string(dir.join("out.json")).expect("a JSON report");
    (format!("{stdout}\n{stderr}"), serde_json::from_str(&json).expect("JSON"))
}

/// Runs every workload with `args`, checks the reports, and returns the points of the JSON report. Returns no points if
/// the test is skipped.
fn run(args: &[&str]) -> Vec<Value> {
    let Some(servers) = servers() else { return Vec::new() };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (stdout, report) = bench(dir.path(), &servers, &[args, &["--svg", "out.svg"]].concat(), true);
    let points = report["points"].as_array().expect("points");
    assert_eq!(points.len(), 6, "{stdout}");
    for point in points {
        assert_eq!(point["rounds"][0][0]["errors"], 0, "{stdout}");
    }
    assert!(std::fs::read_to_string(dir.path().join("out.svg")).expect("a chart").ends_with("</svg>\n"));
    points.clone()
}

/// The window of `--quick` is so short that a busy machine may complete no call in it, so this checks no counts.
#[test]
fn a_quick_run_of_every_workload_reports() {
    run(&["--quick"]);
}

/// Under a light load, each workload has to complete only one call in the whole window.
#[test]
fn every_workload_counts_its_operations() {
    for point in run(&["--rounds=1", "--keys=100", "--clients=1", "--watchers=2", "--warm-up=0", "--seconds=5"]) {
        let throughput = point["ratios"]["throughput"].as_f64();
        assert!(throughput.is_some_and(|ratio| ratio > 0.0), "nothing was counted: {point}");
    }
}

/// Runs scenarios at tiny sizes, and returns the figures of the JSON report.
fn scenarios(servers: &[PathBuf; 2], args: &str) -> Vec<Value> {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let args: Vec<_> = args.split(' ').chain(["--quick"]).collect();
    let (_, report) = bench(dir.path(), servers, &args, true);
    report["scenarios"]["figures"].as_array().expect("figures").clone()
}

/// Checks what holds at any speed. A short window may complete no call and see no CPU tick, so those figures may be 0.
fn assert_sane(figure: &Value, all: &[Value]) {
    let name = figure["name"].as_str().expect("a name");
    let load = name.strip_suffix("p50").or(name.strip_suffix("p99"));
    let throughput = load.and_then(|load| {
        all.iter().find(|other| other["scenario"] == figure["scenario"] && other["name"] == format!("{load}throughput"))
    });
    let may_be_zero = ["CPU", "throughput", " load", "is level"].iter().any(|part| name.contains(part));
    let values_of =
        |size: &Value| -> [f64; 2] { serde_json::from_value(size["values"].clone()).expect("a value for each system") };
    for (index, size) in figure["sizes"].as_array().expect("sizes").iter().enumerate() {
        let values = values_of(size);
        let positive = values.map(|value| value > 0.0);
        if name.ends_with("errors") || name == "timeouts" {
            assert_eq!(values, [0.0, 0.0], "{figure}");
        } else if let Some(throughput) = throughput {
            // A load has latencies exactly if it completed a call.
            assert_eq!(positive, values_of(&throughput["sizes"][index]).map(|value| value > 0.0), "{figure}");
        } else if !may_be_zero {
            assert_eq!(positive, [true; 2], "{figure}");
        }
        if positive == [true; 2] {
            let ratio = size["ratio"].as_f64().expect("a ratio");
            assert!((ratio * values[1] / values[0] - 1.0).abs() < 1e-9, "{figure}");
        }
    }
}

#[test]
fn every_scenario_reports_its_figures_for_both_systems() {
    let Some(servers) = &servers() else { return };
    // The runs mostly wait for elections, so they overlap.
    let runs = [
        "--sizes=200,1000 --scenarios=memory,lists",
        "--sizes=600 --scenarios=restart,catch-up,cold,multiplex",
        "--sizes=200 --scenarios=compaction,floor,txn,kubernetes,delete",
        "--sizes=200 --scenarios=revoke,plain,tls",
        "--sizes=200 --scenarios=wan,soak",
    ];
    let figures = std::thread::scope(|scope| {
        runs.map(|args| scope.spawn(move || scenarios(servers, args))).map(|run| run.join().expect("a run")).concat()
    });
    figures.iter().for_each(|figure| assert_sane(figure, &figures));

    let mut counts = BTreeMap::<_, usize>::new();
    for figure in &figures {
        *counts.entry(figure["scenario"].as_str().expect("a scenario")).or_default() += 1;
    }
    let counts: Vec<_> = counts.iter().map(|(scenario, count)| format!("{scenario} {count}")).collect();
    assert_eq!(
        counts.join(", "),
        "catch-up 2, cold 6, compaction 8, delete 4, floor 6, kubernetes 5, lists 13, memory 4, multiplex 14, \
         plain 15, restart 2, revoke 4, soak 9, tls 15, txn 5, wan 36"
    );

    let find = |scenario: &str, name: &str| {
        figures.iter().find(|figure| figure["scenario"] == scenario && figure["name"] == name).expect(name)
    };
    for system in 0..2 {
        // A put cannot be faster than the relay, unless the members bypass it. It adds 8 ms even if its timer is exact.
        for name in ["peer round trip", "lone put at the leader: p50"] {
            let figure = find("wan", name);
            assert!(figure["sizes"][0]["values"][system].as_f64() >= Some(8.0), "{figure}");
        }
        // The disk holds the keys and values.
        let size = find("memory", "disk loaded");
        assert!(size["sizes"][1]["values"][system].as_f64() >= Some(1000.0 * 256.0 / 1_048_576.0), "{size}");
        assert!(size["growth"][system].is_number() && size["bytes_per_added_key"][system].is_number(), "{size}");
    }
}

#[test]
fn a_server_that_fails_is_reported_and_its_peer_is_still_measured() {
    let Some(servers) = servers() else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let args = ["--quick", "--scenarios=memory", "--a-arg=--no-such-flag"];
    let (output, report) = bench(dir.path(), &servers, &args, false);
    assert_eq!(report["scenarios"]["failures"].as_array().map(Vec::len), Some(1), "{output}");
    let values = &report["scenarios"]["figures"][0]["sizes"][0]["values"];
    assert!(values[0].is_null() && values[1].is_number(), "{output}");
}

#[test]
fn a_long_run_has_every_event_and_draws_its_chart() {
    let Some(server) = std::env::var_os("QUORATE_BIN") else { return skip("QUORATE_BIN") };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-bench"));
    command.current_dir(&dir).arg("hour").arg(server).args([
        "--pods=1000",
        "--nodes=200",
        "--seconds=60",
        "--chart=out.svg",
    ]);
    let output = command.output().expect("the benchmark starts");
    assert!(output.status.success(), "{output:?}");
    let stdout = String::from_utf8_lossy(&output.stdout);
    for figure in ["usual p99", "compaction:", "full list:", "killed leader:", "replaced member:", "disk: growth"] {
        assert!(stdout.contains(figure), "{stdout}");
    }
    assert!(std::fs::read_to_string(dir.path().join("out.svg")).expect("a chart").ends_with("</svg>\n"));
}

/// A release would otherwise be the first to notice that the training has broken.
#[test]
fn the_training_load_runs_without_errors() {
    let Some(server) = std::env::var_os("QUORATE_BIN") else { return skip("QUORATE_BIN") };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-bench"));
    command.current_dir(&dir).arg("train").arg(server).args(["--pods=1000", "--seconds=1"]);
    let output = command.output().expect("the benchmark starts");
    assert!(output.status.success(), "{output:?}");
}

/// A row that fails makes the sweep fail. Pods would only repeat the same requests with other values.
#[test]
fn every_row_of_the_sweep_runs() {
    let Some(server) = std::env::var_os("QUORATE_BIN") else { return skip("QUORATE_BIN") };
    let Some(etcd) = recent_etcd("etcd") else { return skip("etcd 3.5.30 (cargo xtask install-tools)") };
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate-bench"));
    command.args(["sweep", "--keys=20", "--values=small", "--no-growth", "--no-settle"]);
    command.arg("--bin").arg(server).arg("--etcd").arg(etcd);
    let output = command.output().expect("the benchmark starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8_lossy(&output.stdout).contains("rpc KV/Put"), "{output:?}");
}
