//! Arguments, environment and standard input of the real binary.

use std::ffi::OsStr;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Output, Stdio};

use crate::programs::{Etcd, QUORATE, quorate_server};

/// Runs a command with `repeats` copies of `input` on its standard input.
fn run(server: &Etcd, arguments: &[u8], input: &[u8], repeats: usize) -> Output {
    let mut child = Command::new(QUORATE)
        .env_clear()
        .args(["--command-timeout=60s", "--endpoints", &server.endpoint()])
        .args(arguments.split(|byte| *byte == b' ').map(OsStr::from_bytes))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    std::thread::scope(|scope| {
        // Writing fails once the command has rejected its input.
        scope.spawn(move || (0..repeats).try_for_each(|_| stdin.write_all(input)));
        child.wait_with_output().unwrap()
    })
}

fn succeed(server: &Etcd, arguments: &[u8], input: &[u8]) -> Vec<u8> {
    let output = run(server, arguments, input, 1);
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

#[test]
fn keys_and_values_may_hold_any_bytes() {
    let server = Etcd::start(&quorate_server());
    succeed(&server, b"put k\xff", b"\0\xfe");
    let txn = b"val(\"k\xff\") = \"\0\xfe\"\r\n\r\nput a\xe9 '\xe9 1'\r\nput \"b\xe9\" \x85\r\n\r\n\r\n";
    assert!(succeed(&server, b"txn", txn).starts_with(b"SUCCESS"));
    assert_eq!(succeed(&server, b"get a z --limit=0x2 --keepalive-time=-1s", b""), b"a\xe9\n\xe9 1\nb\xe9\n\x85\n");
    succeed(&server, b"role add r", b"");
    succeed(&server, b"role grant-permission r read k\xff --prefix", b"");
    succeed(&server, b"role revoke-permission r k\xff l", b"");
}

#[test]
fn a_list_that_is_printed_in_parts_is_whole() {
    let server = Etcd::start(&quorate_server());
    let mut expected = String::new();
    for key in ["a", "b", "c", "d", "e"] {
        let value = key.repeat(40_000);
        succeed(&server, format!("put {key}").as_bytes(), value.as_bytes());
        expected += &[key, "\n", &value, "\n"].concat();
    }
    assert!(succeed(&server, b"get a z", b"") == expected.as_bytes());
    let fields = String::from_utf8(succeed(&server, b"get a z -w fields", b"")).unwrap();
    let quoted = fields.lines().filter_map(|line| line.split_once(" : \"")?.1.strip_suffix('"'));
    assert!(quoted.eq(expected.lines()) && fields.ends_with("\"Count\" : 5\n"));
}

#[test]
fn oversized_input_is_rejected_and_changes_nothing() {
    let server = Etcd::start(&quorate_server());
    let zeros = vec![0; 1 << 20];
    let lines = b"mod(\"k\") > \"0\"\n".repeat(1 << 16);
    for (arguments, input) in [
        ("put k", &zeros),
        ("txn", &zeros),
        ("txn", &lines),
        ("watch -i", &zeros),
        ("user add u", &zeros),
        ("user add u --interactive=false", &zeros),
        ("--user u put k v", &zeros),
    ] {
        let output = run(&server, arguments.as_bytes(), input, 200);
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && message.contains("input is too large"), "{arguments}: {message:.200}");
    }
    assert_eq!(succeed(&server, b"get k", b""), b"");
    assert_eq!(succeed(&server, b"user list", b""), b"");
}

#[test]
fn version_output_follows_the_program_name() {
    for (name, argument, expected) in [
        ("/usr/bin/etcd", "--version", "etcd Version: 3."),
        ("etcd", "-version", "etcd Version: 3."),
        ("etcdctl", "version", "etcdctl version: 3."),
        ("quorate", "version", "quorate version: "),
    ] {
        let output = Command::new(QUORATE).arg0(name).arg(argument).output().unwrap();
        assert!(output.status.success() && output.stdout.starts_with(expected.as_bytes()), "{output:?}");
    }
}

#[test]
fn a_variable_that_is_not_utf8_is_an_error() {
    let mut check = Command::new(QUORATE);
    let output = check.args(["config", "check"]).env("ETCD_DATA_DIR", OsStr::from_bytes(b"d\xff")).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "Error: the value of ETCD_DATA_DIR is not valid UTF-8\n");
}

#[test]
fn log_format_selects_the_json_keys() {
    for (format, start, message) in
        [("etcd", r#"{"level":"info","ts":""#, r#""msg":"#), ("json", r#"{"timestamp":""#, r#""message":"#)]
    {
        let server = Etcd::start(&[quorate_server(), vec![format!("--log-format={format}")]].concat());
        let log = server.cluster.log(0);
        assert!(log.lines().any(|line| line.starts_with(start) && line.contains(message)), "{log}");
    }
}

#[test]
fn a_streamed_get_prints_the_same_as_a_plain_one() {
    let server = Etcd::start(&quorate_server());
    let puts: String = (0..25).rev().map(|number| format!("put k{number} value\n")).collect();
    succeed(&server, b"put k9a first", b"");
    succeed(&server, b"txn", format!("\n{puts}\n\n").as_bytes());
    for options in ["--keys-only", "--sort-by=CREATE", "--limit=12 -w json"] {
        let get = |more: &str| succeed(&server, format!("get k --prefix {options}{more}").as_bytes(), b"");
        assert_eq!(get(" --stream"), get(""), "{options}");
    }
}
