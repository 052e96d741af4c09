//! [`Conditions`]: what is common to the replicas of this member, and what its peers report of theirs.
//!
//! Each member judges only itself. Time is counted in checks, so a pause of the process never looks like a fault.

use super::comparison::{Comparison, FLOOR_MICROS};
use super::links::{LargePackets, Link, ProbeOutcome, Window, micros};
use super::syncs::{SyncSample, Syncs};
use super::{CHECKS_PER_ELECTION, Fault, Suitability};
use crate::common::ids::KeyspaceId;
use parking_lot::Mutex;
use quorate_core::MemberId;
use quorate_proto::peer::{LinkState, MemberCondition};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The faults of a member, the most serious first, each with the checks in a row that must show it.
const ONSET_CHECKS: [(Fault, u32); 4] = [
    // Finding it has taken about two election timeouts.
    (Fault::DropsLargePackets, 1),
    (Fault::Disconnected, 2 * CHECKS_PER_ELECTION),
    (Fault::SlowDisk, 2 * CHECKS_PER_ELECTION),
    // Longer than a slow round trip stays in its window.
    (Fault::SlowLinks, 6 * CHECKS_PER_ELECTION),
];

/// The checks in a row that must not show a fault before it ends.
const RECOVERY_CHECKS: u32 = 3 * CHECKS_PER_ELECTION;

/// How long a member is given no leaderships after a fault has made it give one up.
const DEMOTION: Duration = Duration::from_secs(600);

/// An idle member cannot tell whether its disk has recovered, and assumes so after this time.
const IDLE_DISK_MEMORY: Duration = Duration::from_secs(60);

/// For how many election timeouts a peer's report counts.
const REPORT_ELECTIONS: u32 = 3;

/// What a peer that reports nothing is assumed to need for a write. It is generous, because all disks may be slow.
const UNREPORTED_SYNC: Duration = Duration::from_millis(250);

/// With more unfit replicas, the whole member reports itself unfit. The report has to fit in one packet.
const UNFIT_KEYSPACES_MAX: usize = 64;

pub(crate) struct Conditions {
    me: MemberId,
    election: Duration,
    pub syncs: Syncs,
    state: Mutex<State>,
    /// The peers whose process seems to have ended.
    gone: watch::Sender<BTreeSet<MemberId>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub fault: Fault,
    /// See [`Condition::is_recovering`](super::Condition::is_recovering).
    pub is_recovering: bool,
}

#[derive(Default)]
struct State {
    links: BTreeMap<MemberId, Link>,
    own: OwnState,
    verdict: Option<Verdict>,
    /// The keyspaces whose replica is [unsuitable](super::Condition::is_unsuitable).
    unfit_keyspaces: Vec<u32>,
    sync: SyncSample,
    scheduling: Window,
    /// In the order of [`ONSET_CHECKS`].
    symptoms: [Symptom; ONSET_CHECKS.len()],
    demoted_at: Option<Instant>,
}

/// What the rest of the member contributes to a check.
#[derive(Default)]
pub(crate) struct OwnState {
    /// Of the default keyspace.
    pub voters: BTreeSet<MemberId>,
    /// How much later than planned the check began.
    pub lateness: Duration,
    pub is_stopping: bool,
    /// Writes then wait for space, whatever the disk's speed.
    pub is_wal_full: bool,
    /// An operator wants leaders in this member's zone, however distant it is.
    pub is_in_leader_zone: bool,
}

/// Turns the results of single checks into a state that changes rarely.
#[derive(Clone, Copy, Default)]
struct Symptom {
    is_fault: bool,
    /// The checks in a row that have contradicted `is_fault`.
    contradictions: u32,
}

impl Symptom {
    fn observe(&mut self, is_shown: bool, onset_checks: u32) {
        self.contradictions = if is_shown == self.is_fault { 0 } else { self.contradictions + 1 };
        let needed = if self.is_fault { RECOVERY_CHECKS } else { onset_checks };
        if self.contradictions >= needed {
            *self = Self { is_fault: is_shown, contradictions: 0 };
        }
    }
}

