//! Reads the situation of a case in the tables. Members are named with one letter.
//!
//! | Line | Meaning |
//! |---|---|
//! | `cluster a b c:learner` | The membership that the members below know. `id=2` gives it another cluster ID |
//! | `keyspace orders a b:joining c:retired` | A record in the catalog of the members below |
//! | `a` | A member and its replica of the default keyspace. The first runs the command; a missing one is silent |
//! | `a/orders` | That member's replica of a named keyspace. A missing one is still starting |
//! | `keep f1` | `--keep` |
//! | `serving orders` | The caller has seen that keyspace serving on other members |
//! | `keep-history` | `--keep-history` |
//! | `clock 60000` | The milliseconds since the revision clock began, instead of none |
//!
//! A keyspace can be `unready`, or `recovered=a@20`: from the replica on `a`, as a group that starts after entry 20.
//!
//! A replica is intact, has no leader, and has applied 10 entries of timeline `f0`. Each entry adds one revision and
//! two keys. Words after its name change that:
//!
//! | Word | Meaning |
//! |---|---|
//! | `log=12` | It has applied 12 entries |
//! | `fork=f1@10` | It is on timeline `f1`, which took 10 entries from `f0` |
//! | `interrupted` | It has not reached the start of that timeline |
//! | `root=e0` | It belongs to another database |
//! | `leader=a` | It hears from that leader, or leads |
//! | `compacted=20` | Its oldest readable revision |
//! | `held` | It is kept out of service |
//! | `damaged`, `failed` | It has stopped. A damaged one can still be read |
//! | `catalog-only` | It has no keys of the default keyspace |
//! | `remembered` | The member does not respond, but is remembered as a rival |
//! | `at=b` | The member responds at the address of `b` |

use crate::cluster::catalog::Catalog;
use crate::raft::{MemberNode, RaftMember};
use crate::recovery::picture::{Picture, View};
use crate::timeline::history;
use bytes::Bytes;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{
    Fork, History, KeyspaceRecord, Leadership, LogPosition, MemberAddress, MemberReport, Recovery, Replica,
    ReplicaReport, ReplicaState, ReplicaView, Standing,
};
use quorate_proto::quorate_v1::RecoverRequest;
use quorate_storage::REVISION_BUMP;
use std::collections::BTreeMap;

/// A keyspace's ID is a multiple of this, and a replica's ID is that plus its member's.
const IDS_PER_KEYSPACE: u32 = 10;
/// Above the IDs of all keyspaces and replicas.
const RECOVERY_ID: u32 = 100;
const REVISION_CLOCK_EPOCH_MS: u64 = 1_735_689_600_000;

pub(super) struct Situation {
    pub picture: Picture,
    pub request: RecoverRequest,
    pub now_ms: u64,
}

impl Situation {
    pub fn parse(text: &str) -> Self {
        let mut situation =
            Self { picture: Picture { views: Vec::new() }, request: RecoverRequest::default(), now_ms: 0 };
        let mut cluster = Cluster::default();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let words: Vec<&str> = line.split_whitespace().collect();
            let views = &mut situation.picture.views;
            match words[0] {
                "cluster" => cluster.set_members(&words[1..]),
                "keyspace" => cluster.put_keyspace(words[1], &words[2..]),
                "keep" => situation.request.keep.extend(words[1..].iter().map(ToString::to_string)),
                "serving" => situation.request.serving_elsewhere.push(words[1].into()),
                "keep-history" => situation.request.keep_history = true,
                "clock" => situation.now_ms = REVISION_CLOCK_EPOCH_MS + words[1].parse::<u64>().unwrap(),
                name => match name.split_once('/') {
                    None => views.push(cluster.view(name, &words[1..])),
                    Some((member, keyspace)) => {
                        let view = views.iter_mut().rfind(|view| view.member.name == member).unwrap();
                        add_named_replica(view, keyspace, &words[1..]);
                    }
                },
            }
        }
        situation
    }
}

/// The name of the member that has a named keyspace's replica.
pub(super) fn holder_of(replica_id: u32) -> char {
    char::from(b'a' + (replica_id % IDS_PER_KEYSPACE) as u8 - 1)
}

fn member_id(name: &str) -> u64 {
    let [letter @ b'a'..=b'i'] = name.as_bytes() else { panic!("{name:?} is not a member's name") };
    u64::from(letter - b'a') + 1
}

fn address(name: &str) -> MemberAddress {
    MemberAddress { id: member_id(name), name: name.into(), peer_urls: vec![format!("http://{name}")] }
}

fn position(index: u64) -> Option<LogPosition> {
    Some(LogPosition { term: 1, index })
}

/// What the `cluster` and `keyspace` lines have said so far.
#[derive(Default)]
struct Cluster {
    id: u64,
    members: Vec<MemberAddress>,
    raft_members: Vec<RaftMember>,
    keyspaces: BTreeMap<String, KeyspaceRecord>,
}

impl Cluster {
    fn set_members(&mut self, words: &[&str]) {
        *self = Self { id: 1, keyspaces: std::mem::take(&mut self.keyspaces), ..Self::default() };
        for word in words {
            if let Some(id) = word.strip_prefix("id=") {
                self.id = id.parse().unwrap();
                continue;
            }
            let learner = word.strip_suffix(":learner");
            let member = address(learner.unwrap_or(word));
            let id = MemberId::new(member.id);
            self.raft_members.push(RaftMember { id, node: MemberNode::default(), voter: learner.is_none() });
            self.members.push(member);
        }
    }

