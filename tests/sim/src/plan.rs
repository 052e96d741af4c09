//! Derives a run's cluster, workload and fault schedule from its seed.
//!
//! This is swarm testing: each seed picks which fault kinds to enable and how dense they are, so rare combinations get
//! tested as well as the full mix.
//!
//! The labels passed to `Random::fork` are part of the seed. Changing one changes every history.

use crate::network::{Link, LinkFault};
use crate::random::Random;
use std::time::Duration;

/// A fault to inject.
#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    /// Kills a process and restarts it later.
    Kill {
        /// Machine index.
        machine: usize,
        /// Time until the restart.
        down: Duration,
    },
    /// Kills all processes at once.
    KillAll {
        /// Time until the restart.
        down: Duration,
    },
    /// A machine loses power.
    PowerCut {
        /// Machine index.
        machine: usize,
        /// Time until the restart.
        down: Duration,
        /// Determines which unsynced writes survive.
        seed: u64,
    },
    /// All machines lose power.
    PowerCutAll {
        /// Time until the restart.
        down: Duration,
        /// Determines which unsynced writes survive.
        seed: u64,
    },
    /// A machine loses power, or its process is killed, during a write, sync or rename.
    PowerCutAtWrite {
        /// Machine index.
        machine: usize,
        /// Number of disk operations until the fault.
        operations: u64,
    },
    /// Suspends a process, like SIGSTOP.
    Pause {
        /// Machine index.
        machine: usize,
        /// Duration of the fault.
        length: Duration,
    },
    /// Blocks some network links.
    Partition {
        /// The blocked links, as (from, to).
        cut: Vec<(usize, usize)>,
        /// Duration of the fault.
        length: Duration,
    },
    /// Resets all connections between two machines.
    Reset {
        /// First machine.
        one: usize,
        /// Second machine.
        other: usize,
    },
    /// Adds latency between two machines.
    Slow {
        /// First machine.
        one: usize,
        /// Second machine.
        other: usize,
        /// Delay in milliseconds.
        delay_ms: u64,
        /// Duration of the fault.
        length: Duration,
    },
    /// Changes a machine's clock rate.
    Drift {
        /// Machine index.
        machine: usize,
        /// Local seconds per world second.
        rate: f64,
    },
    /// Kills a machine for long enough to fall behind, and fails an fsync of its engine while it receives a snapshot.
    FailSyncInSnapshot {
        /// Machine index.
        machine: usize,
    },
    /// Fails a machine's next fsync. Its process must exit immediately.
    FailSync {
        /// Machine index.
        machine: usize,
    },
    /// Transfers leadership.
    MoveLeader,
    /// Removes a member and adds it back as a new member with an empty disk.
    Replace {
        /// Machine index.
        machine: usize,
    },
    /// Defragments a member.
    Defragment {
        /// Machine index.
        machine: usize,
    },
    /// Shuts a process down gracefully, like SIGTERM, and restarts it.
    Restart {
        /// Machine index.
        machine: usize,
    },
    /// Temporarily limits a machine's free disk space.
    FullDisk {
        /// Machine index.
        machine: usize,
        /// Remaining free space.
        free_bytes: u64,
        /// Duration of the fault.
        length: Duration,
    },
    /// Steps a machine's wall clock.
    WallClock {
        /// Machine index.
        machine: usize,
        /// Size of the step, in milliseconds.
        by_ms: i64,
    },
    /// Restarts a machine with an empty disk. The operator later notices and replaces the member.
    LoseDisk {
        /// Machine index.
        machine: usize,
        /// Time until the operator notices.
        unnoticed: Duration,
    },
    /// Corrupts stored data.
    Corruption {
        /// Machine index.
        machine: usize,
        /// Type of corruption.
        kind: Corruption,
        /// Random value that selects the location.
        selector: u64,
        /// Whether the process keeps running during the corruption.
        live: bool,
    },
    /// Promotes the learner.
    Promote,
    /// Temporarily slows a machine's WAL syncs.
    SlowDisk {
        /// Machine index.
        machine: usize,
        /// Maximum sync latency, in milliseconds.
        delay_ms: u64,
        /// Duration of the fault.
        length: Duration,
    },
    /// Temporarily impairs a machine's links to all other members.
    SickLinks {
        /// Machine index.
        machine: usize,
        /// What is wrong with them.
        kind: LinkFault,
        /// Duration of the fault.
        length: Duration,
    },
    /// A machine loses power right after its member enters a new term.
    PowerCutAtTerm {
        /// Machine index.
        machine: usize,
        /// Time until the restart.
        down: Duration,
        /// Determines which unsynced writes survive.
        seed: u64,
    },
    /// Partitions the leader from the other members.
    IsolateLeader {
        /// Whether clients are also cut off from the leader.
        clients: bool,
        /// Duration of the fault.
        length: Duration,
    },
    /// Adds latency from a member to the clients.
    SlowClients {
        /// Machine index.
        machine: usize,
        /// Delay in milliseconds.
        delay_ms: u64,
        /// Duration of the fault.
        length: Duration,
    },
    /// Removes a member while it is down, then restarts it with its old disk.
    ReturnRemoved {
        /// Machine index.
        machine: usize,
    },
    /// Suspends the leader until another is elected, then keeps it partitioned from its peers but reachable by clients.
    StallLeader {
        /// Duration of the suspension.
        pause: Duration,
        /// How long the partition lasts after the suspension.
        isolation: Duration,
    },
    /// Kills a process repeatedly, soon after each start.
    CrashLoop {
        /// Machine index.
        machine: usize,
        /// Number of kills.
        times: u32,
        /// Time between kills.
        gap: Duration,
    },
    /// Kills a process at one compaction step, and at a later step after it restarts. Requires failpoints.
    CrashInCompaction {
        /// Machine index.
        machine: usize,
    },
    /// Kills a process soon after it purges as much of its log as allowed. Requires failpoints.
    CrashAfterPurge {
        /// Machine index.
        machine: usize,
    },
    /// The disk acknowledges a page that the engine writes within the next second, but drops or misplaces it.
    MisdirectedWrite {
        /// Machine index.
        machine: usize,
        /// Random value that selects the page and its destination.
        selector: u64,
    },
    /// The backup's store fails.
    StoreOutage {
        /// The only machine that is affected, or `None` for all.
        machine: Option<usize>,
        /// How it fails.
        kind: StoreOutage,
        /// Duration of the fault.
        length: Duration,
    },
}

