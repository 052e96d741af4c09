//! Matches applied commands to the callers waiting for them.
//!
//! A batch is identified by its origin member and first sequence number. It is resent only when it is known not to be
//! in the log, so no command is executed twice.

use super::quota::command_cost;
use crate::common::error::Error;
use crate::common::stages::{Stage, Stages};
use crate::raft::{AppliedCommand, ApplyTimes};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_core::codec::{BatchEncoder, decode_batch};
use quorate_core::{MemberId, Rejection, Request, Term};
use std::collections::BTreeMap;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The result delivered to a command's caller.
pub(super) type Outcome = Result<Resolved, Error>;

/// A command that was applied.
pub(super) struct Resolved {
    /// The command's result.
    pub command: AppliedCommand,
    /// When the command was last sent.
    pub sent: Instant,
    /// The latency breakdown since `sent`.
    pub stages: Stages,
}

/// This member's in-flight batches.
pub(super) struct Waiters {
    inner: Mutex<Inner>,
}

struct Inner {
    next_seq: u64,
    batches: BTreeMap<u64, Batch>,
    /// The term of the last entry applied locally.
    applied_term: Term,
}

struct Batch {
    body: Bytes,
    waiters: Vec<oneshot::Sender<Outcome>>,
    /// The term for which the batch was last sent, or `None` if it is waiting to be sent.
    sent_in: Option<Term>,
    /// When the batch was last sent, or created if it has never been sent.
    sent: Instant,
    deadline: Instant,
}

/// A batch that is ready to be sent or resent.
#[derive(Clone)]
pub(super) struct Ready {
    /// Identifies the batch.
    pub first_seq: u64,
    /// The encoded batch.
    pub body: Bytes,
}

/// Whether a batch may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mark {
    /// Send it now.
    Send,
    /// Retry later. This member has already applied an entry from a later term, so the batch would be rejected.
    Later,
    /// Drop it. It has no waiters left.
    Gone,
}

impl Waiters {
    /// `first_seq` must be random, so that entries proposed before a restart are not matched to new callers.
    pub(super) fn new(first_seq: u64) -> Self {
        // Start in the lower half of the range, so that sequence numbers never wrap.
        let inner = Inner { next_seq: first_seq >> 1, batches: BTreeMap::new(), applied_term: Term::default() };
        Self { inner: Mutex::new(inner) }
    }

    /// Reserves sequence numbers for `count` commands and returns the first.
    pub(super) fn reserve(&self, count: usize) -> u64 {
        let mut inner = self.inner.lock();
        let first = inner.next_seq;
        inner.next_seq += count as u64;
        first
    }

    /// Registers a batch before it is sent.
    pub(super) fn register(&self, ready: &Ready, waiters: Vec<oneshot::Sender<Outcome>>, deadline: Instant) {
        let batch = Batch { body: ready.body.clone(), waiters, sent_in: None, sent: Instant::now(), deadline };
        self.inner.lock().batches.insert(ready.first_seq, batch);
    }

    /// Records that the batch is being sent for `term`.
    pub(super) fn mark_sent(&self, first_seq: u64, term: Term) -> Mark {
        let mut inner = self.inner.lock();
        let applied_term = inner.applied_term;
        match inner.batches.get_mut(&first_seq) {
            Some(batch) if term >= applied_term => {
                debug_assert!(batch.sent_in.is_none(), "INVARIANT(once): the batch may already be in the log");
                batch.sent_in = Some(term);
                batch.sent = Instant::now();
                Mark::Send
            }
            Some(_) => Mark::Later,
            None => Mark::Gone,
        }
    }

    /// Returns a batch for resending once it is known not to have been proposed in `term`.
    ///
    /// INVARIANT(once): a rejection can arrive after [`term_applied`](Self::term_applied) has already requeued the
    /// batch for a later term. Such a rejection is ignored, or the batch would be sent twice.
    pub(super) fn unsent(&self, first_seq: u64, term: Term) -> Option<Ready> {
        let mut inner = self.inner.lock();
        let batch = inner.batches.get_mut(&first_seq).filter(|batch| batch.sent_in == Some(term))?;
        batch.sent_in = None;
        Some(Ready { first_seq, body: batch.body.clone() })
    }

