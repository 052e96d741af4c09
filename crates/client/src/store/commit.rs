//! Commits the attempts of one read-modify-write, so that at most one applies and the caller learns whether it did.
//!
//! Each attempt carries a request ID. If its response is lost, the client *settles* that ID: the cluster says whether the
//! attempt was applied, and if not, never applies it. `quorate_core::request_id` describes the tags.

use std::time::{Duration, SystemTime};

use quorate_endpoint::Backoff;
use tokio::time::{Instant, timeout};

use super::{AnyStore, Code, Compare, Error, Is, Op, OpResponse, Txn, TxnResponse};

const WRITE: i64 = -0x5155_4f52_4154_4501;
const SETTLE: i64 = WRITE - 1;

/// After this long, a call asks the members to let it go before later ones.
const PATIENCE: Duration = Duration::from_millis(100);

/// The state of one call across its attempts.
pub(super) struct Committer<'a> {
    store: &'a AnyStore,
    began: Instant,
    /// Its place in line: the time at which it began. A wrong clock only changes that place.
    ticket: i64,
    backoff: Backoff,
    first_loss: Option<Instant>,
}

#[derive(Clone, Copy)]
struct RequestId {
    sent_after: i64,
    nonce: i64,
}

impl RequestId {
    fn tag(self, kind: i64, key: &[u8], ticket: i64) -> Op {
        let numbers = [kind, self.sent_after, self.nonce, ticket];
        Op::txn(Txn::new().when(numbers.map(|number| Compare::version(key, Is::Equal, number))))
    }
}

/// Whether the request was applied, if the server answered from its record of IDs. A tag never succeeds otherwise.
fn verdict(response: &TxnResponse) -> Option<bool> {
    matches!(&response.responses[..], [OpResponse::Txn(tag)] if tag.succeeded).then_some(response.succeeded)
}

impl<'a> Committer<'a> {
    pub(super) fn new(store: &'a AnyStore) -> Self {
        let ticket = SystemTime::UNIX_EPOCH.elapsed().map_or(1, |time| time.as_nanos() as i64);
        let backoff = Backoff::CONFLICT.with_jitter(rand::random());
        Self { store, began: Instant::now(), ticket, backoff, first_loss: None }
    }

    /// Returns whether `txn` was applied. If not, the caller should read again. It has read `key` at `revision`.
    pub(super) async fn commit(&mut self, txn: Txn, key: &[u8], mut revision: i64) -> Result<bool, Error> {
        let was_applied = loop {
            let id = RequestId { sent_after: revision, nonce: rand::random() };
            let ticket = if self.began.elapsed() >= PATIENCE { self.ticket } else { 0 };
            let tagged = txn.clone().then([id.tag(WRITE, key, ticket)]);
            let outcome = match self.first_loss {
                None => self.store.send_recoverable(tagged).await,
                // A large write on a slow link looks like a frozen server, so this one gets the whole timeout.
                Some(_) => tagged.execute(self.store.clone()).await,
            };
            match outcome {
                // The read was too long ago for the server to track the request.
                Ok(response) if verdict(&response) == Some(false) && response.revision > revision => {
                    revision = response.revision;
                }
                Ok(response) => break response.succeeded,
                Err(Error::UnknownOutcome { code, message }) => match self.settle(id, key).await {
                    None => return Err(Error::UnknownOutcome { code, message }),
                    Some(false) if self.has_lost_requests_for_long() => {
                        return Err(Error::Unavailable { code, message });
                    }
                    Some(was_applied) => break was_applied,
                },
                // The tag may be what exceeds the server's limit on operations or bytes.
                Err(Error::Rejected { code: Code::InvalidArgument, .. }) => {
                    break txn.execute(self.store.clone()).await?.succeeded;
                }
                Err(error) => return Err(error),
            }
        };
        if !was_applied {
            self.backoff.wait().await;
        }
        Ok(was_applied)
    }

    fn has_lost_requests_for_long(&mut self) -> bool {
        self.first_loss.get_or_insert_with(Instant::now).elapsed() > self.store.0.timeout()
    }

    /// Returns whether the request was applied, or `None` if the cluster does not know or does not respond in time.
    async fn settle(&self, id: RequestId, key: &[u8]) -> Option<bool> {
        let ask = async {
            let mut backoff = Backoff::REQUEST.with_jitter(rand::random());
            loop {
                match self.store.send_recoverable(Txn::new().then([id.tag(SETTLE, key, 0)])).await {
                    Ok(response) => return verdict(&response),
                    Err(
                        Error::Unavailable { .. }
                        | Error::UnknownOutcome { .. }
                        | Error::Rejected { code: Code::ResourceExhausted, .. },
                    ) => backoff.wait().await,
                    Err(_) => return None,
                }
            }
        };
        timeout(self.store.0.timeout(), ask).await.ok().flatten()
    }
}
