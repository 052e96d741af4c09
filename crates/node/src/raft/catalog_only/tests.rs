use super::*;
use crate::raft::types::{LogId, MemberNode};
use prost::Message;
use quorate_core::{DeleteRange, GroupId, KeyRange, MemberId, Op, Term, Txn};
use quorate_storage::StoreConfig;
use quorate_storage::engine::MemoryEngine;
use quorate_wal::{OsDisk, Wal, WalOptions};

const ME: MemberId = MemberId::new(7);
const TERM: u64 = 2;
const APPLIED: u64 = 10;

/// Member 1 votes. With `None`, it is the only member.
fn membership(flag: Option<bool>) -> Bytes {
    let me = flag.map(|catalog_only| pb::Node { id: ME.get(), catalog_only, ..pb::Node::default() });
    let nodes = me.into_iter().chain([pb::Node { id: 1, ..pb::Node::default() }]).collect();
    pb::Membership { configs: vec![pb::VoterSet { ids: vec![1] }], nodes, log_id: None }.encode_to_vec().into()
}

fn store(flag: Option<bool>) -> Arc<Store> {
    let store = Store::open(Arc::new(MemoryEngine::default()), GroupId::DEFAULT, StoreConfig::default()).unwrap();
    let last = LogId { term: Term::new(TERM), index: APPLIED };
    let mut writer = store.writer();
    writer.set_membership(membership(flag), codec::applied_of(last));
    writer.publish();
    drop(writer);
    Arc::new(store)
}

fn append(term: u64, index: u64, body: Bytes, catalog_only: bool) -> pb::Append {
    pb::Append {
        vote: Some(pb::Vote { term, node_id: 1, committed: true }),
        prev: Some(pb::LogId { term: TERM, index: index - 1 }),
        entries: vec![pb::LogEntry { term, index, body }],
        leader_commit: None,
        catalog_only,
        standing: None,
    }
}

fn delete() -> Command {
    Command::Txn(Txn::of(Op::DeleteRange(DeleteRange { range: KeyRange::Single("secret".into()), prev_kv: false })))
}

fn body(batches: &[(u64, &[Command])]) -> Bytes {
    let encode = |(origin, commands): &(u64, &[Command])| {
        let mut encoder = BatchEncoder::new(MemberId::new(*origin), 40);
        commands.iter().for_each(|command| encoder.push(&Caller::System, command));
        encoder.finish()
    };
    codec::entry_body(5, &batches.iter().map(encode).collect::<Vec<_>>())
}

#[test]
fn an_entry_keeps_its_system_commands_and_the_positions_of_the_members_own() {
    let system = Command::DowngradeCancel;
    let placeholder = Command::LeaseCheckpoint { remaining: Vec::new() };
    let mixed = [delete(), system.clone()];
    assert_eq!(filter_entry(&body(&[(1, &[delete()])]), ME).unwrap(), codec::blank_body());
    assert_eq!(
        filter_entry(&body(&[(1, &mixed), (2, &[delete()]), (ME.get(), &mixed)]), ME).unwrap(),
        body(&[(1, &mixed[1..]), (ME.get(), &[placeholder, system])])
    );
}

#[test]
fn the_stored_flag_keeps_its_encoding() {
    let membership = b"\x0a\x03\x0a\x01\x01\x12\x02\x08\x01\x12\x04\x08\x07\x28\x01";
    assert_eq!(
        [1, ME.get(), 9].map(|id| is_catalog_only(membership, MemberId::new(id)).unwrap()),
        [Some(false), Some(true), None]
    );
}

#[test]
fn a_voter_is_never_catalog_only() {
    let voter = MemberNode { catalog_only: true, ..MemberNode::default() };
    let stored = codec::first_membership([(ME, voter)].into(), LogId::default()).unwrap();
    assert_eq!(is_catalog_only(&stored, ME).unwrap(), Some(false));
}

#[test]
fn a_leader_follows_the_applied_membership_only_once_that_is_current() {
    // The flag in the state and in the log, and the leader's term.
    for (applied, logged, term, expected) in [
        (Some(true), false, TERM, true),
        (Some(false), true, TERM, false),
        (None, true, TERM, true),
        (Some(true), false, TERM + 1, false),
    ] {
        let mut append = append(term, APPLIED + 1, body(&[(1, &[delete()])]), false);
        Filter::new(store(applied), ME, logged).append(&mut append).unwrap();
        let is_blank = append.entries[0].body == codec::blank_body();
        assert_eq!((append.catalog_only, is_blank), (expected, expected), "{applied:?}, {logged}, term {term}");
    }
}

#[test]
fn a_catalog_only_member_gets_no_snapshot_that_does_not_list_it() {
    let unlisted = store(None);
    assert!(Filter::new(unlisted.clone(), ME, true).snapshot(&mut unlisted.export()).is_err());
    assert!(Filter::new(unlisted.clone(), ME, false).snapshot(&mut unlisted.export()).is_ok());
}

#[test]
fn a_member_passes_a_change_of_its_flag_only_by_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::new(dir.path()) };
    let (wal, _writer, _preparer) = Wal::open(Arc::new(OsDisk), options, Arc::new(|error| panic!("{error}"))).unwrap();
    let change = |flag| Bytes::from([&[codec::MEMBERSHIP][..], &membership(flag)].concat());
    let blank = codec::blank_body;
    let next = APPLIED + 1;
    // The member's flag and the append, then the index that a snapshot must reach and the entries that Raft gets.
    for (flag, mut append, expected) in [
        (None, append(TERM, next, blank(), false), (None, 1)),
        (None, append(TERM, next, blank(), true), (Some(next), 1)),
        (Some(true), append(TERM, next, blank(), true), (None, 1)),
        (Some(true), append(TERM, next, blank(), false), (Some(next), 1)),
        (Some(true), append(TERM, next, change(Some(true)), true), (None, 1)),
        (Some(true), append(TERM, next + 3, change(Some(false)), true), (Some(next + 3), 1)),
        (Some(true), append(TERM, next, change(None), true), (Some(next), 1)),
        (Some(false), append(TERM, next, change(Some(true)), false), (Some(next), 1)),
        (Some(true), append(TERM, APPLIED - 1, change(Some(false)), true), (None, 1)),
        (Some(true), append(TERM, next + 3, blank(), true), (None, 0)),
    ] {
        let needed = Gate::new(store(flag), wal.group(0), ME).check(&mut append).unwrap();
        assert_eq!((needed, append.entries.len()), expected, "{flag:?}: {append:?}");
    }
}
