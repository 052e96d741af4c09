//! `quorate recover` and `quorate trash` as an administrator runs them, and who may do so.

use serde_json::Value;

use crate::home::Home;

const FIRST: &str = "quorate --endpoints 127.0.0.1:2379";
const ALL: &str = "quorate --endpoints 127.0.0.1:2379,127.0.0.2:2379,127.0.0.3:2379";

/// Starts the members with these numbers, without TLS or authentication.
fn start_plain(home: &mut Home, members: &str) {
    start_with(home, members, "");
}

fn start_with(home: &mut Home, members: &str, flags: &str) {
    home.start(&format!(
        "for n in {members}; do
           client=http://127.0.0.$n:2379 peer=http://127.0.0.$n:2380
           quorate server --name n$n --listen-client-urls $client --advertise-client-urls $client \
             --listen-peer-urls $peer --initial-advertise-peer-urls $peer --audit-log-path audit$n \
             --initial-cluster n1=http://127.0.0.1:2380,n2=http://127.0.0.2:2380,n3=http://127.0.0.3:2380 \
             {flags} >> log$n 2>&1 &
           echo $! > pid$n
         done"
    ));
}

/// Starts the members with these numbers from the files of `quorate init`.
fn start_secure(home: &mut Home, members: &str) {
    home.start(&format!(
        "for n in {members}; do
           quorate server --config-file cluster/members/127.0.0.$n/quorate.yaml >> log$n 2>&1 &
           echo $! > pid$n
         done"
    ));
}

fn kill(home: &Home, members: &str) {
    home.run(&format!("for n in {members}; do kill -9 $(cat pid$n); done"));
    for n in members.split(' ') {
        let status = format!("quorate --endpoints 127.0.0.{n}:2379 --command-timeout 200ms endpoint status");
        home.wait_for(&status, &["Connection refused"]);
    }
}

fn json(home: &Home, command: &str) -> Value {
    serde_json::from_str(&home.try_run(&format!("{command} -w json 2> /dev/null")).1).unwrap()
}

#[test]
fn a_loser_that_is_no_member_hands_over_its_trash_unless_that_would_decrypt_it() {
    let Some(mut home) = Home::new() else { return };
    let start_majority = |home: &mut Home| {
        start_plain(home, "2");
        start_with(home, "3", "--encryption-key-file key");
    };
    home.run("umask 077; openssl rand -hex 32 > key");
    start_plain(&mut home, "1");
    start_majority(&mut home);
    home.wait_for(&format!("{ALL} status --wait 1m"), &["3 of 3 voters up"]);
    home.run(&format!("{FIRST} put k shared"));
    kill(&home, "1");
    home.wait_for(&format!("{ALL} put k majority"), &["OK"]);
    kill(&home, "2 3");
    start_with(&mut home, "1", "--force-new-cluster");
    home.wait_for(&format!("{FIRST} put k forced"), &["OK"]);
    start_majority(&mut home);
    home.wait_for(&format!("{FIRST} recover --dry-run"), &["has a split brain", "on n2, n3"]);

    let plan = json(&home, &format!("{FIRST} recover --dry-run"));
    let forced = plan["keyspaces"][0]["sides"].as_array().unwrap().iter().find(|side| side["members"][0] == "n1");
    home.run(&format!("{FIRST} recover --yes --keep {}", forced.unwrap()["timeline"]));
    home.wait_for("cat log3", &["it has no encryption key", "no other member has taken it"]);
    assert!(!home.wait_for("cat log2", &["no longer a member"]).contains("no other member has taken it"));
    home.wait_for(&format!("{FIRST} check health"), &["WARNING", "`quorate trash list`"]);
    let trash = json(&home, &format!("{FIRST} trash list"));
    let [entry] = &trash["entries"].as_array().unwrap()[..] else { panic!("{trash}") };
    home.run(&format!("{FIRST} trash restore {} lost --replicas 1", entry["id"]));
    assert_eq!(home.run(&format!("{FIRST} --keyspace lost get k")), "k\nmajority\n");
}

#[test]
fn health_asks_to_promote_the_members_that_return_after_a_recovery() {
    let Some(mut home) = Home::new() else { return };
    start_plain(&mut home, "1 2 3");
    home.wait_for(&format!("{ALL} status --wait 1m"), &["3 of 3 voters up"]);
    home.run(&format!("{FIRST} put k shared"));
    kill(&home, "2 3");
    home.wait_for(&format!("{FIRST} recover --dry-run"), &["Keyspace default keeps the data of n1"]);
    home.run(&format!("{FIRST} recover --yes"));
    start_plain(&mut home, "2 3");
    let health = format!("{FIRST} check health");
    home.wait_for(&health, &["WARNING", "n2 has returned", "n3 has returned"]);
    let follow_advice = format!("{health} | grep -o 'member promote [0-9a-f]*' | sort -u | xargs -rL1 {FIRST}");
    home.wait_for(&format!("{follow_advice} || true; {FIRST} status"), &["3 of 3 voters up"]);
    assert!(!home.try_run(&health).1.contains("has returned"));
}

