//! Named keyspaces: [`scripted`] scenarios, their [`failures`], [`catalog_only`] members, [`incidents`],
//! [`recovery`], [`forwarding`], [`quiescence`], the [`trash`] and replicas with a [`backlog`].

mod catalog_only;
mod convergence;
mod deadlines;
mod forwarding;
mod quiescence;
mod renewals;
mod scripted;
mod trash;
mod unkind_network;

mod slow {
    mod backlog;
    mod db_calls;
    mod failures;
    mod hung_disk;
    mod incidents;
    mod recovery;
    mod rivals;
    mod serving;
    mod sick_member;
}

use super::fleet::Fleet;
use crate::cluster::replica_files;
use crate::machine::Machine;
use quorate_core::MemberId;
use quorate_node::{KeyspaceSettings, ZoneList};

/// As [`Fleet::new`], with fewer heartbeats, because they take most of a debug build's time.
fn new_fleet(zones: &str, size: usize, seed: u64) -> Fleet {
    let mut fleet = Fleet::new(zones, size, seed);
    for config in fleet.cluster.machines.iter_mut().map(Machine::config_mut) {
        config.heartbeat_interval = config.election_timeout / 5;
    }
    fleet
}

/// Each letter of `zones` is a zone. Without any, all are allowed.
fn settings(replicas: usize, zones: &str) -> KeyspaceSettings {
    let mut settings = KeyspaceSettings::default();
    let mut list = ZoneList::default();
    list.names = zones.chars().map(String::from).collect();
    settings.replicas = Some(replicas as u32);
    settings.zones = Some(list);
    settings
}

fn is_allowed(settings: &KeyspaceSettings, machine: &Machine) -> bool {
    let zones = settings.zones.as_ref().map_or(&[][..], |zones| &zones.names);
    zones.is_empty() || machine.options.zone.as_ref().is_some_and(|zone| zones.contains(zone))
}

impl Fleet {
    /// The machine that leads the default keyspace.
    #[track_caller]
    fn wait_leader(&mut self) -> usize {
        self.eventually(|fleet| Ok(fleet.leader().ok_or("the default keyspace has no leader")?.0))
    }

    #[track_caller]
    fn create_keyspace(&mut self, name: &str, settings: KeyspaceSettings) {
        let leader = self.wait_leader();
        let name = name.to_owned();
        self.cluster.call(leader, |node| async move { node.create_keyspace(&name, settings, None).await }).unwrap();
    }

    #[track_caller]
    fn update_keyspace(&mut self, name: &str, settings: KeyspaceSettings) {
        let leader = self.wait_leader();
        let name = name.to_owned();
        self.cluster.call(leader, |node| async move { node.update_keyspace(&name, settings).await }).unwrap();
    }

    #[track_caller]
    fn set_draining(&mut self, id: MemberId, is_draining: bool) {
        let leader = self.wait_leader();
        self.cluster.call(leader, move |node| async move { node.set_draining(id, is_draining).await }).unwrap();
    }
}
