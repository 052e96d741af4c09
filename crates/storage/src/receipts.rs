//! The replicated record of recent [request IDs](quorate_core::request_id).
//!
//! A request gets a receipt when it changes a key, or when its client settles it first. A request that has a receipt is
//! not applied. Nor is one that is older than all receipts, because it may have had one.

use crate::codec::{Decoder, Encoder};
use crate::system_tables::SystemKey;
use crate::{Applied, Store, Writer};
use bytes::Bytes;
use quorate_core::request_id::{RequestId, Tag, verdict};
use quorate_core::{Command, Request, Revision, TxnReply, View, auth};
use std::collections::BTreeMap;

/// The newest this many receipts stay however old they are, so that they outlast an outage.
const COUNT_MIN: usize = 1024;
const COUNT_MAX: usize = 65_536;
/// How long the others stay, by the times in the log.
const AGE_MAX_MS: u64 = 60_000;
/// More than one, so that the table shrinks after a burst.
const EVICTIONS_PER_RECEIPT: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Receipt {
    id: RequestId,
    was_applied: bool,
    /// The store's revision after the command that left the receipt.
    revision: Revision,
    time_ms: u64,
}

impl Receipt {
    fn applied_at(&self) -> Option<Revision> {
        self.was_applied.then_some(self.revision)
    }

    fn encode(&self) -> Vec<u8> {
        let mut row = Encoder::default();
        row.i64(self.id.sent_after.get());
        row.i64(self.id.nonce);
        row.u8(self.was_applied.into());
        row.i64(self.revision.get());
        row.u64(self.time_ms);
        row.0
    }

    fn decode(content: &[u8]) -> Option<Self> {
        let mut row = Decoder::new(content);
        let id = RequestId { sent_after: Revision::new(row.i64()?), nonce: row.i64()? };
        let receipt =
            Self { id, was_applied: row.u8()? != 0, revision: Revision::new(row.i64()?), time_ms: row.u64()? };
        row.end().map(|()| receipt)
    }
}

/// Empty until request IDs are enabled, which leaves receipt number 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Receipts {
    by_number: BTreeMap<u64, Receipt>,
    /// The revision of each request that was applied.
    outcomes: BTreeMap<RequestId, Option<Revision>>,
}

enum Lookup {
    Disabled,
    Found { applied_at: Option<Revision> },
    NeverSeen,
    TooOld,
}

impl Receipts {
    pub fn is_enabled(&self) -> bool {
        !self.by_number.is_empty()
    }

    pub fn rows(&self) -> impl Iterator<Item = (SystemKey, Vec<u8>)> {
        self.by_number.iter().map(|(number, receipt)| (SystemKey::Receipt(*number), receipt.encode()))
    }

    /// Returns `None` if the row is malformed.
    pub fn load(&mut self, number: u64, content: &[u8]) -> Option<()> {
        Receipt::decode(content).map(|receipt| self.insert(number, receipt))
    }

    fn insert(&mut self, number: u64, receipt: Receipt) {
        self.by_number.insert(number, receipt);
        self.outcomes.insert(receipt.id, receipt.applied_at());
    }

    fn find(&self, id: RequestId, revision: Revision) -> Lookup {
        let Some((number, oldest)) = self.by_number.first_key_value() else { return Lookup::Disabled };
        if let Some(&applied_at) = self.outcomes.get(&id) {
            return Lookup::Found { applied_at };
        }
        // Settling adds no revision, so an evicted receipt may share the oldest one's. Those of the current revision
        // are never evicted.
        let first_covered = if *number == 0 { oldest.revision } else { oldest.revision.next().min(revision) };
        if id.sent_after >= first_covered { Lookup::NeverSeen } else { Lookup::TooOld }
    }

    /// Whether no receipt can be evicted to make room for another at this revision.
    fn is_full(&self, revision: Revision) -> bool {
        self.by_number.len() >= COUNT_MAX
            && self.by_number.values().next().is_some_and(|oldest| oldest.revision == revision)
    }

    /// Returns the rows that change. An empty one is deleted.
    fn push(&mut self, receipt: Receipt) -> Vec<(SystemKey, Bytes)> {
        let number = self.by_number.last_key_value().map_or(0, |(number, _)| number + 1);
        self.insert(number, receipt);
        let mut rows = vec![(SystemKey::Receipt(number), receipt.encode().into())];
        for _ in 0..EVICTIONS_PER_RECEIPT {
            let count = self.by_number.len();
            let Some(oldest) = self.by_number.first_entry() else { break };
            let has_expired = receipt.time_ms.abs_diff(oldest.get().time_ms) > AGE_MAX_MS;
            let count_max = if has_expired { COUNT_MIN } else { COUNT_MAX };
            if count > count_max && oldest.get().revision < receipt.revision {
                rows.push((SystemKey::Receipt(*oldest.key()), Bytes::new()));
                self.outcomes.remove(&oldest.remove().id);
            }
        }
        rows
    }
}