/// A way in which an object store fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreOutage {
    /// No request reaches it.
    Refused,
    /// Requests take effect, but half of them return an error.
    ResponsesLost,
    /// Uploads time out, and take effect when the outage ends.
    UploadsDelayed,
    /// Uploads fail while listings work, as in a full store. A listing precedes each upload, so the other outages
    /// almost never lose one.
    UploadsRefused,
}

/// The settings of a continuous backup.
#[derive(Clone, Copy, Debug)]
pub struct Backup {
    /// The time between base snapshots.
    pub base_interval: Duration,
    /// How far back a restore can go. Zero keeps everything.
    pub retention: Duration,
    /// How much log a member keeps for the backup before it accepts a gap.
    pub log_bytes: u64,
}

/// A type of disk corruption.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Corruption {
    /// A bit flips.
    BitFlip,
    /// A sector reads as zeros.
    LostSector,
    /// A sector is overwritten with the contents of another.
    MisplacedSector,
}

/// Whether redb's pages are verified at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageCheck {
    /// All pages are verified, as for a small file.
    Checked,
    /// No pages are verified, as for a large file.
    Trusted,
}

/// The client workload.
#[derive(Clone, Debug)]
pub struct Load {
    /// Clients that read and write.
    pub clients: usize,
    /// Clients that hold leases.
    pub lease_clients: usize,
    /// Clients that watch.
    pub watchers: usize,
    /// Clients that move money between accounts.
    pub account_clients: usize,
    /// Clients that append to lists.
    pub list_clients: usize,
    /// Clients that add to and remove from a set.
    pub set_clients: usize,
    /// Clients that take locks.
    pub lock_clients: usize,
    /// Clients that list and write objects as Kubernetes does.
    pub object_clients: usize,
    /// Clients that run random transactions.
    pub txn_clients: usize,
    /// Clients that campaign in an election.
    pub election_clients: usize,
    /// Clients that slowly read a range in chunks.
    pub slow_readers: usize,
    /// Slow watchers of a rarely written key.
    pub quiet_watchers: usize,
    /// Watchers that start late and request the whole history.
    pub late_watchers: usize,
    /// Clients whose calls also go through the linearizability search.
    pub register_clients: usize,
    /// Clients that use the client library's locks and elections, in `full` mode.
    pub recipe_clients: usize,
    /// Per-mille probability that a client reconnects before a call, in `full` mode.
    pub reconnects_per_mille: u64,
    /// Whether authentication is enabled, with a client that tests permissions.
    pub auth: bool,
    /// Whether a client saves snapshots. The last one is restored at the end of the run.
    pub snapshots: bool,
    /// Whether clients occasionally delete all keys.
    pub deletes_all: bool,
    /// Number of shared keys.
    pub keys: u64,
    /// Maximum pause between calls, in milliseconds.
    pub pause_ms: u64,
    /// Padding added to some values, in bytes.
    pub large_value_bytes: usize,
    /// Interval between compactions. Zero disables them.
    pub compaction: Duration,
    /// Timeout for each call.
    pub deadline: Duration,
}

