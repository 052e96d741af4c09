//! What scripts expect of any command: exact bytes, pipes, quoting, and files that keep their owner.

use crate::home::Home;

/// Starts a cluster of one member at `127.0.0.HOST`, and writes its process ID to `pidHOST`.
fn start_member(home: &mut Home, host: u8) {
    let url = format!("http://127.0.0.{host}");
    home.start(&format!(
        "quorate server --data-dir data{host} --listen-client-urls {url}:2379 --advertise-client-urls {url}:2379 \
         --listen-peer-urls {url}:2380 --initial-advertise-peer-urls {url}:2380 >log{host} 2>&1 & echo $! >pid{host}"
    ));
    home.wait_for(&format!("quorate --endpoints {url}:2379 endpoint health"), &["is healthy"]);
}

/// A home whose current context is a running member.
fn with_member() -> Option<Home> {
    let mut home = Home::new()?;
    start_member(&mut home, 1);
    home.run("quorate context add main --endpoints 127.0.0.1:2379 --use");
    Some(home)
}

#[test]
fn a_password_from_a_file_is_its_whole_first_line() {
    let Some(home) = with_member() else { return };
    home.fails("quorate user add root --interactive=false </dev/null", "is empty");
    home.run(r"printf '\357\273\277two words\r\n' | quorate user add root --interactive=false; quorate auth enable");
    home.run("quorate --user 'root:two words' get key");
    home.fails("quorate --user root:two get key", "authentication failed");
}

#[test]
fn a_raw_value_comes_back_byte_for_byte() {
    let Some(home) = with_member() else { return };
    home.run(r"printf '\0\377\n' >in; quorate put picture <in; quorate get picture --raw >out; cmp in out");
    home.fails("quorate get other --raw", "does not exist");
    home.fails("quorate get picture --raw --prefix", "cannot be used with");
}

#[test]
fn snapshots_and_exports_go_through_pipes_and_replace_none() {
    let Some(home) = with_member() else { return };
    home.run("quorate put k v; quorate snapshot save - | gzip | quorate snapshot status -; test ! -e ./-");
    home.run("mkfifo fifo; quorate snapshot save fifo & quorate snapshot status fifo; wait $!; test -p fifo");
    home.run("ln -s /dev/fd/1 link; quorate snapshot save link >saved; test -L link; quorate snapshot status saved");
    let log = home.run("{ echo before; quorate export -o link 2>/dev/null; echo after; } >log; cat log");
    assert_eq!(log, "before\n{\"key\":\"k\",\"value\":\"v\"}\nafter\n");
}

#[test]
fn files_keep_their_owner_under_sudo() {
    let Some(home) = with_member() else { return };
    home.run("quorate init --hosts db1 --backup-url file:///srv/backup; touch export snapshot");
    // Only root can give files away, so any other user checks that they stay theirs.
    let user = rustix::process::getuid();
    let owner = if user.is_root() { 1234 } else { user.as_raw() };
    home.run(&format!("chown -R {owner} cluster config export snapshot"));
    home.run("quorate init --add db2; quorate cert renew --dir cluster/pki; quorate context use main");
    home.run("quorate export -o export; quorate snapshot save snapshot");
    assert_eq!(home.run(&format!("find -L cluster config export snapshot ! -uid {owner}")), "");
}

#[test]
fn names_do_not_control_the_terminal() {
    let Some(home) = with_member() else { return };
    home.run("quorate role add '\u{1b}[2Jred'");
    assert_eq!(home.run("quorate role list"), "\u{1b}[2Jred\n");
    #[cfg(target_os = "linux")]
    assert_eq!(home.run("script -qec 'quorate role list' /dev/null").trim(), "\u{fffd}[2Jred");
}

