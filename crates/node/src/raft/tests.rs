//! Runs openraft's storage test suite against our log store and state machine, and tests the adapter's liveness.

use super::codec::{self, entry_body};
use super::durable_marks::DurableMarks;
use super::elections::ElectionPermits;
use super::handle::RaftGroup;
use super::log_store::LogStore;
use super::options::{RaftOptions, raft_config};
use super::replay::replay;
use super::state_machine::{AppliedBatch, ApplyHooks, ApplyTimes, StateMachine};
use super::types::{Entry, LogId, MemberNode, Types};
use crate::common::ids::KeyspaceId;
use crate::peer::Peers;
use futures::{FutureExt, StreamExt, TryStreamExt};
use openraft::StorageError;
use openraft::entry::{EntryPayload, RaftEntry};
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use quorate_core::codec::BatchEncoder;
use quorate_core::{
    Caller, Command, DeleteRange, GroupId, KeyRange, MemberId, Op, Put, Revision, SystemChange, Term, Txn,
};
use quorate_proto::peer as pb;
use quorate_storage::engine::MemoryEngine;
use quorate_storage::{Store, StoreConfig};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_wal::{Completion, LogEntry, OsDisk, Wal, WalOptions};
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

/// Hooks that ignore all notifications.
#[derive(Default)]
struct TestHooks {
    /// If set, `on_applied` blocks until it receives a message.
    other_task: Option<Mutex<mpsc::Receiver<()>>>,
}

impl ApplyHooks for TestHooks {
    fn wants_replies(&self, _: MemberId) -> bool {
        false
    }

    fn on_applied(
        &self,
        _: Revision,
        _: &[quorate_storage::SharedRecords],
        _: &[SystemChange],
        _: Vec<AppliedBatch>,
        _: LogId,
        _: ApplyTimes,
    ) {
        if let Some(other_task) = &self.other_task {
            other_task.lock().unwrap().recv_timeout(WAIT_TIMEOUT).expect("the other task should run");
        }
    }

    fn on_membership(&self, _: LogId) {}

    fn on_snapshot(&self, _: LogId) {}

    fn hold_log(&self, _: u64) -> Box<dyn Send> {
        Box::new(())
    }

    async fn wait_for_write_buffer(&self) {}

    fn fatal(&self, reason: &str) {
        panic!("{reason}");
    }
}

struct Builder;

impl StoreBuilder<Types, LogStore, StateMachine<TestHooks>, tempfile::TempDir> for Builder {
    async fn build(&self) -> Result<(tempfile::TempDir, LogStore, StateMachine<TestHooks>), StorageError<Types>> {
        let dir = tempfile::tempdir().expect("a directory");
        let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::new(dir.path().join("wal")) };
        let fatal = Arc::new(|error: &quorate_wal::WalError| panic!("{error}"));
        let (wal, writer, preparer) = Wal::open(Arc::new(OsDisk), options, fatal).expect("an empty log");
        tokio::spawn(writer.run());
        tokio::spawn(preparer.run());
        Ok((dir, LogStore::new(wal.group(0), DurableMarks::default()), state_machine(TestHooks::default())))
    }
}

fn empty_store() -> Arc<Store> {
    let engine = Arc::new(MemoryEngine::default());
    Arc::new(Store::open(engine, GroupId::DEFAULT, StoreConfig::default()).expect("an empty store"))
}

fn state_machine(hooks: TestHooks) -> StateMachine<TestHooks> {
    StateMachine::new(empty_store(), Arc::new(hooks), DurableMarks::default())
}

#[tokio::test(flavor = "multi_thread")]
async fn log_and_state_machine_pass_openrafts_suite() {
    Suite::test_all(Builder).await.unwrap();
}