/// How clients reach the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Clients call the nodes directly.
    Fast,
    /// Clients use the client library, with gRPC over the simulated network.
    Full,
}

/// Everything that a seed determines before the run starts.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed.
    pub seed: u64,
    /// How clients reach the members.
    pub mode: Mode,
    /// Number of voters.
    pub members: usize,
    /// Number of learners: 0 or 1, and up to 3 with autopilot.
    pub learners: usize,
    /// Duration of faults and load.
    pub length: Duration,
    /// Link properties in the absence of faults.
    pub link: Link,
    /// The client workload.
    pub load: Load,
    /// The faults and their times, sorted by time.
    pub faults: Vec<(Duration, Fault)>,
    /// WAL segment size.
    pub wal_segment_bytes: u64,
    /// Amount of log retained for lagging members.
    pub wal_keep_bytes: u64,
    /// Maximum number of events queued for a slow watcher.
    pub watch_queue_events: usize,
    /// The step of the world clock.
    pub tick: Duration,
    /// Maximum clock rate, relative to world time.
    pub rate_max: f64,
    /// Minimum and maximum WAL sync latency, in milliseconds.
    pub sync_ms: (u64, u64),
    /// Keys per compaction step, and the pause between steps.
    pub compaction_steps: (usize, Duration),
    /// Whether corrupt members rebuild themselves from their peers. Otherwise the operator replaces them.
    pub self_rebuild: bool,
    /// The member whose data is made to diverge at the end, if `self_rebuild` is set.
    pub divergent_member: Option<usize>,
    /// Sizes of the engine cache and the record cache.
    pub cache_bytes: (usize, usize),
    /// Whether engine pages are verified at startup.
    pub pages: PageCheck,
    /// Settings that only apply in `full` mode.
    pub server: ServerSettings,
    /// Set if the members run autopilot, to their dead member timeout. Any machine may then be a voter.
    pub autopilot: Option<Duration>,
    /// When the members get an encryption key.
    pub encryption: Encryption,
    /// Set if the members run a continuous backup.
    pub backup: Option<Backup>,
    /// What happens after the faults, while the clients still run.
    pub incidents: Vec<Incident>,
}

/// When the members get an encryption key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    /// They never do.
    Never,
    /// Before they first start.
    FromStart,
    /// When the faults begin, so that each member converts its data at its next restart.
    AtRestart,
}

/// A disaster that the cluster must come through without losing a write.
///
/// Unlike faults, incidents happen one at a time to a healthy cluster. Their guarantees have conditions that random
/// faults would break, such as a peer that stays up to notice a rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incident {
    /// A machine restarts with a copy of its disk from a few seconds earlier.
    RollBack,
    /// Some machines restart at each other's addresses. Needs autopilot.
    SwapAddresses,
    /// Machines lose their disks until some keyspace has no quorum, and the operator recovers. Needs autopilot.
    LoseQuorum,
}

/// Server and transport settings for `full` mode.
#[derive(Clone, Debug)]
pub struct ServerSettings {
    /// Maximum size of a request, and of a watch response fragment.
    pub request_bytes_max: usize,
    /// Probability of a partial socket write, per mille.
    pub split_writes: u64,
}

impl Plan {
    /// Derives the plan for `seed`.
    pub fn new(seed: u64, mode: Mode) -> Plan {
        Plan::fast(seed, &[1, 3, 3, 3, 3, 5], 30, |_, random| usize::from(random.chance(250)), false).in_mode(mode)
    }

