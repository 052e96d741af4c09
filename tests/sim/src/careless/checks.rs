//! Checks the first three promises, and the backup.

use super::{Run, Write};
use crate::machine::paused_runtime;
use crate::world::backup::listing;
use prost::Message;
use quorate_backup::{Archive, Target};
use quorate_core::{KeyRange, RangeRequest, Revision};
use quorate_node::{DEFAULT_KEYSPACE, KeyspaceError, KeyspaceRestore, TrashEntry};
use quorate_proto::fleet_v1::{Activity, Rivals};
use std::collections::BTreeSet;
use std::time::Duration;

/// Long enough for every member to have asked every other.
pub(super) const CONTACT: Duration = Duration::from_secs(9);

impl Run {
    /// Heals the network and checks the second promise. Then boots the other machines, and checks the third.
    pub(super) fn reunite(&mut self) {
        self.note("heal the network".into());
        self.cluster.partition(&[]);
        self.pass(CONTACT);
        let mut served = self.check_one_side_serves();
        let stopped: Vec<_> = (0..self.machines).filter(|machine| !self.cluster.machines[*machine].is_up()).collect();
        if stopped.is_empty() {
            return;
        }
        for index in stopped {
            let machine = &self.cluster.machines[index];
            let file = machine.data_dir().join("RIVALS");
            if machine.disk.files().contains(&file) {
                served.retain(|(keyspace, _)| {
                    !records_a_tie(&machine.disk.content(&file), *keyspace == DEFAULT_KEYSPACE)
                });
            }
            self.boot(index);
        }
        self.pass(CONTACT);
        self.check_one_side_serves();
        for (keyspace, key) in served {
            let is_served = self.served_keys(keyspace).is_ok_and(|keys| keys.contains(&key));
            assert!(is_served, "machines that returned have stopped or replaced {keyspace}");
        }
    }

    /// Writes through every member, and returns the writes that succeeded. Each such member must see all of them.
    fn check_one_side_serves(&mut self) -> Vec<Write> {
        let mut served = Vec::new();
        for keyspace in self.keyspaces.clone() {
            let mut writes: Vec<_> =
                self.running().into_iter().map(|machine| (machine, self.write(machine, keyspace))).collect();
            self.pass(Duration::from_secs(1));
            writes.retain(|(_, write)| self.acknowledged.lock().contains_key(write));
            for (machine, _) in &writes {
                let Ok(keys) = self.keys(*machine, keyspace) else { continue };
                assert!(writes.iter().all(|(_, (_, key))| keys.contains(key)), "two timelines took {writes:?}");
            }
            served.extend(writes.pop().map(|(_, write)| write));
        }
        served
    }

    fn keys(&mut self, machine: usize, keyspace: &str) -> Result<BTreeSet<String>, String> {
        let keyspace = keyspace.to_owned();
        let all = RangeRequest::new(KeyRange::From { start: "m".into() });
        let response = self.call(machine, |node| async move {
            node.in_keyspace(&keyspace)?.local().range(all).await.map_err(KeyspaceError::from)
        })?;
        Ok(response.body.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect())
    }

    fn served_keys(&mut self, keyspace: &str) -> Result<BTreeSet<String>, String> {
        let keys = self.running().into_iter().find_map(|machine| self.keys(machine, keyspace).ok());
        keys.ok_or(format!("no member serves {keyspace}"))
    }

