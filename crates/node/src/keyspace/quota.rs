//! Enforces this member's space quota and decides when to raise or clear its NOSPACE alarm.
//!
//! The member that receives a write over the quota rejects it before proposing it, and raises the alarm through the
//! log. From then on, every member rejects commands that need space at apply. INVARIANT(space-at-the-door): size
//! differs between members, so it is checked here and never at apply.
//!
//! Apply accepts users, roles and alarms under NOSPACE, and members of all versions must agree on that. The member that
//! receives such a request therefore rejects it instead; see [`Group::admit_system_rows`].
//!
//! A leader with a full disk also rejects forwarded writes, and followers cache that briefly in [`LeaderSpace`].
//! [`Maintenance`](super::Maintenance) both raises and clears the alarm for a full disk. None of that happens while the
//! other replicas can [do without](super::condition) this one.

use super::{Group, attempt, validate};
use crate::common::DISK_FULL_BACKOFF;
use crate::common::error::Error;
use bytes::Bytes;
use quorate_core::codec::decode_batch;
use quorate_core::{Alarm, AlarmKind, AuthCommand, Command, Op, Rejection, Term, Txn};
use quorate_endpoint::Backoff;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;

/// The cost of a put in addition to its key and value, as in etcd.
const PUT_BYTES: usize = 256;

/// The cost of a lease, as in etcd.
pub(crate) const LEASE_BYTES: usize = 64;

/// The cost of a user, a role, a grant, a permission or an alarm, in addition to its names and keys.
const SYSTEM_ROW_BYTES: usize = 256;

/// Between two checks of the state's memory, users and roles may grow by this part of its limit, or by the minimum.
const UNCHECKED_DIVISOR: u64 = 32;
const UNCHECKED_BYTES_MIN: u64 = 512 << 10;

/// How many alarms cost nothing: both kinds for each member of a large cluster. A client can invent further member IDs.
const FREE_ALARMS: usize = 128;

/// The percentage of the quota or index memory that must be free before the alarm clears. Quota usage must also have
/// dropped by this much since the alarm was raised, so that large writes do not make it flap.
pub(super) const HYSTERESIS_PERCENT: u64 = 5;

/// How long a write rejected for a full disk waits for the alarm to be raised.
const FULL_DISK_ALARM_WAIT: Duration = Duration::from_millis(500);

/// How long a follower rejects writes locally after the leader reports that it is out of space.
const LEADER_FULL_FOR: Duration = Duration::from_millis(500);

/// The term in which the leader last reported being out of space, and when that report expires.
#[derive(Default)]
pub(crate) struct LeaderSpace(parking_lot::Mutex<Option<(Term, Instant)>>);

impl LeaderSpace {
    /// Records that the leader of `term` is out of space.
    pub(super) fn record_full(&self, term: Term) {
        *self.0.lock() = Some((term, Instant::now() + LEADER_FULL_FOR));
    }

    /// Whether the leader of `term` recently reported being out of space.
    fn is_full(&self, term: Term) -> bool {
        self.0.lock().is_some_and(|(full, until)| full == term && Instant::now() < until)
    }
}

/// The quota, current usage and alarm state.
pub(crate) struct Space {
    /// 0 if there is none.
    quota_bytes: AtomicU64,
    sticky: bool,
    /// The size of the engine's rows at the last maintenance check.
    engine_bytes: AtomicU64,
    /// The total of the [reservations](Reservation).
    reserved_bytes: AtomicU64,
    /// Whether the last write to the engine failed for lack of space.
    engine_full: AtomicBool,
    /// Whether the engine's disk had less than twice its reserve free at the last maintenance check.
    disk_low: AtomicBool,
    /// Whether it had no space beyond the reserve.
    disk_exhausted: AtomicBool,
    /// The usage when a write last exceeded the quota. 0 if the alarm has another cause, and `MAX` if unknown.
    exceeded_at: AtomicU64,
    /// Whether this member raised its own alarm, possibly before a restart. It never clears a manually raised alarm.
    owns_alarm: AtomicBool,
    /// Whether the alarm was active at the last maintenance check.
    was_raised: AtomicBool,
    /// Held while raising or clearing the alarm.
    changing: Arc<Mutex<()>>,
    /// As of the last maintenance check.
    pub(super) state_memory: parking_lot::Mutex<StateMemory>,
}

