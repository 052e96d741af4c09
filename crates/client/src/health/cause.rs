//! The causes of findings, each with its check and with what applications suffer.
//!
//! To add a cause, list it here and add its rule to `run_checks`. The commands, the console, the operator, the metric and
//! its alert then show it.

use std::fmt;

use super::Check;

const ALL_FAIL: &str = "reads and writes fail";
const WRITES_REJECTED: &str = "writes are rejected";
const USE_ANOTHER: &str = "its clients must use another member";
const NO_IMPACT: &str = "";

macro_rules! causes {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $check:ident, $impact:expr;)*) => {
        /// Why there is a finding. Match on this rather than on the message, whose wording may change.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Cause {
            $($(#[$doc])* $variant,)*
        }

        impl Cause {
            pub(super) const fn check(self) -> Check {
                match self {
                    $(Self::$variant => Check::$check,)*
                }
            }

            pub(super) const fn impact(self) -> &'static str {
                match self {
                    $(Self::$variant => $impact,)*
                }
            }
        }

        impl fmt::Display for Cause {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self {
                    $(Self::$variant => $name,)*
                })
            }
        }
    };
}

causes! {
    /// No endpoint responds.
    NoEndpoint = "no_endpoint", Quorum, "applications cannot use these endpoints";
    /// Too few voters are up, or they cannot agree.
    NoQuorum = "no_quorum", Quorum, ALL_FAIL;
    /// There is no quorum, and members run at other peer URLs than the stored ones.
    MembersMoved = "members_moved", Quorum, ALL_FAIL;
    /// A keyspace has rival timelines.
    SplitBrain = "split_brain", SplitBrain, "clients fail, or see different data on each side";
    /// The trash is not empty.
    Trash = "trash", Trash, NO_IMPACT;

    /// A NOSPACE alarm, because a disk is full.
    DiskFull = "disk_full", Alarm, WRITES_REJECTED;
    /// A NOSPACE alarm, because the quota is full.
    QuotaFull = "quota_full", Alarm, WRITES_REJECTED;
    /// A NOSPACE alarm, because the memory for keys and leases is full.
    MemoryFull = "memory_full", Alarm, WRITES_REJECTED;
    /// A NOSPACE alarm for which no member reports a reason.
    NoSpace = "no_space", Alarm, WRITES_REJECTED;
    /// A CORRUPT alarm.
    Corrupt = "corrupt", Alarm, WRITES_REJECTED;
    /// An alarm of a later version.
    OtherAlarm = "other_alarm", Alarm, NO_IMPACT;

    /// A member does not respond.
    MemberDown = "member_down", Member, USE_ANOTHER;
    /// A member runs, but has not opened its data yet.
    MemberStarting = "member_starting", Member, USE_ANOTHER;
    /// A member has no contact with the leader that the others have.
    MemberCutOff = "member_cut_off", Member, "its clients' calls are forwarded, or fail";
    /// A member is cut off, and runs at other peer URLs than the stored ones.
    MemberMoved = "member_moved", Member, USE_ANOTHER;
    /// A member is connected, but its flags give other peer URLs than the stored ones.
    AddressMismatch = "address_mismatch", Member, NO_IMPACT;
    /// The old ID of a member that has rejoined is still listed.
    MemberRejoined = "member_rejoined", Member, NO_IMPACT;
    /// A voter is receiving a snapshot.
    MemberCatchingUp = "member_catching_up", Member, "its clients' calls may be late";
    /// A member is about to shut down or to be removed.
    MemberStopping = "member_stopping", Member, USE_ANOTHER;
    /// A member is slow or badly connected, and the others serve in its place.
    MemberUnfit = "member_unfit", Member, "the other members serve in its place";
    /// The leader cannot commit or apply its entries.
    LeaderStuck = "leader_stuck", Member, "writes fail";
    /// A member reports another error.
    MemberError = "member_error", Member, "its clients' calls may fail";

    /// An endpoint belongs to another cluster.
    ForeignEndpoint = "foreign_endpoint", Endpoint, "clients of one endpoint see other data";
    /// An endpoint does not respond.
    SilentEndpoint = "silent_endpoint", Endpoint, NO_IMPACT;
    /// An endpoint responds, but serves no data.
    UnreadyEndpoint = "unready_endpoint", Endpoint, "clients must use another endpoint";

    /// A member is behind.
    Lag = "lag", Lag, "its clients' reads and watches are late";
    /// A member does not have the data of a recovery yet.
    OtherHistory = "other_history", Lag, NO_IMPACT;
    /// A file system is filling up.
    DiskFilling = "disk_filling", Disk, NO_IMPACT;
    /// A keyspace is near its quota.
    QuotaFilling = "quota_filling", Quota, NO_IMPACT;
    /// Fsyncs are slow.
    SlowFsync = "slow_fsync", Fsync, "writes may be slow";
    /// A member rejects writes that it cannot finish soon.
    Overload = "overload", Overload, "some writes must be retried";
    /// A member's process is close to its memory limit.
    ShortOfMemory = "short_of_memory", Memory, "large requests wait or are rejected";
    /// Another limit is nearly reached.
    LimitNear = "limit_near", Limit, NO_IMPACT;
    /// Another limit rejects calls. The impact is that limit's.
    LimitReached = "limit_reached", Limit, NO_IMPACT;

    /// A certificate expires soon.
    CertificateExpiring = "certificate_expiring", Certificate, NO_IMPACT;
    /// A certificate has expired.
    CertificateExpired = "certificate_expired", Certificate, "new TLS connections fail";
    /// A member cannot load its TLS files, or its peers will reject them.
    TlsFiles = "tls_files", Tls, NO_IMPACT;
    /// A client's certificate could pass for a peer's.
    ClientsAsPeers = "clients_as_peers", Tls, NO_IMPACT;
    /// Only some members encrypt their data.
    MixedEncryption = "mixed_encryption", Encryption, NO_IMPACT;
    /// Authentication is on in only some keyspaces.
    MixedAuth = "mixed_auth", Auth, NO_IMPACT;

    /// A backup is behind.
    BackupLag = "backup_lag", Backup, NO_IMPACT;
    /// A backup has a recent gap.
    BackupGap = "backup_gap", Backup, NO_IMPACT;
    /// A backup cannot be written.
    BackupFailing = "backup_failing", Backup, NO_IMPACT;
    /// Older objects of a backup are missing or corrupt.
    BackupDamaged = "backup_damaged", Backup, NO_IMPACT;
    /// Members encrypt the backup with different keys.
    BackupKeys = "backup_keys", Backup, NO_IMPACT;
    /// A keyspace is not in any backup.
    BackupMissing = "backup_missing", Backup, NO_IMPACT;
    /// The backup holds an earlier cluster, or another history of this one.
    BackupTimelines = "backup_timelines", Backup, NO_IMPACT;
    /// The leader did not report on the backup.
    BackupUnchecked = "backup_unchecked", Backup, NO_IMPACT;

    /// A member's report is missing.
    NoReport = "no_report", Report, NO_IMPACT;
    /// A keyspace has no working leader.
    KeyspaceUnavailable = "keyspace_unavailable", Keyspace, ALL_FAIL;
    /// The cluster has started empty in place of the one in its backup, and refuses clients.
    DataMissing = "data_missing", Keyspace, ALL_FAIL;
    /// A keyspace serves, but has a problem.
    KeyspaceDegraded = "keyspace_degraded", Keyspace, NO_IMPACT;
    /// A keyspace has fewer replicas than usual.
    FewReplicas = "few_replicas", Keyspace, NO_IMPACT;
    /// The keyspaces could not be listed.
    KeyspacesUnchecked = "keyspaces_unchecked", Keyspace, NO_IMPACT;
}
