//! Follows `docs/operations/DISASTER-RECOVERY.md` on a cluster with TLS, authentication, autopilot, keyspaces,
//! encryption and backup.

use quorate_testkit::Signal;
use quorate_tests::manual::recipe;

use crate::manual::Site;

/// A site whose members get everything but their name, address and zone from variables.
struct Production {
    site: Site,
    /// Sets the variables of a member.
    server: String,
    /// Sets the variables of root's client.
    client: String,
}

impl Production {
    /// Members 1 to 3 have a zone each, so autopilot leaves them their votes. Members 4 and 5 are in zone `t`.
    fn start(voters: &[usize], learners: &[usize]) -> Option<Self> {
        let site = Site::new()?;
        let dir = site.machine(1).display().to_string();
        site.run("quorate cert init --hosts 10.0.0.1,10.0.0.2,10.0.0.3,10.0.0.4,10.0.0.5");
        site.run("umask 077; od -An -N32 -tx1 /dev/urandom | tr -d ' \\n' > master.key; echo secret > password; mkdir archive");
        let join: Vec<_> = voters.iter().map(|number| format!("https://10.0.0.{number}:2380")).collect();
        // With the default election timeout, five starved members never keep a leader.
        let mut server = format!(
            "export QUORATE_JOIN={} QUORATE_CLUSTER_SIZE={} QUORATE_ENCRYPTION_KEY_FILE={dir}/master.key \
             QUORATE_BACKUP_URL=file://{dir}/archive QUORATE_PEER_CERT_ALLOWED_CN=member \
             QUORATE_PEER_SKIP_CLIENT_SAN_VERIFICATION=true QUORATE_ELECTION_TIMEOUT=3000",
            join.join(","),
            voters.len()
        );
        for prefix in ["QUORATE", "QUORATE_PEER"] {
            server += &format!(
                " {prefix}_CERT_FILE={dir}/certs/member.crt {prefix}_KEY_FILE={dir}/certs/member.key \
                 {prefix}_TRUSTED_CA_FILE={dir}/certs/ca.crt {prefix}_CLIENT_CERT_AUTH=true"
            );
        }
        let client = format!(
            "export QUORATE_CACERT={dir}/certs/ca.crt QUORATE_CERT={dir}/certs/client.crt \
             QUORATE_KEY={dir}/certs/client.key QUORATE_ENCRYPTION_KEY_FILE={dir}/master.key QUORATE_COMMAND_TIMEOUT=20s"
        );
        let mut cluster = Self { site, server, client };
        voters.iter().for_each(|number| cluster.start_member(*number));
        // Otherwise autopilot would choose the first voters from all zones.
        cluster.eventually(1, "quorate endpoint health");
        learners.iter().for_each(|number| cluster.start_member(*number));
        let members = voters.len() + learners.len();
        cluster.eventually(1, &format!("test $(quorate member list | grep -c ', started,') = {members}"));
        cluster.eventually(1, "quorate user get root || quorate user add root --no-password");
        cluster.eventually(1, "quorate auth enable");
        Some(cluster)
    }

    fn start_member(&mut self, number: usize) {
        let command =
            recipe("disaster").replace("n1", &format!("n{number}")).replace("0.0.1:", &format!("0.0.{number}:"));
        let (_, flags) = command.split_once("--force-new-cluster").unwrap();
        self.start_with(number, &format!("quorate server{flags}"));
    }

    fn start_with(&mut self, number: usize, commands: &str) {
        let zone = ["a", "b", "c", "t", "t"][number - 1];
        self.site
            .start(number, &format!("{} QUORATE_ZONE={zone}\n{}", self.server, commands.replace("http:", "https:")));
    }

    fn script(&self, via: usize, commands: &str) -> String {
        format!("{} QUORATE_ENDPOINTS=https://10.0.0.{via}:2379\n{commands}", self.client)
    }

    #[track_caller]
    fn eventually(&self, via: usize, commands: &str) -> String {
        self.site.eventually(&self.script(via, commands))
    }

    /// Creates a keyspace with the key `greeting`, and waits until all its replicas have that.
    fn create(&self, name: &str, zones: &str, members: &[usize]) {
        let options = format!("--zones {zones} --replicas {} --root-password-file password", members.len());
        self.eventually(1, &format!("quorate keyspace status {name} || quorate keyspace create {name} {options}"));
        self.eventually(1, &format!("quorate --keyspace {name} --user root:secret put greeting hello"));
        members.iter().for_each(|number| self.assert_serves(*number, name));
    }

    #[track_caller]
    fn assert_serves(&self, via: usize, keyspace: &str) {
        let get = format!("quorate --keyspace {keyspace} --user root:secret get greeting --print-value-only");
        assert_eq!(self.eventually(via, &get), "hello\n");
    }
}

