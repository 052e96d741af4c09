//! Runs the planner against a model in which every step succeeds at once.

use super::*;
use crate::cluster::Member;
use crate::fleet::survey::Surveyed;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{MemberReport, ReplicaReport, Restore};
use quorate_proto::quorate_v1::{KeyspaceSettings, ZoneList};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
struct Model {
    catalog: Catalog,
    /// Each member's zone, by its ID.
    zones: BTreeMap<u64, String>,
    down: BTreeSet<u64>,
    dead: BTreeSet<u64>,
    failed_replicas: BTreeSet<u32>,
    /// The members whose replicas have a backlog.
    backlogged: BTreeSet<u64>,
    /// By the member's ID.
    spare_disk_bytes: BTreeMap<u64, u64>,
    /// Each keyspace's leader, as a replica ID, and its members.
    groups: BTreeMap<u32, (u32, Vec<GroupMember>)>,
    copies: usize,
    /// By the keyspace's ID.
    size_bytes: BTreeMap<u32, u64>,
    loads: BTreeMap<u32, u64>,
}

fn group_member(replica: &Replica, is_voter: bool) -> GroupMember {
    GroupMember {
        replica_id: replica.id,
        member_id: replica.member_id,
        is_voter,
        is_caught_up: true,
        is_stalled: false,
    }
}

impl Model {
    /// One member for each letter, which is its zone. IDs start at 1.
    fn new(zones: &str) -> Self {
        Self { zones: (1..).zip(zones.chars().map(String::from)).collect(), ..Self::default() }
    }

    fn settings(replicas: u32, zones: &str) -> Option<KeyspaceSettings> {
        let mut settings = KeyspaceSettings::default();
        let mut list = ZoneList::default();
        list.names = zones.chars().map(String::from).collect();
        settings.replicas = Some(replicas);
        settings.zones = Some(list);
        Some(settings)
    }

    fn create(&mut self, replicas: u32, zones: &str) -> u32 {
        let survey = self.survey();
        let mut record =
            KeyspaceRecord { settings: Self::settings(replicas, zones), is_ready: true, ..Default::default() };
        self.catalog = self.catalog.edited(|edit| {
            record.id = edit.allocate().unwrap();
            record.name = record.id.to_string();
            for member_id in placement::founders(&record, edit.base, &survey, &Loads::of(edit.base, &survey)) {
                record.replicas.push(Replica { id: edit.allocate().unwrap(), member_id, ..Replica::default() });
            }
            edit.put(&record);
        });
        let members = record.replicas.iter().map(|replica| group_member(replica, true)).collect();
        self.groups.insert(record.id, (record.replicas[0].id, members));
        record.id
    }

    fn update(&mut self, id: u32, replicas: u32, zones: &str) {
        let record = KeyspaceRecord { settings: Self::settings(replicas, zones), ..self.record(id).clone() };
        self.catalog = self.catalog.edited(|edit| edit.put(&record));
    }

    fn set_leader_zone(&mut self, id: u32, zone: &str) {
        let mut record = self.record(id).clone();
        record.settings.as_mut().unwrap().leader_zone = Some(zone.into());
        self.catalog = self.catalog.edited(|edit| edit.put(&record));
    }

    /// Settles, and returns the member that leads the keyspace.
    fn leader(&mut self, id: u32) -> u64 {
        self.settle();
        self.survey().leader(self.record(id)).unwrap().0.member_id
    }

    fn set_draining(&mut self, member: u64, is_draining: bool) {
        self.catalog = self.catalog.edited(|edit| {
            edit.allocate().unwrap();
            edit.set_draining(member, is_draining, |_| true);
        });
    }

    fn record(&self, id: u32) -> &KeyspaceRecord {
        self.catalog.get(id).unwrap()
    }

    fn works(&self, member: &GroupMember) -> bool {
        self.zones.contains_key(&member.member_id)
            && !self.down.contains(&member.member_id)
            && !self.failed_replicas.contains(&member.replica_id)
    }

    fn has_quorum(&self, id: u32) -> bool {
        let voters = || self.groups[&id].1.iter().filter(|member| member.is_voter);
        voters().filter(|member| self.works(member)).count() > voters().count() / 2
    }

