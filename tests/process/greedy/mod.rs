//! No client gets a member killed: each [greedy client](clients::CLIENTS) runs against members with default flags in a
//! cgroup, beside a [bystander] that must keep its lock and its watch.
//!
//! `QUORATE_TEST_GREEDY=watchers,combined` limits the nightly tests to those rows.

mod bystander;
mod call;
mod clients;
mod load;
mod site;
mod wire;

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use quorate_client::DeleteOptions;
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_testkit::wait::{WAIT_TIMEOUT, try_eventually};
use quorate_tests::cluster::Cluster;
use quorate_tests::memory::anonymous_bytes;

use bystander::Bystander;
use clients::{CLIENTS, Greedy, KEY_PARTS, Leaves, key_part};
use load::Tally;
use site::{Caller, Port, Site};

/// The name of the row that runs all clients at once.
const COMBINED: &str = "combined";
/// The clients have got all that they can once neither their calls nor the members' memory have grown for this long.
const QUIET: Duration = Duration::from_secs(1);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// One cell of the matrix.
#[derive(Clone, Copy, Debug)]
struct Trial {
    row: &'static str,
    port: Port,
    caller: Caller,
    memory_mib: u32,
    /// How long clients that never come to rest may run before the bystander's check.
    duration: Duration,
}

impl Trial {
    /// Prints what happened, and returns the clients' outcomes. `None` means that the trial cannot run.
    async fn run(self) -> Result<Option<Tally>> {
        let Some(mut site) = Site::start(self.port, self.caller, self.memory_mib).await? else { return Ok(None) };
        let mut clients: Vec<_> = CLIENTS.iter().filter(|client| [client.name, COMBINED].contains(&self.row)).collect();
        assert!(!clients.is_empty(), "no client is called {}", self.row);
        clients.retain(|client| client.habits.iter().any(|&habit| load::can_run(habit, &site.entrance)));
        if clients.is_empty() {
            return Ok(None);
        }
        let leaves = if let [client] = clients[..] { client.leaves } else { Leaves::Nothing };

        let start = Instant::now();
        let progress = Progress::default();
        let mut outcome = progress.unless_killed(&site.cluster, self.endure(&site, &clients, leaves, &progress)).await;
        if outcome.is_ok() && leaves != Leaves::Nothing {
            site.cluster.crash_all();
            outcome = progress.unless_killed(&site.cluster, recover(&site, leaves)).await;
        }
        let verdict = outcome.as_ref().map_or_else(|error| format!("FAILED: {error:#}"), |()| "ok".to_owned());
        let Trial { row, port, caller, memory_mib, .. } = self;
        let Progress { tally, peak_mib } = progress;
        let measured = format!("{} MiB of {memory_mib}, {:.0?}", peak_mib.get(), start.elapsed());
        print!("{row} at {port:?} as {caller:?} ({measured}): {verdict}\n{tally}");
        if outcome.is_err() {
            site.cluster.members().for_each(|member| println!("{}", quorate_testkit::log_tail(&member.log_path())));
        }
        outcome.map(|()| Some(tally))
    }

    async fn endure(self, site: &Site, clients: &[&Greedy], leaves: Leaves, progress: &Progress) -> Result<()> {
        let term = site.term().await?;
        let mut bystanders = Vec::new();
        for root in site.roots().await? {
            bystanders.push(Bystander::start(root).await?);
        }

        let mut load = load::start(clients, &site.entrance, self.memory_mib, &progress.tally);
        let have_begun = async || clients.iter().all(|client| progress.tally.has_outcome_of(client.name));
        try_eventually("every greedy client to begin", have_begun).await?;
        let end = Instant::now() + self.duration;
        if leaves == Leaves::Nothing || self.caller == Caller::Anonymous {
            progress.wait_for_quiet(end).await;
        } else {
            while !progress.tally.has_met_nospace() && Instant::now() < end {
                tokio::time::sleep(SAMPLE_INTERVAL).await;
            }
        }
        for bystander in &mut bystanders {
            bystander.check().await?;
        }
        ensure!(load.try_join_next().is_none(), "a greedy client panicked");
        load.shutdown().await;

        let is_mistaken = self.caller != Caller::Anonymous && progress.tally.has_invalid_calls();
        ensure!(!is_mistaken, "a call was invalid, so it tested nothing");
        for bystander in &mut bystanders {
            bystander.check().await?;
        }
        // This also shows that a new client is served.
        ensure!(site.term().await? == term, "there was an election");
        if self.port == Port::Leader {
            site.cluster.assert_replicas_equal().await;
        }
        Ok(())
    }
}

/// Does what the manual advises for NOSPACE, on members that have just been restarted.
async fn recover(site: &Site, leaves: Leaves) -> Result<()> {
    let root = site.root().await?;
    let delete = async |prefix: &str| {
        try_eventually("a delete", async || root.delete(prefix, DeleteOptions::new().prefix()).await).await
    };
    for part in 0..KEY_PARTS {
        delete(&key_part(part)).await?;
    }
    // A compaction keeps the tombstones of its own revision, so that must be a later one.
    let revision = delete(site::SMALL_KEY).await?.revision;
    site.patient_root().await?.kv().compact(CompactionRequest { revision, physical: true }).await?;
    if leaves == Leaves::Keys {
        try_eventually("a put after the compaction", async || root.put("after", "", None).await).await?;
    }
    Ok(())
}

