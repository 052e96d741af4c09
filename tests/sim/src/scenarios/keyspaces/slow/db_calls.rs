//! One sick member fails no call of a [`Db`], loses no lock, and pauses nothing for more than two seconds.
//!
//! Each kind of call runs in a loop of its own, and checks that its write was applied exactly once.

use crate::determinism::seed_process;
use crate::grpc::client_url;
use crate::scenarios::fleet::Fleet;
use crate::scenarios::keyspaces::renewals::{NAMED, OUTSIDER, heal, roles, start};
use futures::future::join_all;
use quorate_client::store::{Conditional, Db, Error, PutOptions};
use quorate_client::{Client, ConnectOptions};
use quorate_node::DEFAULT_KEYSPACE;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Longer than the session's TTL.
const FAULT_LENGTH: Duration = Duration::from_millis(5100);
const SESSION_SECONDS: i64 = 5;

/// Short enough that most kinds of call are in flight when a fault begins.
const THINK_TIME: Duration = Duration::from_millis(40);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Frozen,
    /// From the other members. The client still reaches it.
    CutOff,
    Killed,
}

/// The longest call of each kind, or its first failure.
type Pauses = Vec<(&'static str, Result<Duration, Error>)>;

/// A client with all three replicas as its endpoints, on the machine that has none.
fn connect(fleet: &mut Fleet, keyspace: &'static str) -> Db {
    let network = fleet.cluster.network.clone();
    let handles = fleet.cluster.handles.clone();
    let clock = handles[OUTSIDER].clock().unwrap();
    let options = ConnectOptions::new().keyspace(keyspace).dialer(move |endpoint| {
        let handles = handles.clone();
        network.clone().connect(OUTSIDER, clock.clone(), move |machine| handles[machine].clock(), endpoint.address())
    });
    fleet
        .cluster
        .call(OUTSIDER, |_| async move { Client::connect([0, 1, 2].map(client_url), options).await.unwrap().db() })
}

/// Times the calls of one task.
struct Stopwatch<'a> {
    is_done: &'a AtomicBool,
    longest: Duration,
}

impl Stopwatch<'_> {
    async fn time<T>(&mut self, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let began = Instant::now();
        let outcome = call.await;
        self.longest = self.longest.max(began.elapsed());
        outcome
    }

    async fn goes_on(&self) -> bool {
        sleep(THINK_TIME).await;
        !self.is_done.load(Relaxed)
    }
}

const KINDS: [&str; 10] = ["put", "get", "conditional", "update", "add", "dropped add", "many", "ttl", "lock", "watch"];

/// Repeats one kind of call on keys that begin with `key`.
async fn repeat(db: &Db, kind: &'static str, key: String, is_done: &AtomicBool) -> Result<Duration, Error> {
    let mut calls = Stopwatch { is_done, longest: Duration::ZERO };
    let session = if kind == "lock" { Some(db.session(SESSION_SECONDS).await?) } else { None };
    let held = if let Some(session) = &session { Some(session.lock(format!("{key} held")).await?) } else { None };
    let mut watch = if kind == "watch" { Some(db.watch(&key, None).await?) } else { None };
    let mut round = 0_i64;
    while calls.goes_on().await {
        round += 1;
        match kind {
            "put" => {
                let put = calls.time(db.put_with(&key, "", PutOptions::new().prev_kv())).await?;
                assert_eq!(put.prev_kv.map_or(0, |kv| kv.version), round - 1);
            }
            "get" => assert_eq!(calls.time(db.get(&key)).await?, None),
            "conditional" => {
                let created = calls.time(db.create(&key, "")).await?;
                let Conditional::Applied { revision } = created else { panic!("{created:?}") };
                assert!(calls.time(db.put_if(&key, "", revision)).await?.is_applied());
                assert_eq!(calls.time(db.delete(&key)).await?.deleted, 1);
            }
            "update" => assert_eq!(calls.time(db.update_json(&key, |old| old.unwrap_or(0) + 1)).await?, round),
            "add" => assert_eq!(calls.time(db.add(&key, 1)).await?, round),
            "dropped add" => {
                let before = calls.time(db.add(&key, 1 << 32)).await?;
                let _ = timeout(Duration::from_millis(round as u64 % 8 * 20), db.add(&key, 1)).await;
                let after = calls.time(db.add(&key, 1 << 32)).await?;
                assert!(
                    after >> 32 == 2 * round && (0..=1).contains(&(after - before - (1 << 32))),
                    "{before} {after}"
                );
            }
            "many" => {
                let keys = [format!("{key} a"), format!("{key} b")];
                let revision = calls.time(db.put_many(keys.clone().map(|key| (key, Vec::new())))).await?;
                for kv in calls.time(db.get_many(keys)).await? {
                    assert_eq!(kv.map(|kv| (kv.mod_revision, kv.version)), Some((revision, round)));
                }
            }
            "ttl" => {
                calls.time(db.with_ttl(Duration::from_secs(600)).put(&key, "")).await?;
                assert!(calls.time(db.renew(&key)).await?);
            }
            "lock" => {
                let lock = calls.time(session.as_ref().unwrap().lock(key.clone())).await?;
                calls.time(lock.unlock()).await?;
            }
            _ => {
                let watch = watch.as_mut().unwrap();
                let put_and_see =
                    async { Ok((db.put(&key, "").await?.revision, watch.next().await.unwrap()?.revision)) };
                let (written, seen) = calls.time(put_and_see).await?;
                assert_eq!(written, seen);
            }
        }
    }
    if let (Some(session), Some(held)) = (session, held) {
        assert!(session.is_alive() && db.get(held.key()).await?.is_some(), "the lock was lost");
    }
    Ok(calls.longest)
}