    fn report(&self, record: &KeyspaceRecord, replica: &Replica) -> ReplicaReport {
        let (leader, members) = &self.groups[&record.id];
        let is_voter = members.iter().any(|member| member.replica_id == replica.id && member.is_voter);
        let elected =
            members.iter().filter(|it| it.is_voter && self.works(it)).max_by_key(|it| it.replica_id == *leader);
        let leads = self.has_quorum(record.id) && elected.is_some_and(|it| it.replica_id == replica.id);
        let members = members.iter().map(|member| GroupMember { is_caught_up: self.works(member), ..*member });
        let size_bytes = self.size_bytes.get(&record.id).copied().unwrap_or(0);
        ReplicaReport {
            id: replica.id,
            failure: if self.failed_replicas.contains(&replica.id) { "corrupt".into() } else { String::new() },
            is_voter,
            is_serving: is_voter && replica.state() != ReplicaState::Retired,
            has_backlog: self.backlogged.contains(&replica.member_id),
            size_bytes,
            disk_bytes: size_bytes,
            load: self.loads.get(&record.id).copied().unwrap_or(0),
            leadership: leads.then(|| Leadership { members: members.collect(), ..Leadership::default() }),
            ..ReplicaReport::default()
        }
    }

    fn survey(&self) -> Survey {
        let surveyed = |(&id, zone): (&u64, &String)| {
            let replicas = self.catalog.keyspaces().filter_map(|record| {
                Some(self.report(record, record.replicas.iter().find(|replica| replica.member_id == id)?))
            });
            let report = MemberReport {
                zone: zone.clone(),
                replicas: replicas.collect(),
                spare_disk_bytes: self.spare_disk_bytes.get(&id).copied(),
                ..MemberReport::default()
            };
            let (name, peer_urls, client_urls) = Default::default();
            let member = Member { id: MemberId::new(id), name, peer_urls, client_urls, is_learner: false };
            let surveyed = Surveyed::new(member, (!self.down.contains(&id)).then_some(report));
            (id, Surveyed { is_dead: self.dead.contains(&id), ..surveyed })
        };
        Survey { members: self.zones.iter().map(surveyed).collect() }
    }

    /// Executes one round. Returns false if it has no steps.
    fn round(&mut self) -> bool {
        let steps = Planner::new(&self.catalog, &self.survey()).steps(true);
        for &(id, step) in &steps {
            let (leader, members) = self.groups.get_mut(&id).unwrap();
            match step {
                Step::Group(GroupAction::AddLearner, replica) => members.push(group_member(&replica, false)),
                Step::Group(GroupAction::Promote, replica) => {
                    members.iter_mut().for_each(|it| it.is_voter |= it.replica_id == replica.id);
                }
                Step::Group(GroupAction::Remove, replica) => members.retain(|it| it.replica_id != replica.id),
                Step::Group(GroupAction::TransferLeadership, replica) => *leader = replica.id,
                Step::Group(action, _) => panic!("unexpected {action:?}"),
                Step::Release(replica) => assert!(members.iter().all(|it| it.replica_id != replica)),
                Step::Add { member, .. } => {
                    self.copies += 1;
                    assert!(settings::allows_zone(self.record(id), &self.zones[&member]), "member {member}");
                }
                Step::Open | Step::Grow | Step::Adopt(_) | Step::SetState(..) => {}
            }
            self.catalog = self.catalog.edited(|edit| {
                let mut record = KeyspaceRecord::clone(edit.base.get(id).unwrap());
                step.edit(&mut record, || edit.allocate()).unwrap();
                edit.put(&record);
            });
            assert!(self.has_quorum(id), "{step:?} cost the quorum");
        }
        assert!(Planner::new(&self.catalog, &self.survey()).copies <= COPIES_MAX);
        !steps.is_empty()
    }

    fn settle(&mut self) {
        assert!((0..5000).any(|_| !self.round()), "the planner never comes to rest");
    }

    /// Settles, and returns the members that hold the keyspace.
    fn holders(&mut self, id: u32) -> Vec<u64> {
        self.settle();
        let members: BTreeSet<u64> = self.record(id).replicas.iter().map(|replica| replica.member_id).collect();
        members.into_iter().collect()
    }
}

#[test]
fn founders_spread_over_the_allowed_zones() {
    for (members, zones, expected) in [("aabbc", "", [1, 3, 5]), ("aabbc", "ab", [1, 2, 3]), ("caaac", "a", [2, 3, 4])]
    {
        let mut model = Model::new(members);
        let id = model.create(3, zones);
        assert_eq!((model.holders(id), model.copies), (expected.to_vec(), 0), "{members} in {zones:?}");
    }
}

#[test]
fn a_drained_member_is_emptied_only_if_another_can_take_over() {
    let mut model = Model::new("aaab");
    let restricted = model.create(3, "a");
    let single = model.create(1, "b");
    model.set_draining(1, true);
    model.set_draining(4, true);
    assert_eq!((model.holders(restricted), model.holders(single)), (vec![1, 2, 3], vec![4]));
    model.zones.extend([(5, "a".into()), (6, "b".into())]);
    assert_eq!((model.holders(restricted), model.holders(single)), (vec![2, 3, 5], vec![6]));
}