fn tag_of(request: &Request) -> Option<Tag> {
    if let Command::Txn(txn) = &request.command { Tag::of(txn) } else { None }
}

#[doc(hidden)]
impl Store {
    /// Whether request IDs are enabled.
    pub fn has_receipts(&self) -> bool {
        self.generation().system.read().tables.receipts.is_enabled()
    }
}

/// Both methods take the time and the position of the request's log entry.
#[doc(hidden)]
impl Writer<'_> {
    /// Call before executing a request. If this returns a reply, the request must not be executed.
    pub fn answer_from_receipts(&mut self, request: &Request, time_ms: u64, applied: Applied) -> Option<TxnReply> {
        let tag = tag_of(request)?;
        // Executing it gives the rejection.
        auth::authorize(self, &request.caller, &request.command).ok()?;
        let id = match tag {
            Tag::Write { id, .. } | Tag::Settle(id) => id,
            Tag::Enable => RequestId::default(),
        };
        let is_full = self.generation.system.read().tables.receipts.is_full(self.revision());
        match (tag, self.find_receipt(id)) {
            (_, Lookup::Found { applied_at }) => Some(verdict(applied_at)),
            (Tag::Settle(_), Lookup::NeverSeen) if is_full => None,
            (Tag::Enable, Lookup::Disabled) | (Tag::Settle(_), Lookup::NeverSeen) => {
                self.push_receipt(id, false, time_ms, applied);
                Some(verdict(None))
            }
            (Tag::Write { .. }, Lookup::TooOld) | (Tag::Enable, Lookup::NeverSeen | Lookup::TooOld) => {
                Some(verdict(None))
            }
            (Tag::Write { .. }, Lookup::Disabled | Lookup::NeverSeen)
            | (Tag::Settle(_), Lookup::Disabled | Lookup::TooOld) => None,
        }
    }

    /// Call after committing a request that has changed a key.
    pub fn add_receipt(&mut self, request: &Request, time_ms: u64, applied: Applied) {
        if let Some(Tag::Write { id, .. }) = tag_of(request)
            && !matches!(self.find_receipt(id), Lookup::Disabled)
        {
            self.push_receipt(id, true, time_ms, applied);
        }
    }

    fn find_receipt(&self, id: RequestId) -> Lookup {
        self.generation.system.read().tables.receipts.find(id, self.revision())
    }

    fn push_receipt(&mut self, id: RequestId, was_applied: bool, time_ms: u64, applied: Applied) {
        let receipt = Receipt { id, was_applied, revision: self.revision(), time_ms };
        let rows = self.generation.system.write().tables.receipts.push(receipt);
        self.push_rows(rows, applied);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receipt(number: i64, time_ms: u64) -> Receipt {
        let id = RequestId { sent_after: Revision::new(number), nonce: 7 };
        Receipt { id, was_applied: true, revision: Revision::new(number + 1), time_ms }
    }

    #[test]
    fn a_settled_request_stays_settled_however_many_follow_without_a_write() {
        let revision = Revision::new(5);
        let id = |nonce| RequestId { sent_after: revision, nonce };
        let mut receipts = Receipts::default();
        for nonce in 0..COUNT_MAX as i64 {
            assert!(!receipts.is_full(revision));
            receipts.push(Receipt { id: id(nonce), was_applied: false, revision, time_ms: nonce as u64 * 1000 });
        }
        assert!(receipts.is_full(revision));
        assert!(matches!(receipts.find(id(1), revision), Lookup::Found { applied_at: None }));
        receipts.push(Receipt { id: id(-1), was_applied: true, revision: revision.next(), time_ms: u64::MAX });
        assert!(matches!(receipts.find(id(1), revision.next()), Lookup::TooOld));
    }

    #[test]
    fn the_table_is_bounded_and_never_takes_an_evicted_request_for_a_new_one() {
        let mut receipts = Receipts::default();
        (0..70_000).for_each(|number| drop(receipts.push(receipt(number, 0))));
        assert_eq!((receipts.by_number.len(), receipts.outcomes.len()), (COUNT_MAX, COUNT_MAX));
        (70_000..140_000).for_each(|number| drop(receipts.push(receipt(number, number as u64 * 1000))));
        assert_eq!((receipts.by_number.len(), receipts.outcomes.len()), (COUNT_MIN, COUNT_MIN));

        let find = |number| receipts.find(receipt(number, 0).id, Revision::new(140_000));
        let first_kept = 140_000 - COUNT_MIN as i64;
        assert!((0..first_kept).all(|number| matches!(find(number), Lookup::TooOld)));
        let has_own_revision = |number| matches!(find(number), Lookup::Found { applied_at: Some(revision) } if revision.get() == number + 1);
        assert!((first_kept..140_000).all(has_own_revision));
        assert!(matches!(find(140_000), Lookup::NeverSeen));
    }
}
