//! What a member's keyspace handles share when they forward calls: the limits, and which members have failed them.

use crate::common::error::Error;
use crate::env::BoxFuture;
use parking_lot::Mutex;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{Call, CallReply};
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// Together, these are less than a peer executes at once for one connection. Further ones wait.
const CALLS_MAX: usize = 256;
const WATCH_POLLS_MAX: usize = 512;

/// How long a member that has failed a call is tried only after the others.
const FAILURE_MEMORY: Duration = Duration::from_secs(60);

/// Executes a call from another member. Returns `None` once the node is gone.
type Handler = Box<dyn Fn(Call) -> Option<BoxFuture<CallReply>> + Send + Sync>;

pub(crate) struct ForwardedCalls {
    me: MemberId,
    handler: OnceLock<Handler>,
    waiting: Semaphore,
    calls: Semaphore,
    polls: Semaphore,
    failed_at: Mutex<BTreeMap<MemberId, Instant>>,
}

impl ForwardedCalls {
    pub(super) fn new(me: MemberId, waiting_max: usize) -> Self {
        Self {
            me,
            handler: OnceLock::new(),
            waiting: Semaphore::new(waiting_max.min(Semaphore::MAX_PERMITS)),
            calls: Semaphore::new(CALLS_MAX),
            polls: Semaphore::new(WATCH_POLLS_MAX),
            failed_at: Mutex::default(),
        }
    }

    pub fn set_handler(&self, handler: Handler) {
        self.handler.get_or_init(|| handler);
    }

    /// `None` while the node starts or stops.
    pub(super) async fn serve(&self, call: Call) -> Option<CallReply> {
        Some(self.handler.get()?(call)?.await)
    }

    pub async fn admit_call(&self) -> Result<SemaphorePermit<'_>, Error> {
        let _place = self.waiting.try_acquire().map_err(|_| Error::TooManyWaiting)?;
        self.calls.acquire().await.map_err(|_| Error::Stopped)
    }

    /// Each watch has at most one poll, which bounds this queue.
    pub async fn admit_poll(&self) -> Result<SemaphorePermit<'_>, Error> {
        self.polls.acquire().await.map_err(|_| Error::Stopped)
    }

    pub fn record_failure(&self, member: MemberId) {
        self.failed_at.lock().insert(member, Instant::now());
    }

    /// Puts `member` before the rest of `members`, which were slower to answer or did not.
    pub fn prefer(&self, member: MemberId, members: &[MemberId]) {
        let mut failed_at = self.failed_at.lock();
        failed_at.extend(members.iter().map(|other| (*other, Instant::now())));
        failed_at.remove(&member);
    }

    /// The member that failed most recently comes last. Otherwise, each member prefers another replica.
    pub fn in_order_of_preference(&self, mut members: Vec<MemberId>) -> Vec<MemberId> {
        let mut failed_at = self.failed_at.lock();
        failed_at.retain(|_, time| time.elapsed() < FAILURE_MEMORY);
        members.sort_by_key(|member| (failed_at.get(member).copied(), member.get() ^ self.me.get()));
        members
    }
}
