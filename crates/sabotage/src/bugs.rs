//! The names of the deliberate bugs and the failpoints.

/// Defines [`Bug`] and its accessors from a list of `name, area, description;` rows.
macro_rules! bugs {
    ($($name:ident, $area:literal, $description:literal;)*) => {
        /// A deliberate bug, implemented by a patch in `tests/mutations`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u16)]
        pub enum Bug {
            $(#[doc = $description] $name,)*
        }

        #[cfg(feature = "armed")]
        impl Bug {
            /// All bugs, in discriminant order.
            pub const ALL: &'static [Bug] = &[$(Bug::$name),*];

            /// Looks up a bug by its variant name.
            pub fn by_name(name: &str) -> Option<Bug> {
                Bug::ALL.iter().copied().find(|bug| bug.name() == name)
            }

            /// The variant name.
            pub fn name(self) -> &'static str {
                match self { $(Bug::$name => stringify!($name),)* }
            }

            /// The subsystem that the bug affects.
            pub fn area(self) -> &'static str {
                match self { $(Bug::$name => $area,)* }
            }

            /// A one-line description of the bug's effect.
            pub fn what(self) -> &'static str {
                match self { $(Bug::$name => $description,)* }
            }
        }
    };
}

// The descriptions become table cells in `docs/contributing/MUTATIONS.md`. Area "once" is exactly-once execution of
// proposals, and "front" is the API layer.
bugs! {
    WalSyncSkipped, "wal", "a batch is acknowledged without an fsync";
    WalSyncErrorIgnored, "wal", "a failed fsync is treated as a success";
    WalDirSyncSkipped, "wal", "the WAL directory is not synced after a segment is added";
    WalTruncateNotLogged, "wal", "conflicting entries are truncated in memory but not on disk";
    WalPurgeNotLogged, "wal", "segments are freed without logging the purge";
    WalLastRecordLost, "wal", "recovery drops the last valid entry";
    WalTornTailIsDamage, "wal", "a torn final write is treated as corruption, so the member fails to start";
    WalChecksumIgnored, "wal", "record checksums are not verified";
    WalTailNotSynced, "wal", "recovery treats unsynced data in the page cache as durable";
    WalNonceReused, "wal", "a recycled segment reuses its nonce, so stale records appear valid";
    WalVoteNotRestated, "wal", "the current vote is not copied into a new segment";
    WalFullForGood, "wal", "the WAL never retries after the disk was full";
    AppendAckedEarly, "raft", "an entry is reported durable as soon as it is queued";
    VoteForgotten, "raft", "a vote is not persisted";
    VoteNotAwaited, "raft", "a vote is granted before it is durable";
    LogDroppedAtSnapshot, "raft", "a snapshot purges the log up to the applied index, which may not be durable";
    LogPurgedTooFar, "raft", "the log is purged past the engine's durable index";
    ReadWithoutQuorum, "read index", "the leader serves a linearizable read without confirming its quorum";
    ReadOnFollower, "read index", "a follower serves a linearizable read from local state";
    ReadJoinsOldRound, "read index", "a read joins a ReadIndex request that is already in flight";
    ReadNotWaited, "read index", "a read does not wait for its read index to be applied";
    HeaderBeforeRead, "read index", "the response header is older than the data returned";
    OnceResent, "once", "a batch with an unknown outcome is resent immediately";
    OnceAnyTerm, "once", "a batch is proposed without checking its term";
    OnceSequenceReused, "once", "a restarted member reuses batch sequence numbers";
    OnceAppliedAgain, "once", "the last entry is applied again after a restart";
    RepliesSwapped, "once", "commands in a batch receive each other's responses";
    LeaseRenewedByOldLeader, "lease", "the leader renews a lease without confirming its quorum";
    LeaseShortAtNewLeader, "lease", "a new leader halves each lease's remaining TTL";
    LeaseSecondShort, "lease", "a renewed lease expires one second before its reported TTL";
    LeaseRenewedAfterEnd, "lease", "an expired lease can be renewed while its revocation is in flight";
    LeaseRevokedByOldLeader, "lease", "a deposed leader revokes leases that have expired by its own clock";
    LeaseNeverExpires, "lease", "expired leases are never revoked";
    LeaseEndsLate, "lease", "a lease expires three seconds late";
    LeaseRevokeKeepsKey, "lease", "revoking a lease with several keys leaves the last one";
    LeaseKeysForgotten, "lease", "a restart loses the mapping from leases to their keys";
    LeaseStillAttached, "lease", "a key overwritten without a lease stays attached to its old lease";
    WatchGapAtLive, "watch", "a watcher switches to live events before it has caught up";
    WatchNotWoken, "watch", "a stream is not woken when a watcher's queue overflows";
    WatchOverflowLoses, "watch", "a queue overflow loses the queued events";
    WatchHistorySkips, "watch", "catch-up starts one revision late";
    WatchHistoryUnfiltered, "watch", "filters are not applied to historical events";
    WatchRevisionSplit, "watch", "one revision is split across two responses";
    WatchProgressAhead, "watch", "a progress response overtakes pending events";
    WatchNotifyAhead, "watch", "a progress notification overtakes pending events";
    WatchCompactedSilently, "watch", "a watcher skips compacted revisions instead of being cancelled";
    WatchSnapshotGap, "watch", "live watchers miss the revisions in an installed snapshot";
    WatchStartIgnored, "watch", "a watcher receives events from before its start revision";
    WatchPrevKvMissing, "watch", "events omit `prev_kv`";
    WatchPrevKvIsNew, "watch", "`prev_kv` holds the new value";
    CompactionTakesBase, "compaction",
        "compaction removes the version of a key that is current at the compaction revision";
    CompactionTakesTombstone, "compaction", "compaction removes a tombstone at exactly the compaction revision";
    CompactionNotRefused, "compaction", "a read at a compacted revision is served instead of rejected";
    CompactionBeforeCheckpoint, "compaction", "compaction removes tombstones that the index checkpoint still needs";
    CompactionUnderView, "compaction", "compaction does not wait for open read views";
    TxnFirstCompareOnly, "txn", "only the first comparison is evaluated";
    TxnLastOpDropped, "txn", "the last of several operations is not executed";
    TxnReadsBefore, "txn", "an operation does not see earlier writes in its transaction";
    TxnValueCompareOnMissing, "txn", "a value comparison on a missing key succeeds";
    TxnVersionStays, "txn", "an overwrite does not increment `version`";
    TxnCreateMoves, "txn", "an overwrite changes `create_revision`";
    TxnPrevKvMissing, "txn", "a put omits the requested `prev_kv`";
    TxnIgnoreValueClears, "txn", "a put with `ignore_value` clears the value";
    DeleteRangeStops, "txn", "deleting a range of several keys leaves the last one";
    RangeLimitIgnoresMore, "txn", "a range truncated by its limit does not set `more`";
    SnapshotRecordDropped, "snapshot", "a snapshot omits its first record";
    SnapshotLeasesDropped, "snapshot", "a snapshot omits the leases";
    SnapshotNotFlushed, "snapshot", "a snapshot is reported installed before it is durable";
    SnapshotFailureIgnored, "snapshot",
        "an engine failure during snapshot installation aborts the transfer but not the member";
    SnapshotIndexShort, "snapshot", "the index checkpoint of an installed snapshot omits one key";
    DrainLosesTables, "restart", "write-back skips the system tables (leases, members and users)";
    AppliedAhead, "restart", "the engine's applied index covers entries that are still in the write buffer";
    FlushSkipped, "restart", "the engine is reported durable without a flush";
    CheckpointPassesOrphan, "restart",
        "the index checkpoint advances past a compacted key's deletion but keeps its row";
    CheckpointAhead, "restart", "the index checkpoint records a later revision than its rows cover";
    RowChecksumIgnored, "restart", "engine row checksums are not verified";
    MembershipNotStored, "membership", "membership changes are not written to the engine";
    RemovedNotForgotten, "membership", "a member's removal is not recorded";
    DataDirUnchecked, "membership", "a member that lost its data directory can rejoin";
    AuthNotAtApply, "auth", "permissions are not checked at apply time";
    AuthPrevKvFree, "auth", "a put returns `prev_kv` without read permission";
    AuthNestedFree, "auth", "nested transactions skip permission checks";
    AuthOldRevisionFree, "auth", "a request authenticated at a stale auth revision is accepted";
    AuthRangeStartOnly, "auth", "permissions are checked only for the first key of a range";
    AuthLeaseFree, "auth", "a lease can be revoked without write permission on its keys";
    AuthRevisionLost, "auth", "a restart loads an older auth revision";
    AuthRevokeIgnored, "auth", "a revoked permission stays in effect";
    RebuildKeepsOld, "rebuild", "a member keeps its old state after downloading a new one for a rebuild";
    ReplicaDiffers, "hash", "one member stores a different value from the others";
    HashTooShort, "hash", "the hash omits the latest revision";
    FrontReadsSerializable, "front", "a linearizable read is served as a serializable one";
    FrontTimeoutIsRefusal, "front", "a write with an unknown outcome is reported as rejected";
    FrontLimitDropsMore, "front", "the API layer clears `more` in range responses";
    ClientResendsUnknown, "client", "the client retries a write with an unknown outcome";
    ClientUnknownIsNothing, "client", "the client reports a write with an unknown outcome as not applied";
    ClientWatchResumesLate, "client", "a resumed watch starts one revision late";
    ClientWatchRepeats, "client", "a resumed watch delivers its last revision again";
    ReadTrustsAnyFollower, "read index",
        "a follower's request confirms the leader, whatever its term and the number of voters";
    ReadTrustsFormerLeader, "read index",
        "a member that no longer leads gives a follower its commit index as the read index";
    ReadIgnoresAnnounced, "read index", "the read index omits the entries that a follower may commit before the leader";
    AnnouncedBeforeDurable, "raft", "the leader lets a follower commit an entry that is not on the leader's disk yet";
    ReadAtQuiescedIndex, "quiescence", "a woken leader keeps serving reads at the index at which it quiesced";
    RollbackUnnoticed, "recovery", "a member that returns with an old copy of its disk takes part as usual";
    ForceDropsHolders, "recovery",
        "`--force-new-cluster` removes the members that hold named keyspaces, and they discard them";
    RecoveryDropsLog, "recovery", "a recovery keeps only the entries that the survivor's engine has";
    MovedHolderRemoved, "autopilot",
        "autopilot removes a member that still holds replicas, and the member discards them";
    CatalogOnlyPromoted, "autopilot", "a learner is promoted without the default keyspace's data";
    ZonesIgnored, "placement", "replicas are placed outside their keyspace's zones";
    ReleasedWhileVoting, "placement",
        "a replica is deleted as soon as it should leave, before its successor has the data";
    LostReplicaKept, "placement", "a lost or corrupt replica is never replaced";
    ReleasedFilesKept, "placement", "a member keeps the files of a replica that has moved away";
    ReplicaNotEncrypted, "encryption", "the engines of named keyspaces are not encrypted";
    BackupSegmentAssumed, "backup", "a failed upload of the default keyspace's log counts as archived";
    BackupPackAssumed, "backup", "a failed upload of the named keyspaces' logs counts as archived";
    BackupExpiresTooMuch, "backup", "retention deletes segments that the oldest base needs";
    BackupLogNotEncrypted, "backup", "the log of an encrypted cluster is archived as plaintext";
    RestoreOvershoots, "backup", "a restore to a time includes later writes from the same segment";
    RestoreStopsEarly, "backup", "a restore to a time omits the segment that reaches it";
}

