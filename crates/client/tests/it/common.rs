//! Starts real server processes on free loopback ports, each cluster in its own temporary directory.
//!
//! The server under test is the command in `QUORATE_TEST_SERVER` (split at spaces, such as `target/debug/quorate
//! server`), or else `etcd` from `PATH`. Without either, the tests are skipped. The default suite runs them against
//! Quorate, and the slow suite against etcd.

use std::time::Duration;

use quorate_client::{Client, Code, ConnectOptions, Error};
use quorate_proto::etcdserverpb::StatusRequest;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_testkit::{ProcessCluster, Signal, in_path, program, skip};

/// Longer than any test. Disables a timeout that would otherwise hide the wrong behaviour.
pub const NEVER: Duration = Duration::from_secs(3600);

/// The TTL of a lease that must outlive its test.
pub const LONG_TTL_SECONDS: i64 = 3600;

/// The TTL for tests that wait for a renewal or an expiry. It leaves 10 s for each renewal, which is longer than the
/// server's own request timeout. `keep_alive.rs` checks the exact timing on a paused clock.
pub const SHORT_TTL_SECONDS: i64 = 15;

/// Client options under which a slow server causes no timeouts.
pub fn options() -> ConnectOptions {
    ConnectOptions::new().timeout(WAIT_TIMEOUT).ping(Duration::from_secs(10), WAIT_TIMEOUT)
}

/// A [`ProcessCluster`] that is reached through the client under test.
pub struct Cluster {
    pub processes: ProcessCluster,
}

/// Returns the command that starts a server, or reports a skip and returns `None`.
fn server_command() -> Option<Vec<String>> {
    if let Ok(command) = std::env::var("QUORATE_TEST_SERVER") {
        return Some(command.split_whitespace().map(str::to_owned).collect());
    }
    let found = in_path("etcd");
    if found.is_none() {
        skip("etcd-server");
    }
    found.map(|file| vec![file.display().to_string()])
}

impl Cluster {
    /// Starts a cluster and waits until every member has a leader. `None` if there is no server to test.
    pub async fn start(size: usize) -> Option<Cluster> {
        Cluster::start_with(size, &[]).await
    }

    /// Like [`start`](Self::start), with extra server flags.
    pub async fn start_with(size: usize, flags: &[&str]) -> Option<Cluster> {
        let words = server_command()?;
        let directory = tempfile::tempdir().unwrap();
        let processes = ProcessCluster::start(directory, size, || {
            let mut command = program(words[0].as_ref());
            command.args(&words[1..]).args(flags);
            command
        });
        let cluster = Cluster { processes: processes.unwrap() };
        for i in 0..size {
            cluster.wait_until_ready(i).await;
        }
        Some(cluster)
    }

    pub fn urls(&self) -> Vec<String> {
        self.processes.endpoints()
    }

    pub fn url(&self, i: usize) -> String {
        self.processes.endpoint(i)
    }

    pub async fn client(&self) -> Client {
        self.client_with(options()).await
    }

    pub async fn client_with(&self, options: ConnectOptions) -> Client {
        Client::connect(self.urls(), options).await.unwrap()
    }

    /// Kills a member with SIGKILL.
    pub fn kill(&mut self, i: usize) {
        self.processes.process(i).check_running().unwrap();
        self.processes.kill9(i);
    }

    /// Suspends or resumes a member's process. While it is suspended, its connections stay open but it does not
    /// respond.
    pub fn freeze(&self, i: usize, frozen: bool) {
        let process = self.processes.process(i);
        if frozen { process.pause() } else { process.signal(Signal::CONT) }
    }

    /// Restarts a killed member with its existing data.
    pub async fn restart(&mut self, i: usize) {
        self.processes.run_again(i);
        self.wait_until_ready(i).await;
    }

    /// Waits until all members agree on a leader, and returns its index. All members must be running.
    pub async fn leader(&self) -> usize {
        self.leader_with(options()).await
    }

    /// Like [`leader`](Self::leader), for a cluster that needs connect options such as credentials.
    pub async fn leader_with(&self, options: ConnectOptions) -> usize {
        let client = self.client_with(options).await;
        eventually("all members to agree on a leader", async || {
            let mut statuses = Vec::new();
            for url in self.urls() {
                statuses.push(client.status(&url).await.unwrap());
            }
            statuses.iter().position(|candidate| {
                statuses.iter().all(|status| status.leader == candidate.header.unwrap().member_id)
            })
        })
        .await
    }

    async fn wait_until_ready(&self, i: usize) {
        let client = Client::connect([self.url(i)], ConnectOptions::new()).await.unwrap();
        eventually(&format!("member {i} to be ready"), async || {
            self.processes.process(i).check_running().unwrap();
            match client.maintenance().status(StatusRequest {}).await {
                Ok(status) if status.leader != 0 => Ok(()),
                // With authentication enabled, the server rejects this anonymous request, which shows that it is up.
                Err(Error::Rejected { code: Code::InvalidArgument, .. }) => Ok(()),
                status => Err(status),
            }
        })
        .await;
    }
}