#[test]
fn the_side_that_serves_reports_a_rival_that_it_has_removed() {
    const SECOND: &str = "quorate --endpoints 127.0.0.2:2379";
    let Some(mut home) = Home::new() else { return };
    start_plain(&mut home, "1 2 3");
    home.wait_for(&format!("{ALL} status --wait 1m"), &["3 of 3 voters up"]);
    home.run(&format!("{FIRST} put k shared"));
    kill(&home, "1 2 3");
    start_with(&mut home, "1", "--force-new-cluster");
    home.wait_for(&format!("{FIRST} put k forced"), &["OK"]);
    kill(&home, "1");
    start_plain(&mut home, "2 3");
    home.wait_for(&format!("{SECOND} put k majority"), &["OK"]);
    home.wait_for(
        &format!("{SECOND} member remove $({SECOND} member list | grep 127.0.0.1: | cut -d, -f1)"),
        &["removed"],
    );
    start_plain(&mut home, "1");
    home.wait_for(&format!("{SECOND} check health"), &["CRITICAL", "has a split brain"]);
}

#[test]
fn a_restore_on_the_machine_of_a_removed_member_does_not_stop_the_cluster() {
    const THIRD: &str = "quorate --endpoints 127.0.0.3:2379";
    let Some(mut home) = Home::new() else { return };
    start_plain(&mut home, "1 2 3");
    home.wait_for(&format!("{ALL} status --wait 1m"), &["3 of 3 voters up"]);
    home.run(&format!("{FIRST} put k old; {FIRST} snapshot save old.db"));
    kill(&home, "3");
    let id = home.run(&format!("{FIRST} member list | grep 127.0.0.3: | cut -d, -f1"));
    home.wait_for(&format!("{FIRST} member remove {}", id.trim()), &["removed"]);
    let restore = "quorate snapshot restore old.db --name n3 --initial-cluster n3=http://127.0.0.3:2380 \
         --initial-advertise-peer-urls http://127.0.0.3:2380";
    assert!(home.run(&format!("{restore} --data-dir declared --as copy")).contains("It is a copy"));
    assert!(home.run(&format!("{restore} --data-dir drill")).contains("It replaces the original"));

    home.wait_for(&format!("{FIRST} put k production"), &["OK"]);
    start_with(&mut home, "3", "--data-dir drill");
    home.wait_for(&format!("{THIRD} put k drill"), &["OK"]);
    // The command makes the member ask at every address that it knows.
    home.wait_for(&format!("{FIRST} recover --dry-run"), &["nothing to recover"]);
    home.wait_for(&format!("{FIRST} get k"), &["production"]);
}

mod slow {
    use super::*;

    #[test]
    fn only_root_recovers_a_secure_cluster_from_its_restarted_survivor() {
        const ADMIN: &str = "quorate --context ./cluster/admin";
        let Some(mut home) = Home::new() else { return };
        home.run("quorate init --hosts 127.0.0.1,127.0.0.2,127.0.0.3 --backup-url file://$PWD/backup");
        start_secure(&mut home, "1 2 3");
        home.wait_for(&format!("{ADMIN} status --wait 1m"), &["3 of 3 voters up"]);
        let survivor = format!("{ADMIN} --endpoints 127.0.0.1:2379 --dial-timeout 5s");
        home.wait_for(&format!("{survivor} endpoint health"), &["is healthy"]);
        home.run(&format!(
            "echo secret | {survivor} user passwd root --interactive=false; {survivor} user add app:plain"
        ));
        home.run(&format!("echo team > password; {survivor} keyspace create team --root-password-file password"));
        let team = format!("{survivor} --keyspace team --user root:team");
        home.run(&format!("{team} put k in-team; {survivor} put k in-default"));
        assert!(home.run(&format!("{ADMIN} recover")).contains("There is nothing to recover"));

        kill(&home, "1 2 3");
        start_secure(&mut home, "1");
        home.wait_for(&format!("{ADMIN} recover --dry-run"), &["Keyspace default keeps", "Keyspace team keeps"]);
        home.fails(&format!("{survivor} recover"), "add --yes to recover");
        let monitor = format!("{survivor} --cert cluster/prometheus/monitor.crt --key cluster/prometheus/monitor.key");
        home.fails(&format!("{monitor} recover --yes"), "permission denied");
        home.fails(&format!("{monitor} --user app:plain recover --yes"), "permission denied");
        home.fails(&format!("{monitor} --user root:wrong recover --yes"), "authentication failed");

        let output = home.run(&format!("{monitor} --user root:secret recover --yes"));
        assert!(
            output.contains("Keyspace default recovered") && output.contains("Keyspace team recovered"),
            "{output}"
        );
        assert_eq!(home.run(&format!("{ADMIN} get k; {team} get k")), "k\nin-default\nk\nin-team\n");
        assert!(home.run(&format!("{survivor} recover --yes")).contains("There is nothing to recover"));
    }