/// A failpoint: a code path that is rare in production but correct to take at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Failpoint {
    /// Limits a proposal batch to one command.
    SmallBatch,
    /// Limits a write-back to one log entry.
    SmallDrain,
    /// Limits a Raft snapshot chunk to one record.
    SmallSnapshotChunk,
    /// Limits a block of a snapshot file to one record.
    SmallCopyBlock,
    /// Limits a round of the index checkpoint to one key.
    SmallPortion,
    /// Limits a watch response to one revision.
    SmallWatchMessage,
    /// Overflows a watcher's queue.
    WatchOverflow,
    /// Defers rewriting index checkpoint rows that still hold compacted history.
    LooseKeysLater,
    /// Starts a new WAL segment before the current one is full.
    WalRoll,
    /// Delays a purge request, so that Raft registers the new snapshot first.
    SnapshotBeforePurge,
    /// Purges the log as far as is safe, ignoring the retention size.
    LogPurge,
    /// Fails a ReadIndex attempt as if there were no leader.
    ReadRoundFails,
    /// Flushes the engine just before compaction advances the index checkpoint.
    FlushBeforeCheckpoint,
    /// Flushes the engine as soon as compaction has removed its last record.
    FlushAfterCompaction,
    /// Leaves the reply to a transaction for its caller to build.
    DeferredReply,
    /// Quiesces a group without waiting for it to be idle.
    EarlyQuiescence,
    /// Makes the reconciler skip a round, as it does with many keyspaces.
    LongerRest,
}
