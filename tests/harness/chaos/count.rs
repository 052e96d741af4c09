//! Durability test: repeated kills or power cuts under write load.
//!
//! Every write uses a unique key, so a later write cannot mask a lost one. Each round's acknowledged writes are
//! verified after the crash, and all of them again at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use quorate_testkit::wait::try_eventually;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::injector::RECOVERY_MAX;
use crate::client::Client;
use crate::cluster::{Cluster, ClusterSpec};
use crate::engines::Engines;

const WRITERS: usize = 8;

/// The kind of crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// SIGKILL of one process.
    Kill,
    /// A simultaneous power cut on one or more members, counted as one crash.
    PowerCut,
}

/// Options of a durability test.
#[derive(Clone, Debug)]
pub struct Count {
    /// The kind of crash.
    pub crash: Crash,
    /// The number of crashes.
    pub target: usize,
    /// The cluster size.
    pub members: usize,
    /// The storage engines.
    pub engines: Engines,
    /// Seeds the timing and the targets of the crashes.
    pub seed: u64,
    /// Extra flags for every member.
    pub flags: Vec<String>,
}

/// Key to revision.
type Acknowledged = BTreeMap<String, i64>;

struct Writers {
    stop: AtomicBool,
    round: AtomicUsize,
    acknowledged: Mutex<Acknowledged>,
}

/// Runs the test.
///
/// # Errors
/// When an acknowledged write is lost or recovery is too slow.
pub async fn run(count: &Count) -> Result<()> {
    let mut spec = ClusterSpec::new(count.members).on(count.engines).with_fast_elections();
    spec.flags.clone_from(&count.flags);
    if count.crash == Crash::PowerCut {
        spec = spec.on_disks();
    }
    let Some(mut cluster) = Cluster::start(spec).await else { bail!("cannot start a cluster on this machine") };
    if count.crash == Crash::PowerCut {
        // Sync the initial state, so that the first power cut can lose only client writes.
        (0..cluster.len()).for_each(|member| cluster.sync_disk(member));
    }
    let start = Instant::now();
    let writers =
        Arc::new(Writers { stop: AtomicBool::new(false), round: AtomicUsize::new(0), acknowledged: Mutex::default() });
    let endpoints = cluster.endpoints();
    let tasks: Vec<_> =
        (0..WRITERS).map(|number| tokio::spawn(write(writers.clone(), number, endpoints.clone()))).collect();
    let mut random = SmallRng::seed_from_u64(count.seed);
    let outcome = run_crashes(count, &mut cluster, &writers, &mut random).await;
    writers.stop.store(true, Ordering::Relaxed);
    for task in tasks {
        task.await?;
    }
    if let Err(error) = outcome {
        let kept = cluster.keep();
        bail!("{error:#}; data and logs are kept in {kept:?}");
    }
    let Totals { count: totals, longest_recovery, slow_recoveries, acknowledged: mut all } = outcome?;
    all.append(&mut writers.take());
    check(&cluster.client(0), &all).await?;
    let what = match count.crash {
        Crash::Kill => "kill -9",
        Crash::PowerCut => "power cuts",
    };
    println!(
        "{totals} {what} of {} on {}: {} acknowledged writes, 0 lost; slowest recovery {:.2} s; total {:.0} s",
        if count.members == 1 { "a single member".to_owned() } else { format!("{} members", count.members) },
        count.engines.name(),
        all.len(),
        longest_recovery.as_secs_f64(),
        start.elapsed().as_secs_f64()
    );
    ensure!(slow_recoveries == 0, "{slow_recoveries} recoveries took longer than {RECOVERY_MAX:?}");
    Ok(())
}

/// Results over all crashes.
#[derive(Debug, Default)]
struct Totals {
    /// The number of crashes so far.
    count: usize,
    longest_recovery: Duration,
    /// Recoveries slower than [`RECOVERY_MAX`]. They fail the run only at the end, so that the durability check
    /// continues.
    slow_recoveries: usize,
    /// Acknowledged writes that were verified after their round.
    acknowledged: Acknowledged,
}

