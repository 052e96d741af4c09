//! The limits on requests, and how calls are charged to the [budget](quorate_node::budget) or wait for room. They are
//! independent of the protocol.

mod account;
mod calls;
mod payer;
mod queue;
mod strangers;

pub use account::{Account, Direction, Hold, OpenStream};
pub use calls::{Load, connections_max, open_calls, take_call, take_login, with_call_caps};
pub use payer::{Payer, Received, SMALL_RESPONSE_BYTES_MAX};
pub use queue::{Place, Queue, Refusal};
pub use strangers::Strangers;

use quorate_node::budget::Shortage;
use tonic::Status;
use tonic::metadata::MetadataValue;

/// The metadata key that names the flag of the exceeded limit.
const LIMIT: &str = "quorate-limit";

/// etcd's message.
const TOO_MANY: &str = "etcdserver: too many requests";

/// The status for a request over its keyspace's rate limit, which no flag of the server sets.
pub fn rate_limit_rejection() -> Status {
    let mut rejection = Status::resource_exhausted(TOO_MANY);
    rejection.metadata_mut().insert(LIMIT, MetadataValue::from_static("rate-limit"));
    rejection
}

/// A limit that can cause a request to be rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Concurrent requests and streams.
    Requests,
    /// Total size of requests being received or executed.
    InflightBytes,
    /// Total size of large read responses waiting to be sent.
    ResponseBytes,
    /// Number of leases.
    Leases,
    /// Size of one request.
    RequestBytes,
    /// Operations in one list of a transaction.
    TxnOps,
    /// Total size of writes in flight.
    ProposalBytes,
    /// Queued writes, or reads waiting for the leader.
    Waiting,
    /// Concurrent requests that scan the whole database.
    Heavy,
    /// Running and queued password hashes and checks.
    LoginQueue,
    /// Watchers on this member.
    Watchers,
    /// Watchers on one stream.
    WatchersPerStream,
    /// Writes beyond what the member can finish soon. It adapts by itself, so it has no flag.
    Backlog,
    /// The memory for clients.
    Memory,
}

impl Limit {
    /// All limits, in discriminant order.
    pub const ALL: [Self; 14] = [
        Self::Requests,
        Self::InflightBytes,
        Self::ResponseBytes,
        Self::Leases,
        Self::RequestBytes,
        Self::TxnOps,
        Self::ProposalBytes,
        Self::Waiting,
        Self::Heavy,
        Self::LoginQueue,
        Self::Watchers,
        Self::WatchersPerStream,
        Self::Backlog,
        Self::Memory,
    ];

    /// The flag that sets this limit, or the name of [`Self::Backlog`].
    pub const fn flag(self) -> &'static str {
        match self {
            Self::Requests => "max-concurrent-requests",
            Self::InflightBytes => "max-inflight-bytes",
            Self::ResponseBytes => "max-response-buffer-bytes",
            Self::Leases => "max-leases",
            Self::RequestBytes => "max-request-bytes",
            Self::TxnOps => "max-txn-ops",
            Self::ProposalBytes => "max-proposal-bytes",
            Self::Waiting => "max-waiting-requests",
            Self::Heavy => "max-heavy-tasks",
            Self::LoginQueue => "max-login-queue",
            Self::Watchers => "max-watchers",
            Self::WatchersPerStream => "max-watchers-per-stream",
            Self::Backlog => "backlog",
            Self::Memory => "memory-mib",
        }
    }

    /// The name in the `limit` metric label and in a rejection's metadata. Alerts and clients match on it, so it stays
    /// the same when a flag is renamed.
    pub const fn label(self) -> &'static str {
        if matches!(self, Self::ResponseBytes) { "max-answer-bytes" } else { self.flag() }
    }

    /// Whether the calls that wait for a leader can reach this limit.
    pub const fn fills_without_leader(self) -> bool {
        match self {
            Self::Requests | Self::InflightBytes | Self::ProposalBytes | Self::Waiting | Self::Backlog => true,
            Self::Memory => true,
            Self::ResponseBytes | Self::Leases | Self::RequestBytes | Self::TxnOps | Self::Heavy => false,
            Self::LoginQueue | Self::Watchers | Self::WatchersPerStream => false,
        }
    }

    /// The limit that has refused a charge whose cap is this one.
    pub fn or_memory(self, shortage: Shortage) -> Self {
        if shortage == Shortage::Memory { Self::Memory } else { self }
    }

    /// Whether `failure` is this limit's [rejection](Self::rejection), after which a later attempt may succeed.
    pub fn has_rejected(self, failure: &Status) -> bool {
        Self::of(failure) == Some(self) && failure.message() == TOO_MANY
    }

    /// The status for a request that exceeds this limit.
    pub fn rejection(self) -> Status {
        self.annotate(Status::resource_exhausted(TOO_MANY))
    }

    /// The status for a stream or a probe at this limit. etcd's clients resume a watch after `Unavailable`, but not
    /// after `ResourceExhausted`.
    pub fn stream_error(self) -> Status {
        self.annotate(Status::unavailable(TOO_MANY))
    }

    /// Converts a limit's rejection for a stream that is already running, and returns any other failure as it is.
    ///
    /// INVARIANT(refusal-unchanged): a limit that ends a running stream must not look like a rejection.
    pub fn end_stream(failure: Status) -> Status {
        Self::of(&failure).filter(|limit| limit.has_rejected(&failure)).map_or(failure, Self::stream_error)
    }

    /// Adds this limit's flag to a rejection. It goes in the metadata, because clients match on etcd's exact message.
    pub fn annotate(self, mut rejection: Status) -> Status {
        rejection.metadata_mut().insert(LIMIT, MetadataValue::from_static(self.label()));
        rejection
    }

    /// The limit named in a rejection's metadata.
    pub fn of(rejection: &Status) -> Option<Self> {
        let flag = rejection.metadata().get(LIMIT)?;
        Self::ALL.into_iter().find(|limit| *flag == limit.label())
    }

    /// The limit named in the cancel reason of a rejected watcher.
    pub fn of_watcher(reason: &str) -> Option<Self> {
        [Self::Watchers, Self::WatchersPerStream]
            .into_iter()
            .find(|limit| reason.ends_with(&format!("(--{})", limit.flag())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_has_the_etcd_message_and_names_its_flag() {
        for (index, limit) in Limit::ALL.into_iter().enumerate() {
            assert_eq!(limit as usize, index);
            let rejection = limit.rejection();
            assert_eq!(rejection.message(), "etcdserver: too many requests");
            assert_eq!(rejection.metadata().get("quorate-limit").unwrap(), limit.label());
            assert_eq!(Limit::of(&rejection), Some(limit));
            assert_eq!(crate::config::flags::find(limit.flag()).is_some(), limit != Limit::Backlog);
            assert_eq!(limit.label() == limit.flag(), limit != Limit::ResponseBytes);
        }
        assert_eq!(Limit::of(&Status::unavailable("etcdserver: no leader")), None);
        let reason = "etcdserver: too many requests: too many watchers on this stream (--max-watchers-per-stream)";
        assert_eq!(Limit::of_watcher(reason), Some(Limit::WatchersPerStream));
        assert_eq!(Limit::of_watcher("mvcc: watcher range is empty"), None);
    }
}
