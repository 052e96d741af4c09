//! `quorate init`, and the commands of `docs/start/SECURE-CLUSTER.md` that run on one machine.
//! `tests/deploy/test_init.py` runs those for separate hosts.

use std::os::unix::fs::PermissionsExt as _;

use quorate_tests::manual::recipe;
use quorate_tests::tools::{in_path, skip};
use serde_json::Value;

use crate::home::Home;

#[test]
fn the_page_starts_a_cluster_with_everything_on() {
    let Some(mut home) = Home::new() else { return };
    if in_path("curl").is_none() {
        return skip("curl");
    }
    let output = home.start(&recipe("secure-cluster"));
    assert!(output.contains("Context:  local") && output.contains("TLS on, authentication on"), "{output}");
    home.run(&recipe("secure-cluster-user"));
    let app = "quorate --cert cluster/pki/app.crt --key cluster/pki/app.key";
    home.fails(&format!("{app} put other 1"), "etcdserver: permission denied");
    home.run("quorate put secret a-value-in-plaintext; quorate keyspace create team-a");

    let status = home.wait_for("quorate status", &["3 of 3 voters up", "last base snapshot", "\nteam-a  "]);
    assert!(status.lines().all(|line| line.chars().count() <= 100), "{status}");
    let status: Value = serde_json::from_str(&home.run("quorate status -w json || true")).unwrap();
    assert_eq!(status["backup"]["state"], "on", "{status}");
    assert_eq!(status["keyspaces"][1]["name"], "team-a", "{status}");
    assert_eq!(status["auth_enabled"], true, "{status}");
    assert_eq!(status["members"][0]["version"], env!("CARGO_PKG_VERSION"), "{status}");
    home.run("if grep -r a-value-in-plaintext cluster backup; then false; fi");
    let dump = home.run("quorate config dump cluster/members/127.0.0.1/quorate.yaml");
    home.run("quorate config dump cluster/members/127.0.0.1/quorate.yaml | quorate config check -");
    assert!(dump.contains("auto-compaction-retention: \"1h\""), "{dump}");

    // The context's certificate does not go to endpoints that are given separately.
    let stranger = "quorate --endpoints https://127.0.0.1:2379 --command-timeout 1s get secret";
    home.wait_for(stranger, &["is not signed by a trusted CA", "\nHint: a cluster with mutual TLS needs"]);
    home.wait_for(&format!("{stranger} --cacert cluster/pki/ca.crt"), &["requires a client certificate", "\nHint: "]);
    home.wait_for(&stranger.replace("https", "http"), &["the server speaks TLS", "\nHint: "]);
    home.run("quorate --context local --endpoints 127.0.0.2:2379 get secret");

    let monitor = "cd cluster/prometheus; curl -sS --noproxy '*' --cacert ca.crt --cert monitor.crt --key monitor.key";
    let metrics = home.run(&format!("{monitor} https://127.0.0.1:2379/metrics"));
    assert!(metrics.contains("quorate_encryption_enabled{"), "{metrics}");
    home.fails(&format!("{monitor} https://127.0.0.1:2380/version"), "curl");
    home.fails("cd cluster/prometheus; quorate --cert monitor.crt --key monitor.key get secret", "permission denied");

    home.run("kill -9 $(cat cluster/members/127.0.0.3/pid)");
    home.wait_for("quorate status --command-timeout 1s", &["2 of 3 voters up", ".3 is down"]);
    home.run("kill -9 $(cat cluster/members/127.0.0.2/pid)");
    home.wait_for("quorate status --command-timeout 1s || echo exit $?", &["1 of 3 voters up, no quorum", "exit 1"]);
}

#[test]
fn a_members_directory_can_be_moved_and_linked_to() {
    let Some(home) = Home::new() else { return };
    home.run("quorate init --hosts 'db1,10.0.0.2,[fd00::3]:4000' --backup-url file:///srv/backup");
    home.run(
        "quorate init --dir local --hosts localhost,localhost:2381,localhost:2383 --backup-url file:///srv/backup",
    );
    for (index, member) in ["cluster/members/fd00__3-4000", "local/members/localhost-2381"].iter().enumerate() {
        let script = format!(
            "mv {member} 'moved {index}'; ln -s 'moved {index}/quorate.yaml' {index}.yaml; file=$PWD/{index}.yaml
             cd /; quorate config check $file; quorate config dump $file"
        );
        let output = home.run(&script);
        assert!(output.starts_with("OK\n") && output.contains(&format!("/moved {index}/member.key")), "{output}");
    }
    assert!(home.run("quorate config dump 0.yaml").contains("data-dir: \"/var/lib/quorate\""));
    assert!(home.run("quorate config dump 1.yaml").contains("/moved 1/data\""));
    home.run("sed -i 's/client-cert-auth: true/client-cert-auth: false/' 'moved 0/quorate.yaml'");
    home.fails("quorate config check 0.yaml", "--enable-auth needs");
}

