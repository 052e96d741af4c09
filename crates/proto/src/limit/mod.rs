//! The one description of each limit, from which rejections, hints, metrics, the health check and the console are made.
//!
//! To add a limit, give it a row below. The server does not compile until it says how to measure it.

mod rejection;
mod usage;

pub use usage::{NOTE_PERCENT, RECENT, WARNING_PERCENT, fullest};

/// How a limit fills, which decides when the health check reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It raises NOSPACE, and the health check has thresholds of its own for it.
    Space,
    /// It stays full until a client or an operator releases something, and stops work meanwhile.
    Capacity,
    /// It drains by itself, so being full is no problem.
    Queue,
    /// It applies to one call or one stream.
    Size,
}

/// What a limit is counted in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Bytes,
    Items,
}

/// What people are told about a limit.
#[derive(Clone, Copy, Debug)]
pub struct Description {
    pub kind: Kind,
    pub unit: Unit,
    /// Follows "the limit on".
    pub resource: &'static str,
    /// What applications suffer at the limit.
    pub impact: &'static str,
    pub remedy: &'static str,
}

macro_rules! limits {
    ($($variant:ident = $label:literal, $kind:ident, $unit:ident, $resource:literal, $impact:literal, $remedy:literal;)*) => {
        /// A limit at which calls are rejected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Limit {
            $(#[doc = concat!("The limit on ", $resource, ".")] $variant,)*
        }

        impl Limit {
            /// All limits, in discriminant order.
            pub const ALL: [Self; [$($label),*].len()] = [$(Self::$variant),*];

            /// The name in metrics, reports and a rejection's metadata. Alerts and clients match on it, so it stays the
            /// same when a flag is renamed.
            pub const fn label(self) -> &'static str {
                match self {
                    $(Self::$variant => $label,)*
                }
            }

            pub const fn description(self) -> Description {
                match self {
                    $(Self::$variant => Description {
                        kind: Kind::$kind,
                        unit: Unit::$unit,
                        resource: $resource,
                        impact: $impact,
                        remedy: $remedy,
                    },)*
                }
            }
        }
    };
}

limits! {
    Disk = "disk", Space, Bytes, "disk space", "writes are rejected",
        "Enlarge the disk, remove other files from it, or run `quorate compaction` and `quorate defrag` (with \
         `--keyspace NAME` for a named keyspace)";
    Quota = "quota", Space, Bytes, "stored data", "writes are rejected",
        "Raise the keyspace's --quota or --quota-backend-bytes. Or delete keys and run `quorate compaction` (with \
         `--keyspace NAME` for a named keyspace), which discards the history that a revert needs";
    StateMemory = "index-memory", Capacity, Bytes, "memory for keys and leases", "writes are rejected",
        "Give the members more memory. Or revoke leases, delete users or roles, or delete keys and run \
         `quorate compaction` (with `--keyspace NAME` for a named keyspace), which discards the history that a \
         revert needs";
    Leases = "max-leases", Capacity, Items, "leases", "new leases and locks are rejected",
        "Look for a client that leaks leases with `quorate lease list` and `quorate top`, or raise --max-leases";
    Watchers = "max-watchers", Capacity, Items, "watchers", "new watches are rejected",
        "Restart the client that leaks watches, spread the clients over the members, or raise --max-watchers";
    Connections = "max-connections", Capacity, Items, "client connections", "new clients wait to connect",
        "Let clients reuse their connections. Or raise --max-connections, which the file limit and the memory also cap";
    Requests = "max-concurrent-requests", Capacity, Items, "open calls and streams", "new calls are rejected",
        "Find the client that keeps many calls open with `quorate top`, or raise --max-concurrent-requests";
    Memory = "memory-mib", Capacity, Bytes, "memory for clients", "new calls and watches are rejected",
        "Find the client that holds many calls or watches with `quorate top`, or give the member more memory";
    Backlog = "backlog", Queue, Items, "unfinished writes", "some writes must be retried",
        "Find the source of the load with `quorate top`, or give the members more CPU";
    InflightBytes = "max-inflight-bytes", Queue, Bytes, "requests in flight", "large requests must be retried",
        "Send fewer large requests at once, or raise --max-inflight-bytes";
    ResponseBytes = "max-answer-bytes", Queue, Bytes, "responses", "large reads fail",
        "Read in pages and change fewer keys at a time, or raise --max-response-buffer-bytes";
    ProposalBytes = "max-proposal-bytes", Queue, Bytes, "writes in flight", "large writes must be retried",
        "Send fewer large writes at once, or raise --max-proposal-bytes";
    Waiting = "max-waiting-requests", Queue, Items, "queued calls", "some calls must be retried",
        "Find the source of the load with `quorate top`, or raise --max-waiting-requests";
    Heavy = "max-heavy-tasks", Queue, Items, "hashes, defragmentations and snapshots", "such calls must be retried",
        "Run them one after another, or raise --max-heavy-tasks";
    LoginQueue = "max-login-queue", Queue, Items, "pending logins", "some logins must be retried",
        "Let clients reuse their tokens or log in with certificates, or raise --max-login-queue";
    Rate = "rate-limit", Queue, Items, "the keyspace's rate of calls", "some calls must be retried",
        "Send fewer calls, or run `quorate keyspace update NAME --rate-limit NUMBER`";
    RequestBytes = "max-request-bytes", Size, Bytes, "the size of a request", "such requests fail",
        "Split the value or the transaction, or raise --max-request-bytes on every member";
    TxnOps = "max-txn-ops", Size, Items, "operations in a transaction", "such transactions fail",
        "Split the transaction, or raise --max-txn-ops on every member";
    WatchersPerStream = "max-watchers-per-stream", Size, Items, "watchers on one stream", "that client's new watches fail",
        "Watch prefixes instead of single keys, or raise --max-watchers-per-stream";
}

impl Limit {
    /// The limit with this [label](Self::label). `None` for one of a later version.
    pub fn parse(label: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|limit| limit.label() == label)
    }

    /// The server's flag that sets this limit, or its label if it has none.
    pub const fn flag(self) -> &'static str {
        if matches!(self, Self::ResponseBytes) { "max-response-buffer-bytes" } else { self.label() }
    }

    /// Whether reaching it raises the NOSPACE alarm.
    pub const fn raises_alarm(self) -> bool {
        matches!(self, Self::Disk | Self::Quota | Self::StateMemory)
    }

    /// Whether the server counts the calls that it rejects. The others raise an alarm, make connections wait, or are
    /// counted for each keyspace.
    pub const fn is_counted(self) -> bool {
        !self.raises_alarm() && !matches!(self, Self::Connections | Self::Rate)
    }
}
