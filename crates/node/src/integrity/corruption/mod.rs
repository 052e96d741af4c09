//! Detects members whose data has diverged. Checksums miss data that was already wrong when written, so members compare
//! hashes of their history at the same revision.
//!
//! - At startup, a member compares itself with its peers before it joins Raft ([`check_at_start`]).
//! - Periodically and after compactions, the leader compares all members ([`CorruptionChecks`]) and raises CORRUPT
//!   for those that differ from the majority.
//!
//! A check reads all data, so it runs throttled on a dedicated thread. It delays only the deletion of compacted
//! history.

mod hash;
mod initial_check;
mod majority;

pub(crate) use hash::HashRunner;
pub(crate) use initial_check::{HashMismatch, check_at_start};
pub(crate) use majority::HashComparison;

use crate::cluster::{Member, membership};
use crate::common::config::Config;
use crate::common::error::Error;
use crate::keyspace::Group;
use crate::raft::RaftMember;
use futures::future::join_all;
use initial_check::CONNECT_TIMEOUT;
use majority::classify;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::{Alarm, AlarmKind, Command, MemberId, Revision};
use quorate_proto::peer as pb;
use quorate_storage::HashKv;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// Timeout for a peer's hash. Enough for 100 GB at 30 MB/s.
const HASH_TIMEOUT: Duration = Duration::from_secs(3600);

/// After a check, compactions trigger no new one for this many times its duration. Otherwise a large database would be
/// hashed continuously.
const IDLE_FACTOR: u32 = 20;

/// When the leader compares all members.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    /// Interval between checks at the latest revision. Zero disables them.
    pub interval: Duration,
    /// How often to look for a new compaction and check at its revision. Zero disables this.
    pub compaction_interval: Duration,
}

impl Schedule {
    pub(crate) fn of(config: &Config) -> Self {
        Self { interval: config.corrupt_check_interval, compaction_interval: config.compact_hash_check_interval }
    }
}

/// Compares all members while this one is the leader. Runs until the group is dropped.
pub(crate) struct CorruptionChecks {
    group: Weak<Group>,
    hashing: HashRunner,
    schedule: Schedule,
    last: Instant,
    last_compaction: Instant,
    /// The revision of the last compaction checked.
    compared: Revision,
    /// Compactions trigger no check before this time.
    idle_until: Instant,
}

impl CorruptionChecks {
    pub(crate) fn new(group: Weak<Group>, hashing: HashRunner, schedule: Schedule) -> Self {
        let now = Instant::now();
        Self { group, hashing, schedule, last: now, last_compaction: now, compared: Revision::ZERO, idle_until: now }
    }

    pub(crate) async fn run(mut self) {
        while let Some(next) = self.deadlines().into_iter().flatten().min() {
            tokio::time::sleep_until(next).await;
            let Some(group) = self.group.upgrade() else { return };
            let Some(revision) = self.due() else { continue };
            if !group.role().is_leader {
                continue;
            }
            let began = Instant::now();
            if let Err(error) = check(&group, &self.hashing, revision).await {
                tracing::info!(%error, revision = revision.get(), "corruption check could not be completed");
            }
            self.idle_after(began.elapsed());
        }
    }

    fn idle_after(&mut self, took: Duration) {
        self.idle_until = Instant::now() + took * IDLE_FACTOR;
    }

    /// When the periodic check is due, and when to look for a new compaction. `None` for never.
    fn deadlines(&self) -> [Option<Instant>; 2] {
        let after = |last: Instant, interval: Duration| last.checked_add(interval).filter(|_| !interval.is_zero());
        let compaction = after(self.last_compaction, self.schedule.compaction_interval);
        [after(self.last, self.schedule.interval), compaction.map(|due| due.max(self.idle_until))]
    }

    /// The revision to check now, if any. Followers advance the schedule too, so a new leader has no backlog of checks.
    fn due(&mut self) -> Option<Revision> {
        let store = self.hashing.store();
        let [is_periodic_due, is_compaction_due] = self.deadlines().map(|at| at.is_some_and(|at| at <= Instant::now()));
        if is_periodic_due {
            self.last = Instant::now();
            return Some(store.revision());
        }
        if is_compaction_due {
            self.last_compaction = Instant::now();
            let compacted = store.compacted();
            if compacted > self.compared {
                self.compared = compacted;
                return Some(compacted);
            }
        }
        None
    }
}

/// This member's hash, the hashes of the peers that responded, and the result of comparing them.
struct Compared {
    own: HashKv,
    found: Vec<(MemberId, HashKv)>,
    members: usize,
    verdict: HashComparison,
}

/// Compares this member with all others at its current revision.
///
/// # Errors
/// There is no quorum, or this member cannot be read.
pub(crate) async fn compare_now(group: &Group, hashing: &HashRunner) -> Result<HashComparison, Error> {
    let compared = compare(group, hashing, group.state.store.revision()).await?;
    Ok(compared.map_or(HashComparison::Equal { members: 1 }, |compared| compared.verdict))
}