async fn run_crashes(count: &Count, cluster: &mut Cluster, writers: &Writers, random: &mut SmallRng) -> Result<Totals> {
    let mut totals = Totals::default();
    let mut logged_hundreds = 0;
    while totals.count < count.target {
        writers.wait_for_write().await?;
        tokio::time::sleep(Duration::from_millis(random.random_range(20..250))).await;
        let victims = draw_victims(count.members, random);
        for &member in &victims {
            match count.crash {
                Crash::Kill => cluster.kill9(member),
                Crash::PowerCut => cluster.cut_power(member),
            }
        }
        let start = Instant::now();
        for &member in &victims {
            if count.crash == Crash::PowerCut {
                cluster.restore_power(member);
            }
            cluster.restart(member);
        }
        cluster.wait_serving().await;
        let took = start.elapsed();
        if took > RECOVERY_MAX {
            println!("recovery took {took:?}, over the limit of {RECOVERY_MAX:?}");
            totals.slow_recoveries += 1;
        }
        totals.longest_recovery = totals.longest_recovery.max(took);
        // Kills count per process. A power cut counts once, however many members it affects.
        totals.count += match count.crash {
            Crash::Kill => victims.len(),
            Crash::PowerCut => 1,
        };
        writers.round.fetch_add(1, Ordering::Relaxed);
        let mut acknowledged = writers.take();
        let reader = random.random_range(0..count.members);
        check(&cluster.client(reader), &acknowledged).await?;
        totals.acknowledged.append(&mut acknowledged);
        if totals.count / 100 > logged_hundreds {
            logged_hundreds = totals.count / 100;
            println!(
                "{} of {}, {} acknowledged writes, none lost; slowest recovery {:.2} s",
                totals.count,
                count.target,
                totals.acknowledged.len(),
                totals.longest_recovery.as_secs_f64()
            );
        }
    }
    Ok(totals)
}

/// Picks one member, a majority or all members.
fn draw_victims(members: usize, random: &mut SmallRng) -> Vec<usize> {
    let first = random.random_range(0..members);
    let number = *[1, members / 2 + 1, members].get(random.random_range(0..3)).unwrap_or(&1);
    (0..number).map(|offset| (first + offset) % members).collect()
}

impl Writers {
    /// Waits for an acknowledged write in this round. Without one, the crash would test nothing.
    async fn wait_for_write(&self) -> Result<()> {
        let has_write = async || !self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).is_empty();
        try_eventually("an acknowledged write", has_write).await
    }

    /// Returns the writes acknowledged since the previous call.
    fn take(&self) -> Acknowledged {
        std::mem::take(&mut *self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

async fn write(writers: Arc<Writers>, number: usize, endpoints: Vec<String>) {
    let clients: Vec<Client> = endpoints.iter().map(|endpoint| Client::new(endpoint, Duration::from_secs(2))).collect();
    let mut current = number % clients.len();
    let mut writes = 0;
    while !writers.stop.load(Ordering::Relaxed) {
        writes += 1;
        let key = format!("{}{number}/{writes:08}", prefix(writers.round.load(Ordering::Relaxed)));
        match clients[current].put(&key, &key).await {
            Ok(revision) => {
                writers.acknowledged.lock().unwrap_or_else(PoisonError::into_inner).insert(key, revision);
            }
            Err(_) => {
                current = (current + 1) % clients.len();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

fn prefix(round: usize) -> String {
    format!("count/{round:06}/")
}

/// Verifies each acknowledged write, with one range read per round.
async fn check(client: &Client, acknowledged: &Acknowledged) -> Result<()> {
    let rounds: BTreeSet<&str> = acknowledged.keys().filter_map(|key| key.get(..prefix(0).len())).collect();
    let mut lost = Vec::new();
    for round in rounds {
        let response = client.get_prefix(round).await?;
        let found: BTreeMap<_, _> = response.kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        let round_writes = acknowledged.range(round.to_owned()..).take_while(|(key, _)| key.starts_with(round));
        for (key, revision) in round_writes {
            let kv = found.get(key.as_bytes());
            if !kv.is_some_and(|kv| kv.mod_revision == *revision && kv.value == key.as_bytes()) {
                lost.push(format!("{key} of revision {revision}: {kv:?}"));
            }
        }
    }
    ensure!(
        lost.is_empty(),
        "{} of {} acknowledged writes are lost: {:?}",
        lost.len(),
        acknowledged.len(),
        &lost[..lost.len().min(5)]
    );
    Ok(())
}
