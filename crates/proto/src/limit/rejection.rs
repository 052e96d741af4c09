//! How a limit rejects a call, and how that is recognized.

use super::Limit;
use tonic::Status;
use tonic::metadata::MetadataValue;

/// The metadata key that names the exceeded limit.
const LIMIT: &str = "quorate-limit";

/// etcd's message.
const TOO_MANY: &str = "etcdserver: too many requests";

impl Limit {
    /// Whether the calls that wait for a leader can reach this limit.
    pub const fn fills_without_leader(self) -> bool {
        match self {
            Self::Requests | Self::InflightBytes | Self::ProposalBytes | Self::Waiting | Self::Backlog => true,
            Self::Memory => true,
            Self::ResponseBytes | Self::Leases | Self::RequestBytes | Self::TxnOps | Self::Heavy => false,
            Self::LoginQueue | Self::Watchers | Self::WatchersPerStream => false,
            Self::Disk | Self::Quota | Self::StateMemory | Self::Connections | Self::Rate => false,
        }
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

    /// The [counted](Self::is_counted) limit that a rejection's metadata names.
    pub fn of(rejection: &Status) -> Option<Self> {
        Self::parse(rejection.metadata().get(LIMIT)?.to_str().ok()?).filter(|limit| limit.is_counted())
    }

    /// The limit named in the cancel reason of a rejected watcher.
    pub fn of_watcher(reason: &str) -> Option<Self> {
        [Self::Watchers, Self::WatchersPerStream, Self::Memory]
            .into_iter()
            .find(|limit| reason.ends_with(&format!("(--{})", limit.flag())))
    }
}
