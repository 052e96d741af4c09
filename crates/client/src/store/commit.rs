//! Commits the attempts of one write, so that at most one applies and the caller learns whether it did.
//!
//! Each attempt carries a request ID. If its response is lost, the client *settles* that ID: the cluster says whether the
//! attempt was applied, and if not, never applies it. `quorate_core::request_id` describes the tags.

use std::time::{Duration, SystemTime};

use prost::Message;
use quorate_endpoint::Backoff;
use tokio::time::{Instant, timeout};

use super::{AnyStore, Code, Compare, Error, Is, Op, OpResponse, Txn, TxnResponse};

const WRITE: i64 = -0x5155_4f52_4154_4501;
const SETTLE: i64 = WRITE - 1;

/// After this long, a call asks the members to let it go before later ones.
const PATIENCE: Duration = Duration::from_millis(100);

/// Any link sends this much before a member counts as frozen.
const SMALL_REQUEST_BYTES_MAX: usize = 16 << 10;

/// The state of one call across its attempts.
pub(super) struct Committer<'a> {
    store: &'a AnyStore,
    began: Instant,
    /// Its place in line: the time at which it began. A wrong clock only changes that place.
    ticket: i64,
    backoff: Backoff,
    first_loss: Option<Instant>,
}

/// Names one attempt to write.
#[derive(Clone, Copy, Debug)]
pub struct RequestId {
    pub(crate) sent_after: i64,
    pub(crate) nonce: i64,
}

/// What became of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The revision is `None` if the response was lost, and a member of version 0.4.0 has settled the attempt.
    Applied { revision: Option<i64> },
    /// It has changed nothing, and never will.
    NotApplied,
}

impl RequestId {
    /// `sent_after` is a revision that the keyspace has reached lately.
    pub(super) fn new(sent_after: i64) -> Self {
        Self { sent_after, nonce: rand::random() }
    }

    /// The last operation of a write with this ID. The caller must be allowed to read `key`.
    pub(super) fn write_tag(self, key: &[u8], ticket: i64) -> Op {
        self.tag(WRITE, key, ticket)
    }

    fn tag(self, kind: i64, key: &[u8], ticket: i64) -> Op {
        let numbers = [kind, self.sent_after, self.nonce, ticket];
        Op::txn(Txn::new().when(numbers.map(|number| Compare::version(key, Is::Equal, number))))
    }
}

/// The verdict, if the server answered from its record of IDs. A tag never succeeds otherwise.
pub(super) fn verdict(response: &TxnResponse) -> Option<Verdict> {
    let [OpResponse::Txn(tag)] = &response.responses[..] else { return None };
    let revision = if let [OpResponse::Put(write)] = &tag.responses[..] { Some(write.revision) } else { None };
    tag.succeeded.then_some(if response.succeeded { Verdict::Applied { revision } } else { Verdict::NotApplied })
}

impl<'a> Committer<'a> {
    pub(super) fn new(store: &'a AnyStore) -> Self {
        let ticket = SystemTime::UNIX_EPOCH.elapsed().map_or(1, |time| time.as_nanos() as i64);
        let backoff = Backoff::CONFLICT.with_jitter(rand::random());
        Self { store, began: Instant::now(), ticket, backoff, first_loss: None }
    }

    /// Sends `txn` once. If it is not applied, the caller should read again. It has read `key` at `revision`.
    pub(super) async fn commit(&mut self, txn: Txn, key: &[u8], mut revision: i64) -> Result<Verdict, Error> {
        let executed = |response: TxnResponse| match response.succeeded {
            true => Verdict::Applied { revision: Some(response.revision) },
            false => Verdict::NotApplied,
        };
        let outcome = loop {
            let id = RequestId::new(revision);
            let ticket = if self.began.elapsed() >= PATIENCE { self.ticket } else { 0 };
            let tagged = txn.clone().then([id.write_tag(key, ticket)]);
            let outcome = match self.is_patient(tagged.request.encoded_len()) {
                true => tagged.execute(self.store.clone()).await,
                false => self.store.send_recoverable(tagged).await,
            };
            match outcome {
                // The read was too long ago for the server to track the request.
                Ok(response) if verdict(&response) == Some(Verdict::NotApplied) && response.revision > revision => {
                    revision = response.revision;
                }
                Ok(response) => break verdict(&response).unwrap_or_else(|| executed(response)),
                Err(Error::UnknownOutcome { code, message }) => break self.resolve(id, key, code, message).await?,
                // The tag may be what exceeds the server's limit on operations or bytes.
                Err(Error::Rejected { code: Code::InvalidArgument, .. }) => {
                    break executed(txn.execute(self.store.clone()).await?);
                }
                Err(error) => return Err(error),
            }
        };
        if outcome == Verdict::NotApplied {
            self.backoff.wait().await;
        }
        Ok(outcome)
    }

    /// Whether the next attempt should get the whole timeout. A large write on a slow link looks like a frozen server.
    pub(super) fn is_patient(&self, request_bytes: usize) -> bool {
        self.first_loss.is_some() && request_bytes > SMALL_REQUEST_BYTES_MAX
    }

    /// Finds out what became of an attempt that has failed with an unknown outcome, and with this code and message. Fails
    /// instead of allowing another attempt once they have been lost for a whole timeout.
    pub(super) async fn resolve(
        &mut self,
        id: RequestId,
        key: &[u8],
        code: Code,
        message: String,
    ) -> Result<Verdict, Error> {
        match self.settle(id, key).await {
            None => Err(Error::UnknownOutcome { code, message }),
            Some(Verdict::NotApplied) if self.has_lost_requests_for_long() => Err(Error::Unavailable { code, message }),
            Some(verdict) => Ok(verdict),
        }
    }

    fn has_lost_requests_for_long(&mut self) -> bool {
        self.first_loss.get_or_insert_with(Instant::now).elapsed() > self.store.0.timeout()
    }

    /// Returns `None` if the cluster does not know, or does not respond in time.
    async fn settle(&self, id: RequestId, key: &[u8]) -> Option<Verdict> {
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