/// The memory of a replica's index, leases and users.
#[derive(Clone, Copy, Default)]
pub(super) struct StateMemory {
    pub index_bytes: u64,
    /// What leases and users take beyond their own allowance, which counts against the same limit.
    pub excess_bytes: u64,
    pub bytes_max: u64,
    /// Whether it raises the alarm, or keeps it raised.
    pub is_full: bool,
    /// The cost of the system rows that were admitted since a check last found room.
    pub unchecked_bytes: u64,
}

impl StateMemory {
    /// Counts `cost`, unless the next check must come first.
    fn try_grow(&mut self, cost: usize) -> bool {
        let may_grow = self.unchecked_bytes < (self.bytes_max / UNCHECKED_DIVISOR).max(UNCHECKED_BYTES_MIN);
        if may_grow {
            self.unchecked_bytes += cost as u64;
        }
        may_grow
    }
}

/// Counts a write against the quota while it is in flight, so that concurrent writes cannot all claim the same space.
#[must_use]
pub(crate) struct Reservation<'a> {
    space: &'a Space,
    bytes: u64,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.space.reserved_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// This member's space usage as measured by maintenance.
#[derive(Clone, Copy, Debug)]
pub(super) struct SpaceStatus {
    /// Whether a disk or the index memory is full.
    pub disk_full: bool,
    /// Bytes in use.
    pub used: u64,
    /// Whether this member's alarm is raised.
    pub raised: bool,
}

impl Space {
    /// With no `quota_bytes`, only the disk limits the rows. A `sticky` alarm must be disarmed manually.
    pub(super) fn new(quota_bytes: Option<u64>, sticky: bool) -> Self {
        Self {
            quota_bytes: AtomicU64::new(quota_bytes.unwrap_or(0)),
            sticky,
            engine_bytes: AtomicU64::new(0),
            reserved_bytes: AtomicU64::new(0),
            engine_full: AtomicBool::new(false),
            disk_low: AtomicBool::new(false),
            disk_exhausted: AtomicBool::new(false),
            exceeded_at: AtomicU64::new(u64::MAX),
            owns_alarm: AtomicBool::new(false),
            was_raised: AtomicBool::new(false),
            changing: Arc::default(),
            state_memory: parking_lot::Mutex::default(),
        }
    }

    pub(crate) fn quota_bytes(&self) -> Option<u64> {
        Some(self.quota_bytes.load(Ordering::Relaxed)).filter(|quota| *quota > 0)
    }

    pub(crate) fn set_quota_bytes(&self, quota_bytes: Option<u64>) {
        let quota_bytes = quota_bytes.unwrap_or(0);
        if self.quota_bytes.swap(quota_bytes, Ordering::Relaxed) != quota_bytes {
            // A raised quota clears the alarm, although the usage has not dropped.
            self.exceeded_at.store(u64::MAX, Ordering::Relaxed);
        }
    }

    pub(super) fn record_engine_bytes(&self, bytes: u64) {
        self.engine_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The size of the engine's rows at the last maintenance check.
    pub(crate) fn engine_bytes(&self) -> u64 {
        self.engine_bytes.load(Ordering::Relaxed)
    }

    /// Counts `bytes` as used until the result is dropped.
    pub(crate) fn reserve(&self, bytes: usize) -> Reservation<'_> {
        self.reserved_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        Reservation { space: self, bytes: bytes as u64 }
    }

    pub(super) fn record_engine_full(&self, full: bool) {
        self.engine_full.store(full, Ordering::Relaxed);
    }

    pub(super) fn record_disk_low(&self, is_low: bool) {
        self.disk_low.store(is_low, Ordering::Relaxed);
    }

    pub(super) fn is_disk_low(&self) -> bool {
        self.disk_low.load(Ordering::Relaxed)
    }

    pub(super) fn record_disk_exhausted(&self, is_exhausted: bool) {
        self.disk_exhausted.store(is_exhausted, Ordering::Relaxed);
    }

    /// Records whether the alarm is active. An alarm from before startup is assumed to be this member's own.
    pub(super) fn record_alarm(&self, raised: bool, before_start: bool) {
        if self.was_raised.swap(raised, Ordering::Relaxed) && !raised {
            self.owns_alarm.store(false, Ordering::Relaxed);
            self.exceeded_at.store(u64::MAX, Ordering::Relaxed);
        }
        if raised && before_start {
            self.owns_alarm.store(true, Ordering::Relaxed);
        }
    }

