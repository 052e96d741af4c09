//! Autopilot and the load balancer checks, with real processes. Races and partitions are tested in the simulation.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::ops::{Deref, DerefMut};
use std::process::{Command, Output};

use quorate_testkit::wait::{WAIT_TIMEOUT, eventually_blocking};
use quorate_testkit::{Member, ProcessCluster, Signal};

use crate::programs::QUORATE;

/// Four members, of which the first `size` are listed in `--join`.
struct Cluster {
    processes: ProcessCluster,
    size: usize,
}

impl Deref for Cluster {
    type Target = ProcessCluster;

    fn deref(&self) -> &ProcessCluster {
        &self.processes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut ProcessCluster {
        &mut self.processes
    }
}

impl Cluster {
    /// Starts the first `size` members, and writes a key.
    fn form(size: usize, flags: &[&str]) -> Self {
        let mut processes = ProcessCluster::new(tempfile::tempdir().unwrap());
        for member in 0..4 {
            processes.add(Member::new(processes.dir(), &format!("n{member}")).unwrap());
        }
        let mut cluster = Self { processes, size };
        (0..size).for_each(|member| cluster.start(member, flags));
        (0..size).for_each(|member| cluster.wait_ready(member));
        cluster.wait_members(&["n0", "n1", "n2"][..size].join(" "));
        assert!(cluster.cli(0, &["put", "key", "value"]).status.success());
        cluster
    }

    fn start(&mut self, index: usize, flags: &[&str]) {
        let member = self.member(index);
        let join: Vec<_> = self.members().take(self.size).map(Member::peer_url).collect();
        let mut command = Command::new(QUORATE);
        // Autopilot derives the advertised URLs.
        command.env_clear().arg("server").args(member.flags().iter().filter(|flag| !flag.contains("advertise-")));
        command.args(["--join", &join.join(","), "--cluster-size", &self.size.to_string()]).args(flags);
        self.run(index, command).unwrap();
    }

    fn terminate(&self, member: usize) {
        self.process(member).signal(Signal::TERM);
    }

    fn exit_code(&mut self, member: usize) -> Option<i32> {
        self.expect_exit(member).code()
    }

    fn cli(&self, member: usize, args: &[&str]) -> Output {
        let endpoint = format!("--endpoints=127.0.0.1:{}", self.member(member).client.port());
        Command::new(QUORATE).env_clear().args([&endpoint, "--command-timeout=30s"]).args(args).output().unwrap()
    }

    /// The status code, or `None` if the member does not respond.
    fn http(&self, member: usize, method: &str, path: &str) -> Option<u16> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.member(member).client.port())).ok()?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        write!(stream, "{method} {path} HTTP/1.0\r\n\r\n").ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        response.split(' ').nth(1)?.parse().ok()
    }

    #[track_caller]
    fn wait_ready(&self, member: usize) {
        eventually_blocking("readiness", || self.http(member, "GET", "/readyz") == Some(200));
    }

    /// The fields of `member list`, as member 0 sees them: ID, status, name, peer URL, client URL, is learner.
    fn member_list(&self) -> Vec<Vec<String>> {
        let listed = String::from_utf8(self.cli(0, &["member", "list"]).stdout).unwrap();
        listed.lines().map(|line| line.split(", ").map(str::to_owned).collect()).collect()
    }

    fn id(&self, member: usize) -> String {
        self.member_list().into_iter().find(|fields| fields[2] == format!("n{member}")).unwrap().remove(0)
    }

    /// Waits for these members, with learners in parentheses.
    #[track_caller]
    fn wait_members(&self, expected: &str) {
        eventually_blocking(expected, || {
            let mut members = self.member_list();
            members.sort_by(|a, b| a[2].cmp(&b[2]));
            let names = members.iter().map(|m| if m[5] == "true" { format!("({})", m[2]) } else { m[2].clone() });
            names.collect::<Vec<_>>().join(" ") == expected
        });
    }

    fn assert_has_key(&self, member: usize) {
        assert_eq!(self.cli(member, &["get", "key", "--consistency=s"]).stdout, b"key\nvalue\n");
    }
}