#[test]
fn a_shell_reads_the_backup_variables_as_they_were_given() {
    let Some(home) = Home::new() else { return };
    let given = ["A=pa$word", "B=v=1&sig=x", "C=it's two", r#"D='{"a": "\n"}'"#, r#"E="\"`id`\"""#];
    std::fs::write(home.path("given"), given.join("\n")).unwrap();
    home.run("quorate init --hosts db1 --backup-url file:///srv/backup --backup-env given");
    let seen = home.run(r#". cluster/members/db1/quorate.env; printf '%s|' "$A" "$B" "$C" "$D" "$E""#);
    assert_eq!(seen, r#"pa$word|v=1&sig=x|it's two|{"a": "\n"}|"`id`"|"#);
}

#[test]
fn init_can_leave_the_backup_out() {
    let Some(home) = Home::new() else { return };
    assert!(home.run("quorate init --hosts 127.0.0.1 --backup-url none").contains("has no backup"));
    home.run("quorate init --add 127.0.0.2; quorate config check cluster/members/127.0.0.2/quorate.yaml");
    home.run("! grep ^backup cluster/members/*/quorate.yaml");
}

#[test]
fn renewal_reaches_every_certificate_in_a_copy_without_links() {
    let Some(home) = Home::new() else { return };
    home.run("quorate init --hosts db1 --backup-url none; cp -rL cluster copy; rm copy/pki/root.crt");
    home.run("quorate cert renew --dir copy/pki; quorate cert renew ca --days 3651 --dir copy/pki");
    for file in ["members/db1/member.crt", "members/db1/ca.crt", "admin/root.crt", "prometheus/monitor.crt"] {
        home.fails(&format!("cmp cluster/{file} copy/{file}"), "differ");
    }
}

#[test]
fn apply_reads_numbers_as_tools_write_them_and_its_errors_name_the_key() {
    let Some(home) = with_member() else { return };
    let apply = |setting| format!("echo 'keyspaces: [{{name: a, {setting}}}]' | quorate apply -f - --dry-run");
    assert!(home.run(&apply("replicas: 1.0, retention-revisions: 1e+06")).contains("1000000"));
    home.fails(&apply("rate-limit: many"), "rate-limit must be a whole number");
    home.fails(&apply("replicas: 1.5"), "replicas must be a whole number");
    home.fails(&apply("auth: maybe"), "(in auth)");
    home.fails(&apply("quota: true"), "(in quota)");
}

#[test]
fn a_mirror_stops_when_either_side_is_replaced() {
    let Some(mut home) = with_member() else { return };
    start_member(&mut home, 2);
    for (host, side) in [(1, "source"), (2, "destination")] {
        home.run(&format!("quorate put {side}/old 1"));
        home.start(&format!("quorate make-mirror 127.0.0.2:2379 --prefix {side}/ >{side} 2>&1 &"));
        // The second key can only have come through the watch.
        let copied = format!("quorate --endpoints 127.0.0.2:2379 get --prefix {side}/");
        home.wait_for(&copied, &["old"]);
        home.run(&format!("quorate put {side}/watched 1"));
        home.wait_for(&copied, &["watched"]);

        home.run(&format!(
            "quorate --endpoints 127.0.0.{host}:2379 snapshot save saved{host}; kill -9 $(cat pid{host}); rm -r data{host}
             url=http://127.0.0.{host}:2380
             quorate snapshot restore saved{host} --data-dir data{host} --initial-cluster default=$url \
                 --initial-advertise-peer-urls $url"
        ));
        start_member(&mut home, host);
        home.run(&format!("quorate put {side}/new 1"));
        home.wait_for(&format!("cat {side}"), &[&format!("the {side} is now another cluster")]);
        assert!(!home.run(&copied).contains("new"));
    }
}

#[test]
fn a_mirror_does_not_copy_keys_onto_themselves() {
    let Some(mut home) = with_member() else { return };
    home.run("quorate put a/held 1 --ttl 1h");
    let before = home.run("quorate get a/held -w json; quorate lease list");
    for flags in ["", "--prefix a/ --prune", "--prefix a/ --dest-prefix a/copy/"] {
        home.fails(&format!("quorate make-mirror 127.0.0.1:2379 {flags}"), "the source's own keyspace");
    }
    assert_eq!(home.run("quorate get a/held -w json; quorate lease list"), before);

    home.start("quorate grpc-proxy start --endpoints 127.0.0.1:2379 --listen-addr 127.0.0.1:23790 --namespace ns/ >proxy 2>&1 &");
    home.wait_for("quorate --endpoints 127.0.0.1:23790 endpoint health", &["is healthy"]);
    home.start("quorate make-mirror 127.0.0.1:23790 --prefix a/ >mirror 2>&1 &");
    home.wait_for("quorate get --prefix ns/", &["ns/a/held"]);
}

#[test]
fn a_mirror_copies_between_two_clusters_with_one_id() {
    let Some(mut home) = Home::new() else { return };
    let ids = [1, 2].map(|host| {
        let url = format!("http://127.0.0.{host}");
        home.start(&format!(
            "quorate server --data-dir data{host} --listen-client-urls {url}:2379 --advertise-client-urls {url}:2379 \
             --listen-peer-urls {url}:2380 --initial-advertise-peer-urls http://127.0.0.9:2380 >log{host} 2>&1 &"
        ));
        home.wait_for(&format!("quorate --endpoints {url}:2379 endpoint health"), &["is healthy"]);
        home.run(&format!("quorate --endpoints {url}:2379 put a/1 same -w fields | grep ClusterID"))
    });
    assert_eq!(ids[0], ids[1]);
    home.run("quorate context add main --endpoints 127.0.0.1:2379 --use; quorate put a/2 new");
    home.start("quorate make-mirror 127.0.0.2:2379 --prefix a/ --prune >mirror 2>&1 &");
    home.wait_for("quorate --endpoints 127.0.0.2:2379 get a/2", &["new"]);
}

#[cfg(target_os = "linux")]
#[test]
fn ctrl_c_at_a_password_prompt_leaves_the_echo_on() {
    let Some(home) = with_member() else { return };
    let keys = r"until grep -qs Password screen; do sleep 0.1; done; printf 'half\003'";
    let session = "trap : INT; quorate user add app; echo status $?; stty -a";
    let screen = home.run(&format!("({keys}) | SHELL=/bin/sh script -qfec '{session}' screen"));
    assert!(screen.contains(" echo ") && !screen.contains("half") && !screen.contains("status 0"), "{screen}");
    assert_eq!(home.run("quorate user list"), "");
}

#[test]
fn a_signal_stops_a_locked_command_unless_it_is_ignored() {
    let Some(mut home) = with_member() else { return };
    let hold = |home: &mut Home, launcher: &str, name: &str| {
        home.start(&format!(
            "{launcher} quorate lock {name} --ttl 600 -- sh -c 'echo held; exec sleep 600' >{name} 2>&1 & echo $! >pid"
        ));
        home.wait_for(&format!("cat {name}"), &["held"]);
    };
    hold(&mut home, "nohup", "a");
    home.run("kill -HUP $(cat pid)");
    for (name, signal) in [("b", "TERM"), ("c", "HUP")] {
        hold(&mut home, "env --default-signal=HUP", name);
        home.run(&format!("kill -{signal} $(cat pid)"));
        home.wait_for(&format!("cat {name}"), &["terminated"]);
    }
    assert_eq!(home.run("echo $(quorate get --prefix '' --keys-only | cut -c 1)").trim(), "a");
}

#[test]
fn an_interrupted_lock_is_held_until_the_last_subprocess_has_exited() {
    let Some(mut home) = with_member() else { return };
    let step = r#"trap "sleep 1; quorate get l/ --prefix; exit" TERM; echo held; while :; do sleep 1; done"#;
    home.start(&format!("quorate lock l --ttl 600 -- sh -c '({step}); true' >out 2>&1 & echo $! >pid"));
    home.wait_for("cat out", &["held"]);
    home.run("kill $(cat pid)");
    home.wait_for("cat out", &["l/", "signal: terminated"]);
}

#[test]
fn an_interrupted_load_test_deletes_its_keys() {
    let Some(mut home) = with_member() else { return };
    let first_key = "quorate get --prefix / --keys-only --limit 1";
    home.start("quorate check perf >result 2>&1 & echo $! >pid");
    home.wait_for(first_key, &["check-perf"]);
    home.run("kill $(cat pid)");
    home.wait_for("cat result", &["interrupted"]);
    assert_eq!(home.run(first_key), "");
}

#[test]
fn a_dash_names_standard_input() {
    let Some(home) = with_member() else { return };
    home.run("echo 'two words' | quorate keyspace create a --root-password-file -");
    home.run("quorate --keyspace a --user 'root:two words' get key");
    assert!(home.run("echo 'name: piped' | quorate config dump -").contains("piped"));
    home.fails("quorate config dump - -o json < /dev/null", "give one file as the last argument");
    home.fails("echo 'election-timeout: soon' | quorate config check -", "election-timeout");
    home.run("printf %064d 7 >key; cat key | quorate snapshot save sealed --keyspace default --encryption-key-file -");
    home.run("quorate snapshot status sealed --encryption-key-file key");
    home.fails("quorate snapshot status sealed", "encrypted");
}

mod slow {
    use super::*;

    #[test]
    fn a_load_test_reports_its_results_if_the_clean_up_fails() {
        let Some(home) = with_member() else { return };
        home.run("quorate role add load && quorate role grant-permission load readwrite --prefix /");
        home.run("quorate user add load:pw && quorate user grant-role load load");
        home.run("quorate user add root:pw && quorate auth enable");
        let check = "quorate --user load:pw --command-timeout 2m check datascale --auto-defrag >result";
        home.fails(check, "permission denied");
        assert!(home.run("cat result").contains("Approximate system memory used"));
    }

    #[test]
    fn a_mirror_waits_out_an_outage_and_prunes_what_it_missed() {
        let Some(mut home) = with_member() else { return };
        start_member(&mut home, 2);
        let copy = "quorate --endpoints 127.0.0.2:2379";
        let list = format!("echo [$({copy} get --prefix '' --keys-only)]");
        home.run(&format!("quorate put a/old 1; {copy} put b/missed 1; {copy} put unrelated 1"));
        home.fails("quorate make-mirror 127.0.0.1:2379 --prefix a/ --no-dest-prefix --prune", "cannot prune");
        home.fails("quorate make-mirror 127.0.0.2:2379 --prefix typo/ --dest-prefix b/ --prune", "has no keys");
        home.start("quorate make-mirror 127.0.0.2:2379 --prefix a/ --dest-prefix b/ --prune >mirror 2>&1 &");
        home.wait_for(&list, &["[b/old unrelated]"]);

        home.run("kill -9 $(cat pid2); quorate del a/old; quorate put a/new 1");
        home.wait_for("cat mirror", &["retrying"]);
        start_member(&mut home, 2);
        home.wait_for(&list, &["[b/new unrelated]"]);

        // Longer than a call's timeout.
        home.run("kill -9 $(cat pid1); sleep 11");
        start_member(&mut home, 1);
        home.run("quorate del a/new; quorate put a/last 1");
        home.wait_for(&list, &["[b/last unrelated]"]);
    }
}