fn blank(term: u64, index: u64) -> Entry {
    Entry::new_blank(codec::log_id(term, index))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_refuses_an_entry_of_an_earlier_term() {
    let (_directory, mut log, _) = Builder.build().await.unwrap();
    log.blocking_append([blank(2, 1)]).await.unwrap();
    let error = log.blocking_append([blank(1, 2)]).await.unwrap_err();
    assert!(error.to_string().contains("entry 2 of term 1 would follow term 2"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_refuses_to_truncate_a_committed_entry() {
    let (_directory, mut log, _) = Builder.build().await.unwrap();
    log.blocking_append([blank(1, 1), blank(1, 2), blank(1, 3)]).await.unwrap();
    log.save_committed(Some(codec::log_id(1, 2))).await.unwrap();
    log.truncate_after(Some(codec::log_id(1, 1))).await.unwrap_err();
    log.truncate_after(Some(codec::log_id(1, 2))).await.unwrap();
    assert_eq!(log.get_log_state().await.unwrap().last_log_id, Some(codec::log_id(1, 2)));
}

/// Appends and commits 40 puts of 200 KiB, with a blank entry in place of every tenth.
async fn append_backlog(log: &mut LogStore) {
    let entries = (0..40).map(|index| {
        let put = Put { key: "k".into(), value: vec![index as u8; 200 << 10].into(), ..Put::default() };
        let mut batch = BatchEncoder::new(MemberId::new(1), index + 1);
        batch.push(&Caller::System, &Command::Txn(Txn::of(Op::Put(put))));
        let put = codec::entry_from_body(1, index, entry_body(0, &[batch.finish()])).unwrap();
        if index % 10 == 0 { blank(1, index) } else { put }
    });
    log.blocking_append(entries.collect::<Vec<_>>()).await.unwrap();
    log.save_committed(Some(codec::log_id(1, 39))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_is_applied_without_being_in_memory_at_once() {
    let (_directory, mut log, _) = Builder.build().await.unwrap();
    append_backlog(&mut log).await;
    let batch: Vec<Entry> = log.entries_stream(0..39).await.try_collect().await.unwrap();
    let body_bytes = |entry: &Entry| if let EntryPayload::Normal(data) = &entry.payload { data.0.len() } else { 0 };
    assert_eq!(batch.len(), 39);
    assert!(batch.iter().map(body_bytes).sum::<usize>() <= 1 << 20);

    let store = empty_store();
    let mut machine = StateMachine::new(store.clone(), Arc::new(TestHooks::default()), DurableMarks::default());
    machine.log = Some(log.log);
    machine.apply(futures::stream::iter(batch).map(|entry| Ok((entry, None)))).await.unwrap();
    assert_eq!(store.revision(), Revision::new(1 + 35));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_ends_at_the_last_committed_entry() {
    let (_directory, mut log, mut machine) = Builder.build().await.unwrap();
    append_backlog(&mut log).await;
    log.blocking_append([blank(1, 40)]).await.unwrap();
    replay(&mut log, &mut machine).await.unwrap();
    assert_eq!(machine.applied_state().await.unwrap().0, Some(codec::log_id(1, 39)));
}

#[tokio::test]
#[should_panic(expected = "log entry 1 would be applied after entry 1")]
async fn a_repeated_entry_is_fatal() {
    let entries = [blank(1, 1), blank(1, 1)].map(|entry| Ok((entry, None)));
    let _ = state_machine(TestHooks::default()).apply(futures::stream::iter(entries)).await;
}

/// The leader's heartbeats run as tasks, and a small machine has only one worker thread.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn range_delete_does_not_block_other_tasks() {
    let range = KeyRange::From { start: "a".into() };
    let delete = Command::Txn(Txn::of(Op::DeleteRange(DeleteRange { range, prev_kv: false })));
    let mut batch = BatchEncoder::new(MemberId::new(1), 1);
    batch.push(&Caller::System, &delete);
    let entry = codec::entry_from_body(1, 1, entry_body(0, &[batch.finish()])).unwrap();
    let (sender, other_task) = mpsc::channel();
    let mut machine = state_machine(TestHooks { other_task: Some(Mutex::new(other_task)) });
    let applying = tokio::spawn(async move {
        tokio::spawn(async move { sender.send(()) });
        machine.apply(futures::stream::iter([Ok((entry, None))])).await
    });
    applying.await.unwrap().unwrap();
}

/// Raft acknowledges an append only once it is durable, so leader contact must not depend on the acknowledgment.
#[tokio::test]
async fn leader_contact_is_recorded_while_the_disk_stalls() {
    let dir = tempfile::tempdir().unwrap();
    let fatal = Arc::new(|error: &quorate_wal::WalError| panic!("{error}"));
    let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::new(dir.path().join("wal")) };
    let (wal, writer, preparer) = Wal::open(Arc::new(OsDisk), options, fatal).unwrap();
    tokio::spawn(preparer.run());
    let (stall, stalled) = tokio::sync::oneshot::channel::<()>();
    tokio::spawn(async move {
        let mut writing = std::pin::pin!(writer.run());
        tokio::select! {
            () = &mut writing => {}
            _ = stalled => std::future::pending().await,
        }
    });
    let election = Duration::from_secs(1);
    let options = RaftOptions { heartbeat: election / 10, election, pre_vote: true, uses_pulses: false };
    let store = Store::open(Arc::new(MemoryEngine::default()), GroupId::DEFAULT, StoreConfig::default()).unwrap();
    let log = wal.group(0);
    let hooks = Arc::new(TestHooks::default());
    let store = Arc::new(store);
    let peers = Peers::for_test(election);
    let group =
        RaftGroup::start(MemberId::new(1), KeyspaceId::DEFAULT, &options, log, store, hooks, peers).await.unwrap();
    let (replies, mut replied) = tokio::sync::mpsc::unbounded_channel();
    let appends = group.append_stream(move |id, _| {
        let _ = replies.send(id);
    });
    let vote = Some(pb::Vote { term: 1, node_id: 2, committed: true });
    let first = pb::Append { vote, ..pb::Append::default() };
    let entry = pb::LogEntry { term: 1, index: 0, body: vec![0].into() };
    let second = pb::Append { entries: vec![entry], ..first.clone() };
    appends.send((1, first)).await.unwrap();
    assert_eq!(replied.recv().await, Some(1));

    stall.send(()).unwrap();
    tokio::time::sleep(election / 5).await;
    let sent = tokio::time::Instant::now();
    appends.send((2, second)).await.unwrap();
    // Read the clock last, so that a delay between the two cannot hide the new contact.
    let is_recorded = async || group.since_contact().is_some_and(|elapsed| elapsed <= sent.elapsed());
    eventually("the leader's contact to be recorded", is_recorded).await;
    assert!(replied.try_recv().is_err(), "nothing is durable yet");
}

/// Starts member 1's replica of a named keyspace, whose log holds these memberships.
async fn start_replica(dir: &Path, memberships: &[&[u64]]) -> Arc<RaftGroup<TestHooks>> {
    let fatal = Arc::new(|error: &quorate_wal::WalError| panic!("{error}"));
    let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::new(dir.join("wal")) };
    let (wal, writer, preparer) = Wal::open(Arc::new(OsDisk), options, fatal).unwrap();
    tokio::spawn(preparer.run());
    tokio::spawn(writer.run());
    let node =
        |member: &u64| (MemberId::new(*member), MemberNode { replica: *member as u32 + 10, ..MemberNode::default() });
    let membership = |(index, members): (u64, &&[u64])| LogEntry {
        term: index,
        index,
        body: codec::membership_body(members.iter().map(node).collect()).unwrap(),
    };
    let log = wal.group(11);
    log.append((0..).zip(memberships).map(membership).collect(), Completion::none()).await.unwrap();
    log.save_vote(codec::vote_of(Term::new(1), MemberId::new(1)), Completion::none()).unwrap();

    let election = Duration::from_millis(100);
    let options = RaftOptions { heartbeat: election / 10, election, pre_vote: false, uses_pulses: false };
    let store = Store::open(Arc::new(MemoryEngine::default()), GroupId::DEFAULT, StoreConfig::default()).unwrap();
    let store = Arc::new(store);
    let hooks = Arc::new(TestHooks::default());
    let peers = Peers::for_test(election);
    RaftGroup::start(MemberId::new(1), KeyspaceId::new(10), &options, log, store, hooks, peers).await.unwrap()
}

/// Does what the fleet does for a replica of a named keyspace.
fn enable_elections(group: &RaftGroup<TestHooks>) {
    tokio::spawn(group.run_elections(11, ElectionPermits::default()));
    let liveness = group.liveness();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_millis(20)).await;
            liveness.tick(|_, _| {});
        }
    });
}