    /// Derives the plan for a run [with keyspaces](crate::World::with_keyspaces). Most have a machine to spare for
    /// moves. The run is shorter and its clients are slower, because it has more Raft groups.
    pub fn for_keyspaces(seed: u64, mode: Mode) -> Plan {
        let mut features = Random::new(seed).fork("features");
        let has_autopilot = features.chance(650);
        let learners = |members, random: &mut Random| match (members, has_autopilot) {
            (3, true) => random.between(0, 3) as usize,
            (3, false) => usize::from(random.chance(800)),
            _ => 0,
        };
        let mut plan = Plan::fast(seed, &[3, 3, 5], 20, learners, has_autopilot);
        // Short enough for ordinary faults to get a member replaced.
        plan.autopilot = has_autopilot.then(|| Duration::from_secs(*features.pick(&[3, 6, 20])));
        plan.encryption =
            *features.pick(&[Encryption::Never, Encryption::Never, Encryption::FromStart, Encryption::AtRestart]);
        // The engine of an encrypted member cannot be edited.
        plan.divergent_member.take_if(|_| plan.encryption != Encryption::Never);
        let kinds: &[Incident] = match (has_autopilot, plan.self_rebuild) {
            (true, _) => &[Incident::RollBack, Incident::SwapAddresses, Incident::LoseQuorum, Incident::LoseQuorum],
            (false, true) => &[Incident::RollBack],
            (false, false) => &[],
        };
        plan.incidents = kinds.iter().copied().filter(|_| features.chance(350)).collect();
        features.shuffle(&mut plan.incidents);
        plan.load.pause_ms = plan.load.pause_ms.max(100);
        let mut random = Random::new(seed).fork("replica faults");
        // Dense faults leave the cluster no time to move a replica.
        let kept = *random.pick(&[200, 500, 1000]);
        plan.faults.retain(|_| random.chance(kept));
        plan.faults.extend(draw_replica_faults(&mut random, plan.members, plan.length));
        plan.add_backup(&mut Random::new(seed).fork("backup"));
        plan.faults.sort_by_key(|(at, _)| *at);
        plan.in_mode(mode)
    }

    fn add_backup(&mut self, random: &mut Random) {
        if !random.chance(600) {
            return;
        }
        self.backup = Some(Backup {
            base_interval: Duration::from_secs(*random.pick(&[6, 15, 3600])),
            retention: Duration::from_secs(*random.pick(&[0, 0, 10])),
            log_bytes: *random.pick(&[64 << 10, 64 << 20]),
        });
        let family = FaultFamily { kinds: 4, chance: 500, max: 2 };
        self.faults.extend(draw_family(random, family, self.members, self.length, |random, kind, machine| {
            use StoreOutage::{Refused, ResponsesLost, UploadsDelayed, UploadsRefused};
            let kind = [Refused, ResponsesLost, UploadsDelayed, UploadsRefused][kind as usize];
            let machine = random.chance(400).then_some(machine);
            Some(Fault::StoreOutage { machine, kind, length: random.millis(500, 8000) })
        }));
    }

    fn in_mode(self, mode: Mode) -> Plan {
        match mode {
            Mode::Fast => self,
            Mode::Full => self.into_full(),
        }
    }