/// Returns `None` if there are no other members.
async fn compare(group: &Group, hashing: &HashRunner, revision: Revision) -> Result<Option<Compared>, Error> {
    // A deposed leader that has not noticed yet must not run a check.
    group.linearize().await?;
    let me = group.state.member;
    let others: Vec<Member> = membership::data_members(group)?.into_iter().filter(|other| other.id != me).collect();
    if others.is_empty() {
        return Ok(None);
    }
    let queries = join_all(others.iter().map(|other| fetch_hash(group, other, revision)));
    let (own, responses) = tokio::join!(hashing.throttled(revision), queries);
    let own = own?;
    let found: Vec<(MemberId, HashKv)> =
        others.iter().zip(responses).filter_map(|(other, response)| Some((other.id, response?))).collect();
    let members = others.len() + 1;
    let verdict = classify(me, own, &found, members);
    Ok(Some(Compared { own, found, members, verdict }))
}

/// Compares all members at `revision`, and raises the alarm for those that are wrong.
async fn check(group: &Group, hashing: &HashRunner, revision: Revision) -> Result<(), Error> {
    let before = membership::raft_members(group)?;
    let Some(Compared { own, found, members: all, verdict }) = compare(group, hashing, revision).await? else {
        return Ok(());
    };
    let metrics = &group.state.metrics;
    metrics.corruption_checks.fetch_add(1, Ordering::Relaxed);
    match verdict {
        HashComparison::Equal { members } => {
            let all = members == all;
            tracing::info!(revision = revision.get(), members, all, "corruption check passed");
        }
        HashComparison::Wrong(wrong) => {
            metrics.corruption_found.fetch_add(1, Ordering::Relaxed);
            // Hashing can outlast a replica's replacement by another on the same member.
            let now = membership::raft_members(group)?;
            let replica = |members: &[RaftMember], id: &MemberId| {
                members.iter().find(|member| member.id == *id).map(|member| member.node.replica)
            };
            for member in wrong.into_iter().filter(|id| replica(&before, id) == replica(&now, id)) {
                raise_alarm(group, member, own, &found).await?;
            }
        }
    }
    Ok(())
}

/// Fetches a peer's hash, or `None` if it has none to compare. Uses a dedicated connection, because a slow hash would
/// make the shared one time out.
async fn fetch_hash(group: &Group, member: &Member, revision: Revision) -> Option<HashKv> {
    let request = PeerRequest::Hash(pb::HashRequest { revision: revision.get(), at_once: false });
    let id = member.id;
    let urls = &member.peer_urls;
    match group
        .peers()
        .call_once(id, urls, group.state.keyspace_id.into(), request, CONNECT_TIMEOUT, HASH_TIMEOUT)
        .await
    {
        Ok(PeerResponse::Hash(reply)) => Some(of_reply(&reply)),
        Ok(_) => None,
        Err(error) => {
            let member = format!("{id:x}");
            tracing::info!(member, %error, revision = revision.get(), "cannot get a member's hash");
            None
        }
    }
}

async fn raise_alarm(group: &Group, member: MemberId, own: HashKv, found: &[(MemberId, HashKv)]) -> Result<(), Error> {
    let alarm = Alarm { member, kind: AlarmKind::Corrupt };
    let others: Vec<String> = found.iter().map(|(id, kv)| format!("{:x}={:08x}", id.get(), kv.hash)).collect();
    tracing::error!(
        member = format!("{:x}", member.get()),
        revision = own.hash_revision.get(),
        leader = format!("{:x}={:08x}", group.state.member.get(), own.hash),
        others = others.join(" "),
        "member's hash differs from the majority's (member 0 means there is no majority); raising CORRUPT"
    );
    if group.state.store.alarms().contains(&alarm) {
        return Ok(());
    }
    group.write(Command::AlarmActivate(alarm)).await.map(drop)
}

fn of_reply(reply: &pb::HashReply) -> HashKv {
    HashKv {
        hash: reply.hash,
        compact_revision: Revision::new(reply.compact_revision),
        hash_revision: Revision::new(reply.revision),
    }
}

/// Converts a hash to its wire form.
pub(crate) fn to_reply(hash: HashKv) -> pb::HashReply {
    pb::HashReply { hash: hash.hash, compact_revision: hash.compact_revision.get(), revision: hash.hash_revision.get() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::budget::Budget;
    use crate::env::OsEnv;
    use quorate_core::{Delta, GroupId};
    use quorate_storage::engine::MemoryEngine;
    use quorate_storage::{Applied, Store, StoreConfig};
    use std::sync::Arc;

    #[tokio::test(start_paused = true)]
    async fn compaction_checks_back_off_after_a_slow_check() {
        let store = Store::open(Arc::new(MemoryEngine::default()), GroupId::DEFAULT, StoreConfig::default()).unwrap();
        let hashing = HashRunner::new(Arc::new(OsEnv::new()), Arc::new(store), Budget::new(None));
        let schedule = Schedule { interval: Duration::ZERO, compaction_interval: Duration::from_secs(1) };
        let mut checks = CorruptionChecks::new(Weak::new(), hashing, schedule);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(checks.due(), None, "nothing was compacted");
        checks.idle_after(Duration::from_secs(10));
        let mut writer = checks.hashing.store().writer();
        writer.commit(Delta { compacted: Some(Revision::INITIAL), ..Delta::default() }, Applied::default());
        writer.publish();
        drop(writer);
        tokio::time::advance(Duration::from_secs(199)).await;
        assert_eq!(checks.due(), None);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(checks.due(), Some(Revision::INITIAL), "the check is only postponed");
    }
}