/// If the other voter lacks the last entry, it needs this replica's vote but cannot get it.
#[tokio::test]
async fn a_restarted_replica_campaigns_while_its_removal_is_uncommitted() {
    let dir = tempfile::tempdir().unwrap();
    let group = start_replica(dir.path(), &[&[1, 2], &[2]]).await;
    enable_elections(&group);
    let campaigned = async { group.role().wait_for(|role| role.term.get() > 1).await.map(drop) };
    tokio::time::timeout(WAIT_TIMEOUT, campaigned).await.expect("it should campaign").unwrap();
}

#[tokio::test]
async fn calls_fail_without_a_panic_after_a_canceled_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let group = start_replica(dir.path(), &[&[1, 2]]).await;
    assert!(group.shutdown().now_or_never().is_none());
    group.shutdown().await;
    assert!(group.initialize([(MemberId::new(1), MemberNode::default())].into()).await.is_err());
}

#[test]
fn openraft_accepts_all_timings_that_the_server_does() {
    for heartbeat_ms in (0..200).chain([10_000]) {
        for election_ms in (heartbeat_ms * 5..heartbeat_ms * 5 + 50).chain([50_000]) {
            let heartbeat = Duration::from_millis(heartbeat_ms);
            let election = Duration::from_millis(election_ms);
            let options = RaftOptions { heartbeat, election, pre_vote: true, uses_pulses: false };
            assert_eq!(raft_config(&options).validate().err(), None, "{options:?}");
        }
    }
}

