//! Runs the examples of the manual's page on other languages, as they are written there.

use std::path::Path;
use std::process::Command;

use quorate_testkit::free_address;
use quorate_testkit::wait::eventually;
use quorate_tests::go::Go;
use quorate_tests::quorate::Quorate;
use quorate_tests::secure::SecureCluster;
use quorate_tests::tools::{Python, node_with};

const PAGE: &str = include_str!("../../../docs/guides/LANGUAGES.md");

/// Debian has the client of etcd 3.4, whose packages have older paths than those on the page.
const GO_HEAD: &str = r#"package main
import ("context"; "log"; "os"; "go.etcd.io/etcd/pkg/transport"; "go.etcd.io/etcd/clientv3")
func main() {"#;

/// Runs the block in `language` beside a member's certificates. `command` gets their directory and the block's code.
async fn greeting(language: &str, command: impl FnOnce(&Path, &str) -> Command) -> String {
    let quorate = Quorate::find().unwrap();
    let mut cluster = SecureCluster::new(1, "http");
    cluster.write(&cluster.ca.issue("server", &["127.0.0.1", "localhost"]), "server");
    cluster.write(&cluster.ca.issue("root@team-a", &[]), "client");
    let address = free_address();
    let mut flags = cluster.client_flags("server");
    flags.push(format!("--listen-keyspace-urls=team-a=https://{address}"));
    cluster.set_flags(0, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.spawn_all();
    cluster.wait_healthy(0);
    let run = |line: &str| {
        let mut command = quorate.command();
        command.current_dir(cluster.dir()).arg(format!("--endpoints={}", cluster.endpoint(0)));
        command.args(["--cacert=ca.pem", "--cert=client.pem", "--key=client.key", "--command-timeout=60s"]);
        let output = command.args(line.split(' ')).output().unwrap();
        if output.status.success() { Ok(String::from_utf8(output.stdout).unwrap()) } else { Err(output) }
    };
    run("keyspace create team-a").unwrap();
    eventually("the keyspace", async || run("--keyspace=team-a get greeting")).await;
    let users = "user add root:secret;user grant-role root root;user add app:plain;role add app;\
                 role grant-permission app readwrite greeting;user grant-role app app;auth enable";
    users.split(';').for_each(|line| drop(run(&format!("--keyspace=team-a {line}")).unwrap()));
    cluster.write(&cluster.ca.issue("nobody", &[]), "client");

    let (_, port) = address.rsplit_once(':').unwrap();
    let (_, rest) = PAGE.split_once(&format!("```{language}\n")).unwrap();
    let code = rest.split_once("```").unwrap().0.replace("2391", port);
    let mut example = command(cluster.dir(), &code);
    example.current_dir(cluster.dir()).env("PASSWORD", "plain");
    let output = example.env_remove("REQUESTS_CA_BUNDLE").env_remove("CURL_CA_BUNDLE").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    run("--keyspace=team-a --user=app:plain get greeting --print-value-only").unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Go and etcd's sources"]
async fn go() {
    let Some(go) = Go::find() else { return };
    let command = |dir: &Path, code: &str| {
        std::fs::write(dir.join("example.go"), format!("{GO_HEAD}\n{code}}}\n")).unwrap();
        let mut command = go.command(dir);
        command.args(["run", "example.go"]);
        command
    };
    assert_eq!(greeting("go", command).await, "hello from Go\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn python() {
    let Some(python) = Python::with("etcd3gw") else { return };
    let command = |dir: &Path, code: &str| {
        std::fs::write(dir.join("example.py"), code).unwrap();
        python.command(&dir.join("example.py"))
    };
    assert_eq!(greeting("python", command).await, "hello from Python\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node() {
    let Some(mut node) = node_with("etcd3") else { return };
    let command = |_: &Path, code: &str| {
        node.args(["--eval", code]);
        node
    };
    assert_eq!(greeting("js", command).await, "hello from Node.js\n");
}