    /// `learners` draws their number from that of the voters.
    fn fast(
        seed: u64,
        sizes: &[usize],
        seconds_max: u64,
        learners: impl Fn(usize, &mut Random) -> usize,
        has_autopilot: bool,
    ) -> Plan {
        let root = Random::new(seed);
        let mut random = root.fork("plan");
        let members = *random.pick(sizes);
        let length = Duration::from_secs(random.between(8, seconds_max));
        let delay_ms = *random.pick(&[(1, 2), (1, 5), (1, 20), (5, 50)]);
        let link = Link { loss: *random.pick(&[0, 0, 0, 5, 30]), ..Link::with_delay(delay_ms) };
        let mut extra = root.fork("more load");
        let mut some = |max: u64| if extra.chance(400) { extra.between(1, max) as usize } else { 0 };
        let mut latest = root.fork("latest load");
        let mut some_more = |max: u64| if latest.chance(350) { latest.between(1, max) as usize } else { 0 };
        let mut late = root.fork("late watchers");
        let load = Load {
            account_clients: some(4),
            list_clients: some(3),
            set_clients: some(3),
            lock_clients: some(3),
            object_clients: some(3),
            txn_clients: some(3),
            election_clients: some_more(3),
            slow_readers: some_more(2),
            quiet_watchers: some_more(2),
            late_watchers: if late.chance(400) { late.between(1, 5) as usize } else { 0 },
            register_clients: 0,
            recipe_clients: 0,
            reconnects_per_mille: 0,
            auth: extra.chance(300),
            snapshots: extra.chance(300),
            deletes_all: extra.chance(150),
            clients: random.between(2, 10) as usize,
            lease_clients: random.between(0, 3) as usize,
            watchers: random.between(1, 4) as usize,
            keys: *random.pick(&[1, 3, 8, 40]),
            pause_ms: *random.pick(&[1, 20, 100]),
            large_value_bytes: *random.pick(&[0, 0, 4_000, 60_000]),
            compaction: Duration::from_millis(*random.pick(&[0, 500, 2000, 5000])),
            deadline: random.millis(500, 8000),
        };
        let learners = learners(members, &mut extra);
        let machines = members + learners;
        let targets = if has_autopilot { machines } else { members };
        let (mut faults, drifts) = draw_faults(&mut root.fork("faults"), targets, machines, length);
        faults.extend(draw_rare_faults(&mut root.fork("more faults"), members, learners, length));
        faults.extend(draw_targeted_faults(&mut root.fork("aimed faults"), targets, length));
        faults.extend(draw_sick_members(&mut root.fork("sick members"), targets, length));
        let self_rebuild = members > 2 && (has_autopilot || root.fork("rebuild").chance(400));
        let mut divergent_member = root.fork("altered");
        let divergent_member = divergent_member.chance(250).then(|| divergent_member.below(members as u64) as usize);
        let mut sequences = root.fork("sharp faults");
        faults.extend(draw_fault_sequences(&mut sequences, members, self_rebuild, length));
        faults.extend(draw_compaction_crashes(&mut root.fork("ends in compaction"), machines, length));
        let pages = *root.fork("pages").pick(&[PageCheck::Checked, PageCheck::Trusted]);
        faults.extend(draw_engine_faults(&mut root.fork("engine faults"), members, pages, length));
        faults.extend(draw_snapshot_faults(&mut root.fork("snapshot faults"), members, length));
        let mut load = load;
        add_leader_isolation(&mut root.fork("leader alone"), members, length, &mut faults, &mut load);
        if !load.deletes_all && root.fork("search").chance(200) {
            load.register_clients = 3;
        }
        let length = if self_rebuild {
            add_late_corruption(&mut root.fork("late rot"), members, length, &mut faults)
        } else {
            length
        };
        let length = add_long_leader_pause(&mut root.fork("long pause"), length, &mut faults, &mut load);
        faults.sort_by_key(|(at, _)| *at);
        Plan {
            seed,
            mode: Mode::Fast,
            members,
            learners,
            length,
            link,
            load,
            faults,
            wal_segment_bytes: *random.pick(&[64 << 10, 256 << 10, 1 << 20]),
            wal_keep_bytes: *random.pick(&[0, 64 << 10, 1 << 20]),
            watch_queue_events: *random.pick(&[4, 64, 1024]),
            tick: random.millis(1, 4),
            rate_max: if drifts { RATE_MAX } else { 1.0 },
            sync_ms: *latest.pick(&[(0, 0), (0, 0), (0, 4), (1, 12), (5, 60)]),
            compaction_steps: *latest.pick(&[
                (20, Duration::from_millis(10)),
                (20, Duration::from_millis(10)),
                (2, Duration::from_millis(50)),
                (2, Duration::from_millis(400)),
            ]),
            self_rebuild,
            divergent_member,
            cache_bytes: *sequences.pick(&[(1 << 20, 64 << 10), (1 << 20, 64 << 10), (16 << 10, 1 << 10)]),
            pages,
            server: ServerSettings { request_bytes_max: 1_572_864, split_writes: 0 },
            autopilot: None,
            encryption: Encryption::Never,
            backup: None,
            incidents: Vec::new(),
        }
    }
}

impl Plan {
    /// Extends the `fast` plan with faults between clients and members. The run is shorter because calls cost more.
    fn into_full(self) -> Plan {
        let seed = self.seed;
        let mut plan = Plan { mode: Mode::Full, ..self };
        let mut random = Random::new(seed).fork("full");
        plan.length = plan.length.min(Duration::from_secs(random.between(8, 16)));
        // Deleting all keys would also delete the locks.
        if !plan.load.deletes_all && random.chance(500) {
            plan.load.recipe_clients = random.between(1, 4) as usize;
        }
        let mut latest = Random::new(seed).fork("front");
        plan.server = ServerSettings {
            request_bytes_max: *latest.pick(&[1_572_864, 1_572_864, 200_000, 100_000]),
            split_writes: *latest.pick(&[0, 20, 200, 600]),
        };
        plan.load.reconnects_per_mille = *latest.pick(&[0, 0, 5, 50]);
        let clients = plan.members + plan.learners;
        if random.chance(700) {
            for _ in 0..random.between(1, 12) {
                let one = random.below(clients as u64) as usize;
                let at = random.millis(500, plan.length.as_millis() as u64);
                let fault = match random.below(3) {
                    0 => {
                        let length = random.millis(500, 5000);
                        Fault::Slow { one, other: clients, delay_ms: random.between(20, 800), length }
                    }
                    _ => Fault::Reset { one, other: clients },
                };
                plan.faults.push((at, fault));
            }
            plan.faults.sort_by_key(|(at, _)| *at);
        }
        plan
    }
}