    /// Records that this member is about to raise the alarm. `exceeded_at` is the usage if the quota is the cause.
    pub(super) fn claim_alarm(&self, exceeded_at: Option<u64>) {
        // If maintenance has not yet seen the previous alarm clear, it would mistake that for this one clearing.
        self.was_raised.store(false, Ordering::Relaxed);
        self.owns_alarm.store(true, Ordering::Relaxed);
        self.exceeded_at.store(exceeded_at.unwrap_or(0), Ordering::Relaxed);
    }

    /// Acquires the lock for raising or clearing the alarm, if it is free.
    pub(super) fn try_change(&self) -> Option<OwnedMutexGuard<()>> {
        self.changing.clone().try_lock_owned().ok()
    }

    /// Returns `Some(true)` to raise the alarm, `Some(false)` to clear it, and `None` to leave it unchanged.
    pub(super) fn decide(&self, status: SpaceStatus) -> Option<bool> {
        if status.disk_full {
            return (!status.raised).then_some(true);
        }
        let owns_alarm = self.owns_alarm.load(Ordering::Relaxed);
        let clear = status.raised && owns_alarm && !self.sticky && status.used < self.clear_below();
        clear.then_some(false)
    }

    /// Whether the quota is the reason for this member's alarm, which is raised.
    pub(super) fn is_alarm_for_quota(&self, used: u64) -> bool {
        // The measurement can dip during a write-back, and an alarm that is not sticky clears by itself.
        let was_exceeded = !self.sticky && !matches!(self.exceeded_at.load(Ordering::Relaxed), 0 | u64::MAX);
        was_exceeded || used >= self.clear_below()
    }

    fn clear_below(&self) -> u64 {
        let Some(quota) = self.quota_bytes() else { return u64::MAX };
        let margin = quota / 100 * HYSTERESIS_PERCENT;
        match self.exceeded_at.load(Ordering::Relaxed) {
            0 => quota,
            exceeded_at => (quota - margin).min(exceeded_at.saturating_sub(margin)),
        }
    }

    /// Returns the usage if adding `cost` would exceed the quota, as etcd computes it. `buffered_bytes` gives the size
    /// of the write buffer and is called only if there is a quota.
    fn exceeds(&self, buffered_bytes: impl FnOnce() -> usize, cost: usize) -> Option<u64> {
        let quota = self.quota_bytes()?;
        let reserved_bytes = self.reserved_bytes.load(Ordering::Relaxed);
        let used = self.engine_bytes.load(Ordering::Relaxed) + buffered_bytes() as u64 + reserved_bytes;
        (cost > 0 && used + cost as u64 >= quota).then_some(used)
    }
}

/// How many election timeouts a named keyspace gets to quiesce after a restart.
const QUIESCENCE_ROUNDS_MAX: u32 = 30;

/// Takes ownership of this member's alarm if it is active once all proposals from before the restart are applied.
///
/// The local log is not enough, because a member that stopped on a full disk probably lacks the alarm's entry. No other
/// member would ever clear the alarm.
pub(crate) async fn inherit_alarm(group: Weak<Group>) {
    let mut rounds_with_leader = 0;
    while let Some(group) = group.upgrade() {
        let has_alarm = || group.state.store.alarms().contains(&group.no_space_alarm());
        // A write to each of many keyspaces would overload a member that has just started. An idle one needs none.
        let may_wait = group.options.raft.uses_pulses && rounds_with_leader < QUIESCENCE_ROUNDS_MAX && !has_alarm();
        let has_applied_all = if may_wait {
            rounds_with_leader += u32::from(group.has_leader());
            group.raft.is_quiescent() && group.state.applied().index >= group.raft.commit_index()
        } else {
            // A read would not wait for the leader's uncommitted entries.
            let barrier = group.write(Command::LeaseCheckpoint { remaining: Vec::new() }).await;
            matches!(barrier, Ok(_) | Err(Error::Rejected(_)))
        };
        if has_applied_all {
            let _guard = group.space.changing.lock().await;
            return group.space.record_alarm(has_alarm(), true);
        }
        let delay = if may_wait { group.options.raft.election } else { DISK_FULL_BACKOFF };
        drop(group);
        tokio::time::sleep(delay).await;
    }
}