/// Runs every kind of call from before `incident` until after it.
fn during(fleet: &mut Fleet, keyspace: &'static str, incident: impl FnOnce(&mut Fleet)) -> Pauses {
    let db = connect(fleet, keyspace);
    let is_done = Arc::new(AtomicBool::new(false));
    let signal = is_done.clone();
    let prefix = format!("{:?}", fleet.cluster.now);
    let mut pauses = fleet.cluster.spawn(OUTSIDER, |_| async move {
        let tasks = KINDS.map(|kind| repeat(&db, kind, format!("{prefix} {kind}"), &is_done));
        KINDS.into_iter().zip(join_all(tasks).await).collect::<Pauses>()
    });
    fleet.cluster.run_for(Duration::from_millis(1500));
    incident(fleet);
    signal.store(true, Relaxed);
    fleet.cluster.run_until("the last calls", |_| !pauses.is_empty());
    pauses.try_recv().expect("a check has failed")
}

fn inflict(fleet: &mut Fleet, fault: Fault, victim: usize) {
    let cluster = &mut fleet.cluster;
    match fault {
        Fault::Frozen => cluster.machines[victim].pause(cluster.now, FAULT_LENGTH),
        Fault::CutOff => {
            for other in (0..OUTSIDER).filter(|other| *other != victim) {
                cluster.network.set_link(victim, other, |link| link.blocked = true);
                cluster.network.set_link(other, victim, |link| link.blocked = true);
            }
        }
        Fault::Killed => cluster.machines[victim].kill(),
    }
    cluster.run_for(FAULT_LENGTH);
}

fn assert_survives(keyspace: &'static str, fault: Fault) {
    seed_process(1);
    let mut fleet = start();
    let mut misses = Vec::new();
    for role in ["leader", "follower"] {
        let (leader, follower) = roles(&mut fleet, keyspace);
        let victim = if role == "leader" { leader } else { follower };
        let pauses = during(&mut fleet, keyspace, |fleet| inflict(fleet, fault, victim));
        println!("{fault:?} {role} of {keyspace}: {pauses:?}");
        let is_miss = |pause: &Result<Duration, Error>| !pause.as_ref().is_ok_and(|pause| *pause <= PAUSE_MAX);
        misses.extend(pauses.into_iter().filter(|(_, pause)| is_miss(pause)).map(|miss| (role, miss)));
        fleet.boot_stopped(&[victim]);
        heal(&mut fleet);
    }
    assert_eq!(misses, []);
}

#[test]
fn a_frozen_member() {
    assert_survives(DEFAULT_KEYSPACE, Fault::Frozen);
}

#[test]
fn lost_requests_and_responses() {
    seed_process(1);
    let pauses = during(&mut start(), DEFAULT_KEYSPACE, |fleet| {
        for round in 0..20 {
            (0..OUTSIDER).for_each(|member| fleet.cluster.network.reset(OUTSIDER, member));
            fleet.cluster.run_for(Duration::from_millis(400 + 5 * round));
        }
    });
    assert!(pauses.iter().all(|(_, pause)| pause.is_ok()), "{pauses:?}");
}

mod nightly {
    use super::*;

    #[test]
    fn a_killed_member() {
        assert_survives(DEFAULT_KEYSPACE, Fault::Killed);
    }

    #[test]
    fn a_member_that_is_cut_off() {
        assert_survives(DEFAULT_KEYSPACE, Fault::CutOff);
    }

    #[test]
    fn a_frozen_replica_of_a_named_keyspace() {
        assert_survives(NAMED, Fault::Frozen);
    }

    #[test]
    fn a_replica_of_a_named_keyspace_that_is_cut_off() {
        assert_survives(NAMED, Fault::CutOff);
    }

    #[test]
    fn a_killed_replica_of_a_named_keyspace() {
        assert_survives(NAMED, Fault::Killed);
    }
}