const RATE_MAX: f64 = 1.05;

/// How often the faults of one family occur.
struct FaultFamily {
    /// Number of fault kinds in the family.
    kinds: u64,
    /// Per-mille probability that a run enables each kind.
    chance: u64,
    /// Maximum number of faults per kind.
    max: u64,
}

/// Draws a family's faults, each at a random time and machine. `draw` returns `None` if a kind does not apply to this
/// cluster.
fn draw_family(
    random: &mut Random,
    family: FaultFamily,
    machines: usize,
    length: Duration,
    draw: impl Fn(&mut Random, u64, usize) -> Option<Fault>,
) -> Vec<(Duration, Fault)> {
    let kinds: Vec<u64> = (0..family.kinds).filter(|_| random.chance(family.chance)).collect();
    let mut faults = Vec::new();
    for kind in kinds {
        for _ in 0..random.between(1, family.max) {
            let machine = random.below(machines as u64) as usize;
            let at = random.millis(500, length.as_millis() as u64);
            faults.extend(draw(random, kind, machine).map(|fault| (at, fault)));
        }
    }
    faults
}

/// Rare or severe faults, a few per run.
fn draw_rare_faults(random: &mut Random, members: usize, learners: usize, length: Duration) -> Vec<(Duration, Fault)> {
    let family = FaultFamily { kinds: 6, chance: 250, max: 2 };
    draw_family(random, family, members + learners, length, |random, kind, machine| {
        Some(match kind {
            0 => Fault::Restart { machine },
            1 => {
                let free_bytes = random.below(100_000);
                Fault::FullDisk { machine, free_bytes, length: random.millis(500, 8000) }
            }
            2 => Fault::WallClock { machine, by_ms: random.between(0, 7_200_000) as i64 - 3_600_000 },
            3 if members > 2 => Fault::LoseDisk { machine: machine % members, unnoticed: random.millis(0, 6000) },
            4 if members > 2 => {
                let kind = *random.pick(&[Corruption::BitFlip, Corruption::LostSector, Corruption::MisplacedSector]);
                let live = random.chance(400);
                Fault::Corruption { machine: machine % members, kind, selector: random.number(), live }
            }
            5 if learners > 0 => Fault::Promote,
            _ => return None,
        })
    })
}

/// Faults that target critical moments or combine several conditions.
fn draw_targeted_faults(random: &mut Random, members: usize, length: Duration) -> Vec<(Duration, Fault)> {
    let family = FaultFamily { kinds: 6, chance: 300, max: 4 };
    draw_family(random, family, members, length, |random, kind, machine| {
        Some(match kind {
            0 => {
                let delay_ms = *random.pick(&[20, 100, 400, 1500]);
                Fault::SlowDisk { machine, delay_ms, length: random.millis(500, 8000) }
            }
            1 => Fault::PowerCutAtTerm { machine, down: random.millis(0, 300), seed: random.number() },
            2 if members > 1 => Fault::IsolateLeader { clients: random.chance(250), length: random.millis(2000, 9000) },
            3 => {
                let delay_ms = *random.pick(&[100, 1000, 4000]);
                Fault::SlowClients { machine, delay_ms, length: random.millis(1000, 6000) }
            }
            4 if members > 2 => Fault::ReturnRemoved { machine },
            // Most useful while all members are waiting for their disks.
            5 => Fault::PowerCutAll { down: random.millis(0, 500), seed: random.number() },
            _ => return None,
        })
    })
}

/// Faults of one member that heartbeats do not reveal, long enough for it to find itself unfit.
fn draw_sick_members(random: &mut Random, members: usize, length: Duration) -> Vec<(Duration, Fault)> {
    const LINK_FAULTS: [LinkFault; 5] = [
        LinkFault::DropsLargePackets,
        LinkFault::Lossy,
        LinkFault::Distant,
        LinkFault::BlockedPort,
        LinkFault::RefusedPort,
    ];
    let family = FaultFamily { kinds: LINK_FAULTS.len() as u64 + 1, chance: 100, max: 2 };
    draw_family(random, family, members, length, |random, kind, machine| {
        let length = random.millis(3000, 12_000);
        (members > 2).then(|| match LINK_FAULTS.get(kind as usize) {
            Some(kind) => Fault::SickLinks { machine, kind: *kind, length },
            None => Fault::SlowDisk { machine, delay_ms: 3000, length },
        })
    })
}

