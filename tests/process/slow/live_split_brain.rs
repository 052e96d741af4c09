//! `recover` and the health check, run by an administrator who reaches members that cannot reach each other.

use quorate_testkit::wait::{accept_if, eventually_blocking};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;
use serde_json::Value;

const ALL: &[usize] = &[0, 1, 2];

struct Administrator<'a> {
    quorate: Quorate,
    cluster: &'a Cluster,
}

impl Administrator<'_> {
    /// Returns standard output and standard error. Only the default keyspace has users.
    fn run(&self, members: &[usize], command: &str) -> String {
        let endpoints = members.iter().map(|member| self.cluster.endpoint(*member)).collect::<Vec<_>>().join(",");
        let mut words = vec!["--endpoints", &endpoints, "--command-timeout=10s"];
        words.extend((!command.starts_with("--keyspace")).then_some("--user=root:secret"));
        words.extend(command.split(' '));
        let output = self.quorate.output(&words);
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    #[track_caller]
    fn wait_for(&self, members: &[usize], command: &str, expected: &[&str]) -> String {
        let has_all = |output: &String| expected.iter().all(|text| output.contains(text));
        eventually_blocking(&format!("{expected:?} from {command}"), || accept_if(self.run(members, command), has_all))
    }

    fn leader_of(&self, keyspace: &str) -> Option<usize> {
        let status: Value =
            serde_json::from_str(&self.run(ALL, &format!("keyspace status {keyspace} -w json"))).ok()?;
        status["replicas"].as_array()?.iter().position(|replica| replica["role"] == "leader")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_line_compares_the_answers_of_members_that_cannot_reach_each_other() {
    let Some(quorate) = Quorate::find() else { return };
    let spec = ClusterSpec::new(3).in_namespaces().with_fast_elections().quorate_flag("--bcrypt-cost=4");
    let spec = ClusterSpec { zones: ["a", "b", "b"].map(String::from).into(), ..spec };
    let Some(cluster) = Cluster::start(spec).await else { return };
    let endpoint = cluster.endpoint(0);
    for command in [
        "keyspace create team --open",
        "keyspace create single --open --replicas 1 --zones a",
        "user add root:secret",
        "auth enable",
    ] {
        quorate.run(&command.split(' ').chain(["--endpoints", &endpoint]).collect::<Vec<_>>()).unwrap();
    }
    let admin = Administrator { quorate, cluster: &cluster };
    let links = cluster.links();

    // One broken link is no outage, even for the member that misses the leader.
    let status = eventually_blocking("a status through the third member", || {
        links.heal().unwrap();
        let leader = admin.leader_of("team").ok_or("no leader")?;
        let asker = (leader + 1) % 3;
        links.split(&[leader], &[asker]).unwrap();
        let status = admin.run(&[asker], "keyspace status team");
        if status.contains("responds only through other members") { Ok(status) } else { Err(status) }
    });
    assert!(status.contains("degraded"), "{status}");
    links.heal().unwrap();

    // Each side has a keyspace that the other takes for lost.
    links.split(&[0], &[1, 2]).unwrap();
    for keyspace in ["default", "team"] {
        admin.wait_for(&[1], &format!("keyspace status {keyspace}"), &["degraded", "member m0 does not respond"]);
    }
    let spared = ["\"single\" serves on members that this one cannot reach", "m0, although this command can"];
    let output = admin.wait_for(ALL, "recover --yes", &spared);
    assert!(!output.contains("recovered at") && !output.contains("do not respond"), "{output}");
    admin.wait_for(ALL, "keyspace recover single --yes", &["has a quorum"]);

    // An administrator who asks only the minority can still fork it.
    admin.wait_for(&[0], "recover --dry-run", &["Keyspace default keeps", "Keyspace team keeps"]);
    admin.run(&[0], "recover --yes");
    for (member, value) in [(0, "minority"), (1, "majority")] {
        admin.wait_for(&[member], &format!("put k {value}"), &["OK"]);
        admin.wait_for(&[member], &format!("--keyspace team put k {value}"), &["OK"]);
    }
    let sides = "split brain: the side on m0 and the side on m1, m2 each take writes";
    admin.wait_for(ALL, "check health", &["QUORATE CRITICAL", sides, "keyspace team has a split brain too"]);
    admin.wait_for(ALL, "--keyspace team check health", &["QUORATE CRITICAL", sides]);
    admin.wait_for(ALL, "recover --dry-run", &["Keyspace default cannot be recovered", sides]);

    links.heal().unwrap();
    admin.wait_for(ALL, "recover --dry-run", &["decided with it: team", "quorate recover --keep m1  # moves side m0"]);
    eventually_blocking("the end of the split brain", || {
        accept_if(admin.run(ALL, "recover --yes --keep m1"), |output| output.contains("There is nothing to recover"))
    });
    admin.wait_for(&[0], "get k", &["majority"]);
    admin.wait_for(&[0], "--keyspace team get k", &["majority"]);
}