#[test]
fn the_old_members_return_after_a_recovery_and_after_a_restore() {
    let Some(mut cluster) = Production::start(&[1, 2, 3], &[]) else { return };
    cluster.create("team-a", "a,b,c", &[1, 2, 3]);
    [2, 3].into_iter().for_each(|number| cluster.site.stop(number, Signal::KILL));
    let output = cluster.site.run(&cluster.script(1, &recipe("recover")));
    assert!(output.contains("Keyspace team-a recovered at revision"), "{output}");
    [2, 3].into_iter().for_each(|number| cluster.start_member(number));
    cluster.eventually(1, "test $(quorate keyspace list | grep -c healthy) = 2");
    cluster.assert_serves(3, "team-a");

    cluster.eventually(1, "quorate snapshot save before.db --keyspace default");
    cluster.eventually(1, "quorate put only old");
    [2, 3].into_iter().for_each(|number| drop(cluster.eventually(number, "quorate put synced x")));
    (1..=3).for_each(|number| cluster.site.stop(number, Signal::KILL));
    let restore = "rm -r /var/lib/quorate\nquorate snapshot restore before.db --name n1 --data-dir /var/lib/quorate \
         --initial-cluster n1=https://10.0.0.1:2380 --initial-advertise-peer-urls https://10.0.0.1:2380 \
         --keyspace default";
    cluster.site.run(&cluster.script(1, restore));
    cluster.start_member(1);
    cluster.eventually(1, "quorate put only restored");
    [2, 3].into_iter().for_each(|number| cluster.start_member(number));
    let health = cluster.eventually(1, "(quorate check health || true) | grep 'on n2, n3 is out of service'");
    cluster.site.run(&cluster.script(2, "if quorate --command-timeout 2s put second cluster; then exit 1; fi"));

    assert!(health.contains("side on n1 serves"), "{health}");
    cluster.site.run(&cluster.script(1, "quorate recover --keep n1 --yes"));
    assert_eq!(cluster.eventually(2, "quorate get only --print-value-only"), "restored\n");
    let entry = cluster.eventually(1, "quorate trash list | grep team-a | grep -oE '\\b[0-9a-f]{12}\\b'");
    cluster.site.run(&cluster.script(1, &format!("quorate trash restore {} old-team-a --replicas 1", &entry[..12])));
    cluster.assert_serves(1, "old-team-a");
}

#[test]
fn the_only_voter_is_lost() {
    let Some(mut cluster) = Production::start(&[1], &[4]) else { return };
    cluster.create("team-b", "a", &[1]);
    cluster.create("team-a", "t", &[4]);
    cluster.site.stop(1, Signal::KILL);
    cluster.site.stop(4, Signal::TERM);
    cluster.start_with(4, &recipe("disaster-without-keys"));
    cluster.assert_serves(4, "team-a");
    cluster.eventually(4, "quorate put new key");

    // The voter's disk turns out to be readable.
    cluster.site.run(&cluster.script(4, &recipe("save-replica")));
    cluster.assert_serves(4, "team-b-saved");
}

mod nightly {
    use super::*;

    #[test]
    fn two_of_three_voters_are_lost() {
        let Some(mut cluster) = Production::start(&[1, 2, 3], &[4, 5]) else { return };
        cluster.create("team-a", "a,b,c", &[1, 2, 3]);
        cluster.create("team-b", "t", &[4, 5]);
        cluster.eventually(1, "quorate put greeting hello");
        [2, 3].into_iter().for_each(|number| cluster.site.stop(number, Signal::KILL));
        cluster.eventually(1, "test $(quorate keyspace list | grep -c unavailable) = 2");
        assert!(cluster.eventually(1, &recipe("diagnose")).contains("QUORATE CRITICAL"));
        cluster.assert_serves(4, "team-b");

        cluster.site.stop(1, Signal::TERM);
        cluster.start_with(1, &recipe("disaster"));
        assert_eq!(cluster.eventually(1, "quorate get greeting --print-value-only"), "hello\n");
        cluster.eventually(1, "test $(quorate keyspace status default | grep -c 'follower\\|leader') = 3");
        cluster.eventually(1, "test $(quorate keyspace list | grep -c unavailable) = 1");
        let output = cluster.site.run(&cluster.script(1, &recipe("recover-keyspace")));
        assert!(output.starts_with("Keyspace team-a recovered at revision 100000000"), "{output}");
        cluster.assert_serves(4, "team-a");
        cluster.assert_serves(1, "team-b");

        // The lost members return after all.
        [2, 3].into_iter().for_each(|number| cluster.start_member(number));
        cluster.eventually(1, "test $(quorate keyspace list | grep -c healthy) = 3");
        cluster.assert_serves(2, "team-a");
        assert!((1..=5).all(|number| !cluster.site.data_dir(number).join("removed").exists()));

        // The backup has followed both recoveries.
        cluster.eventually(
            1,
            "quorate --keyspace team-a --user root:secret put after recovery\nquorate put after recovery",
        );
        cluster.eventually(1, "quorate backup verify file://$PWD/archive");

        // A drill at the address of a member stops nothing.
        cluster.site.stop(3, Signal::KILL);
        let archive = format!("file://{}/archive", cluster.site.machine(1).display());
        // The archive does not hold keyspaces that are limited to zones.
        let drill =
            recipe("restore-drill").replace("s3://backups/prod", &format!("{archive} --skip-keyspace team-a,team-b"));
        cluster.start_with(3, &format!("unset QUORATE_JOIN QUORATE_CLUSTER_SIZE QUORATE_BACKUP_URL\n{drill}"));
        let keyspaces = cluster.eventually(3, &recipe("restore-drill-check").replace("http:", "https:"));
        assert!(keyspaces.contains("default"), "{keyspaces}");
        assert_eq!(cluster.eventually(3, "quorate get greeting --print-value-only"), "hello\n");
        cluster.eventually(1, "quorate put drill production");
        cluster.eventually(1, "quorate recover --dry-run | grep 'nothing to recover'");
        assert_eq!(cluster.eventually(3, "quorate get drill --print-value-only"), "passed\n");
    }
}
