//! Runs the same commands with `quorate` and etcdctl, each against its own server, and compares the output.
//!
//! There are two passes. The first runs both clients against etcd, using the distribution's etcdctl (3.4 or later), and
//! so tests only the CLI; steps whose output has changed since that release are not compared. The second compares
//! etcdctl 3.5.1 on etcd with `quorate` on `quorate server`, and so tests both. `QUORATE_TOUR_ETCD` and
//! `QUORATE_TOUR_ETCDCTL` override the `etcd` and `etcdctl` on the `PATH`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually_blocking};

use crate::programs::{Etcd, QUORATE, Release, bundled, etcd_server, installed, quorate_server, skip};
use crate::steps::{AUTH, CLUSTER, KEYS, LEASES, LOCKS, OTHERS, STRICTER, Step};

/// How long an endless command may go on after its expected output, so that the comparison includes any surplus.
const SURPLUS_WINDOW: Duration = Duration::from_secs(1);

/// A CLI program, its server, and the placeholder values seen so far.
struct Runner {
    program: String,
    server: Etcd,
    ids: BTreeMap<&'static str, String>,
}

#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    code: String,
    stdout: String,
    errors: String,
}

impl Runner {
    fn new(program: String, server: &[String]) -> Self {
        let server = Etcd::start(server);
        let file = server.dir().join("file").display().to_string();
        let ids = BTreeMap::from([("ENDPOINT", server.endpoint()), ("FILE", file)]);
        Runner { program, server, ids }
    }

    fn take(&mut self, step: &Step) -> Outcome {
        let args = step.args.split(' ').map(|word| self.ids.get(word).map_or(word, String::as_str));
        let stdout = self.server.dir().join("stdout");
        let mut child = Command::new(&self.program)
            .args(["--endpoints", &self.server.endpoint()])
            .args(["dial", "command"].map(|phase| format!("--{phase}-timeout={}s", WAIT_TIMEOUT.as_secs())))
            .args(args)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .stdin(Stdio::piped())
            .stdout(File::create(&stdout).unwrap())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // The write fails if the command exits without reading.
        let _ = child.stdin.take().unwrap().write_all(step.stdin.as_bytes());
        if let Some(lines) = step.endless_after {
            let is_mirror = step.args.starts_with("make-mirror");
            eventually_blocking(&format!("{lines} lines from `{}`", step.args), || {
                let output = if is_mirror { self.keys() } else { std::fs::read(&stdout).unwrap() };
                let output = String::from_utf8_lossy(&output).into_owned();
                accept_if(output, |output| output.lines().count() >= lines || child.try_wait().unwrap().is_some())
            });
            thread::sleep(SURPLUS_WINDOW);
            // Fails harmlessly if the command has already exited.
            let _ = child.kill();
        }
        let output = child.wait_with_output().unwrap();
        let stdout = String::from_utf8_lossy(&std::fs::read(stdout).unwrap()).into_owned();
        self.record_ids(&stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        // etcdctl also writes JSON logs to standard error, and Quorate adds a hint after some errors.
        let errors = errors.lines().filter(|line| !line.starts_with('{') && !line.starts_with("Hint: "));
        Outcome {
            code: output.status.code().map_or("killed".to_owned(), |code| code.to_string()),
            stdout: if step.unordered { sorted_words(&self.mask(&stdout)) } else { self.mask(&stdout) },
            errors: self.mask(&errors.collect::<Vec<_>>().join("\n")),
        }
    }

    /// Lists the server's keys.
    fn keys(&self) -> Vec<u8> {
        let args = ["--endpoints", &self.server.endpoint(), "get", "", "--prefix", "--keys-only"];
        Command::new(QUORATE).args(args).env_clear().output().unwrap().stdout
    }

    fn record_ids(&mut self, stdout: &str) {
        let words: Vec<&str> = stdout.split_whitespace().take(3).collect();
        match words.as_slice() {
            ["lease", id, "granted"] => self.ids.insert("LEASE", (*id).to_owned()),
            ["Member", id, "added"] => self.ids.insert("MEMBER", (*id).to_owned()),
            _ => None,
        };
    }

    /// Masks values that differ between servers: addresses, IDs, hashes, times, log indexes and sizes.
    fn mask(&self, text: &str) -> String {
        let mut text = text
            .replace(&self.ids["FILE"], "FILE")
            .replace(&self.server.endpoint(), "ENDPOINT")
            .replace(&self.server.peer(), "PEER");
        for name in [
            "\"took\":",
            "took = ",
            "\"Took\" : ",
            "\"hash\":",
            "raftIndex\":",
            "raftAppliedIndex\":",
            "dbSize\":",
            "dbSizeInUse\":",
        ] {
            text = mask_after(&text, name);
        }
        for name in ["raft_term\":", "\"RaftTerm\" : "] {
            text = mask_terms(&text, name);
        }
        // The remaining time of the 600 s lease depends on how fast the steps ran.
        for name in ["remaining(", "\"ttl\":", "\"TTL\" : "] {
            text = (500..600).fold(text, |text, ttl| text.replace(&format!("{name}{ttl}"), &format!("{name}#")));
        }
        mask_ids(&text).lines().map(|line| mask_table(line) + "\n").collect()
    }
}

/// Masks the non-zero terms that follow `name`, because servers differ in their first leader's term.
fn mask_terms(text: &str, name: &str) -> String {
    let mut parts = text.split(name);
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit());
        masked = masked + name + if part.starts_with('0') { "0" } else { "#" } + rest;
    }
    masked
}