/// Fault sequences that independent faults are unlikely to produce.
fn draw_fault_sequences(
    random: &mut Random,
    members: usize,
    self_rebuild: bool,
    length: Duration,
) -> Vec<(Duration, Fault)> {
    let family = FaultFamily { kinds: 3, chance: 350, max: 3 };
    draw_family(random, family, members, length, |random, kind, machine| {
        Some(match kind {
            0 if members > 2 => {
                Fault::StallLeader { pause: random.millis(2000, 4000), isolation: random.millis(4500, 8000) }
            }
            1 => {
                let times = random.between(2, 8) as u32;
                let gap = random.millis(200, 1500);
                Fault::CrashLoop { machine, times, gap }
            }
            2 if self_rebuild => {
                let kind = *random.pick(&[Corruption::BitFlip, Corruption::LostSector]);
                Fault::Corruption { machine, kind, selector: random.number(), live: true }
            }
            _ => return None,
        })
    })
}

/// In some runs, adds a period whose only fault is a leader partitioned from its peers but reachable by clients. It
/// lasts long enough for a new leader to be elected and to expire leases that are only renewed on the old one.
fn add_leader_isolation(
    random: &mut Random,
    members: usize,
    length: Duration,
    faults: &mut Vec<(Duration, Fault)>,
    load: &mut Load,
) {
    if members < 3 || !random.chance(200) {
        return;
    }
    let isolation = random.millis(5500, 7500);
    let begin = random.millis(500, length.saturating_sub(isolation).as_millis() as u64);
    // Also drop slightly earlier faults, since they would still be active.
    let quiet = begin.saturating_sub(Duration::from_secs(4))..begin + isolation;
    faults.retain(|(at, _)| !quiet.contains(at));
    faults.push((begin, Fault::IsolateLeader { clients: false, length: isolation }));
    load.lease_clients = load.lease_clients.max(3);
}

/// In some runs, corrupts a running member after the other faults, beside which that is rarely allowed. Returns the new
/// run length.
fn add_late_corruption(
    random: &mut Random,
    members: usize,
    length: Duration,
    faults: &mut Vec<(Duration, Fault)>,
) -> Duration {
    if !random.chance(300) {
        return length;
    }
    let machine = random.below(members as u64) as usize;
    let fault = Fault::Corruption { machine, kind: Corruption::BitFlip, selector: random.number(), live: true };
    faults.push((length + Duration::from_secs(5), fault));
    length + Duration::from_secs(8)
}

/// In a few runs, suspends the leader for longer than any timeout. Returns the new run length.
fn add_long_leader_pause(
    random: &mut Random,
    length: Duration,
    faults: &mut Vec<(Duration, Fault)>,
    load: &mut Load,
) -> Duration {
    if !random.chance(30) {
        return length;
    }
    let pause = random.millis(10_000, 60_000);
    let isolation = random.millis(0, 2000);
    // Schedule it last, or another fault would probably kill the suspended process.
    faults.push((length + Duration::from_secs(3), Fault::StallLeader { pause, isolation }));
    load.pause_ms = load.pause_ms.max(100);
    length + pause + Duration::from_secs(6)
}

fn draw_compaction_crashes(random: &mut Random, machines: usize, length: Duration) -> Vec<(Duration, Fault)> {
    let family = FaultFamily { kinds: 1, chance: 500, max: 3 };
    draw_family(random, family, machines, length, |_, _, machine| Some(Fault::CrashInCompaction { machine }))
}

fn draw_snapshot_faults(random: &mut Random, members: usize, length: Duration) -> Vec<(Duration, Fault)> {
    let family = FaultFamily { kinds: 1, chance: 400, max: 3 };
    draw_family(random, family, members, length, |_, _, machine| {
        (members > 1).then_some(Fault::FailSyncInSnapshot { machine })
    })
}

/// More of the disk faults that stop one keyspace's replica instead of the process.
fn draw_replica_faults(random: &mut Random, members: usize, length: Duration) -> Vec<(Duration, Fault)> {
    let family = FaultFamily { kinds: 3, chance: 300, max: 3 };
    draw_family(random, family, members, length, |random, kind, machine| {
        Some(match kind {
            0 => {
                let kind = *random.pick(&[Corruption::BitFlip, Corruption::LostSector, Corruption::MisplacedSector]);
                Fault::Corruption { machine, kind, selector: random.number(), live: random.chance(500) }
            }
            1 => Fault::FullDisk { machine, free_bytes: random.below(100_000), length: random.millis(500, 6000) },
            _ => Fault::FailSync { machine },
        })
    })
}

