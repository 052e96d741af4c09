//! Checks the manual against the code: the flags, paths and invariants that it names must exist, and
//! `docs/reference/API.md` must cover every method and command of etcd 3.6. `quorate-server` checks the flag reference.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Command;

/// Commands of etcdctl and etcdutl 3.6, and of the server.
const ETCD_COMMANDS: &str = "
    alarm disarm, alarm list, auth disable, auth enable, auth status, check datascale, check perf, compaction,
    completion, defrag, del, downgrade cancel, downgrade enable, downgrade validate, elect, endpoint hashkv,
    endpoint health, endpoint status, get, lease grant, lease keep-alive, lease list, lease revoke, lease timetolive,
    lock, make-mirror, member add, member list, member promote, member remove, member update, move-leader, options,
    put, role add, role delete, role get, role grant-permission, role list, role revoke-permission, snapshot save,
    txn, user add, user delete, user get, user grant-role, user list, user passwd, user revoke-role, version, watch,
    etcdutl completion, etcdutl defrag, etcdutl hashkv, etcdutl migrate, etcdutl snapshot restore,
    etcdutl snapshot status, etcdutl version, etcd gateway, etcd grpc-proxy";

/// Commands that Quorate does not implement.
const ABSENT: &[&str] = &["etcdutl migrate"];

/// Development tools that `cargo xtask` runs. Each declares its flags as fields with `#[arg(long)]`.
const DEV_TOOLS: &[&str] = &[
    "tests/harness/bin/quorate-incidents.rs",
    "tests/sim/src/main.rs",
    "tests/harness/bin/quorate-chaos.rs",
    "benches/src/commands/compare.rs",
    "benches/src/commands/backup.rs",
    "benches/src/commands/hour.rs",
    "benches/src/commands/space.rs",
    "benches/src/commands/sweep.rs",
];

/// xtask itself parses flags by comparing strings.
const XTASK: &str = "crates/xtask/src";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Every file with the given extension below a directory of the repository.
fn files(directory: &str, extension: &str) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    let mut directories = vec![root().join(directory)];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|found| found == extension) {
                paths.push(path);
            }
        }
    }
    paths
}

/// The path and text of each page of the manual.
fn documents() -> Vec<(PathBuf, String)> {
    let mut paths = files("docs", "md");
    paths.extend(["README.md", "CONTRIBUTING.md"].map(|name| root().join(name)));
    paths.into_iter().map(|path| (path.clone(), std::fs::read_to_string(path).unwrap())).collect()
}

fn add_options(command: &Command, options: &mut BTreeSet<String>) {
    options.extend(command.get_arguments().filter_map(|argument| argument.get_long()).map(str::to_owned));
    let aliases = command.get_arguments().filter_map(|argument| argument.get_visible_aliases()).flatten();
    options.extend(aliases.map(str::to_owned));
    command.get_subcommands().for_each(|command| add_options(command, options));
}

/// The flags that a line mentions. `--initial-...` yields the prefix `initial-`.
fn mentioned_flags(line: &str) -> impl Iterator<Item = &str> {
    line.split("--").skip(1).filter_map(|rest| {
        let end = rest.find(|c: char| !c.is_ascii_lowercase() && !c.is_ascii_digit() && !matches!(c, '-' | '.'));
        let name = &rest[..end.unwrap_or(rest.len())];
        let name = name.strip_suffix("...").unwrap_or_else(|| name.trim_end_matches(['.', '-']));
        name.starts_with(|c: char| c.is_ascii_lowercase()).then_some(name)
    })
}

/// The flags of the development tools, read from their sources because this crate cannot depend on them.
fn dev_tool_options() -> BTreeSet<String> {
    let mut options = BTreeSet::new();
    for program in DEV_TOOLS {
        let source = std::fs::read_to_string(root().join(program)).unwrap();
        let before = options.len();
        for declared in source.split("#[arg(long").skip(1) {
            let field = declared.lines().skip(1).find_map(|line| line.trim_start().split_once(": "));
            let (name, _) = field.unwrap_or_else(|| panic!("{program}: an option without a field"));
            options.insert(name.trim_start_matches("pub ").replace('_', "-"));
        }
        assert!(options.len() > before, "{program} declares no options");
    }
    for path in files(XTASK, "rs") {
        let source = std::fs::read_to_string(path).unwrap();
        let mut before = "";
        for rest in source.split("\"--") {
            let (name, after) = rest.split_once('"').unwrap_or_default();
            // Other strings with dashes are arguments that xtask passes to other programs.
            if before.ends_with("== ") || after.starts_with(" =>") {
                options.insert(name.to_owned());
            }
            before = rest;
        }
    }
    options
}

#[test]
fn every_documented_flag_exists() {
    let mut options = dev_tool_options();
    // `cargo xtask test` passes the last one to nextest.
    options.extend(["help", "version", "run-ignored"].map(str::to_owned));
    add_options(&crate::cli::command(), &mut options);
    add_options(&quorate_server::command(), &mut options);
    let mut seen = 0;
    let mut unknown = Vec::new();
    for (path, text) in documents() {
        // Skip lines that show the flags of other programs.
        let ours = text.lines().filter(|line| {
            let is_cargo = line.replace("cargo xtask", "").contains("cargo ");
            let others = [
                "install.sh ",
                "openssl ",
                "etcdctl ",
                "systemctl ",
                "sudo tar ",
                "kube-apiserver --",
                "kubectl ",
                "helm ",
                "helm install ",
                "skopeo ",
                "curl ",
                "aws ",
            ];
            !is_cargo && !others.iter().any(|program| line.contains(program))
        });
        for name in ours.flat_map(mentioned_flags) {
            seen += 1;
            let exists = options.contains(name) || name.ends_with('-') && options.iter().any(|it| it.starts_with(name));
            if !exists {
                unknown.push(format!("{} mentions --{name}", path.display()));
            }
        }
    }
    assert!(unknown.is_empty(), "unknown flags:\n{}", unknown.join("\n"));
    assert!(seen > 500, "found only {seen} flags; is the scan broken?");
}

