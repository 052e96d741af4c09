//! Request IDs, with which a client finds out whether a transaction without a response was applied.
//!
//! The ID travels in a *tag*: a nested transaction without operations, at the end of the success branch. That is valid
//! etcd, so it passes through proxies and older members, where it has no effect. Its four compares carry the kind, the
//! two parts of the ID, and the ticket. `quorate-client` writes them.

use crate::{Command, Compare, CompareResult, CompareTarget, KeyRange, Op, OpReply, Revision, Txn, TxnReply};
use alloc::vec;
use bytes::Bytes;

// The kinds. They are compared with a key's version, which is never negative.
const WRITE: i64 = -0x5155_4f52_4154_4501;
const SETTLE: i64 = WRITE - 1;
const ENABLE: i64 = WRITE - 2;

/// Names one attempt to write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId {
    /// A revision that the keyspace had reached before the request was sent.
    pub sent_after: Revision,
    /// Random.
    pub nonce: i64,
}

/// What a transaction's tag asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tag {
    /// Apply the transaction at most once, and remember if it changed a key.
    Write {
        /// The request.
        id: RequestId,
        /// Set by a call that keeps losing to other writers. The lowest ticket goes first.
        ticket: Option<i64>,
    },
    /// Report whether the request has changed a key. If not, never apply it.
    Settle(RequestId),
    /// Start to remember requests. See [`enabling_command`].
    Enable,
}

impl Tag {
    /// The tag of a transaction, if it has one.
    #[inline]
    pub fn of(txn: &Txn) -> Option<Self> {
        let Some(Op::Txn(tag)) = txn.success.last() else { return None };
        let [kind, sent_after, nonce, ticket] = &tag.compares[..] else { return None };
        let number = |compare: &Compare| match compare.target {
            CompareTarget::Version(number) => Some(number),
            CompareTarget::Create(_) | CompareTarget::Mod(_) | CompareTarget::Value(_) | CompareTarget::Lease(_) => {
                None
            }
        };
        let id = RequestId { sent_after: Revision::new(number(sent_after)?), nonce: number(nonce)? };
        match number(kind)? {
            WRITE => Some(Self::Write { id, ticket: number(ticket).filter(|ticket| *ticket != 0) }),
            SETTLE => Some(Self::Settle(id)),
            ENABLE if kind.range == KeyRange::Single(Bytes::new()) => Some(Self::Enable),
            _ => None,
        }
    }

    /// The operation that carries this tag. The caller must be allowed to read `key`.
    pub fn to_op(self, key: Bytes) -> Op {
        let numbers = match self {
            Self::Write { id, ticket } => [WRITE, id.sent_after.get(), id.nonce, ticket.unwrap_or(0)],
            Self::Settle(id) => [SETTLE, id.sent_after.get(), id.nonce, 0],
            Self::Enable => [ENABLE, 0, 0, 0],
        };
        let compare = |number| Compare {
            range: KeyRange::Single(key.clone()),
            result: CompareResult::Equal,
            target: CompareTarget::Version(number),
        };
        Op::Txn(Txn { compares: numbers.map(compare).into(), ..Txn::default() })
    }
}

/// The command after which tags take effect.
///
/// No client can send it, because its key is empty. It has an encoding of its own, so an older version stops at its log
/// entry, and does not go on to apply requests that the others skip.
pub fn enabling_command() -> Command {
    Command::Txn(Txn::of(Tag::Enable.to_op(Bytes::new())))
}

/// The reply to a tagged transaction that is not executed. It says that the tag succeeded, which no execution would.
///
/// If the request was applied, the tag has the reply of a put, with the revision of that write. Version 0.4.0 leaves
/// that out, and its clients ignore it.
pub fn verdict(applied_at: Option<Revision>) -> TxnReply {
    let responses = applied_at.map(|revision| OpReply::Put { revision, prev_kv: None }).into_iter().collect();
    TxnReply { succeeded: applied_at.is_some(), responses: vec![OpReply::Txn(TxnReply { succeeded: true, responses })] }
}