/// Collapses the padding of a table line, because IDs with a leading zero are narrower.
fn mask_table(line: &str) -> String {
    let mut masked = line.to_owned();
    while line.starts_with(['+', '|']) && (masked.contains("--") || masked.contains("  ")) {
        masked = masked.replace("--", "-").replace("  ", " ");
    }
    masked
}

/// The words of a text, sorted.
fn sorted_words(text: &str) -> String {
    let mut words: Vec<&str> = text.split([' ', ',', '\n', '"', '{', '}', '[', ']']).collect();
    words.sort_unstable();
    words.join(" ")
}

/// Replaces what follows each `name`, up to the end of the value.
fn mask_after(text: &str, name: &str) -> String {
    let mut parts = text.split(name);
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find([',', '}', '\n']).unwrap_or(part.len());
        masked = masked + name + "#" + &part[end..];
    }
    masked
}

/// Hexadecimal digits of an id at its full width.
const ID_DIGITS: usize = 16;

/// Replaces runs of 12 or more hexadecimal digits, and so decimal ids too.
fn mask_ids(text: &str) -> String {
    let mut masked = String::new();
    let mut rest = text;
    while let Some(start) = rest.find(|c: char| c.is_ascii_hexdigit()) {
        let run = &rest[start..];
        let end = run.find(|c: char| !c.is_ascii_hexdigit()).unwrap_or(run.len());
        masked += &rest[..start];
        // An ID with a leading zero is padded to full width with spaces.
        let padding = if end >= 12 { ID_DIGITS.saturating_sub(end) } else { 0 };
        for _ in 0..padding {
            if masked.ends_with("  ") {
                masked.pop();
            }
        }
        masked += if end >= 12 { "ID" } else { &run[..end] };
        rest = &run[end..];
    }
    masked + rest
}