impl Group {
    /// Rejects a write of `cost` bytes that would exceed the quota, and raises the alarm. A leader with a full disk
    /// rejects the write even if raising the alarm fails, since there may be no space to log it.
    pub(crate) async fn admit_space(self: &Arc<Self>, cost: usize) -> Result<(), Error> {
        if cost > 0 && self.is_full_leader() && Box::pin(self.wait_whether_full_disk_stops_writes()).await {
            self.raise_full_disk().await;
            return Err(Error::Rejected(Rejection::NoSpace));
        }
        if cost > 0 && self.leader_is_full() {
            return Err(Error::Rejected(Rejection::NoSpace));
        }
        let Some(used) = self.space.exceeds(|| self.state.store.write_buffer_bytes(), cost) else { return Ok(()) };
        self.raise_no_space(Some(used)).await;
        Err(Error::Rejected(Rejection::NoSpace))
    }

    /// As [`Group::admit_space`], for a command that apply would accept under NOSPACE. Keep the reservation until the
    /// command has been applied.
    ///
    /// These rows stay in memory, so a flood of them waits for maintenance to measure it.
    pub(crate) async fn admit_system_rows(self: &Arc<Self>, cost: usize) -> Result<Reservation<'_>, Error> {
        let has_alarm = || self.state.store.alarms().iter().any(|alarm| alarm.kind == AlarmKind::NoSpace);
        let deadline = attempt::deadline(self.options.write_timeout);
        let mut backoff = Backoff::URGENT;
        loop {
            if has_alarm() {
                // Another member may have just acknowledged that the alarm is disarmed.
                self.linearize().await?;
                if has_alarm() {
                    return Err(Error::Rejected(Rejection::NoSpace));
                }
            }
            if self.space.state_memory.lock().try_grow(cost) {
                break;
            }
            if Instant::now() >= deadline {
                return Err(Error::TooManyWaiting);
            }
            self.state.write_back_wanted.notify_one();
            backoff.wait().await;
        }
        self.admit_space(cost).await?;
        Ok(self.space.reserve(cost))
    }

    /// The quota cost of raising `alarm` for a client.
    pub(crate) fn alarm_cost(&self, alarm: Alarm) -> usize {
        let alarms = self.state.store.alarms();
        if alarms.len() < FREE_ALARMS || alarms.contains(&alarm) { 0 } else { SYSTEM_ROW_BYTES }
    }

    /// Whether a forwarded batch needs space while this member is the leader and its disk is full. If so, raises the
    /// alarm.
    ///
    /// A batch that only exceeds the leader's quota raises the alarm but is accepted. It follows the alarm in the log,
    /// so every member rejects the commands in it that need space and executes the rest.
    pub(crate) async fn lacks_space_for(self: &Arc<Self>, batch: &Bytes) -> bool {
        let (is_leader, is_full) = (self.role.borrow().is_leader, self.is_full_leader());
        // A put costs at most `PUT_BYTES` per encoded byte, so a member far below its quota can skip decoding.
        let cost_max = batch.len().saturating_mul(PUT_BYTES);
        if !is_leader || !is_full && self.space.exceeds(|| self.state.store.write_buffer_bytes(), cost_max).is_none() {
            return false;
        }
        // A malformed batch is rejected at apply regardless of space.
        let cost = decode_batch(batch.clone())
            .map_or(0, |batch| batch.requests.iter().map(|request| command_cost(&request.command)).sum());
        if cost > 0 && is_full && Box::pin(self.wait_whether_full_disk_stops_writes()).await {
            self.raise_full_disk().await;
            return true;
        }
        if let Some(used) = self.space.exceeds(|| self.state.store.write_buffer_bytes(), cost) {
            self.raise_no_space(Some(used)).await;
        }
        false
    }

    /// Whether a disk has no space beyond its reserve.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.has_failed_for_space() || self.space.disk_exhausted.load(Ordering::Relaxed)
    }

    fn has_failed_for_space(&self) -> bool {
        self.log.is_short_of_space() || self.space.engine_full.load(Ordering::Relaxed)
    }

    fn is_full_leader(&self) -> bool {
        self.has_failed_for_space() && self.role.borrow().is_leader
    }

    fn leader_is_full(&self) -> bool {
        let role = self.role.borrow();
        !role.is_leader && self.state.leader_space.is_full(role.term)
    }

    /// Raises the alarm for a full disk. After the timeout, the proposal continues and commits once there is space.
    async fn raise_full_disk(self: &Arc<Self>) {
        let _ = tokio::time::timeout(FULL_DISK_ALARM_WAIT, self.raise_no_space(None)).await;
    }

    /// Raises the alarm unless it is already active. `exceeded_at` is the usage if the quota is the cause. The proposal
    /// continues if the caller is canceled.
    async fn raise_no_space(self: &Arc<Self>, exceeded_at: Option<u64>) {
        let changing = self.space.changing.clone().lock_owned().await;
        let alarm = self.no_space_alarm();
        if self.state.store.alarms().contains(&alarm) {
            return;
        }
        let span = &self.state.span;
        match exceeded_at {
            Some(used) => {
                let quota = self.space.quota_bytes();
                tracing::error!(parent: span, used, quota, "space quota exceeded; raising NOSPACE")
            }
            None => tracing::error!(parent: span, "this member's disk has no free space; raising NOSPACE"),
        }
        self.record_no_space(if exceeded_at.is_some() { "the quota is used up" } else { "it is out of disk space" });
        self.space.claim_alarm(exceeded_at);
        let group = self.clone();
        let raised = tokio::spawn(async move {
            let _changing = changing;
            group.write(Command::AlarmActivate(alarm)).await
        });
        if let Ok(Err(error)) = raised.await {
            tracing::warn!(parent: span, %error, "failed to raise the NOSPACE alarm");
        }
    }

    /// This member's NOSPACE alarm.
    pub(crate) fn no_space_alarm(&self) -> Alarm {
        Alarm { member: self.state.member, kind: AlarmKind::NoSpace }
    }
}