    /// Handles a batch that the leader of `term` rejected for lack of space. Fails the commands that need space and
    /// returns the rest as a new batch to send.
    pub(super) fn reject_for_space(&self, member: MemberId, first_seq: u64, term: Term) -> Option<Ready> {
        let batch = {
            let mut inner = self.inner.lock();
            inner.batches.get(&first_seq).filter(|batch| batch.sent_in == Some(term))?;
            inner.batches.remove(&first_seq)?
        };
        // This member encoded the batch, so it should decode. If it does not, every waiter fails rather than hangs.
        let requests = decode_batch(batch.body).map_or_else(|_| Vec::new(), |batch| batch.requests);
        let mut requests = requests.into_iter();
        let mut rest = Vec::new();
        for waiter in batch.waiters {
            match requests.next().filter(|request| command_cost(&request.command) == 0) {
                Some(request) => rest.push((request, waiter)),
                // The caller may have given up.
                None => drop(waiter.send(Err(Error::Rejected(Rejection::NoSpace)))),
            }
        }
        if rest.is_empty() {
            return None;
        }
        let first_seq = self.reserve(rest.len());
        let mut encoder = BatchEncoder::new(member, first_seq);
        let mut waiters = Vec::with_capacity(rest.len());
        for (Request { caller, command }, waiter) in rest {
            encoder.push(&caller, &command);
            waiters.push(waiter);
        }
        let ready = Ready { first_seq, body: encoder.finish() };
        self.register(&ready, waiters, batch.deadline);
        Some(ready)
    }

    /// Delivers the results of an applied batch to its waiters.
    pub(super) fn resolve(&self, first_seq: u64, commands: Vec<AppliedCommand>, times: ApplyTimes) {
        let Some(batch) = self.inner.lock().batches.remove(&first_seq) else { return };
        debug_assert!(batch.sent_in.is_some(), "INVARIANT(once): an applied batch was about to be resent");
        debug_assert_eq!(batch.waiters.len(), commands.len(), "each command has one caller");
        let sent = batch.sent;
        let stages = stages(batch.sent, times);
        for (waiter, command) in batch.waiters.into_iter().zip(commands) {
            // The caller may have given up.
            let _ = waiter.send(Ok(Resolved { command, sent, stages }));
        }
    }

    /// Records that an entry of `term` was applied, and returns the batches to resend.
    ///
    /// INVARIANT(once): a batch that was sent for an earlier term and is still unapplied will never be applied, because
    /// terms never decrease in the log and a leader accepts batches only for its own term. Resending it cannot execute
    /// it twice.
    pub(super) fn term_applied(&self, term: Term) -> Vec<Ready> {
        let mut inner = self.inner.lock();
        if term <= inner.applied_term {
            return Vec::new();
        }
        inner.applied_term = term;
        inner
            .batches
            .iter_mut()
            .filter(|(_, batch)| batch.sent_in.is_some_and(|sent| sent < term))
            .map(|(first_seq, batch)| {
                batch.sent_in = None;
                Ready { first_seq: *first_seq, body: batch.body.clone() }
            })
            .collect()
    }

    /// Fails all sent batches after a snapshot is installed, since the snapshot may or may not include them.
    pub(super) fn fail_sent(&self, error: &Error) {
        self.fail_where(error, |batch| batch.sent_in.is_some());
    }

    /// Fails all batches when the group stops.
    pub(super) fn fail_all(&self, error: &Error) {
        self.fail_where(error, |_| true);
    }

    /// Drops batches whose callers have all gone or timed out, so that they are not resent.
    pub(super) fn sweep(&self, now: Instant) {
        let awaited = |batch: &Batch| batch.waiters.iter().any(|waiter| !waiter.is_closed());
        self.inner.lock().batches.retain(|_, batch| {
            batch.deadline + crate::env::large_values::extra_timeout(batch.body.len()) > now && awaited(batch)
        });
    }

    /// Removes from `batches` those that are no longer registered.
    pub(super) fn retain_awaited(&self, batches: &mut Vec<Ready>) {
        let inner = self.inner.lock();
        batches.retain(|ready| inner.batches.contains_key(&ready.first_seq));
    }

    fn fail_where(&self, error: &Error, which: impl Fn(&Batch) -> bool) {
        let mut inner = self.inner.lock();
        let failed: Vec<u64> = inner.batches.iter().filter(|(_, b)| which(b)).map(|(seq, _)| *seq).collect();
        for seq in failed {
            if let Some(batch) = inner.batches.remove(&seq) {
                for waiter in batch.waiters {
                    let _ = waiter.send(Err(error.clone()));
                }
            }
        }
    }

    /// The number of commands in flight.
    pub(super) fn pending(&self) -> usize {
        self.inner.lock().batches.values().map(|b| b.waiters.len()).sum()
    }
}