#[tokio::test]
async fn leadership_is_not_transferred_to_a_member_that_does_not_respond() {
    let dir = tempfile::tempdir().unwrap();
    let group = start_replica(dir.path(), &[&[1]]).await;
    enable_elections(&group);
    group.role().wait_for(|role| role.is_leader).await.unwrap();
    assert!(!group.transfer_leader(MemberId::new(2)).await);
    group.read_index(None).await.expect("it should still serve requests");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_the_log_covers_is_acknowledged_only_once_the_log_is_durable() {
    let dir = tempfile::tempdir().unwrap();
    let fatal = Arc::new(|error: &quorate_wal::WalError| panic!("{error}"));
    let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::new(dir.path().join("wal")) };
    let (wal, writer, preparer) = Wal::open(Arc::new(OsDisk), options, fatal).unwrap();
    tokio::spawn(preparer.run());
    // The writer runs only while this test polls it.
    let mut writing = std::pin::pin!(writer.run());
    let election = Duration::from_secs(1);
    let options = RaftOptions { heartbeat: election / 10, election, pre_vote: true, uses_pulses: false };
    let store = Store::open(Arc::new(MemoryEngine::default()), GroupId::DEFAULT, StoreConfig::default()).unwrap();
    let store = Arc::new(store);
    let hooks = Arc::new(TestHooks::default());
    let peers = Peers::for_test(election);
    let group =
        RaftGroup::start(MemberId::new(1), KeyspaceId::DEFAULT, &options, wal.group(0), store.clone(), hooks, peers)
            .await
            .unwrap();
    let (replies, mut replied) = tokio::sync::mpsc::unbounded_channel();
    let appends = group.append_stream(move |id, _| {
        let _ = replies.send(id);
    });
    let vote = Some(pb::Vote { term: 1, node_id: 2, committed: true });
    let last = Some(pb::LogId { term: 1, index: 1 });
    appends.send((1, pb::Append { vote, ..pb::Append::default() })).await.unwrap();
    tokio::select! {
        () = &mut writing => panic!("the WAL stopped"),
        _ = replied.recv() => {}
    }
    let entries = (0..2).map(|index| pb::LogEntry { term: 1, index, body: vec![0].into() }).collect();
    appends.send((2, pb::Append { vote, entries, leader_commit: last, ..pb::Append::default() })).await.unwrap();
    eventually("the commit", async || group.commit_index() >= 1).await;

    let install = || {
        let begin = pb::SnapshotBegin { vote, last_log_id: last, ..Default::default() };
        group.install_snapshot(begin, store.export().meta().clone(), store.begin_install().unwrap())
    };
    let mut installing = std::pin::pin!(install());
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut installing).await.is_err(), "nothing is durable");
    let installed = async {
        installing.await.unwrap();
        // This time the WAL has nothing to write.
        install().await.unwrap();
    };
    tokio::select! {
        () = &mut writing => panic!("the WAL stopped"),
        result = tokio::time::timeout(WAIT_TIMEOUT, installed) => result.unwrap(),
    }
}