#[test]
fn keys_are_private_and_never_replaced() {
    let Some(home) = Home::new() else { return };
    std::fs::write(home.path("s3.env"), "\u{feff}# S3\r\nexport AWS_REGION=eu-west-1\r\n").unwrap();
    let init = "umask 0; quorate init --hosts db1,db2,db3 --backup-url file:///srv/backup --backup-env s3.env";
    home.run(init);
    let before = home.files("cluster");
    assert!(before.iter().all(|(path, _)| path.metadata().unwrap().permissions().mode() & 0o077 == 0));
    assert_eq!(home.run("find cluster -name ca.key"), "cluster/pki/ca.key\n");
    home.fails(init, "already holds a cluster's keys");
    home.fails("quorate init --add db4,DB1", "db1 is already a member");
    home.fails("quorate init --add db4 --cluster-size 5", "needs that many hosts");
    home.fails("mkdir cluster/members/db5; quorate init --add db4,db5", "members/db5: File exists");
    assert_eq!(home.files("cluster"), before);

    home.run("rmdir cluster/members/db5; quorate init --add db4,db5 --cluster-size 5");
    let after = home.files("cluster");
    assert!(before.iter().all(|file| file.0.extension().is_some_and(|it| it == "json") || after.contains(file)));
    home.run(
        "cd cluster/members; cmp db1/encryption.key db5/encryption.key; grep -q 'state: existing' db5/quorate.yaml",
    );
    assert_eq!(home.run("cat cluster/members/db5/quorate.env"), "AWS_REGION=eu-west-1\n");
    assert!(home.run("quorate context show cluster/admin").contains("https://db5:2379"));

    home.run("quorate cert renew --dir cluster/pki");
    for file in home.files("cluster/members cluster/admin cluster/prometheus") {
        let is_leaf = file.0.extension().is_some_and(|it| it == "crt") && !file.0.ends_with("ca.crt");
        assert_eq!(after.contains(&file), !is_leaf, "{}", file.0.display());
    }
}

#[test]
fn the_administrators_certificate_is_renewed_after_another_has_taken_its_name() {
    let Some(home) = Home::new() else { return };
    home.run(
        "quorate init --hosts db1 --backup-url none; cd cluster; rm pki/root.crt; quorate cert client root --dir pki",
    );
    for (step, renewals) in [("true", 2), ("mv pki/root.crt pki/root.key admin/", 1)] {
        let before = home.run(&format!("cd cluster; {step}; cat admin/root.crt"));
        let listed = home.run("quorate cert list --dir cluster/pki");
        assert_eq!(listed.matches(" client  root ").count(), renewals, "{listed}");
        let said = home.run("quorate cert renew --dir cluster/pki");
        assert_eq!(said.matches("root.crt").count(), renewals, "{said}");
        assert_ne!(home.run("cat cluster/admin/root.crt"), before, "{step}");
    }
}

#[test]
fn a_member_can_be_added_with_the_size_of_a_scaled_down_cluster() {
    let Some(home) = Home::new() else { return };
    home.run("quorate init --hosts db1,db2,db3,db4,db5 --backup-url none");
    assert!(home.run("quorate init --add db6 --cluster-size 3 2>&1").contains("demotes no voter"));
    home.run("quorate init --add db7; grep -x 'cluster-size: 3' cluster/members/db7/quorate.yaml");
}

#[test]
fn the_page_replaces_a_members_key() {
    let Some(home) = Home::new() else { return };
    home.run("quorate init --hosts db1 --backup-url none");
    let key = || home.run("cat cluster/members/db1/member.key");
    let before = key();
    home.run(&recipe("replace-member-key"));
    assert_ne!(key(), before);
    let listed: Vec<Value> = serde_json::from_str(&home.run("quorate cert list --dir cluster/pki -w json")).unwrap();
    let member = listed.iter().find(|certificate| certificate["name"] == "member-db1").unwrap();
    assert_eq!([&member["common_name"], &member["status"]], ["member", "valid"]);
    home.run("quorate config check cluster/members/db1/quorate.yaml");
}

