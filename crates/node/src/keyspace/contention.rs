//! Keeps a distant or slow client from losing every compare-and-swap to a faster one.
//!
//! A call that keeps losing puts a ticket in its [tag](quorate_core::request_id). Each replica sees it lose again, and
//! then holds back later tagged writes to those keys until it has won. This only delays proposals, so replicas need not
//! agree on it.

use parking_lot::Mutex;
use quorate_core::request_id::Tag;
use quorate_core::{Op, Txn};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Further losers get no claim.
const CLAIMS_MAX: usize = 1024;
/// The longest that a write is held back. It then loses again, which renews its own claim.
const HOLD_MAX: Duration = Duration::from_secs(1);
/// How long others wait for the first call in line, which may have given up.
const TURN: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(crate) struct Contention {
    /// By ticket.
    claims: Mutex<BTreeMap<i64, Claim>>,
    claim_ended: Notify,
}

struct Claim {
    /// The sorted checksums of the keys that the call compares.
    keys: Vec<u32>,
    expires: Instant,
}

impl Contention {
    /// Learns from an applied transaction.
    pub fn record(&self, txn: &Txn, has_written: bool) {
        let Some(Tag::Write { ticket: Some(ticket), .. }) = Tag::of(txn) else { return };
        let now = Instant::now();
        let mut claims = self.claims.lock();
        claims.retain(|other, claim| *other != ticket && claim.expires > now);
        if has_written {
            self.claim_ended.notify_waiters();
        } else if claims.len() < CLAIMS_MAX {
            let mut keys: Vec<_> = txn.compares.iter().map(|compare| crc32c::crc32c(compare.range.start())).collect();
            keys.sort_unstable();
            claims.insert(ticket, Claim { keys, expires: now + 2 * HOLD_MAX });
        }
    }

    /// Waits until no call with an earlier ticket has a claim on a key that `txn` writes.
    pub async fn wait_for_turn(&self, txn: &Txn, ticket: Option<i64>) {
        let written = txn.success.iter().filter_map(|op| match op {
            Op::Put(put) => Some(crc32c::crc32c(&put.key)),
            Op::DeleteRange(delete) => Some(crc32c::crc32c(delete.range.start())),
            Op::Range(_) | Op::Txn(_) => None,
        });
        let written: Vec<_> = written.collect();
        let deadline = Instant::now() + HOLD_MAX;
        while Instant::now() < deadline {
            let claim_ended = self.claim_ended.notified();
            let Some(turn_ends) = self.begin_turn_of_first(&written, ticket.unwrap_or(i64::MAX)) else { return };
            let _ = timeout_at(turn_ends.min(deadline), claim_ended).await;
        }
    }

    /// Returns when the first claim on `keys` expires, if it is before `ticket` in line.
    fn begin_turn_of_first(&self, keys: &[u32], ticket: i64) -> Option<Instant> {
        let now = Instant::now();
        let mut claims = self.claims.lock();
        let mut earlier = claims.range_mut(..ticket).map(|(_, claim)| claim).filter(|claim| claim.expires > now);
        let first = earlier.find(|claim| keys.iter().any(|key| claim.keys.binary_search(key).is_ok()))?;
        first.expires = first.expires.min(now + TURN);
        Some(first.expires)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::request_id::RequestId;
    use quorate_core::{Compare, CompareResult, CompareTarget, KeyRange, Put};

    fn swap(key: &'static str, ticket: Option<i64>) -> Txn {
        let range = KeyRange::Single(key.into());
        let compare = Compare { range, result: CompareResult::Equal, target: CompareTarget::Version(1) };
        let put = Op::Put(Put { key: key.into(), ..Put::default() });
        let tag = Tag::Write { id: RequestId::default(), ticket }.to_op(key.into());
        Txn { compares: vec![compare], success: vec![put, tag], failure: Vec::new() }
    }

    #[tokio::test(start_paused = true)]
    async fn later_writers_wait_until_the_loser_wins_or_gives_up() {
        let contention = Contention::default();
        let wait = async |key, ticket| {
            let began = Instant::now();
            contention.wait_for_turn(&swap(key, ticket), ticket).await;
            began.elapsed()
        };
        contention.record(&swap("k", Some(5)), false);
        for (key, ticket) in [("other", None), ("k", Some(5)), ("k", Some(4))] {
            assert_eq!(wait(key, ticket).await, Duration::ZERO);
        }
        let win = async {
            tokio::time::sleep(TURN / 2).await;
            contention.record(&swap("k", Some(5)), true);
        };
        assert_eq!(tokio::join!(wait("k", None), wait("k", Some(6)), win), (TURN / 2, TURN / 2, ()));

        contention.record(&swap("k", Some(7)), false);
        assert_eq!((wait("k", None).await, wait("k", None).await), (TURN, Duration::ZERO));
        (10..100).for_each(|ticket| contention.record(&swap("k", Some(ticket)), false));
        assert_eq!(wait("k", None).await, HOLD_MAX);
    }
}