#[test]
fn status_explains_why_the_only_keyspace_is_degraded() {
    let mut cluster = Cluster::form(1, &[]);
    cluster.kill9(0);
    cluster.size = 3;
    cluster.start(0, &[]);
    eventually_blocking("the warning", || {
        let status = String::from_utf8(cluster.cli(0, &["status"]).stdout).unwrap();
        status.contains("WARNING:  keyspace default is degraded: only 1 of the 3 voters")
    });
}

#[test]
fn a_candidate_without_a_key_stays_out_of_an_encrypted_cluster() {
    let key = format!("--encryption-key-command=echo {}", "07".repeat(32));
    let mut cluster = Cluster::form(1, &[&key]);
    cluster.start(1, &[]);
    assert_eq!(cluster.exit_code(1), Some(1));
    assert!(cluster.log(1).contains("--allow-plaintext"), "{}", cluster.log(1));
    cluster.wait_members("n0");

    cluster.start(1, &["--allow-plaintext"]);
    cluster.wait_members("n0 (n1)");
}

mod slow {
    use super::*;

    #[test]
    fn a_dead_voter_is_replaced_and_returns_as_a_learner() {
        let timeout = "--dead-member-timeout=5s";
        let mut cluster = Cluster::form(3, &[timeout]);
        // With a separate WAL directory, which the rejoin must clear as well.
        let wal_dir = format!("--wal-dir={}", cluster.dir().join("wal").display());
        cluster.start(3, &[timeout, &wal_dir]);
        cluster.wait_members("n0 n1 n2 (n3)");
        cluster.kill9(2);
        cluster.wait_members("n0 n1 n3");
        cluster.start(2, &[timeout]);
        cluster.wait_members("n0 n1 (n2) n3");
        assert!(cluster.data_dir(2).join("removed/IDENTITY").exists());

        cluster.kill9(3);
        cluster.wait_members("n0 n1 n2");
        cluster.start(3, &[timeout, &wal_dir]);
        cluster.wait_members("n0 n1 n2 (n3)");
        cluster.assert_has_key(3);
    }

    #[test]
    fn a_member_with_an_empty_disk_rejoins_under_a_new_identity() {
        let mut cluster = Cluster::form(3, &[]);
        let old = cluster.id(2);
        cluster.kill9(2);
        std::fs::remove_dir_all(cluster.data_dir(2)).unwrap();
        cluster.start(2, &[]);
        cluster.wait_ready(2);
        cluster.wait_members("n0 n1 n2");
        assert_ne!(cluster.id(2), old);
        cluster.assert_has_key(2);
    }

    #[test]
    fn the_health_check_warns_of_too_few_voters() {
        let mut cluster = Cluster::form(3, &[]);
        let id = cluster.id(2);
        cluster.kill9(2);
        eventually_blocking("the removal", || cluster.cli(0, &["member", "remove", &id]).status.success());
        eventually_blocking("the warning", || {
            let output = cluster.cli(0, &["check", "health"]);
            String::from_utf8_lossy(&output.stdout).contains("only 2 of the 3 voters that --cluster-size asks for")
        });
    }

    #[test]
    fn learners_do_not_count_towards_the_cluster_size() {
        let mut cluster = Cluster::form(1, &[]);
        cluster.start(1, &[]);
        cluster.start(2, &[]);
        cluster.wait_members("n0 (n1) (n2)");
        // The learners stay down, so that autopilot cannot promote them before the check.
        (0..3).for_each(|member| cluster.kill9(member));
        cluster.size = 3;
        cluster.start(0, &[]);
        eventually_blocking("the warning", || {
            let status = String::from_utf8(cluster.cli(0, &["keyspace", "status", "default"]).stdout).unwrap();
            status.contains("only 1 of the 3 voters that --cluster-size asks for can vote")
        });
    }

