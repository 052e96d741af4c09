//! Starts the members that a recipe lists, with mutual TLS and encryption, and runs other recipes against them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_proto::quorate_v1::KeyspaceListRequest;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::client::Target;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::Engines;
use quorate_tests::manual::recipe;
use quorate_tests::pki;
use quorate_tests::quorate::Quorate;
use quorate_tests::tools::program;

/// The zone whose member is in no client's endpoints.
const TIEBREAKER: &str = "tiebreaker";

pub struct Deployment {
    pub cluster: Cluster,
    binary_dir: PathBuf,
    archive_url: String,
}

/// The zone of each member of a recipe, and the flags that they share.
fn zones_and_flags(name: &str) -> (Vec<String>, String) {
    let text = recipe(name);
    let members = text.lines().map(|line| line.strip_prefix("quorate server --zone ")?.split_once(' '));
    let (zones, flags): (Vec<_>, Vec<_>) = members.map(|member| member.expect("a member's command")).unzip();
    assert!(flags.iter().all(|other| *other == flags[0]), "{name}: members may differ only in their zones");
    (zones.into_iter().map(str::to_owned).collect(), flags[0].to_owned())
}

impl Deployment {
    /// The directory `remote` outlives every region, and holds the archive and the encryption key.
    pub async fn start(name: &str, round_trip: Duration, remote: &Path) -> Option<Deployment> {
        let binary_dir = Quorate::find()?.binary().parent().unwrap().to_owned();
        let key_file = remote.join("encryption.key");
        std::fs::write(&key_file, "0123456789abcdef".repeat(4)).unwrap();
        std::fs::create_dir_all(remote.join("archive")).unwrap();
        let archive_url = format!("file://{}/archive", remote.display());

        let (zones, flags) = zones_and_flags(name);
        let spec = ClusterSpec::new(zones.len())
            .on(Engines::Redb)
            .with_fast_elections()
            .with_peer_delay(round_trip / 2)
            .flag(&format!("--encryption-key-file={}", key_file.display()));
        let cluster = Cluster::start_configured(ClusterSpec { zones, tls: true, ..spec }, |spec, _, peers| {
            let expand = |word: &str| word.replace("$PEERS", &peers.join(",")).replace("$ARCHIVE", &archive_url);
            spec.discovery_flags = flags.split_whitespace().map(expand).collect();
        })
        .await?;
        Some(Deployment { cluster, binary_dir, archive_url })
    }

    /// Runs commands with root's certificate, and returns their standard output.
    #[track_caller]
    pub fn run(&self, commands: &str) -> String {
        let credentials = pki::client_files(self.cluster.dir(), None);
        let output = program(Path::new("/bin/sh"))
            .args(["-exc", commands])
            .env("PATH", &self.binary_dir)
            .env("ARCHIVE", &self.archive_url)
            .env("QUORATE_ENDPOINTS", self.target("default").endpoints.join(","))
            .env("QUORATE_COMMAND_TIMEOUT", format!("{}s", WAIT_TIMEOUT.as_secs()))
            .envs(["QUORATE_CACERT", "QUORATE_CERT", "QUORATE_KEY"].into_iter().zip(credentials))
            .output()
            .unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        let transcript = format!("{}{stdout}", String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{transcript}");
        println!("{transcript}");
        stdout
    }

    /// A keyspace at the endpoints that clients use. The tiebreaker is the last member, so the indexes stay the same.
    pub fn target(&self, keyspace: &str) -> Target {
        let serving = (0..self.cluster.len()).take_while(|&member| self.cluster.zone(member) != Some(TIEBREAKER));
        let default = Target::new(&serving.map(|member| self.cluster.endpoint(member)).collect::<Vec<_>>());
        if keyspace == "default" { default } else { default.named(keyspace) }
    }

    /// The members of a region, whose name starts the names of its zones.
    pub fn members_in(&self, region: &str) -> Vec<usize> {
        (0..self.cluster.len()).filter(|&member| self.cluster.zone(member).unwrap().starts_with(region)).collect()
    }

    /// Waits until a member in `region` leads the keyspace and every running member votes in it. Returns the leader.
    pub async fn wait_leader_in(&self, keyspace: &str, region: &str) -> usize {
        let members = self.members_in(region);
        let client = self.target("default").client(members[0], WAIT_TIMEOUT);
        let mut leader = None;
        eventually(&format!("{keyspace} is led from {region}"), async || {
            let request = KeyspaceListRequest::default();
            let Ok(list) = client.with_deadline(client.keyspaces().keyspace_list(request)).await else { return false };
            let Some(status) = list.keyspaces.iter().find(|status| status.name == keyspace) else { return false };
            let has_role = |member: usize, role: &str| {
                let name = format!("m{member}");
                status.replicas.iter().any(|replica| replica.member_name == name && replica.role == role)
            };
            leader = members.iter().copied().find(|&member| has_role(member, "leader"));
            let votes = |member| Some(member) == leader || has_role(member, "follower");
            leader.is_some() && self.cluster.running().into_iter().all(votes)
        })
        .await;
        leader.unwrap()
    }

    /// The last revision of a keyspace that `backup list` shows.
    pub fn archived_revision(&self, keyspace: &str) -> Option<i64> {
        let list: serde_json::Value = serde_json::from_str(&self.run("quorate backup list $ARCHIVE -w json")).unwrap();
        let timeline = &list["timelines"][0];
        let backup = match keyspace {
            "default" => timeline,
            _ => timeline["keyspaces"].as_array()?.iter().find(|backup| backup["name"] == keyspace)?,
        };
        backup["windows"].as_array()?.last()?["end"]["revision"].as_i64()
    }
}