/// How far the clients have got.
#[derive(Default)]
struct Progress {
    tally: Tally,
    /// The most anonymous memory that any member was seen with.
    peak_mib: Cell<u64>,
}

impl Progress {
    /// Runs `work`, and fails as soon as a member has ended.
    async fn unless_killed(&self, cluster: &Cluster, work: impl Future<Output = Result<()>>) -> Result<()> {
        let mut work = std::pin::pin!(work);
        loop {
            let outcome = tokio::time::timeout(SAMPLE_INTERVAL, &mut work).await;
            for member in 0..cluster.len() {
                if let Some(status) = cluster.process(member).exit_status() {
                    return Err(anyhow!(
                        "m{member} ended with {status}; OOM kills: {}",
                        cluster.memory(member).kills()?
                    ));
                }
                // If the member has just ended, the next round reports it.
                let mib = anonymous_bytes(cluster.pid(member)).unwrap_or(0) >> 20;
                self.peak_mib.set(self.peak_mib.get().max(mib));
            }
            if let Ok(outcome) = outcome {
                return outcome;
            }
        }
    }

    async fn wait_for_quiet(&self, end: Instant) {
        let mut last = None;
        while Instant::now() < end {
            let now = Some((self.tally.progress(), self.peak_mib.get()));
            if std::mem::replace(&mut last, now) == now {
                return;
            }
            tokio::time::sleep(QUIET).await;
        }
    }
}

mod slow {
    mod alone {
        use super::super::*;

        async fn sample(row: &'static str, port: Port, caller: Caller) {
            Trial { row, port, caller, memory_mib: 128, duration: Duration::from_secs(4) }.run().await.unwrap();
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn all_clients_of_a_tenant_at_once() {
            sample(COMBINED, Port::Keyspace, Caller::Root).await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn one_role_that_grows_with_encryption_on() {
            let port = Port::Keyspace;
            let trial =
                Trial { row: "permissions", port, caller: Caller::Root, memory_mib: 128, duration: WAIT_TIMEOUT };
            let Some(tally) = trial.run().await.unwrap() else { return };
            assert!(tally.has_met_nospace(), "the role did not reach the limit");
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn half_sent_logins_without_a_user() {
            sample("half-sent-logins", Port::Plain, Caller::Anonymous).await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn unread_responses_through_a_forwarder() {
            sample("unread-small-responses", Port::Forwarder, Caller::Root).await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn stalled_streams_do_not_stop_a_forwarders_other_calls() {
            sample("watchers", Port::Forwarder, Caller::Anonymous).await;
        }
    }
}

mod nightly {
    mod alone {
        use super::super::*;

        /// Stored data costs the same through every port, so only these rows take the minutes that it needs to fill a
        /// member.
        const FILLED: [(Port, Caller); 2] = [(Port::Plain, Caller::Anyone), (Port::Keyspace, Caller::Root)];
        const FILL_DURATION: Duration = Duration::from_secs(100);

        /// Runs every client alone, each against a new cluster, and then all at once.
        async fn run_rows(port: Port, caller: Caller, memory_mib: u32) {
            let selection = std::env::var("QUORATE_TEST_GREEDY").ok();
            let is_selected = |row| selection.as_ref().is_none_or(|rows| rows.split(',').any(|name| name == row));
            let hold_duration = Duration::from_secs(4 + u64::from(memory_mib / 128));
            let alone = CLIENTS.iter().filter_map(|client| match client.leaves {
                Leaves::Nothing => Some((client.name, hold_duration)),
                Leaves::Keys | Leaves::Records => {
                    FILLED.contains(&(port, caller)).then_some((client.name, FILL_DURATION))
                }
            });
            let mut failures = Vec::new();
            for (row, duration) in alone.chain([(COMBINED, 3 * hold_duration)]).filter(|&(row, _)| is_selected(row)) {
                if let Err(error) = (Trial { row, port, caller, memory_mib, duration }).run().await {
                    failures.push(format!("{row}: {error:#}"));
                }
            }
            assert!(failures.is_empty(), "{failures:#?}");
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_member_that_is_full_of_keys_restarts_and_compacts() {
            let port = Port::Plain;
            let caller = Caller::Anyone;
            let trial = Trial { row: "long-keys", port, caller, memory_mib: 128, duration: WAIT_TIMEOUT };
            let Some(tally) = trial.run().await.unwrap() else { return };
            assert!(tally.has_met_nospace(), "the keys did not reach the limit");
        }

        macro_rules! greedy_tests {
            ($sizes:tt $($name:ident: $port:ident $caller:ident;)+) => {$(
                mod $name {
                    use super::*;

                    greedy_tests!(@sizes $port $caller $sizes);
                }
            )+};
            (@sizes $port:ident $caller:ident [$($test:ident: $mib:literal),+]) => {$(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $test() {
                    run_rows(Port::$port, Caller::$caller, $mib).await;
                }
            )+};
        }

        greedy_tests! {
            [in_128_mib: 128, in_512_mib: 512, in_2_gib: 2048]
            plain_open: Plain Anyone;
            plain_anonymous: Plain Anonymous;
            tls_root: Tls Root;
            tls_anonymous: Tls Anonymous;
            json_root: Json Root;
            json_anonymous: Json Anonymous;
            keyspace_root: Keyspace Root;
            keyspace_anonymous: Keyspace Anonymous;
            forwarder_root: Forwarder Root;
            forwarder_anonymous: Forwarder Anonymous;
            metrics_anonymous: Metrics Anonymous;
            leader_open: Leader Anyone;
        }
    }
}