    #[test]
    fn joining_needs_the_token_and_an_operators_removal_is_final() {
        let mut cluster = Cluster::form(1, &["--join-token=right"]);
        cluster.start(1, &["--join-token=wrong"]);
        eventually_blocking("the rejection", || cluster.log(1).contains("the join token does not match"));
        cluster.wait_members("n0");

        cluster.kill9(1);
        cluster.start(1, &["--join-token=right"]);
        cluster.wait_members("n0 (n1)");
        assert!(cluster.cli(0, &["member", "remove", &cluster.id(1)]).status.success());
        assert_eq!(cluster.exit_code(1), Some(3), "{}", cluster.log(1));
        cluster.start(1, &["--join-token=right"]);
        assert_eq!(cluster.exit_code(1), Some(3), "{}", cluster.log(1));
        cluster.wait_members("n0");
    }

    #[test]
    fn a_removed_member_joins_again_only_at_a_start_that_names_it() {
        let mut cluster = Cluster::form(1, &["--rejoin-on=n0,n1"]);
        cluster.start(1, &["--rejoin-on=n0,n1"]);
        cluster.wait_members("n0 (n1)");
        let removed = cluster.id(1);
        assert!(cluster.cli(0, &["member", "remove", &removed]).status.success());
        assert_eq!(cluster.exit_code(1), Some(3), "{}", cluster.log(1));
        cluster.start(1, &["--rejoin-on=n0,n10"]);
        assert_eq!(cluster.exit_code(1), Some(3), "{}", cluster.log(1));

        cluster.start(1, &["--rejoin-on=n0,n1"]);
        cluster.wait_members("n0 (n1)");
        assert_ne!(cluster.id(1), removed);
    }

    #[test]
    fn a_draining_leader_fails_its_checks_steps_down_and_keeps_serving() {
        let mut cluster = Cluster::form(3, &["--drain-delay=10m", quorate_testkit::STABLE_LEADER]);
        let statuses = |method| [0, 1, 2].map(|member| cluster.http(member, method, "/leader").unwrap());
        let leader = statuses("GET").iter().position(|status| *status == 200).unwrap();
        for method in ["GET", "HEAD", "OPTIONS"] {
            assert_eq!(statuses(method), [0, 1, 2].map(|member| if member == leader { 200 } else { 503 }), "{method}");
        }

        cluster.terminate(leader);
        eventually_blocking("draining", || cluster.http(leader, "GET", "/readyz") == Some(503));
        for (path, status) in [("/health", 503), ("/leader", 503), ("/livez", 200)] {
            assert_eq!(cluster.http(leader, "GET", path), Some(status), "{path}");
        }
        eventually_blocking("another leader", || statuses("GET").contains(&200));
        assert!(cluster.cli(leader, &["put", "during", "drain"]).status.success());
        cluster.terminate(leader);
        assert_eq!(cluster.exit_code(leader), Some(0));
    }

    #[test]
    fn no_check_of_a_quorum_counts_on_a_member_that_is_shutting_down() {
        let cluster = Cluster::form(3, &["--drain-delay=10m", quorate_testkit::STABLE_LEADER]);
        assert!(cluster.cli(1, &["check", "restart", "--wait=90s"]).status.success());
        cluster.terminate(2);
        eventually_blocking("draining", || cluster.http(2, "GET", "/readyz") == Some(503));

        for (command, expected) in [
            ("check restart n1", "would lose its quorum without n1; first bring back n2"),
            ("member remove n1", "unhealthy cluster"),
            ("member add n3 --peer-urls=http://127.0.0.1:1", "unhealthy cluster"),
            ("member scale-down 2 --keep n0,n2", "only 1 of the 2 remaining voters are healthy"),
            ("check health", "it is shutting down"),
        ] {
            let args: Vec<_> = command.split(' ').collect();
            eventually_blocking(command, || {
                let output = cluster.cli(0, &args);
                assert!(!output.status.success(), "{command}: {output:?}");
                let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
                if said.contains(expected) { Ok(()) } else { Err(said) }
            });
        }
        assert_eq!(cluster.http(1, "GET", "/readyz"), Some(200), "a refused removal drains nothing");
        assert!(cluster.cli(0, &["check", "restart", "n2", "n1", "--wait=90s"]).status.success());
    }