    /// Checks the first promise in a whole cluster. Then purges the trash, and returns its number of entries.
    pub(super) fn check_no_write_is_destroyed(&mut self) -> usize {
        let write_chance = std::mem::take(&mut self.write_chance);
        let mut missing = &self.acknowledged.lock().keys().cloned().collect::<BTreeSet<_>>() - &self.purged;
        for name in self.keyspaces.clone() {
            let keys = self.wait("a read", |run| run.served_keys(name));
            missing.retain(|(keyspace, key)| *keyspace != name || !keys.contains(key));
            self.wait("equal replicas", |run| run.check_hashes(name));
        }
        self.purged.extend(missing.clone());
        let entries = self.wait("the trash", |run| run.call_leader(async |node| node.trash().await)).entries;
        for entry in &entries {
            let keys = self.keys_in_trash(entry);
            missing.retain(|(keyspace, key)| *keyspace != entry.keyspace || !keys.contains(key));
        }
        assert!(missing.is_empty(), "acknowledged writes are neither served nor in the trash: {missing:?}");
        let ids: Vec<_> = entries.iter().map(|entry| entry.id.clone()).collect();
        self.call_leader(|node| async move { node.purge_trash(&ids).await }).expect("a purge");
        self.write_chance = write_chance;
        entries.len()
    }

    fn keys_in_trash(&mut self, entry: &TrashEntry) -> BTreeSet<String> {
        const NAME: &str = "restored";
        self.note(format!("restore {entry:?}"));
        let id = entry.id.clone();
        let mut restore = KeyspaceRestore::default();
        restore.settings.replicas = Some(1);
        self.call_leader(|node| async move { node.restore_from_trash(&id, NAME, restore).await }).expect("a restore");
        let keys = self.wait("the restored keyspace", |run| run.served_keys(NAME));
        self.call_leader(async |node| node.purge_keyspace(NAME).await).expect("a deletion");
        keys
    }

    fn check_hashes(&mut self, keyspace: &str) -> Result<(), String> {
        let mut hashes = Vec::new();
        for machine in self.running() {
            if let Some(replica) =
                self.cluster.handles[machine].replica(keyspace).filter(|replica| !replica.status().is_learner)
            {
                hashes.push(self.call(machine, |_| async move { replica.hash_kv(Revision::ZERO).await })?.body);
            }
        }
        hashes.dedup();
        if hashes.len() == 1 { Ok(()) } else { Err(format!("{keyspace} has the hashes {hashes:?}")) }
    }

    /// The backup must catch up with the timeline that was kept, and a restore must choose that one or ask.
    pub(super) fn check_backup(&mut self) {
        let Some(bucket) = self.bucket.clone() else { return };
        let write_chance = std::mem::take(&mut self.write_chance);
        self.wait("the backup", |run| {
            let statuses = run.call_leader(async |node| node.keyspaces().await)?;
            let archive = paused_runtime().block_on(Archive::open_at(bucket.copy(), None)).expect("an archive");
            let mut current = archive.timelines();
            for status in &statuses {
                current.retain(|timeline| {
                    let (windows, _) = listing(timeline, &status.name);
                    windows.iter().any(|window| window.end.revision.get() == status.revision)
                });
                if current.is_empty() {
                    return Err(format!(
                        "no timeline has {} at revision {}: {:?}",
                        status.name, status.revision, status.backups
                    ));
                }
            }
            match archive.plan(Target::Latest) {
                Ok(plan) if current.iter().any(|timeline| timeline.id == plan.timeline()) => Ok(()),
                Ok(plan) => Err(format!("a restore takes the abandoned timeline {}", plan.timeline())),
                Err(error) if error.to_string().contains("choose one with --timeline") => Ok(()),
                Err(error) => Err(error.to_string()),
            }
        });
        self.write_chance = write_chance;
    }
}

/// Whether a `RIVALS` file shows that the member stopped serving a keyspace because both sides had taken writes. That is
/// the exception in the third promise.
fn records_a_tie(file: &[u8], is_default: bool) -> bool {
    let message = file.strip_prefix(b"quorate-rivals-1\n").and_then(<[u8]>::split_last_chunk::<4>);
    let rivals = message.and_then(|(message, _checksum)| Rivals::decode(message).ok()).unwrap_or_default();
    rivals.held.iter().any(|held| (held.id == 0) == is_default && held.activity() == Activity::Writing)
}
