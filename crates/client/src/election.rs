//! Leader election. Each election has at most one leader, which publishes a value that any client can read.

use quorate_endpoint::Backoff;
use quorate_proto::v3electionpb::{LeaderRequest, LeaderResponse};
use tonic::{Code, Status, Streaming};

use crate::error::text;
use crate::session::{QueueEntry, Session};
use crate::{Client, Compare, Error, Op, PutOptions, Txn};

impl Session {
    /// Waits until this call wins the election `name`, and publishes `value` as the leader's value.
    ///
    /// There is no timeout: the call waits as long as the session is alive. Dropping the future withdraws the
    /// candidate.
    ///
    /// # Errors
    /// [`Error::LeaseLost`] if the session is lost, or [`Error::Rejected`] if the server rejects a request.
    pub async fn campaign(&self, name: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<Leadership, Error> {
        Ok(Leadership { entry: QueueEntry::acquire(&self.shared, name.into(), value.into()).await? })
    }
}

/// The leadership of an election. It ends on [`resign`](Leadership::resign), on drop (in the background), or when the
/// session ends. Use its fencing token as described for [`LockGuard`](crate::LockGuard).
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// let session = client.session(10).await?;
/// let leadership = session.campaign("scheduler", "10.0.0.7:8080").await?;
/// println!("elected with fencing token {}", leadership.token());
/// leadership.resign().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the leader resigns when this is dropped"]
pub struct Leadership {
    entry: QueueEntry,
}

impl Leadership {
    /// The key that represents this leadership.
    pub fn key(&self) -> &[u8] {
        self.entry.key()
    }

    /// The fencing token, which is greater than that of every earlier leader.
    pub fn token(&self) -> i64 {
        self.entry.revision()
    }

    /// A [`Txn`] condition that holds while this leadership lasts.
    pub fn is_held(&self) -> Compare {
        self.entry.is_held()
    }

    /// Replaces the leader's value without a new election.
    ///
    /// # Errors
    /// [`Error::LeaseLost`] if the leadership has ended. Otherwise as for [`Client::put`].
    pub async fn proclaim(&self, value: impl Into<Vec<u8>>) -> Result<(), Error> {
        let session = self.entry.session();
        let put = PutOptions::new().lease(session.lease());
        let txn = Txn::new().when([self.is_held()]).then([Op::put(self.key(), value, put)]);
        if session.store.write_txn(txn).await?.succeeded { Ok(()) } else { Err(self.entry.deleted_error()) }
    }

    /// Waits until the session is lost or the key is deleted, which ends the leadership, and returns the reason.
    /// Each call watches the key, so keep the future across the rounds of a loop.
    pub async fn lost(&self) -> Error {
        self.entry.lost().await
    }

    /// Gives up the leadership. While the cluster is unavailable, this waits until the session is lost.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the server rejects the request. The client then retries in the background.
    pub async fn resign(self) -> Result<(), Error> {
        self.entry.release().await
    }
}

impl Client {
    /// Observes the leaders of the election `name` and their values, starting with the current leader.
    ///
    /// The observer fails over to another endpoint. It skips values that were set and replaced while it was
    /// disconnected.
    pub fn observe(&self, name: impl Into<Vec<u8>>) -> Observer {
        Observer { client: self.clone(), name: name.into(), stream: None, last_reported: None }
    }
}

/// Reports the leader changes of one election. Created by [`Client::observe`].
#[derive(Debug)]
pub struct Observer {
    client: Client,
    name: Vec<u8>,
    stream: Option<Streaming<LeaderResponse>>,
    /// The key and mod revision of the last result.
    last_reported: Option<(bytes::Bytes, i64)>,
}

impl Observer {
    /// Waits for a new leader, or for a new value from the current leader.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the server rejects the request.
    pub async fn next(&mut self) -> Result<LeaderResponse, Error> {
        let mut backoff = Backoff::REQUEST.with_jitter(rand::random());
        loop {
            match self.message().await {
                Ok(leader) => {
                    let current = leader.kv.as_ref().map(|kv| (kv.key.clone(), kv.mod_revision));
                    // A new stream starts with the current leader, which may already have been reported.
                    if current.is_some() && current != self.last_reported {
                        self.last_reported = current;
                        return Ok(leader);
                    }
                }
                Err(Error::Unavailable { message, .. }) => {
                    tracing::debug!(message, "election observer disconnected; reconnecting");
                    self.stream = None;
                    backoff.wait().await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn message(&mut self) -> Result<LeaderResponse, Error> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let request = LeaderRequest { name: self.name.clone().into() };
                self.stream.insert(self.client.election_service().observe(request).await?)
            }
        };
        match stream.message().await {
            Ok(Some(leader)) => Ok(leader),
            Ok(None) => Err(Error::unavailable(&Status::unavailable("the stream ended"))),
            Err(status) => Err(stream_error(&status)),
        }
    }
}

/// Converts the status that ended a stream. [`Error::Unavailable`] means that a new stream may succeed.
fn stream_error(status: &Status) -> Error {
    match status.code() {
        // The election service reports every error as `Unknown`. Of those, only "permission denied" is permanent.
        Code::Unknown if status.message() == text::PERMISSION_DENIED => Error::rejected(status),
        Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled | Code::DeadlineExceeded => {
            Error::unavailable(status)
        }
        _ => Error::rejected(status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_observer_retries_unless_permission_is_denied() {
        let is_retried =
            |code, message: &str| matches!(stream_error(&Status::new(code, message)), Error::Unavailable { .. });
        assert!(is_retried(Code::Unknown, "etcdserver: no leader"));
        assert!(is_retried(Code::Unknown, "election: observe closed early"));
        assert!(!is_retried(Code::Unknown, text::PERMISSION_DENIED));
        assert!(!is_retried(Code::PermissionDenied, text::PERMISSION_DENIED));
    }
}
