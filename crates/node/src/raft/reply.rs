//! Builds replies during apply, within a memory limit.
//!
//! A committed command must be applied however large its reply is, also when the log is replayed after a restart. So
//! apply loads only a few values for each entry. The callers of the remaining transactions build their own replies
//! afterwards, as reads of the revision before their write.

use crate::common::bounded_view::BoundedView;
use crate::common::error::{Error, FatalError};
use quorate_core::{Command, Delta, Effects, Rejection, Reply, Request, Revision, Txn, View};
use quorate_sabotage::rarely;
use quorate_storage::{ReadView, Store, Writer};
use std::cell::Cell;

/// The most bytes that apply loads for the replies to one log entry.
const ENTRY_REPLY_BYTES_MAX: usize = 4 << 20;

/// The reply to a command that was applied.
pub(crate) enum AppliedReply {
    Ready(Reply),
    Deferred(Box<DeferredReply>),
}

impl AppliedReply {
    /// The reply to a command other than a transaction, which is never deferred.
    pub fn into_ready(self) -> Result<Reply, Error> {
        match self {
            Self::Ready(reply) => Ok(reply),
            Self::Deferred(_) => Err(FatalError::UnexpectedReply { reply: "that of a transaction".into() }.into()),
        }
    }
}

/// What [`quorate_core::reply_to_applied`] needs. It delays compaction until it is dropped.
pub(crate) struct DeferredReply {
    pub view: ReadView,
    pub txn: Txn,
    /// The store's revision before the transaction.
    pub before: Revision,
}

/// Executes the commands of one entry whose callers wait on this member.
pub(super) struct ReplyBuilder<'a> {
    store: &'a Store,
    bytes_left: Cell<usize>,
}

impl<'a> ReplyBuilder<'a> {
    pub fn new(store: &'a Store) -> Self {
        Self { store, bytes_left: Cell::new(ENTRY_REPLY_BYTES_MAX) }
    }

    /// Computes the reply to a request and its changes. Fails if the store cannot be read.
    pub fn execute(
        &self,
        writer: &Writer<'_>,
        request: &Request,
    ) -> Result<(Result<AppliedReply, Rejection>, Delta), Error> {
        let Request { caller, command } = request;
        let ready = |Effects { reply, delta }| (reply.map(AppliedReply::Ready), delta);
        let txn = match command {
            Command::Txn(txn) if txn.reply_keys_max() > 0 => txn,
            _ => return Ok(ready(quorate_core::apply(writer, caller, command)?)),
        };
        let spend = |_keys: usize, bytes: usize| {
            let left = self.bytes_left.get().checked_sub(bytes);
            self.bytes_left.set(left.unwrap_or(0));
            left.map(drop).ok_or(Error::TooManyAnswerBytes)
        };
        let bounded = BoundedView::new(writer, &spend);
        let effects = quorate_core::apply(&bounded, caller, command);
        if bounded.into_abort().is_none() && !rarely!(DeferredReply) {
            return effects.map(ready);
        }
        drop(effects);
        Ok(match quorate_core::try_changes(writer, caller, command)? {
            Ok(delta) => {
                // The view dates from before this entry, so it keeps all the history that the transaction could read.
                let deferred = DeferredReply { view: self.store.view(), txn: txn.clone(), before: writer.revision() };
                (Ok(AppliedReply::Deferred(Box::new(deferred))), delta)
            }
            Err(rejection) => (Err(rejection), Delta::default()),
        })
    }
}