#[test]
fn bad_input_writes_nothing() {
    let Some(home) = Home::new() else { return };
    home.run("echo 'AWS_REGION eu' > bad.env; echo 'AWS_REGION=eu # why' > comment.env");
    for (flags, expected) in [
        ("--hosts db1,DB1.,db3", "listed twice"),
        ("--hosts db1,db1:2380", "overlap"),
        ("--hosts localhost,db2,db3", "loopback"),
        ("--hosts db1,,db3", "it is empty"),
        ("--hosts https://db1:2379", "without a scheme"),
        ("--hosts db1:65535", "from 1 to 65534"),
        ("--hosts '*.example.com'", "wildcard"),
        ("--hosts 0.0.0.0", "listen address"),
        ("--hosts $(seq -s, -f db%g 33)", "at most 32"),
        ("--hosts db1 --name 'a b'", "invalid name"),
        ("--hosts db1 --backup-url /srv/backup", "expected s3://"),
        ("--hosts db1 --backup-env bad.env", "line 1 is not NAME=VALUE"),
        ("--hosts db1 --backup-env comment.env", "line 1 ends with a comment"),
        ("--hosts db1 --dir .", "is not empty"),
    ] {
        home.fails(&format!("quorate init --backup-url file:///srv/backup {flags}"), expected);
    }
    home.fails("quorate init --add db4", "is not from `quorate init`");
    assert_eq!(home.run("ls"), "bad.env\ncomment.env\noutput\n");
}

mod slow {
    use super::*;

    #[test]
    fn the_page_adds_members() {
        let Some(mut home) = Home::new() else { return };
        home.start(&recipe("secure-cluster"));
        home.start(&recipe("secure-cluster-add"));
        home.wait_for("quorate status", &["5 of 5 voters up", "authentication on"]);
        home.run(&recipe("secure-cluster-stop"));
        home.wait_for("quorate status --command-timeout 1s", &["no member responds"]);
    }

    #[test]
    fn a_certificate_that_peers_will_reject_is_reported() {
        let Some(mut home) = Home::new() else { return };
        home.run(
            "quorate init --hosts 127.0.0.1 --backup-url none; ln -s cluster/members/127.0.0.1 own; cp own/member.* .",
        );
        home.start("quorate server --config-file own/quorate.yaml >log 2>&1 &");
        let status = "quorate --context cluster/admin status";
        assert!(!home.wait_for(status, &["1 of 1 voters"]).contains("TLS problem"));

        // Peers accept only the common name `member`.
        home.run("quorate cert --dir cluster/pki member other --hosts 127.0.0.1");
        home.run("cp cluster/pki/other.key own/member.key");
        home.wait_for(status, &["WARNING", "cannot load a changed file"]);
        home.run("cp cluster/pki/other.crt own/member.crt");
        home.wait_for(status, &["WARNING", "peers will reject it"]);
        let check_restart = "quorate --context cluster/admin check restart 127.0.0.1";
        home.fails(check_restart, "would not rejoin");
        let scrape =
            "cd cluster/prometheus; curl -s --noproxy '*' --cacert ca.crt --cert monitor.crt --key monitor.key";
        home.wait_for(
            &format!("{scrape} https://127.0.0.1:2379/metrics"),
            &[r#"quorate_health_findings{check="tls",severity="warning"}"#],
        );
        assert!(home.run("quorate config check own/quorate.yaml").contains("peers will reject it"));
        assert!(!home.run(&format!("cp member.* own; {status}")).contains("TLS problem"));
        assert!(home.run(check_restart).contains("keyspace default has fewer than three replicas"));
    }

    #[test]
    fn a_voter_that_only_clients_can_reach_does_not_count_as_up() {
        let Some(mut home) = Home::new() else { return };
        home.run("quorate init --hosts 127.0.0.1,127.0.0.2,127.0.0.3 --backup-url none");
        let start = |host| {
            format!(
                "quorate server --config-file cluster/members/127.0.0.{host}/quorate.yaml >log{host} 2>&1 & echo $! >pid"
            )
        };
        for host in 1..=3 {
            home.start(&start(host));
        }
        let status = "quorate --context cluster/admin status";
        home.run(&format!("{status} --wait 90s; quorate cert --dir cluster/pki member other --hosts 127.0.0.3"));
        home.run("for kind in key crt; do cp cluster/pki/other.$kind cluster/members/127.0.0.3/member.$kind; done");
        home.run("kill -9 $(cat pid)");
        home.wait_for(status, &["2 of 3 voters up", "is down"]);
        home.start(&start(3));
        home.wait_for(status, &["2 of 3 voters up", "cut off"]);
    }

    #[test]
    fn the_first_status_of_a_cluster_that_lost_its_volumes_is_critical() {
        let Some(mut home) = Home::new() else { return };
        home.run("quorate init --hosts 127.0.0.1 --backup-url file://$PWD/backup");
        let start = "quorate server --config-file cluster/members/*/quorate.yaml >log 2>&1 &
        quorate --context cluster/admin status --wait 90s";
        home.start(&format!("{start}; quorate --context cluster/admin put k v; kill $!; wait"));
        let status = home.start(&format!("rm -r cluster/members/*/data; {start} || echo exit $?"));
        for expected in ["Status:   CRITICAL", "reads and writes fail", "this cluster is new", "exit 1"] {
            assert!(status.contains(expected), "{status}");
        }
    }
}
