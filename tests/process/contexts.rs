//! `quorate context`, the hints after errors, and which help `-h` selects.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use quorate_testkit::free_address;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;
use quorate_tests::tools::scratch_dir;

/// A user with a home directory of their own.
pub struct User {
    quorate: Quorate,
    pub home: tempfile::TempDir,
}

impl User {
    pub fn new() -> Option<Self> {
        Some(Self { quorate: Quorate::find()?, home: scratch_dir().unwrap() })
    }

    fn file(&self) -> PathBuf {
        self.home.path().join(".config/quorate/contexts.json")
    }

    /// As in a shell, a line may start with variables.
    fn command(&self, line: &str) -> Command {
        let mut command = self.quorate.command();
        command.env_clear().env("HOME", self.home.path()).current_dir(self.home.path());
        let mut words = line.split(' ').peekable();
        while let Some(variable) = words.next_if(|word| word.starts_with(|c: char| c.is_ascii_uppercase())) {
            command.envs(variable.split_once('='));
        }
        command.args(words);
        command
    }

    /// Checks the exit code and a part of the output, and returns standard output and standard error.
    #[track_caller]
    pub fn expect(&self, line: &str, code: i32, expected: &str) -> String {
        let output = self.command(line).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && text.contains(expected), "{line}: {}\n{text}", output.status);
        text
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn credentials_go_only_to_the_contexts_endpoints() {
    let Some(user) = User::new() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let endpoint = cluster.endpoint(0);
    let other_name = endpoint.replace("127.0.0.1", "localhost");
    assert_ne!(endpoint, other_name);
    let run = |line: &str, code, expected| user.expect(&format!("QUORATE_COMMAND_TIMEOUT=60s {line}"), code, expected);
    run(&format!("context add prod --endpoints {endpoint} --use"), 0, "saved and selected");
    for line in ["user add root:secret", "user add ann:plain", "auth enable"] {
        run(line, 0, "");
    }
    run("get key", 1, "Error: etcdserver: user name is empty\nHint: authentication is on.");
    run(&format!("context add prod --endpoints {endpoint} --user root:secret --replace"), 0, "saved and selected");
    run("put key value", 0, "OK");
    run("status", 0, "TLS off, authentication on");
    run(&format!("--context prod --endpoints {endpoint} get key"), 0, "value");
    run("--user ann:plain get key", 1, "permission denied");
    run("ETCDCTL_USER=ann:plain get key", 1, "permission denied");
    for line in [
        format!("--endpoints {endpoint} get key"),
        format!("ETCDCTL_ENDPOINTS={endpoint} get key"),
        format!("QUORATE_CONTEXT=prod QUORATE_ENDPOINTS={other_name} get key"),
        format!("--context prod --endpoints {endpoint},{other_name} get key"),
    ] {
        let output = run(&line, 1, "user name is empty");
        assert_eq!(output.contains("context \"prod\" is not used"), line.contains("prod"), "{output}");
    }
    run(&format!("make-mirror {other_name} --dest-prefix copy/ --prefix key"), 1, "user name is empty");

    let with_tls = endpoint.replace("http:", "https:");
    user.expect(
        &format!("--command-timeout 2s --insecure-skip-tls-verify --endpoints {with_tls} get key"),
        1,
        "http://",
    );

    for line in ["context show", "context show -w json", "context list", "context list -w json", "get key --debug"] {
        assert!(!run(line, 0, "root").contains("secret"), "{line}");
    }
    assert_eq!(user.file().metadata().unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn contexts_are_added_selected_and_removed() {
    let Some(user) = User::new() else { return };
    let first = free_address();
    let second = free_address();
    user.expect("context list", 0, "There are no contexts");
    user.expect(&format!("context add a --endpoints {first} --keyspace team"), 0, "context use a");
    user.expect("context show", 1, "no context is selected");
    user.expect(&format!("ETCDCTL_ENDPOINTS={second} context add b --use"), 0, "ETCDCTL_ENDPOINTS is set");
    let saved = std::fs::read(user.file()).unwrap();
    for (line, code, expected) in [
        ("context add a --endpoints db1:2379", 1, "add --replace"),
        ("context add c", 128, "--endpoints"),
        ("context add none --endpoints db1:2379", 128, "reserved"),
        ("context add a/b --endpoints db1:2379", 128, "invalid name"),
        ("context add c --endpoints ftp://db1:2379", 128, "invalid --endpoints"),
        ("context add c --endpoints db1:2379 --cacert missing.crt", 128, "missing.crt"),
        ("context add c --from missing", 1, "cannot read missing"),
        ("context use c", 128, "the contexts are [\"a\", \"b\"]"),
        ("context remove c", 128, "no context named"),
        ("--context c get key", 128, "no context named"),
        ("--context= get key", 128, "no context named"),
        ("--context c check health", 3, "QUORATE UNKNOWN - there is no context"),
    ] {
        user.expect(line, code, expected);
    }
    assert_eq!(std::fs::read(user.file()).unwrap(), saved);

    // The lock name is missing, so the command prints its options and connects nowhere.
    let options = "--debug lock";
    user.expect(options, 128, &format!("ENDPOINTS=http://{second}\n"));
    user.expect(&format!("QUORATE_CONTEXT=a {options}"), 128, &format!("{first}\nQUORATE_KEYSPACE=team\n"));
    user.expect(
        &format!("QUORATE_CONTEXT=b --context a --keyspace x {options}"),
        128,
        &format!("{first}\nQUORATE_KEYSPACE=x\n"),
    );
    user.expect(
        &format!("--context a --endpoints {second} {options}"),
        128,
        &format!("{second}\nQUORATE_KEYSPACE=team\n"),
    );
    user.expect(&format!("QUORATE_CONTEXT=none {options}"), 128, "ENDPOINTS=127.0.0.1:2379\n");
    user.expect("context remove b", 0, "removed");
    user.expect(options, 128, "ENDPOINTS=127.0.0.1:2379\n");

    let adding: Vec<_> =
        (0..8).map(|n| user.command(&format!("context add c{n} --endpoints db1:2379")).spawn().unwrap()).collect();
    adding.into_iter().for_each(|child| assert!(child.wait_with_output().unwrap().status.success()));
    assert_eq!(user.expect("context list", 0, "c7").lines().count(), 10);

    let text = format!("\u{feff}{}", std::fs::read_to_string(user.file()).unwrap().replace('\n', "\r\n"));
    std::fs::write(user.file(), text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
    user.expect("context show a", 0, "team");
    std::fs::write(user.file(), "{").unwrap();
    user.expect("context add d --endpoints db1:2379", 1, "contexts.json: it is not valid JSON");
    user.expect("version", 0, "");
    user.expect(&format!("--endpoints {first} {options}"), 128, &first);
}

#[test]
fn connection_errors_keep_their_text_and_get_a_hint() {
    let Some(user) = User::new() else { return };
    // A label of 64 characters fails without a DNS query.
    let unknown = format!("{}.invalid:2379", "a".repeat(64));
    for (endpoint, command, expected) in [
        (free_address(), "get key", "Connection refused (os error 111)\nHint: nothing listens"),
        (free_address(), "endpoint health", "\nHint: nothing listens"),
        (free_address(), "status", "\nHint: nothing listens"),
        (unknown, "get key", "\nHint: the host name does not resolve"),
    ] {
        user.expect(&format!("--command-timeout 1s --endpoints {endpoint} {command}"), 1, expected);
    }
}

#[test]
fn only_the_short_flag_shortens_the_help() {
    let Some(user) = User::new() else { return };
    for (command, short, long) in [
        ("", "Set up", "Exit codes"),
        ("server ", "--join", "--max-txn-ops"),
        ("-w json mem add ", "quorate member add", "options that every command takes"),
    ] {
        let text = user.expect(&format!("{command}-h"), 0, short);
        assert!(text.lines().count() < 24 && !text.contains(long), "{text}");
        let text = user.expect(&format!("{command}--help"), 0, long);
        assert!(!text.contains("--dial-timeout"), "{text}");
    }
    user.expect("options", 0, "--dial-timeout");
}

#[test]
fn a_typed_context_outranks_an_inherited_cluster() {
    let Some(user) = User::new() else { return };
    let staging = free_address();
    user.expect(&format!("context add staging --endpoints {staging} --keyspace team"), 0, "saved");
    let production = format!("ETCDCTL_ENDPOINTS={} ETCDCTL_USER=prod:secret QUORATE_KEYSPACE=prod", free_address());
    for variables in [&production, "QUORATE_KEYSPACE=prod", "ETCDCTL_DISCOVERY_SRV=prod.invalid"] {
        // The lock name is missing, so the command prints its options and connects nowhere.
        let line = format!("{variables} --context staging --debug lock");
        let output = user.expect(&line, 128, &format!("{staging}\nQUORATE_KEYSPACE=team\n"));
        assert!(!output.contains("prod"), "{output}");
    }
}