impl Conditions {
    pub fn new(me: MemberId, election: Duration) -> Self {
        Self { me, election, syncs: Syncs::default(), state: Mutex::default(), gone: watch::Sender::default() }
    }

    /// The fault that all of this member's replicas share.
    pub fn verdict(&self) -> Option<Verdict> {
        self.state.lock().verdict
    }

    /// How well a peer's replica of a keyspace could serve this member, or succeed it. One that reports nothing is fit.
    pub fn suitability(&self, peer: MemberId, keyspace: KeyspaceId) -> Suitability {
        let state = self.state.lock();
        let Some(link) = state.links.get(&peer) else { return Suitability::Fit };
        if link.is_down || link.large_packets != LargePackets::Pass {
            return Suitability::Unreachable;
        }
        match link.reported() {
            Some(report) if report.is_unfit || report.unfit_keyspace_ids.contains(&keyspace.get()) => {
                Suitability::Unfit
            }
            Some(report) if report.is_demoted => Suitability::Demoted,
            Some(_) | None => Suitability::Fit,
        }
    }

    /// Whether the latest probe of a peer has failed.
    pub fn is_down(&self, peer: MemberId) -> bool {
        self.state.lock().links.get(&peer).is_some_and(|link| link.is_down)
    }

    pub fn is_any_down(&self) -> bool {
        self.state.lock().links.values().any(|link| link.is_down)
    }

    /// Records that a fault makes this member give up a leadership.
    pub fn demote(&self) {
        self.state.lock().demoted_at = Some(Instant::now());
    }

    /// Whether a fault has made this member give up a leadership lately.
    pub fn is_demoted(&self) -> bool {
        self.state.lock().is_demoted()
    }

    /// Whether lost large packets keep this member from a majority of these voters, which can do without it.
    pub fn drops_large_packets_to(&self, voters: &BTreeSet<MemberId>) -> bool {
        let reports = self.reports(&self.state.lock());
        Comparison { me: self.me, voters, reports: &reports }.drops_large_packets()
    }

    /// Judges this member. Call it [`CHECKS_PER_ELECTION`] times per election timeout.
    pub fn check(&self, own: OwnState) {
        let sync = self.syncs.sample();
        let state = &mut *self.state.lock();
        state.scheduling.record(own.lateness);
        state.own = own;
        state.sync = sync;
        let reports = self.reports(state);
        let comparison = Comparison { me: self.me, voters: &state.own.voters, reports: &reports };
        let has_slow_disk = if state.own.is_wal_full || micros(sync.latest) <= FLOOR_MICROS {
            Some(false)
        } else if sync.age.is_zero() {
            Some(comparison.has_slow_disk(micros(sync.latest), micros(self.election)))
        } else {
            (sync.age > IDLE_DISK_MEMORY).then_some(false)
        };
        let had_slow_links = state.verdict.is_some_and(|verdict| verdict.fault == Fault::SlowLinks);
        let shown = [
            Some(comparison.drops_large_packets()),
            Some(comparison.is_disconnected()),
            has_slow_disk,
            Some(comparison.has_slow_links(state.own.is_in_leader_zone, had_slow_links)),
        ];
        let mut verdicts = Vec::new();
        for ((symptom, is_shown), (fault, onset_checks)) in state.symptoms.iter_mut().zip(shown).zip(ONSET_CHECKS) {
            if let Some(is_shown) = is_shown {
                symptom.observe(is_shown, onset_checks);
            }
            if symptom.is_fault {
                verdicts.push(Verdict { fault, is_recovering: symptom.contradictions > 0 });
            }
        }
        state.verdict = verdicts.into_iter().min_by_key(|verdict| verdict.is_recovering);
    }

    /// Sets the keyspaces for which the peers should prefer another member.
    pub fn set_unfit_keyspaces(&self, keyspaces: Vec<u32>) {
        self.state.lock().unfit_keyspaces = keyspaces;
    }