/// Splits the time from sending a batch until now, when it has been applied, into stages.
fn stages(sent: Instant, times: ApplyTimes) -> Stages {
    let mut stages = Stages::default();
    let replicated_from = match times.durable {
        Some(durable) if durable >= sent && durable <= times.began => {
            stages.add(Stage::Wal, durable - sent);
            durable
        }
        // Either a quorum of other members was faster than the local disk, or the sync time is no longer known.
        Some(_) | None => sent,
    };
    stages.add(Stage::Replicate, times.began.saturating_duration_since(replicated_from));
    stages.add(Stage::Engine, times.buffer_ready.saturating_duration_since(times.began));
    stages.add(Stage::Apply, times.buffer_ready.elapsed());
    stages
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::{Caller, Command, DeleteRange, KeyRange, Op, Put, Txn};

    fn registered(waiters: &Waiters) -> u64 {
        let first_seq = waiters.reserve(1);
        let ready = Ready { first_seq, body: Bytes::from_static(b"batch") };
        waiters.register(&ready, Vec::new(), Instant::now());
        first_seq
    }

    #[test]
    fn a_rejected_batch_is_resent() {
        let waiters = Waiters::new(0);
        let seq = registered(&waiters);
        assert_eq!(waiters.mark_sent(seq, Term::new(2)), Mark::Send);
        assert!(waiters.unsent(seq, Term::new(2)).is_some());
        assert!(waiters.unsent(seq, Term::new(2)).is_none(), "a rejection causes only one retry");
    }

    #[test]
    fn an_abandoned_batch_stops_waiting_for_a_leader() {
        let waiters = Waiters::new(0);
        let mut batches = vec![Ready { first_seq: registered(&waiters), body: Bytes::new() }];
        waiters.retain_awaited(&mut batches);
        assert_eq!(batches.len(), 1);
        waiters.sweep(Instant::now());
        waiters.retain_awaited(&mut batches);
        assert!(batches.is_empty());
    }

    #[test]
    fn a_batch_without_waiters_is_not_resent() {
        let waiters = Waiters::new(0);
        let ready = Ready { first_seq: waiters.reserve(1), body: Bytes::new() };
        let (waiter, outcome) = oneshot::channel();
        let now = Instant::now();
        waiters.register(&ready, vec![waiter], now + std::time::Duration::from_secs(1));
        waiters.sweep(now);
        assert_eq!(waiters.mark_sent(ready.first_seq, Term::new(2)), Mark::Send);
        drop(outcome);
        waiters.sweep(now);
        assert_eq!(waiters.mark_sent(ready.first_seq, Term::new(3)), Mark::Gone);
    }

    #[test]
    fn a_full_leader_fails_only_commands_that_need_space() {
        let waiters = Waiters::new(0);
        let member = MemberId::new(1);
        let put = Op::Put(Put { key: "key".into(), value: "value".into(), ..Put::default() });
        let delete = Op::DeleteRange(DeleteRange { range: KeyRange::Single("key".into()), prev_kv: false });
        let first_seq = waiters.reserve(2);
        let mut encoder = BatchEncoder::new(member, first_seq);
        for op in [put, delete.clone()] {
            encoder.push(&Caller::Anonymous, &Command::Txn(Txn::of(op)));
        }
        let (put_waiter, mut put_outcome) = oneshot::channel();
        let (delete_waiter, mut delete_outcome) = oneshot::channel();
        let ready = Ready { first_seq, body: encoder.finish() };
        waiters.register(&ready, vec![put_waiter, delete_waiter], Instant::now());
        assert_eq!(waiters.mark_sent(first_seq, Term::new(2)), Mark::Send);
        assert!(
            waiters.reject_for_space(member, first_seq, Term::new(1)).is_none(),
            "a rejection from another term is ignored"
        );

        let rest = waiters.reject_for_space(member, first_seq, Term::new(2)).expect("the delete is left");
        assert!(matches!(put_outcome.try_recv(), Ok(Err(Error::Rejected(Rejection::NoSpace)))));
        let batch = decode_batch(rest.body).expect("a batch");
        assert_eq!((batch.first_seq, batch.requests.len()), (rest.first_seq, 1));
        assert_eq!(batch.requests[0].command, Command::Txn(Txn::of(delete)));
        assert_eq!(waiters.mark_sent(first_seq, Term::new(2)), Mark::Gone);
        assert_eq!(waiters.mark_sent(rest.first_seq, Term::new(2)), Mark::Send);
        waiters.fail_all(&Error::Stopped);
        assert!(matches!(delete_outcome.try_recv(), Ok(Err(Error::Stopped))));
    }

    #[test]
    fn a_late_rejection_does_not_send_a_batch_twice() {
        let waiters = Waiters::new(0);
        let seq = registered(&waiters);
        // The leader stalls: the batch is still queued for Raft while entries of the next term are applied.
        assert_eq!(waiters.mark_sent(seq, Term::new(2)), Mark::Send);
        assert_eq!(waiters.term_applied(Term::new(3)).len(), 1);
        assert!(waiters.unsent(seq, Term::new(2)).is_none(), "the batch is already requeued");
        assert_eq!(waiters.mark_sent(seq, Term::new(3)), Mark::Send);
        assert!(waiters.unsent(seq, Term::new(2)).is_none(), "the batch is in flight for the next term");
    }
}