#[test]
fn a_move_waits_until_the_new_replica_has_applied_its_log() {
    let mut model = Model::new("ab");
    let id = model.create(1, "a");
    model.backlogged.insert(2);
    model.update(id, 1, "b");
    assert_eq!(model.holders(id), [1, 2]);
    assert_eq!(model.groups[&id].1.iter().filter(|member| member.is_voter).count(), 1);
    model.backlogged.clear();
    assert_eq!(model.holders(id), [2]);
}

#[test]
fn nothing_is_planned_on_the_report_of_a_leader_with_a_backlog() {
    let mut model = Model::new("ab");
    let id = model.create(1, "a");
    model.backlogged.insert(1);
    model.update(id, 1, "b");
    assert!(!model.round());
}

#[test]
fn a_replica_goes_only_where_it_fits() {
    let mut model = Model::new("aaa");
    let id = model.create(1, "");
    model.size_bytes.insert(id, 1000);
    model.spare_disk_bytes.extend([(1, 0), (2, 900), (3, 0)]);
    assert_eq!(placement::check(model.record(id), &model.catalog, &model.survey()), Ok(()), "it is on member 1");
    model.set_draining(1, true);
    assert_eq!((model.holders(id), model.copies), (vec![1], 0));
    let problem = placement::check(model.record(id), &model.catalog, &model.survey()).unwrap_err().to_string();
    assert!(problem.ends_with("there is not enough disk space on 2, 3"), "{problem}");
    model.spare_disk_bytes.insert(3, 1100);
    assert_eq!(model.holders(id), [3]);
}

#[test]
fn a_learner_whose_disk_fills_is_given_up() {
    for (other_spare_bytes, expected) in [(1, 3), (0, 1)] {
        let mut model = Model::new("aaa");
        let id = model.create(1, "");
        model.backlogged.insert(2);
        model.set_draining(1, true);
        assert_eq!(model.holders(id), [1, 2]);
        model.backlogged.clear();
        model.spare_disk_bytes.extend([(2, 0), (3, other_spare_bytes)]);
        assert_eq!(model.holders(id), [expected]);
    }
}

#[test]
fn a_replica_is_rebuilt_once_its_member_is_dead() {
    let mut model = Model::new("aaaa");
    let id = model.create(3, "");
    model.down.insert(1);
    assert_eq!(model.holders(id), [1, 2, 3]);
    model.dead.insert(1);
    assert_eq!(model.holders(id), [2, 3, 4]);
}

#[test]
fn a_failed_replica_is_replaced_even_on_the_same_member() {
    let mut model = Model::new("aaa");
    let id = model.create(3, "");
    let failed = model.record(id).replicas[0].id;
    model.failed_replicas.insert(failed);
    assert_eq!(model.holders(id), [1, 2, 3]);
    assert!(model.record(id).replicas.iter().all(|replica| replica.id != failed));
}

#[test]
fn a_restored_keyspace_opens_only_once_a_quorum_of_the_wanted_replicas_has_its_data() {
    for (down, expected_voters) in [(&[][..], Some(3)), (&[3], Some(2)), (&[2, 3], None)] {
        let mut model = Model::new("aaa");
        let id = model.create(1, "");
        model.update(id, 3, "");
        let record = KeyspaceRecord { is_ready: false, restore: Some(Restore::default()), ..model.record(id).clone() };
        model.catalog = model.catalog.edited(|edit| edit.put(&record));
        model.down.extend(down);
        while !model.record(id).is_ready && model.round() {}
        let voters = model.groups[&id].1.iter().filter(|member| member.is_voter).count();
        assert_eq!(model.record(id).is_ready.then_some(voters), expected_voters, "without {down:?}");
    }
}

#[test]
fn changed_settings_are_followed() {
    let mut model = Model::new("aabbc");
    let id = model.create(1, "c");
    for (replicas, zones, expected) in [(5, "", &[1, 2, 3, 4, 5][..]), (2, "b", &[3, 4]), (2, "a", &[1, 2])] {
        model.update(id, replicas, zones);
        assert_eq!(model.holders(id), expected, "{replicas} in {zones:?}");
    }
}

#[test]
fn a_move_recovers_from_the_loss_of_its_target_at_any_step() {
    for rounds in 1..4 {
        let mut model = Model::new("aaaa");
        let id = model.create(3, "");
        model.set_draining(1, true);
        (0..rounds).for_each(|_| assert!(model.round()));
        model.zones.remove(&4);
        assert_eq!(model.holders(id), [1, 2, 3], "after {rounds} rounds");
        model.set_draining(1, false);
        model.settle();
        assert_eq!(staying(model.record(id)).count(), 3, "after {rounds} rounds");
    }
}