    #[test]
    fn a_secure_cluster_that_lost_all_volumes_returns_from_its_backup() {
        const ADMIN: &str = "quorate --context ./cluster/admin";
        let Some(mut home) = Home::new() else { return };
        home.run("quorate init --hosts 127.0.0.1,127.0.0.2,127.0.0.3 --backup-url file://$PWD/backup");
        start_secure(&mut home, "1 2 3");
        home.wait_for(&format!("{ADMIN} status --wait 1m"), &["3 of 3 voters up"]);
        home.run(&format!("echo secret | {ADMIN} user passwd root --interactive=false; {ADMIN} put k archived"));
        home.wait_for("quorate backup list file://$PWD/backup -w json | tr -d ' '", &[r#""revision":2"#]);

        kill(&home, "1 2 3");
        home.run("for identity in $(find . -name IDENTITY); do rm -r $(dirname $identity); done");
        start_secure(&mut home, "1 2 3");
        home.wait_for(&format!("{ADMIN} status"), &["3 of 3 voters up", "quorate recover --from"]);
        home.run(&format!("{ADMIN} recover --yes --from file://$PWD/backup"));
        home.wait_for(&format!("{ADMIN} status"), &["3 of 3 voters up"]);
        assert_eq!(home.run(&format!("{ADMIN} --user root:secret get k")), "k\narchived\n");
    }

    #[test]
    fn the_losing_side_of_a_split_brain_can_be_read_from_the_trash() {
        let Some(mut home) = Home::new() else { return };
        start_plain(&mut home, "1 2 3");
        home.wait_for(&format!("{ALL} status --wait 1m"), &["3 of 3 voters up"]);
        home.run(&format!("{FIRST} put k shared"));

        // Without authentication, a proxy on the member's machine must not make its clients administrators.
        kill(&home, "2 3");
        home.start(&format!(
            "{FIRST} gateway start --listen-addr 127.0.0.1:23790 > gateway 2>&1 &
         {FIRST} grpc-proxy start --listen-addr 127.0.0.1:23791 > proxy 2>&1 &"
        ));
        for port in [23790, 23791] {
            let recover = format!("quorate --endpoints 127.0.0.1:{port} recover");
            home.wait_for(&format!("{recover} --dry-run"), &["Keyspace default keeps the data of n1"]);
            home.fails(&format!("{recover} --yes"), "needs a direct connection");
        }
        home.run(&format!("{FIRST} recover --yes; {FIRST} put k minority"));
        home.wait_for("grep Recover audit1", &[r#""dry_run":false"#]);

        kill(&home, "1");
        start_plain(&mut home, "2 3");
        home.wait_for(&format!("{ALL} put k majority"), &["OK"]);
        start_plain(&mut home, "1");
        for cli in [FIRST, ALL] {
            let health =
                home.wait_for(&format!("{cli} check health --command-timeout 3s"), &["CRITICAL", "has a split brain"]);
            assert!(!health.contains("entries behind") && !health.contains("member replace"), "{health}");
        }
        home.fails(&format!("{ALL} recover --yes"), "--keep");
        let plan = json(&home, &format!("{ALL} recover --dry-run"));
        let sides = plan["keyspaces"][0]["sides"].as_array().unwrap();
        let majority = sides.iter().find(|side| side["members"][0] != "n1").unwrap();
        home.run(&format!("{ALL} recover --yes --keep {}", majority["timeline"]));
        home.wait_for(&format!("{FIRST} get k"), &["majority"]);

        home.wait_for(&format!("{ALL} check health"), &["WARNING", "`quorate trash list`"]);
        let trash = json(&home, &format!("{ALL} trash list"));
        let entry = trash["entries"].as_array().unwrap().iter().rfind(|entry| entry["member_name"] == "n1").unwrap();
        home.run(&format!("{ALL} trash restore {} lost", entry["id"]));
        assert_eq!(home.run(&format!("{ALL} --keyspace lost get k")), "k\nminority\n");
        home.fails(&format!("{ALL} trash purge --all"), "add --yes to purge");
        home.run(&format!("{ALL} trash purge --all --yes"));
        assert_eq!(home.run(&format!("{ALL} trash list")), "The trash is empty\n");
    }

    #[test]
    fn the_plan_warns_of_another_cluster_at_the_lost_members_addresses() {
        let Some(mut home) = Home::new() else { return };
        start_plain(&mut home, "1 2 3");
        home.wait_for(&format!("{ALL} status --wait 1m"), &["3 of 3 voters up"]);
        home.run(&format!("{FIRST} put k old"));
        kill(&home, "1 2 3");
        start_with(&mut home, "2 3", "--data-dir new$n");
        home.wait_for(&format!("{ALL} put k new"), &["OK"]);
        start_plain(&mut home, "1");
        home.wait_for(&format!("{FIRST} recover --dry-run"), &["another cluster runs at the addresses of"]);
    }
}