/// The cost of a command that has been proposed. It is 0 for exactly those that apply accepts under NOSPACE. A follower
/// resends those after the leader has rejected their batch, so all versions must agree on which they are.
pub(super) fn command_cost(command: &Command) -> usize {
    match command {
        Command::Txn(txn) => txn_cost(txn),
        Command::LeaseGrant { .. } => LEASE_BYTES,
        Command::Compact { .. }
        | Command::LeaseRevoke { .. }
        | Command::LeaseCheckpoint { .. }
        | Command::MemberPublish { .. }
        | Command::MemberForget { .. }
        | Command::AlarmActivate(_)
        | Command::AlarmDeactivate(_)
        | Command::ClusterVersionSet(_)
        | Command::DowngradeEnable(_)
        | Command::DowngradeCancel
        | Command::Auth(_) => 0,
    }
}

/// The quota cost of a change to users or roles. Logging in, changing a password and taking access away cost nothing,
/// so that a full keyspace can still be used and secured.
pub(crate) fn auth_cost(command: &AuthCommand) -> usize {
    match command {
        AuthCommand::UserAdd { .. }
        | AuthCommand::UserGrantRole { .. }
        | AuthCommand::RoleAdd { .. }
        | AuthCommand::RoleGrantPermission { .. } => SYSTEM_ROW_BYTES + validate::auth_bytes(command),
        // The user's cost covers any real hash, but an embedding program can pass a text of any length.
        AuthCommand::UserChangePassword { password, .. } => password.expose().len().saturating_sub(SYSTEM_ROW_BYTES),
        AuthCommand::Enable
        | AuthCommand::Disable
        | AuthCommand::UserDelete { .. }
        | AuthCommand::UserRevokeRole { .. }
        | AuthCommand::RoleDelete { .. }
        | AuthCommand::RoleRevokePermission { .. }
        | AuthCommand::TokenAssign { .. }
        | AuthCommand::TokenRevoke { .. } => 0,
    }
}

/// The keys of the puts that keep their value, in all branches. Each stores another copy of that value, which
/// [`txn_cost`] cannot know.
pub(crate) fn keys_of_copied_values(txn: &Txn) -> Vec<Bytes> {
    let mut keys = Vec::new();
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Put(put) if put.ignore_value => keys.push(put.key.clone()),
            Op::Txn(nested) => keys.extend(keys_of_copied_values(nested)),
            Op::Put(_) | Op::Range(_) | Op::DeleteRange(_) => {}
        }
    }
    keys
}

/// The quota cost of a transaction's more expensive branch. Unlike in etcd, puts in nested transactions count.
pub(crate) fn txn_cost(txn: &Txn) -> usize {
    let branch = |ops: &[Op]| ops.iter().map(op_cost).sum::<usize>();
    branch(&txn.success).max(branch(&txn.failure))
}