    #[test]
    fn a_scale_down_lets_load_balancers_leave_a_member_before_it_removes_it() {
        // Without named keyspaces the command removes the member, and with them the leader does.
        for has_keyspace in [false, true] {
            let mut cluster = Cluster::form(1, &[]);
            cluster.start(1, &["--drain-delay=10m"]);
            cluster.wait_members("n0 (n1)");
            eventually_blocking("readiness", || cluster.http(1, "GET", "/readyz?exclude=non_learner") == Some(200));
            if has_keyspace {
                assert!(cluster.cli(0, &["keyspace", "create", "orders", "--replicas=1"]).status.success());
            }
            let endpoint = format!("--endpoints=127.0.0.1:{}", cluster.member(0).client.port());
            let mut command = Command::new(QUORATE);
            command.env_clear().args([&endpoint, "--command-timeout=90s", "member", "scale-down", "1", "--keep=n0"]);
            let mut scale_down = command.spawn().unwrap();

            eventually_blocking("draining", || {
                let status = String::from_utf8(cluster.cli(0, &["check", "health"]).stdout).unwrap();
                status.contains("it is shutting down")
            });
            assert_eq!(cluster.http(1, "GET", "/readyz?exclude=non_learner"), Some(503));
            // A member that is down has no clients to wait for.
            cluster.kill9(1);
            assert!(scale_down.wait().unwrap().success());
            cluster.wait_members("n0");
        }
    }

    #[test]
    fn a_removal_waits_for_the_drain_delay() {
        let mut cluster = Cluster::form(1, &[]);
        cluster.start(1, &["--drain-delay=2s"]);
        cluster.wait_members("n0 (n1)");
        eventually_blocking("readiness", || cluster.http(1, "GET", "/readyz?exclude=non_learner") == Some(200));
        let started = std::time::Instant::now();
        assert!(cluster.cli(0, &["member", "remove", "n1"]).status.success());
        assert!(started.elapsed() >= std::time::Duration::from_secs(2));
        assert_eq!(cluster.exit_code(1), Some(3), "{}", cluster.log(1));
    }

    #[test]
    fn check_restart_protects_quorums_and_encrypted_data() {
        let keys = tempfile::tempdir().unwrap();
        let [used, other] = ["used", "other"].map(|name| {
            let path = keys.path().join(name);
            std::fs::write(&path, format!("{name:x<32}")).unwrap();
            path.display().to_string()
        });
        let encrypted = ["--encryption-key-file", used.as_str()];
        let mut cluster = Cluster::form(3, &encrypted);
        assert!(cluster.cli(0, &["keyspace", "create", "orders"]).status.success());
        let check = |cluster: &Cluster, args: &[&str]| cluster.cli(1, &[&["check", "restart"], args].concat());
        let assert_fails = |cluster: &Cluster, args: &[&str], expected: &str| {
            eventually_blocking(expected, || {
                let output = check(cluster, args);
                !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(expected)
            });
        };

        assert_eq!(check(&cluster, &["--wait=90s"]).stdout, b"Safe to restart: n1\n");
        assert_fails(&cluster, &["n9"], "no member is named n9");
        assert_fails(&cluster, &["--compare-keys"], "would not start again");
        let rotated =
            ["--compare-keys", "--encryption-key-file", &other, "--wait=90s", "--encryption-old-key-file", &used];
        assert_fails(&cluster, &rotated[..3], "would not start again");
        assert_fails(&cluster, &rotated[1..3], "would not start again");
        assert!(check(&cluster, &rotated).status.success());

        cluster.kill9(0);
        let hazard = "keyspace default would lose its quorum without n2; first bring back n0";
        assert_fails(&cluster, &["n2", "n1", "n0"], hazard);
        assert_fails(&cluster, &["n2", "--wait=1s"], hazard);
        assert!(check(&cluster, &["n0", "n1", "n2", "--wait=90s"]).status.success());
        cluster.start(0, &encrypted);
        assert!(check(&cluster, &["n2", "--wait=90s"]).status.success());
    }
}
