//! What can be charged to the budget, and the rule for each. The match is exhaustive, so a new use does not compile until
//! it has been decided here.

/// The memory of an open call, with a small request and a small response.
pub const CALL_BYTES: usize = 10 << 10;

/// The largest request or response that [`CALL_BYTES`] covers.
pub const COVERED_BYTES_MAX: usize = 2 << 10;

/// What a charge is for. The first group is counted in items, and the second in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// Connections that a listener or a TLS server name has bound to a keyspace.
    BoundConnections,
    /// Open calls.
    Calls,
    /// Lease renewals that found no room among [`Self::Calls`].
    Renewals,
    /// The same for watch streams.
    Watches,
    /// The same for probes.
    Probes,
    /// The same for logins, deletes and administration.
    Remedies,
    /// Reads and writes that found no memory among [`Self::Calls`], from connections that have almost nothing else open.
    QuietCalls,
    /// Calls of clients that have not logged in.
    AnonymousCalls,
    /// Logins whose request has arrived.
    Logins,
    /// Password checks that run or wait.
    PasswordChecks,
    /// Hashes, defragmentations and snapshot starts.
    Scans,
    /// Reads that take more than one step.
    LongReads,
    /// Past states that are replayed from the backup.
    Points,
    /// The replicas that have a [`Self::State`].
    Replicas,

    /// The buffers and state of connections and streams.
    Buffers,
    /// What connections hold beyond that, because a client or a handler does not read.
    Unread,
    /// The received part of requests, until they have been executed.
    Requests,
    /// The same, from clients that have not logged in.
    AnonymousRequests,
    /// The state of watchers.
    Watchers,
    /// Events that wait for their watchers.
    WatchEvents,
    /// Events that watch streams have read from history, and not yet sent.
    WatchBacklog,
    /// Large revisions that watchers have read from history.
    WatchHistory,
    /// Large responses that are being built.
    Reading,
    /// Unsent responses of up to 64 KiB.
    SmallResponses,
    /// Larger unsent responses.
    Responses,
    /// Writes in flight.
    Proposals,
    /// The large ones among [`Self::Proposals`].
    LargeProposals,
    /// Jobs that a client has asked for.
    Jobs,
    /// Temporary copies of a keyspace, for a restore or a read of the backup. They get what [`Self::State`] leaves.
    Copies,
    /// Replicated state. It cannot be refused, and leaves less for the rest.
    State,
}

/// The part of the memory that a use counts against.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pool {
    /// What clients hold while they wait.
    Clients,
    /// What it takes to finish their calls. Clients cannot take all of it, so calls that were admitted can finish.
    Work,
    /// The use takes no memory, or is counted separately.
    None,
}

/// When a lack of memory refuses a charge that is within its cap.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Refused {
    /// The cap alone limits it. These uses are the reserve.
    Never,
    /// Unless it is the only charge of its use, because no retry could do better.
    UnlessAlone,
    Always,
}

/// How keyspaces divide a cap.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sharing {
    /// Beyond its first charge, a keyspace may hold only as much as stays free. So one busy keyspace gets half of the
    /// cap, two get a third each, and idle ones cost nothing.
    HalfOfRest,
    /// A keyspace leaves one item to the others, unless there is only one.
    AllButOne,
    /// First come, first served.
    Common,
    /// Each keyspace has the whole cap.
    Separate,
}

pub(super) struct Rule {
    /// The memory that one unit takes.
    pub unit_bytes: usize,
    pub pool: Pool,
    pub refused: Refused,
    pub sharing: Sharing,
}

impl Use {
    pub(super) const COUNT: usize = Self::State as usize + 1;

    /// Whether a charge may exceed the cap if there is no other of its use.
    pub(super) const fn may_be_oversized(self) -> bool {
        matches!(self, Self::Responses | Self::SmallResponses)
    }

    pub(super) const fn rule(self) -> Rule {
        let (unit_bytes, pool, refused, sharing) = match self {
            Self::BoundConnections | Self::PasswordChecks => (0, Pool::None, Refused::Never, Sharing::HalfOfRest),
            Self::Calls => (CALL_BYTES, Pool::Clients, Refused::Always, Sharing::HalfOfRest),
            Self::Renewals | Self::Watches | Self::Probes | Self::Remedies | Self::QuietCalls => {
                (CALL_BYTES, Pool::Clients, Refused::Never, Sharing::HalfOfRest)
            }
            // These must not count against the share of the keyspace's users.
            Self::AnonymousCalls | Self::Logins => (0, Pool::None, Refused::Never, Sharing::HalfOfRest),
            Self::AnonymousRequests => (0, Pool::None, Refused::Never, Sharing::HalfOfRest),
            Self::Scans | Self::LongReads | Self::Points => (0, Pool::None, Refused::Never, Sharing::AllButOne),
            Self::Buffers | Self::Unread | Self::Watchers => (1, Pool::Clients, Refused::Always, Sharing::Common),
            Self::Requests => (1, Pool::Clients, Refused::UnlessAlone, Sharing::HalfOfRest),
            Self::WatchEvents | Self::WatchBacklog => (1, Pool::Work, Refused::Always, Sharing::HalfOfRest),
            Self::WatchHistory | Self::Reading => (1, Pool::Work, Refused::UnlessAlone, Sharing::Common),
            Self::SmallResponses | Self::Responses => (1, Pool::Work, Refused::UnlessAlone, Sharing::HalfOfRest),
            // Deletes, revocations and compactions are proposals too.
            Self::Proposals => (1, Pool::Work, Refused::Never, Sharing::Separate),
            Self::LargeProposals => (0, Pool::None, Refused::Never, Sharing::Separate),
            Self::Jobs => (1, Pool::Work, Refused::Always, Sharing::Common),
            Self::Replicas | Self::Copies | Self::State => (0, Pool::None, Refused::Never, Sharing::Common),
        };
        Rule { unit_bytes, pool, refused, sharing }
    }
}