fn op_cost(op: &Op) -> usize {
    match op {
        Op::Put(put) => PUT_BYTES + put.key.len() + put.value.len(),
        Op::Txn(txn) => txn_cost(txn),
        Op::Range(_) | Op::DeleteRange(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::{DeleteRange, KeyRange, Put};

    fn status(used: u64) -> SpaceStatus {
        SpaceStatus { disk_full: false, used, raised: true }
    }

    #[test]
    fn system_rows_grow_by_a_part_of_the_limit_until_the_next_check() {
        let admitted = |bytes_max, cost| {
            let mut memory = StateMemory { bytes_max, ..StateMemory::default() };
            std::iter::from_fn(|| memory.try_grow(cost).then_some(())).count()
        };
        assert_eq!([admitted(64 << 20, 64 << 10), admitted(0, 64 << 10), admitted(0, 1 << 20)], [32, 8, 1]);
    }

    #[test]
    fn puts_cost_as_in_etcd_and_transactions_cost_their_larger_branch() {
        let put = |size: usize| Op::Put(Put { key: "key".into(), value: vec![0; size].into(), ..Put::default() });
        let delete = Op::DeleteRange(DeleteRange { range: KeyRange::Single("key".into()), prev_kv: false });
        assert_eq!(txn_cost(&Txn::of(put(10))), 269);
        assert_eq!(txn_cost(&Txn::of(delete.clone())), 0);
        let nested = Op::Txn(Txn { failure: vec![put(1)], ..Txn::default() });
        let txn = Txn { success: vec![put(0), delete], failure: vec![put(1), nested], ..Txn::default() };
        assert_eq!(txn_cost(&txn), 2 * 260);
    }

    #[test]
    fn a_write_that_reaches_the_quota_exceeds_it() {
        let space = Space::new(Some(1000), false);
        space.record_engine_bytes(600);
        assert_eq!(space.exceeds(|| 100, 299), None);
        assert_eq!(space.exceeds(|| 100, 300), Some(700));
        assert_eq!(space.exceeds(|| 900, 0), None, "a zero-cost command is never rejected");
        assert_eq!(Space::new(None, false).exceeds(|| usize::MAX >> 1, 1), None);
    }

    #[test]
    fn the_alarm_clears_below_the_hysteresis_margin() {
        let space = Space::new(Some(1000), false);
        space.record_alarm(true, false);
        assert_eq!(space.decide(status(0)), None, "the alarm was raised manually");
        space.record_alarm(true, true);
        assert_eq!(space.decide(status(950)), None);
        assert_eq!(space.decide(status(949)), Some(false));
        assert_eq!(space.decide(SpaceStatus { raised: false, ..status(949) }), None);
        assert_eq!(space.decide(SpaceStatus { disk_full: true, ..status(0) }), None);
        let sticky = Space::new(Some(1000), true);
        sticky.record_alarm(true, true);
        assert_eq!(sticky.decide(status(0)), None);
    }

    #[test]
    fn an_alarm_raised_by_a_large_write_stays_until_usage_drops() {
        let space = Space::new(Some(1000), false);
        space.claim_alarm(Some(900));
        space.record_alarm(true, false);
        assert_eq!(space.decide(status(850)), None);
        assert_eq!(space.decide(status(849)), Some(false));
        // The alarm is cleared, then raised manually.
        space.record_alarm(false, false);
        space.record_alarm(true, false);
        assert_eq!(space.decide(status(0)), None);
    }

    #[test]
    fn a_full_disk_alarm_clears_even_near_the_quota() {
        let space = Space::new(Some(1000), false);
        space.claim_alarm(None);
        space.record_alarm(true, false);
        assert_eq!(space.decide(SpaceStatus { disk_full: true, ..status(970) }), None);
        assert_eq!(space.decide(status(1000)), None);
        assert_eq!(space.decide(status(970)), Some(false), "puts were accepted at this usage before the alarm");
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_leader_is_remembered_briefly_and_only_for_its_term() {
        let leader = LeaderSpace::default();
        assert!(!leader.is_full(Term::new(3)));
        leader.record_full(Term::new(3));
        assert!(leader.is_full(Term::new(3)));
        assert!(!leader.is_full(Term::new(4)), "another leader may have free space");
        tokio::time::advance(LEADER_FULL_FOR).await;
        assert!(!leader.is_full(Term::new(3)));
    }

    #[test]
    fn a_full_disk_raises_the_alarm_without_a_quota() {
        let space = Space::new(None, true);
        let full = SpaceStatus { disk_full: true, raised: false, ..status(0) };
        assert_eq!(space.decide(full), Some(true));
        assert_eq!(space.decide(SpaceStatus { raised: true, ..full }), None);
    }
}