/// Without `--client-cert-auth`, the root certificate stops working once authentication is enabled.
#[test]
fn documented_servers_let_certificates_log_in() {
    let mut seen = 0;
    for (path, text) in documents() {
        let joined = text.replace("\\\n", " ");
        let servers = joined.lines().filter(|line| line.starts_with("quorate server "));
        for command in servers.filter(|line| line.contains(" --trusted-ca-file")) {
            seen += 1;
            assert!(command.contains(" --client-cert-auth"), "{}: {command}", path.display());
        }
    }
    assert!(seen > 1, "found only {seen} commands; is the scan broken?");
}

#[test]
fn compatibility_page_lists_every_method() {
    let document = std::fs::read_to_string(root().join("docs/reference/API.md")).unwrap();
    let calls = include_str!("../../proto/tests/it/etcd_contract.txt");
    let mut rows: &str = "";
    let mut count = 0;
    for line in calls.lines() {
        if let Some(service) = line.strip_prefix("S ") {
            let (_, after) = document.split_once(&format!("| **{service}** |")).unwrap_or_else(|| panic!("{service}"));
            rows = after.split("| **").next().unwrap_or_default();
        } else if let Some(call) = line.strip_prefix("R ").and_then(|rest| rest.split_whitespace().next()) {
            count += 1;
            let names = |row: &str| row.strip_prefix("| ").is_some_and(|row| words(row).any(|word| word == call));
            assert!(rows.lines().any(names), "docs/reference/API.md does not list {call}");
        }
    }
    assert!(count > 50, "only {count} calls");
}

/// The words of a row's first cell.
fn words(row: &str) -> impl Iterator<Item = &str> {
    let cell = row.split(" |").next().unwrap_or_default();
    cell.split([' ', ',', '`', '(', ':']).filter(|word| !word.is_empty())
}

#[test]
fn compatibility_page_lists_every_command() {
    let document = std::fs::read_to_string(root().join("docs/reference/API.md")).unwrap();
    let (_, table) = document.split_once("## Commands").unwrap();
    let names = ETCD_COMMANDS.split([',', '\n']).map(str::trim).filter(|name| !name.is_empty());
    for name in names {
        let (group, last) = name.rsplit_once(' ').unwrap_or(("", name));
        // `lease grant`, `revoke` and so on share a row.
        let is_match = |row: &&str| {
            let cell = row.strip_prefix("| `").and_then(|row| row.split(" | ").next()).unwrap_or_default();
            cell.contains(group) && words(cell).any(|word| word == last)
        };
        let row = table.lines().find(is_match).unwrap_or_else(|| panic!("docs/reference/API.md does not list {name}"));
        assert_eq!(row.contains("| absent |"), ABSENT.contains(&name), "{row}");
        if name.starts_with("etcd") {
            continue;
        }
        let mut found = crate::cli::command();
        for word in name.split(' ') {
            found = found.find_subcommand(word).unwrap_or_else(|| panic!("missing command: {name}")).clone();
        }
    }
}

#[test]
fn every_documented_source_path_exists() {
    let mut seen = 0;
    let mut missing = Vec::new();
    for (path, text) in documents() {
        for directory in ["crates", "tests"] {
            for rest in text.split(&format!("`{directory}/")).skip(1) {
                let name = rest.split('`').next().unwrap_or_default();
                seen += 1;
                if !root().join(directory).join(name).exists() {
                    missing.push(format!("{} mentions {directory}/{name}", path.display()));
                }
            }
        }
    }
    assert!(missing.is_empty(), "missing paths:\n{}", missing.join("\n"));
    assert!(seen > 30, "found only {seen} paths; is the scan broken?");
}

#[test]
fn architecture_page_lists_exactly_the_marked_invariants() {
    // Built in two parts, so that this file does not contain a marker itself.
    let marker = ["INVARIANT", "("].concat();
    let mut marked = BTreeSet::new();
    for path in files("crates", "rs") {
        let source = std::fs::read_to_string(path).unwrap();
        for rest in source.split(marker.as_str()).skip(1) {
            marked.insert(rest.split(')').next().unwrap_or_default().to_owned());
        }
    }
    let document = std::fs::read_to_string(root().join("docs/contributing/ARCHITECTURE.md")).unwrap();
    let (_, rest) = document.split_once("\n## Invariants\n").unwrap();
    let rows = rest.lines().take_while(|line| !line.starts_with("## "));
    let listed: BTreeSet<String> =
        rows.filter_map(|row| Some(row.strip_prefix("| `")?.split_once('`')?.0.to_owned())).collect();
    assert!(listed.len() > 20, "found only {} invariants; is the scan broken?", listed.len());
    assert_eq!(listed, marked);
}