    fn put_keyspace(&mut self, name: &str, words: &[&str]) {
        let unused_id = IDS_PER_KEYSPACE * (self.keyspaces.len() as u32 + 1);
        let id = self.keyspaces.get(name).map_or(unused_id, |record| record.id);
        let on = |member: &str| Replica {
            id: id + member_id(member) as u32,
            member_id: member_id(member),
            ..Replica::default()
        };
        let mut record = KeyspaceRecord { id, name: name.into(), is_ready: true, ..KeyspaceRecord::default() };
        for word in words {
            match word.split([':', '=', '@']).collect::<Vec<_>>()[..] {
                ["unready"] => record.is_ready = false,
                ["recovered", member, start] => {
                    record.recovery = Some(Recovery {
                        id: RECOVERY_ID,
                        replica_id: on(member).id,
                        start: position(start.parse().unwrap()),
                        revision_bump: REVISION_BUMP,
                        ..Recovery::default()
                    });
                }
                [member] => record.replicas.push(on(member)),
                [member, "joining"] => record.replicas.push(Replica { is_joining: true, ..on(member) }),
                [member, "retired"] => {
                    record.replicas.push(Replica { state: ReplicaState::Retired.into(), ..on(member) });
                }
                _ => panic!("unknown word {word:?}"),
            }
        }
        self.keyspaces.insert(name.into(), record);
    }

    fn view(&self, name: &str, words: &[&str]) -> View {
        let mut member = address(name);
        let mut has_answered = true;
        let mut replica_words = Vec::new();
        for word in words {
            if let Some(other) = word.strip_prefix("at=") {
                member.peer_urls = address(other).peer_urls;
            } else if *word == "remembered" {
                has_answered = false;
            } else {
                replica_words.push(*word);
            }
        }
        let (default, report) = replica(self.id, member.id, &replica_words);
        View {
            member,
            has_answered,
            standing: default.standing.clone().unwrap(),
            default: ReplicaView { keyspace: "default".into(), ..default },
            named: BTreeMap::new(),
            membership: Bytes::new(),
            raft_members: self.raft_members.clone(),
            members: self.members.clone(),
            catalog: Catalog::default().edited(|edit| {
                while edit.allocate().unwrap() < RECOVERY_ID {}
                self.keyspaces.values().for_each(|record| edit.put(record));
            }),
            report: has_answered.then(|| MemberReport { replicas: vec![report], ..MemberReport::default() }),
        }
    }
}

fn add_named_replica(view: &mut View, keyspace: &str, words: &[&str]) {
    let keyspace_id = view.catalog.find(keyspace).unwrap().id;
    let id = keyspace_id + view.member.id as u32;
    let (replica, report) = replica(view.standing.cluster_id, view.member.id, words);
    // A member describes only the named replicas that it runs, but reports on all.
    if report.failure.is_empty() {
        view.named.insert(keyspace.into(), ReplicaView { id, keyspace_id, keyspace: keyspace.into(), ..replica });
    }
    if let Some(reports) = &mut view.report {
        reports.replicas.push(ReplicaReport { id, ..report });
    }
}

fn replica(cluster_id: u64, member: u64, words: &[&str]) -> (ReplicaView, ReplicaReport) {
    let hex = |id: &str| u64::from_str_radix(id, 16).unwrap();
    let mut history = History { root: 0xf0, ..History::default() };
    let mut view = ReplicaView::default();
    let mut report = ReplicaReport::default();
    let mut entries = 10;
    let mut is_catalog_only = false;
    for word in words {
        match word.split(['=', '@']).collect::<Vec<_>>()[..] {
            ["log", count] => entries = count.parse().unwrap(),
            ["fork", id, taken] => history::push_fork(&mut history, fork(hex(id), taken.parse().unwrap())),
            ["interrupted"] => history.forks.last_mut().unwrap().start = position(u64::MAX),
            ["root", id] => history.root = hex(id),
            ["leader", name] => view.leader_id = member_id(name),
            ["compacted", revision] => view.compacted = revision.parse().unwrap(),
            ["held"] => view.is_held = true,
            [failure @ ("damaged" | "failed")] => report.failure = failure.into(),
            ["catalog-only"] => is_catalog_only = true,
            _ => panic!("unknown word {word:?}"),
        }
    }
    view.keys = if is_catalog_only { 0 } else { 2 * entries };
    view.standing = Some(Standing {
        cluster_id,
        history: Some(history),
        applied: position(entries),
        last_log: position(entries),
        revision: entries as i64,
        writes: entries,
        is_catalog_only,
        ..Standing::default()
    });
    report.revision = entries as i64;
    report.keys = view.keys;
    report.disk_bytes = 100 * entries;
    report.last_log = position(entries).filter(|_| report.failure != "failed");
    report.has_leader = view.leader_id != 0;
    report.leadership =
        (view.leader_id == member).then(|| Leadership { membership_index: entries, ..Leadership::default() });
    (view, report)
}

fn fork(id: u64, entries_taken: u64) -> Fork {
    Fork {
        id,
        parent_end: position(entries_taken),
        parent_revision: entries_taken as i64,
        parent_writes: entries_taken,
        start: position(entries_taken),
        start_revision: entries_taken as i64,
        ..Fork::default()
    }
}