#[test]
fn a_retired_replica_serves_again_if_it_is_needed() {
    let mut model = Model::new("a");
    let id = model.create(1, "");
    let mut record = model.record(id).clone();
    record.replicas[0].set_state(ReplicaState::Retired);
    model.catalog = model.catalog.edited(|edit| edit.put(&record));
    model.settle();
    assert_eq!(model.record(id).replicas[0].state(), ReplicaState::Staying);
}

#[test]
fn a_corrupt_leader_first_transfers_its_leadership() {
    let mut model = Model::new("aaa");
    let id = model.create(3, "");
    let mut survey = model.survey();
    let replicas = &model.record(id).replicas;
    let reports = survey.members.get_mut(&replicas[0].member_id).unwrap().replicas.as_mut().unwrap();
    reports.get_mut(&replicas[0].id).unwrap().failure = "corrupt".into();
    let steps = Planner::new(&model.catalog, &survey).steps(false);
    assert_eq!(steps, [(id, Step::Group(GroupAction::TransferLeadership, replicas[1]))]);
}

#[test]
fn new_members_get_an_even_share_without_needless_copies() {
    let mut model = Model::new("abc");
    for _ in 0..30 {
        model.create(3, "");
    }
    model.zones.extend((4..).zip("abcabc".chars().map(String::from)));
    model.settle();
    let loads = Loads::of(&model.catalog, &model.survey());
    for member in 1..=9 {
        assert_eq!(loads.replicas.get(member), 10, "{loads:?}");
        assert!((2..=5).contains(&loads.leaders.get(member)), "{loads:?}");
    }
    assert_eq!(model.copies, 60);
}

#[test]
fn leaders_go_to_their_zone_and_are_balanced_within_it() {
    let mut model = Model::new("abc");
    let ids = [(); 6].map(|()| model.create(3, ""));
    model.zones.extend([(4, "d".into()), (5, "d".into())]);
    ids.iter().for_each(|id| model.set_leader_zone(*id, "d"));
    let mut leaders = ids.map(|id| model.leader(id));
    leaders.sort_unstable();
    assert_eq!(leaders, [4, 4, 4, 5, 5, 5]);
}

#[test]
fn a_leader_zone_is_only_a_preference_and_applies_while_another_member_is_down() {
    let mut model = Model::new("abc");
    let id = model.create(3, "");
    model.set_leader_zone(id, "c");
    model.down = [3].into();
    assert_eq!(model.leader(id), 1);
    model.down = [2].into();
    assert_eq!(model.leader(id), 3);
}

#[test]
fn large_or_busy_keyspaces_move_apart_and_then_stay_despite_fluctuation() {
    for is_large in [true, false] {
        let mut model = Model::new("aa");
        let ids = [(); 8].map(|()| model.create(1, ""));
        let heavy = [ids[0], ids[2]];
        assert_eq!(model.holders(heavy[0]), model.holders(heavy[1]));
        let weigh = |model: &mut Model, percents: [u64; 2]| {
            let (figures, unit) =
                if is_large { (&mut model.size_bytes, 100 << 20) } else { (&mut model.loads, 200 << 10) };
            figures.extend(heavy.into_iter().zip(percents.map(|percent| percent * unit)));
            model.settle();
        };
        weigh(&mut model, [100, 100]);
        assert_ne!(model.holders(heavy[0]), model.holders(heavy[1]));
        let copies = model.copies;
        for percents in [[110, 90], [90, 110], [110, 90]] {
            weigh(&mut model, percents);
        }
        assert_eq!(model.copies, copies);
    }
}

#[test]
fn busy_keyspaces_get_different_leaders() {
    let mut model = Model::new("abc");
    let ids = [(); 6].map(|()| model.create(3, ""));
    assert_eq!(model.leader(ids[0]), model.leader(ids[3]));
    model.loads = [(ids[0], 10 << 20), (ids[3], 10 << 20)].into();
    assert_ne!(model.leader(ids[0]), model.leader(ids[3]));
}

#[test]
fn a_default_number_of_replicas_rises_once_three_members_can_hold_them() {
    for (members, zones, has_chosen_replicas, expected) in [
        ("abc", "", Some(false), 3),
        ("ab", "", Some(false), 1),
        ("aab", "a", Some(false), 1),
        ("abc", "", Some(true), 1),
        ("abc", "", None, 1),
    ] {
        let mut model = Model::new(members);
        let id = model.create(1, zones);
        let mut record = model.record(id).clone();
        record.settings.as_mut().unwrap().has_chosen_replicas = has_chosen_replicas;
        model.catalog = model.catalog.edited(|edit| edit.put(&record));
        model.settle();
        assert_eq!(model.record(id).replicas.len(), expected, "{members} {zones:?} {has_chosen_replicas:?}");
    }
}