    /// The response to a probe from `peer`.
    pub fn report_for(&self, peer: MemberId) -> MemberCondition {
        let state = self.state.lock();
        self.own_report(&state, |member| member == peer || state.own.voters.contains(&member))
    }

    fn own_report(&self, state: &State, includes_link: impl Fn(MemberId) -> bool) -> MemberCondition {
        let unfit_keyspaces = &state.unfit_keyspaces;
        let links = state.links.iter().filter(|(peer, _)| includes_link(**peer));
        MemberCondition {
            is_unfit: state.verdict.is_some() || state.own.is_stopping || unfit_keyspaces.len() > UNFIT_KEYSPACES_MAX,
            unfit_keyspace_ids: unfit_keyspaces.iter().copied().take(UNFIT_KEYSPACES_MAX).collect(),
            is_demoted: state.is_demoted(),
            sync_micros: micros(state.sync.longest),
            sync_age_micros: micros(state.sync.age),
            scheduling_micros: micros(state.scheduling.slow()),
            links: links.map(|(peer, link)| link.describe(*peer)).collect(),
        }
    }

    fn reports(&self, state: &State) -> BTreeMap<MemberId, MemberCondition> {
        let unreported = || MemberCondition { sync_micros: micros(UNREPORTED_SYNC), ..MemberCondition::default() };
        let peers = state.links.iter().filter_map(|(peer, link)| {
            let (_, report) = link.report.as_ref().filter(|(at, _)| at.elapsed() < self.election * REPORT_ELECTIONS)?;
            Some((*peer, report.clone().unwrap_or_else(unreported)))
        });
        peers.chain([(self.me, self.own_report(state, |_| true))]).collect()
    }

    pub fn record_probe(&self, peer: MemberId, outcome: ProbeOutcome) {
        self.state.lock().links.entry(peer).or_default().record(outcome);
    }

    /// How many probes in a row a peer has answered, and a slow one of their round trips.
    pub fn answers(&self, peer: MemberId) -> (u64, Duration) {
        self.state.lock().links.get(&peer).map(|link| (link.answers, link.round_trips.slow())).unwrap_or_default()
    }

    pub fn large_packets(&self, peer: MemberId) -> LargePackets {
        self.state.lock().links.get(&peer).map(|link| link.large_packets).unwrap_or_default()
    }

    pub fn set_large_packets(&self, peer: MemberId, large_packets: LargePackets) {
        if let Some(link) = self.state.lock().links.get_mut(&peer) {
            link.large_packets = large_packets;
        }
    }

    /// Whether any link of this member or of `peer` seems to drop large packets. The link between them then may as well.
    pub fn may_drop_large_packets(&self, peer: MemberId) -> bool {
        let state = self.state.lock();
        let is_involved = |from: MemberId, to: u64| from == peer || to == peer.get() || to == self.me.get();
        state.links.iter().any(|(from, link)| {
            let mut reported = link.reported().into_iter().flat_map(|report| &report.links);
            !link.is_down && link.large_packets != LargePackets::Pass
                || reported.any(|it| it.state() == LinkState::DropsLargePackets && is_involved(*from, it.member_id))
        })
    }

    /// Records whether a peer has closed its connections, and refuses new ones.
    pub fn set_gone(&self, peer: MemberId, is_gone: bool) {
        self.gone.send_if_modified(|gone| {
            // Only an addition is worth waking every replica for.
            if !is_gone {
                gone.remove(&peer);
            }
            is_gone && gone.insert(peer)
        });
    }

    pub fn is_gone(&self, peer: MemberId) -> bool {
        self.gone.borrow().contains(&peer)
    }

    /// Changes whenever another peer is gone.
    pub fn watch_gone(&self) -> watch::Receiver<BTreeSet<MemberId>> {
        self.gone.subscribe()
    }

    /// Forgets a peer that has left the cluster.
    pub fn forget(&self, peer: MemberId) {
        self.state.lock().links.remove(&peer);
        self.set_gone(peer, false);
    }
}

impl State {
    fn is_demoted(&self) -> bool {
        self.demoted_at.is_some_and(|at| at.elapsed() < DEMOTION)
    }
}
