//! Ordinary events that bring two histories together. By the fourth promise, none stops a cluster that clients use.

use super::Run;
use super::checks::CONTACT;
use crate::cluster::address;
use crate::coverage;
use crate::machine::paused_runtime;
use quorate_backup::{Archive, Target};
use quorate_core::{LeaseId, Op, Put, Txn};
use quorate_node::KeyspaceError;
use std::time::Duration;

const LEASE_SECONDS: i64 = 6;

impl Run {
    /// Starts from a whole cluster, and ends with one.
    pub(super) fn survive_ordinary_events(&mut self) {
        self.check_returning_site();
        self.check_disks_of_different_ages();
        if self.bucket.is_some() && !self.has_autopilot {
            self.check_drill_on_a_retired_host();
        }
    }

    /// One member is recovered. The others boot before their uplink, so leases expire there and no client comes.
    fn check_returning_site(&mut self) {
        let survivor = self.any_full_member();
        let write_chance = self.stop_clients();
        self.take_locks(survivor);
        let site: Vec<_> = (0..self.machines).filter(|machine| *machine != survivor).collect();
        site.iter().for_each(|machine| self.cut_power(*machine));
        let request = self.wait("a plan", |run| run.plan(survivor)?.ok_or("nothing to recover".into()));
        self.recover(survivor, request).expect("a recovery");
        self.wait("the survivor", |run| run.check_serves(survivor));
        self.isolate(survivor);
        site.iter().for_each(|machine| self.boot(*machine));
        for _ in 0..3 {
            let delay = self.random.millis(1000, 6000);
            self.pass(delay);
            if self.random.chance(300) {
                let machine = self.any_machine();
                self.boot(machine);
            }
        }
        self.wait("the survivor", |run| run.check_serves(survivor));
        self.note("heal the network".into());
        self.cluster.partition(&[]);
        self.assert_keeps_serving(survivor, "a site without clients");
        self.write_chance = write_chance;
        self.repair();
        self.check_no_write_is_destroyed();
    }

    /// Every machine returns to a copy of its disk. The copies were taken one after the other.
    fn check_disks_of_different_ages(&mut self) {
        let newest = self.any_full_member();
        let mut disks = Vec::new();
        for machine in (0..self.machines).filter(|machine| *machine != newest) {
            disks.push((machine, self.cluster.machines[machine].disk.copy()));
            let delay = self.random.millis(250, 3000);
            self.pass(delay);
        }
        let write_chance = self.stop_clients();
        disks.push((newest, self.cluster.machines[newest].disk.copy()));
        self.note(format!("give every machine an old disk, and m{newest} the newest"));
        self.cluster.machines.iter_mut().for_each(|machine| machine.kill());
        for (machine, disk) in disks {
            self.cluster.machines[machine].disk = disk;
            self.boot(machine);
            let delay = self.random.millis(1, 400);
            self.pass(delay);
        }
        self.write_chance = write_chance;
        assert_eq!(self.repair() + self.check_no_write_is_destroyed(), 0, "old disks have made a rival");
    }

    /// The backup is restored at the address of a member that the operator has removed, and takes a write there.
    fn check_drill_on_a_retired_host(&mut self) {
        let retired = self.any_machine();
        let id = self.cluster.handles[retired].node().expect("a whole cluster").member_id();
        let location = self.bucket.as_ref().expect("a backup").copy();
        self.note(format!("remove m{retired}"));
        self.wait("the removal", |run| {
            if run.removed.contains(&retired) {
                return Ok(());
            }
            run.call_leader(async move |node| node.member_remove(id).await)?;
            Err("it still runs".into())
        });
        let drill = self.machines;
        self.configure_spare_like(retired);
        self.cluster.machines[drill].backup = None;
        self.cluster.set_address(drill, address(retired));
        self.make_founder(drill);
        let archive = paused_runtime().block_on(Archive::open_at(location, None)).expect("an archive");
        // After a split brain, the operator would have to name a timeline.
        if let Ok(mut plan) = archive.plan(Target::Latest) {
            plan.skip_keyspace("*").expect("a wildcard");
            self.note(format!("restore the backup at the address of m{retired}"));
            self.cluster.machines[drill].restore_cluster(&plan).expect("a restore");
            self.boot(drill);
            self.pass(Duration::from_secs(5));
            self.write_in_drill(drill);
            coverage::record(coverage::DRILL);
            self.assert_keeps_serving((retired + 1) % self.machines, "a drill");
            self.cluster.machines[drill].kill();
        }
        assert_eq!(self.repair(), 0, "a drill has made a rival");
    }

    fn write_in_drill(&mut self, drill: usize) {
        let mut written = self.cluster.spawn(drill, async |node| {
            node.local().execute(Txn::of(Op::Put(Put { key: "drill".into(), ..Put::default() }))).await
        });
        self.pass(Duration::from_secs(5));
        written.try_recv().expect("a response from the drill").expect("a write in the drill");
    }

    /// A machine that votes in every keyspace.
    fn any_full_member(&mut self) -> usize {
        let votes = |machine: &usize| {
            let replica = |keyspace| self.cluster.handles[*machine].replica(keyspace);
            self.keyspaces.iter().all(|keyspace| replica(keyspace).is_some_and(|node| !node.status().is_learner))
        };
        let machines: Vec<_> = self.running().into_iter().filter(votes).collect();
        *self.random.pick(&machines)
    }

    /// Returns the earlier chance of a write, once every replica has the last one.
    fn stop_clients(&mut self) -> u64 {
        let write_chance = std::mem::take(&mut self.write_chance);
        self.pass(Duration::from_secs(3));
        write_chance
    }

    fn take_locks(&mut self, machine: usize) {
        for keyspace in self.keyspaces.clone() {
            let locked = self.call(machine, async move |node| {
                let replica = node.in_keyspace(keyspace)?;
                let lease = LeaseId::new(7);
                replica.local().lease_grant(lease, LEASE_SECONDS).await?;
                replica
                    .local()
                    .execute(Txn::of(Op::Put(Put { key: "lock".into(), lease, ..Put::default() })))
                    .await
                    .map_err(KeyspaceError::from)
            });
            locked.expect("a lock");
        }
        self.pass(Duration::from_secs(1));
    }

    fn check_serves(&mut self, machine: usize) -> Result<(), String> {
        let writes: Vec<_> = self.keyspaces.clone().into_iter().map(|keyspace| self.write(machine, keyspace)).collect();
        self.pass(Duration::from_secs(3));
        let failed = writes.into_iter().find(|write| !self.acknowledged.lock().contains_key(write));
        failed.map_or(Ok(()), |(keyspace, _)| Err(format!("m{machine} does not serve {keyspace}")))
    }

    /// Writes until every member has asked every other.
    fn assert_keeps_serving(&mut self, machine: usize, cause: &str) {
        let end = self.cluster.now + CONTACT;
        while self.cluster.now < end {
            self.check_serves(machine).unwrap_or_else(|problem| panic!("after {cause}, {problem}"));
        }
    }
}
