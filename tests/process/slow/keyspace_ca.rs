//! A keyspace's own client CA, in a cluster with every feature on.

use crate::home::Home;

const ADMIN: &str = "quorate --context cluster/admin --command-timeout 120s";

/// The command line of a client that has nothing but the certificate `name`.
fn client(name: &str, host: u8, port: u16) -> String {
    format!(
        "quorate --endpoints https://127.0.0.{host}:{port} --cacert cluster/pki/ca.crt --cert {name}.crt --key {name}.key"
    )
}

/// Three members, with the keyspaces `a` on port 2391 and `b` on port 2392. Two members must forward the calls for `a`.
fn start() -> Option<Home> {
    let mut home = Home::new()?;
    home.run("mkdir backup; quorate init --hosts 127.0.0.1,127.0.0.2,127.0.0.3 --backup-url file://$PWD/backup");
    for host in ["127.0.0.1", "127.0.0.2", "127.0.0.3"] {
        let config = format!("cluster/members/{host}/quorate.yaml");
        home.run(&format!("echo 'listen-keyspace-urls: a=https://{host}:2391,b=https://{host}:2392' >>{config}"));
        home.run(&format!("echo 'election-timeout: 3000' >>{config}"));
        home.start(&format!("quorate server --config-file {config} >{host}.log 2>&1 &"));
    }
    home.run("for ca in old new; do quorate cert ca --dir $ca; quorate cert client root --dir $ca; done");
    home.run(&format!("{ADMIN} status --wait 90s; {ADMIN} keyspace create b"));
    home.run(&format!("cat old/ca.key old/ca.crt | {ADMIN} keyspace create a --replicas 1 --client-ca-file -"));
    Some(home)
}

#[test]
fn a_client_ca_opens_its_keyspace_and_nothing_else() {
    let Some(home) = start() else { return };
    for host in 1..=3 {
        home.wait_for(&format!("{} put key value", client("old/root", host, 2391)), &["OK"]);
    }
    let status = home.run(&format!("{ADMIN} keyspace status a -w json"));
    assert!(status.contains("BEGIN CERTIFICATE") && !status.contains("PRIVATE"), "{status}");

    home.run("quorate cert client root@b --dir old; quorate cert client root@a --dir cluster/pki");
    for (name, port) in [("old/root", 2379), ("old/root", 2392), ("old/root@b", 2392), ("new/root", 2391)] {
        home.fails_when_answered(
            &format!("{} get key --command-timeout 3s", client(name, 1, port)),
            "refused the TLS connection",
        );
    }
    home.fails(&format!("{} --keyspace b get key", client("old/root@b", 1, 2391)), "serves only keyspace");
    home.fails(&format!("{} get key", client("old/root@b", 1, 2391)), "permission denied");
    home.fails(&format!("{} member remove 1", client("old/root", 1, 2391)), "permission denied");

    // The cluster's certificates mean what they meant before.
    home.run(&format!("{} get key", client("cluster/pki/root@a", 1, 2391)));
    home.fails(&format!("{} get key", client("cluster/admin/root", 1, 2391)), "user name is empty");
    home.fails(&format!("{ADMIN} keyspace update a --client-ca-file old/root.crt"), "is not a CA certificate");
    home.fails(&format!("{ADMIN} keyspace create c --root-password-file - --client-ca-file -"), "only one of");
    home.fails(&format!("{ADMIN} keyspace create c >/dev/full"), "keyspace c exists, but its root password");
}

#[test]
fn an_interrupted_creation_still_prints_the_root_password() {
    let Some(mut home) = Home::new() else { return };
    home.run("quorate init --hosts 127.0.0.1 --backup-url none; quorate cert ca --dir own; mkfifo ca");
    home.start("quorate server --config-file cluster/members/127.0.0.1/quorate.yaml >log 2>&1 & echo $! >member");
    home.run(&format!("{ADMIN} status --wait 90s"));
    home.start(&format!("{ADMIN} keyspace create a --client-ca-file ca >out 2>&1 & echo $! >command"));
    // The command reads the file after it has reached the member, and before it asks for the keyspace.
    home.run("exec 3>ca; kill -STOP $(cat member); cat own/ca.crt >&3");
    let handles_sigterm = "echo $((0x$(sed -n 's/^SigCgt:\t//p' /proc/$(cat command)/status) >> 14 & 1))";
    home.wait_for(handles_sigterm, &["1"]);
    home.run("kill $(cat command)");
    home.wait_for("cat out", &["cannot be canceled"]);
    home.run("kill -CONT $(cat member)");
    home.wait_for("cat out", &["Keyspace a created", "password"]);
}

#[test]
fn a_connection_lasts_as_long_as_its_ca_is_trusted() {
    let Some(mut home) = start() else { return };
    let [old, new] = ["old/root", "new/root"].map(|name| client(name, 1, 2391));
    let closed = "grep -c 'no longer trusts' 127.0.0.1.log";
    home.wait_for(&format!("{old} put key before"), &["OK"]);
    home.start(&format!("{old} watch key --rev 1 >watched 2>&1 &"));
    home.wait_for("cat watched", &["before"]);

    home.run("cat old/ca.crt new/ca.crt >both; echo 'keyspaces: [{name: a, client-ca-file: both}]' >state.yaml");
    let apply = format!("{ADMIN} apply -f state.yaml");
    assert!(home.run(&apply).contains("client-ca"));
    assert!(!home.run(&apply).contains("client-ca"));
    home.wait_for(&format!("{new} put key during"), &["OK"]);
    home.wait_for("cat watched", &["during"]);
    home.fails(closed, "0");

    home.run(&format!("{ADMIN} keyspace update a --client-ca-file new/ca.crt"));
    home.wait_for(closed, &["1"]);
    home.run(&format!("{new} put key after"));
    home.fails_when_answered(&format!("{old} get key --command-timeout 3s"), "refused the TLS connection");
    assert!(!home.run("cat watched").contains("after"));

    home.run(&format!(
        "quorate cert ca --dir short --days 20; {ADMIN} keyspace update a --client-ca-file short/ca.crt"
    ));
    home.wait_for(&format!("{ADMIN} check health"), &["keyspace a has a client CA that expires in 19 days"]);
}