fn tour(steps: &[Step]) {
    let mut differences = Vec::new();
    if let Some(release) = installed() {
        differences.extend(compare(steps, &release, &release.server));
    }
    if let Some(release) = bundled() {
        differences.extend(compare(steps, &release, &quorate_server()));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

/// Runs the steps with both clients, `quorate` against `our_server`, and returns the differences.
fn compare(steps: &[Step], Release { etcdctl, server, version }: &Release, our_server: &[String]) -> Vec<String> {
    let mut ours = Runner::new(QUORATE.to_owned(), our_server);
    let mut theirs = Runner::new(etcdctl.clone(), server);
    let mut differences = Vec::new();
    for step in steps {
        // Both servers must run every step, or their revisions diverge.
        let (ours, theirs) = thread::scope(|scope| {
            let ours = scope.spawn(|| ours.take(step));
            let theirs = theirs.take(step);
            (ours.join().unwrap(), theirs)
        });
        if *version >= step.since && ours != theirs {
            let release = format!("etcdctl {}.{}", version.0, version.1);
            differences.push(format!("{}\n  quorate: {ours:#?}\n  {release}: {theirs:#?}", step.args));
        }
    }
    differences
}

#[test]
fn leases() {
    tour(LEASES);
}

#[test]
fn locks() {
    tour(LOCKS);
}

#[test]
fn cluster() {
    tour(CLUSTER);
}

#[test]
fn others() {
    tour(OTHERS);
}

#[test]
fn stricter_or_more_informative_errors() {
    for (args, code, expected) in STRICTER {
        let output = Command::new(QUORATE).args(args.split(' ')).env_clear().output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), errors.contains(expected)), (Some(*code), true), "{args}: {errors}");
    }
}

#[test]
fn protobuf_output_matches_etcdctl() {
    let Some(Release { etcdctl, server, .. }) = installed() else { return };
    let server = Etcd::start(&server);
    let run = |program: &str, args: &str| {
        let mut command = Command::new(program);
        command.args(args.split(' ')).env_clear().env("ETCDCTL_ENDPOINTS", server.endpoint());
        command.output().unwrap().stdout
    };
    run(QUORATE, "put a 1");
    for args in ["get a -w protobuf", "get --from-key a -w protobuf", "member list -w protobuf"] {
        let ours = run(QUORATE, args);
        assert!(!ours.is_empty(), "{args}");
        assert_eq!(ours, run(&etcdctl, args), "{args}");
    }
}

#[test]
fn unreachable_server() {
    let endpoint = quorate_testkit::free_address();
    let run = |args: &str| {
        let mut command = Command::new(QUORATE);
        command.args(["--command-timeout=500ms", "--endpoints", &endpoint]).args(args.split(' '));
        let output = command.env_clear().output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    };
    for args in ["get a", "put a 1", "del a", "lease grant 1", "member list", "endpoint status -w table", "defrag"] {
        let (code, _, errors) = run(args);
        assert_eq!(code, Some(1), "{args}: {errors}");
        assert!(!errors.is_empty(), "{args}");
    }
    let (code, stdout, errors) = run("endpoint health -w json");
    assert_eq!(code, Some(1));
    assert!(stdout.starts_with(&format!("[{{\"endpoint\":\"{endpoint}\",\"health\":false,\"took\":")), "{stdout}");
    assert_eq!(errors, "Error: unhealthy cluster\n");
    for (args, expected) in [
        ("--cacert no-such-file get a", "TLS cannot be set up: no-such-file: No such file or directory"),
        ("--cert a get a", "--cert requires --key"),
        ("--key=a get a", "--key requires --cert"),
    ] {
        let (code, _, errors) = run(args);
        assert_eq!((code, errors.contains(expected)), (Some(128), true), "{args}: {errors}");
    }
}

#[test]
fn the_snapshot_is_written_to_the_file() {
    let Some(etcd) = etcd_server() else { return skip("etcd") };
    let server = Etcd::start(&etcd);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("snapshot.db");
    let save = |path: &std::path::Path| {
        let mut command = Command::new(QUORATE);
        command.args(["snapshot", "save"]).arg(path).env_clear().env("QUORATE_ENDPOINTS", server.endpoint());
        command.output().unwrap()
    };
    let output = save(&file);
    assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("Snapshot saved at {}\n", file.display()));
    assert!(std::fs::metadata(&file).unwrap().len() > 0);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "no partial file remains");
    assert_eq!(save(&dir.path().join("no/such/dir")).status.code(), Some(5));
}

mod nightly {
    use super::*;

    #[test]
    fn keys() {
        tour(KEYS);
    }

    #[test]
    fn users_and_roles() {
        tour(AUTH);
    }
}