/// Faults that can leave the engine with less data than the log assumes.
fn draw_engine_faults(
    random: &mut Random,
    members: usize,
    pages: PageCheck,
    length: Duration,
) -> Vec<(Duration, Fault)> {
    let family = FaultFamily { kinds: 2, chance: 400, max: 3 };
    draw_family(random, family, members, length, |random, kind, machine| {
        Some(match kind {
            0 => Fault::CrashAfterPurge { machine },
            1 if members > 2 && pages == PageCheck::Checked => {
                Fault::MisdirectedWrite { machine, selector: random.number() }
            }
            _ => return None,
        })
    })
}

fn draw_faults(
    random: &mut Random,
    members: usize,
    machines: usize,
    length: Duration,
) -> (Vec<(Duration, Fault)>, bool) {
    // Enable each kind with probability 1/2.
    let kinds: Vec<u64> = (0..13).filter(|_| random.chance(500)).collect();
    if kinds.is_empty() {
        return (Vec::new(), false);
    }
    let gap_ms = *random.pick(&[200, 800, 2000, 5000]);
    let mut at = random.millis(500, 2000);
    let mut faults = Vec::new();
    while at < length {
        let kind = *random.pick(&kinds);
        if let Some(fault) = draw_fault(random, kind, members, machines) {
            faults.push((at, fault));
        }
        at += random.millis(gap_ms / 4, gap_ms * 2);
    }
    let drifts = faults.iter().any(|(_, fault)| matches!(fault, Fault::Drift { .. }));
    (faults, drifts)
}

fn draw_fault(random: &mut Random, kind: u64, members: usize, clients: usize) -> Option<Fault> {
    let machine = random.below(members as u64) as usize;
    let other = (machine + 1 + random.below(members.max(2) as u64 - 1) as usize) % members;
    let down = random.millis(0, 4000);
    Some(match kind {
        0 => Fault::Kill { machine, down },
        1 => Fault::KillAll { down },
        2 => Fault::PowerCut { machine, down, seed: random.number() },
        3 => Fault::PowerCutAll { down, seed: random.number() },
        4 => Fault::PowerCutAtWrite { machine, operations: random.between(1, 60) },
        5 => Fault::Pause { machine, length: random.millis(100, 6000) },
        6 => Fault::Partition { cut: draw_partition(random, members, clients), length: random.millis(200, 6000) },
        7 if members > 1 => Fault::Reset { one: machine, other },
        8 if members > 1 => {
            Fault::Slow { one: machine, other, delay_ms: random.between(20, 400), length: random.millis(500, 5000) }
        }
        9 => Fault::Drift { machine, rate: *random.pick(&[0.95, 0.99, 1.0, 1.01, RATE_MAX]) },
        10 => Fault::FailSync { machine },
        11 if members > 1 => Fault::MoveLeader,
        12 if members > 2 => Fault::Replace { machine },
        12 => Fault::Defragment { machine },
        _ => return None,
    })
}

/// `clients` is the index of the client machine.
fn draw_partition(random: &mut Random, members: usize, clients: usize) -> Vec<(usize, usize)> {
    let sides: Vec<usize> = (0..members).chain([clients]).collect();
    let mut cut = Vec::new();
    let mut both = |one: usize, other: usize| cut.extend([(one, other), (other, one)]);
    let isolated = random.below(members as u64) as usize;
    match random.below(5) {
        // Isolate one member from its peers, and possibly from the clients.
        0 => {
            let clients_too = random.chance(500);
            let others = &sides[..members + usize::from(clients_too)];
            others.iter().filter(|m| **m != isolated).for_each(|m| both(isolated, *m));
        }
        // Two halves.
        1 => {
            let half: Vec<(usize, bool)> = sides.iter().map(|side| (*side, random.chance(500))).collect();
            for (index, one) in half.iter().enumerate() {
                half[index + 1..].iter().filter(|other| one.1 != other.1).for_each(|other| both(one.0, other.0));
            }
        }
        // One direction only.
        2 => {
            let outbound = random.chance(500);
            for m in (0..members).filter(|m| *m != isolated) {
                cut.push(if outbound { (isolated, m) } else { (m, isolated) });
            }
        }
        // A ring: each member reaches only its neighbours.
        3 => {
            for one in 0..members {
                for other in one + 1..members {
                    if other - one != 1 && !(one == 0 && other == members - 1) {
                        both(one, other);
                    }
                }
            }
            if members == 3 {
                both(isolated, (isolated + 1) % 3);
            }
        }
        // A bridge: only one member reaches both halves.
        _ => {
            for one in (0..members).filter(|m| *m != isolated) {
                for other in (one + 1..members).filter(|m| *m != isolated) {
                    if (one < members / 2) != (other < members / 2) {
                        both(one, other);
                    }
                }
            }
        }
    }
    cut
}
