//! The table of all server flags, etcd's and Quorate's. Each row gives a flag's name, default, type, help section and
//! support status. The parent module interprets the values.
//!
//! No etcd flag is silently ignored: it is supported, accepted with a startup warning that explains why it has no
//! effect, or rejected with a reason.

use Kind::{Bool, Bytes, Duration, Integer, List, Text, Urls};
use Section::{
    Auth, Autopilot, Backup, Clustering, Features, Limits, Logging, Member, Monitoring, Security, Storage, Tracing,
    Unsafe,
};
use quorate_interop::literal::parse_boolean;

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any text.
    Text,
    /// `true` or `false`; the flag without a value means `true`.
    Bool,
    /// An integer.
    Integer,
    /// A non-negative number of bytes.
    Bytes,
    /// A Go duration, such as `300ms` or `1h30m`.
    Duration,
    /// Comma-separated strings, or a list in a configuration file.
    List,
    /// Comma-separated URLs, or a list in a configuration file.
    Urls,
}

/// The heading under which `--help` lists a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// Settings of this member.
    Member,
    /// Bootstrap, discovery and cluster-wide behaviour.
    Clustering,
    /// Self-managing membership.
    Autopilot,
    /// Storage engine and memory.
    Storage,
    /// Continuous backup.
    Backup,
    /// Limits on the resources that clients can use.
    Limits,
    /// Compaction, integrity checks and other features.
    Features,
    /// TLS and HTTP access.
    Security,
    /// Authentication.
    Auth,
    /// Metrics.
    Monitoring,
    /// Logs.
    Logging,
    /// Distributed tracing.
    Tracing,
    /// Options that can lose data.
    Unsafe,
}

impl Kind {
    const fn value_name(self) -> &'static str {
        match self {
            Text => "TEXT",
            Bool => "BOOL",
            Integer => "NUMBER",
            Bytes => "BYTES",
            Duration => "DURATION",
            List => "LIST",
            Urls => "URLS",
        }
    }
}

impl Section {
    /// The title in `--help`.
    pub const fn title(self) -> &'static str {
        match self {
            Member => "Member",
            Clustering => "Clustering",
            Autopilot => "Autopilot",
            Storage => "Storage",
            Backup => "Backup",
            Limits => "Limits",
            Features => "Features",
            Security => "Security",
            Auth => "Authentication",
            Monitoring => "Monitoring",
            Logging => "Logging",
            Tracing => "Distributed tracing",
            Unsafe => "Unsafe",
        }
    }
}

/// How a flag is supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The flag takes effect.
    Used,
    /// The flag is accepted but has no effect. A startup warning gives this reason.
    Inert(&'static str),
    /// The flag is rejected unless it has its no-op value, because ignoring it would be unsafe.
    Refused {
        /// The no-op value.
        accepts: &'static str,
        /// The reason for the rejection, and the alternative.
        why: &'static str,
    },
    /// A deprecated name for another flag.
    Alias(&'static str),
}

/// A row of the flag table.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name, without leading dashes.
    pub name: &'static str,
    /// The default value, as it would be written on the command line.
    pub default: &'static str,
    pub kind: Kind,
    pub section: Section,
    pub status: Status,
    /// One line for `--help`. Empty for hidden flags.
    pub help: &'static str,
}

impl Flag {
    /// The flag that this one is a deprecated name for, or else itself.
    pub(super) fn target(&'static self) -> &'static Self {
        if let Status::Alias(of) = self.status { find(of).unwrap_or(self) } else { self }
    }

    /// Whether setting `value` asks for nothing.
    pub(super) fn is_default(&self, value: &str) -> bool {
        let is_same_boolean = self.kind == Bool && parse_boolean(value) == parse_boolean(self.default);
        value.is_empty() || value == self.default || is_same_boolean
    }
}

const fn used(name: &'static str, default: &'static str, kind: Kind, section: Section, help: &'static str) -> Flag {
    Flag { name, default, kind, section, status: Status::Used, help }
}

const fn inert(name: &'static str, default: &'static str, kind: Kind, section: Section, why: &'static str) -> Flag {
    Flag { name, default, kind, section, status: Status::Inert(why), help: "" }
}

const fn rejected(name: &'static str, default: &'static str, kind: Kind, section: Section, why: &'static str) -> Flag {
    Flag { name, default, kind, section, status: Status::Refused { accepts: default, why }, help: "" }
}

const fn alias(name: &'static str, kind: Kind, section: Section, of: &'static str) -> Flag {
    Flag { name, default: "", kind, section, status: Status::Alias(of), help: "" }
}

const V2_DISCOVERY: &str = "v2 discovery was removed in etcd 3.6; use --discovery-endpoints or --discovery-srv";
const V2: &str = "there is no v2 store";
const V2_PROXY: &str = "there is no v2 proxy";
const IGNORED_BY_ETCD: &str = "etcd itself has ignored it since 2.0";
const BBOLT_ONLY: &str = "it tunes bbolt, which Quorate does not use; see --storage-engine";
const LOG_RETENTION: &str = "log retention is based on size; see --wal-keep-bytes";

/// Every flag, by section.
pub const FLAGS: &[Flag] = &[
    used("name", "default", Text, Member, "Human-readable name of this member; must appear in --initial-cluster"),
    used("data-dir", "${name}.etcd", Text, Member, "Path to the data directory"),
    used("wal-dir", "", Text, Member, "Path to a dedicated WAL directory; by default the WAL is inside --data-dir"),
    used("listen-peer-urls", "http://localhost:2380", Urls, Member, "URLs to listen on for peer traffic"),
    used(
        "listen-client-urls",
        "http://localhost:2379",
        Urls,
        Member,
        "URLs to listen on for client traffic (gRPC and HTTP)",
    ),
    used(
        "listen-client-http-urls",
        "",
        Urls,
        Member,
        "URLs to listen on for HTTP clients; --listen-client-urls then serves only gRPC",
    ),
    used("listen-keyspace-urls", "", List, Member, "NAME=URL pairs: client listeners that serve only one keyspace"),
    used(
        "advertise-keyspace-urls",
        "",
        List,
        Member,
        "NAME=URL pairs: where clients of a keyspace reach this member; by default, from --listen-keyspace-urls",
    ),
    used("keyspace-domain", "", Text, Member, "Lets the TLS server name NAME.DOMAIN select keyspace NAME"),
    used("heartbeat-interval", "100", Integer, Member, "Interval between leader heartbeats, in milliseconds"),
    used(
        "election-timeout",
        "1000",
        Integer,
        Member,
        "Time without a heartbeat before a follower starts an election, in milliseconds",
    ),
    used(
        "quota-backend-bytes",
        "0",
        Integer,
        Member,
        "Raise the NOSPACE alarm at this data size; 0 uses the available disk space, negative disables the quota and the alarm's memory limits",
    ),
    used(
        "alarm-sticky",
        "false",
        Bool,
        Member,
        "Keep a NOSPACE alarm until it is disarmed, instead of clearing it when space is available",
    ),
    used(
        "max-txn-ops",
        "128",
        Integer,
        Member,
        "Maximum number of operations in each list of a transaction (compare, success, failure)",
    ),
    used("max-request-bytes", "1572864", Bytes, Member, "Maximum request size; capped at 128 MiB"),
    used(
        "max-concurrent-streams",
        "4294967295",
        Integer,
        Member,
        "Maximum concurrent streams per connection, if below the member's own limit; clients queue further calls. 0 means that limit",
    ),
    used(
        "grpc-keepalive-interval",
        "2h",
        Duration,
        Member,
        "Ping a client after its connection has been idle this long",
    ),
    used(
        "grpc-keepalive-timeout",
        "20s",
        Duration,
        Member,
        "Close the connection if a ping is not acknowledged within this time",
    ),
    used(
        "grpc-keepalive-min-time",
        "5s",
        Duration,
        Member,
        "Minimum interval between client pings; clients that keep pinging faster are disconnected. 0 disables",
    ),
    inert("snapshot-count", "10000", Integer, Member, LOG_RETENTION),
    inert("max-snapshots", "5", Integer, Member, "snapshots are not stored as files"),
    inert("max-wals", "5", Integer, Member, LOG_RETENTION),
    inert("backend-batch-interval", "100ms", Duration, Member, BBOLT_ONLY),
    inert("backend-batch-limit", "10000", Integer, Member, BBOLT_ONLY),
    inert("backend-bbolt-freelist-type", "map", Text, Member, BBOLT_ONLY),
    inert("raft-read-timeout", "5s", Duration, Member, "peer connections are monitored with heartbeats"),
    inert("raft-write-timeout", "5s", Duration, Member, "peer connections are monitored with heartbeats"),
    inert("initial-election-tick-advance", "true", Bool, Member, "a starting member always waits one election timeout"),
    used("enable-grpc-gateway", "true", Bool, Member, "Serve the API as JSON over HTTP under /v3/"),
    used("enable-ui", "false", Bool, Member, "Serve the web console under /ui/"),
    used("memory-mlock", "false", Bool, Member, "Lock the process's memory so that it is never swapped out"),
    inert("socket-reuse-address", "false", Bool, Member, "listeners always set SO_REUSEADDR"),
    used(
        "socket-reuse-port",
        "false",
        Bool,
        Member,
        "Set SO_REUSEPORT on listeners, so that other processes can bind the same ports",
    ),
    used("feature-gates", "", List, Member, "Comma-separated feature gates, each Name=true or Name=false"),
    used(
        "config-file",
        "",
        Text,
        Member,
        "Path to a YAML configuration file, which replaces most other flags and variables",
    ),
    used(
        "advertise-client-urls",
        "http://localhost:2379",
        Urls,
        Clustering,
        "Client URLs to advertise; required with --listen-client-urls, unless --join is set",
    ),
    used(
        "initial-advertise-peer-urls",
        "http://localhost:2380",
        Urls,
        Clustering,
        "Peer URLs to advertise to the rest of the cluster",
    ),
    used(
        "initial-cluster",
        "default=http://localhost:2380",
        List,
        Clustering,
        "Initial members for bootstrapping, as name=peer-url pairs",
    ),
    used(
        "initial-cluster-state",
        "new",
        Text,
        Clustering,
        "Initial cluster state: new (bootstrap a cluster) or existing (join one after `member add`)",
    ),
    used(
        "initial-cluster-token",
        "etcd-cluster",
        Text,
        Clustering,
        "Bootstrap token that distinguishes clusters with the same configuration",
    ),
    used(
        "strict-reconfig-check",
        "true",
        Bool,
        Clustering,
        "Reject membership changes that would cause a loss of quorum",
    ),
    used(
        "pre-vote",
        "true",
        Bool,
        Clustering,
        "Run Raft's pre-vote phase, so that a rejoining member does not disrupt the leader",
    ),
    used(
        "auto-compaction-mode",
        "periodic",
        Text,
        Clustering,
        "How to interpret --auto-compaction-retention: periodic or revision",
    ),
    used(
        "auto-compaction-retention",
        "0",
        Text,
        Clustering,
        "History to keep: hours or a duration (periodic), or a number of revisions (revision); 0 disables",
    ),
    rejected("discovery", "", Text, Clustering, V2_DISCOVERY),
    used("discovery-cacert", "", Text, Clustering, "CA bundle for verifying the discovery service's certificates"),
    used("discovery-cert", "", Text, Clustering, "Client certificate for the discovery service"),
    used("discovery-dial-timeout", "2s", Duration, Clustering, "Timeout for connecting to the discovery service"),
    used(
        "discovery-endpoints",
        "",
        List,
        Clustering,
        "Client URLs of an existing cluster to use as the discovery service",
    ),
    inert("discovery-fallback", "exit", Text, Clustering, V2_DISCOVERY),
    used(
        "discovery-insecure-skip-tls-verify",
        "false",
        Bool,
        Clustering,
        "Skip verification of the discovery service's certificate (for testing only)",
    ),
    used(
        "discovery-insecure-transport",
        "true",
        Bool,
        Clustering,
        "Connect without TLS to discovery endpoints that have no scheme",
    ),
    used(
        "discovery-keepalive-time",
        "2s",
        Duration,
        Clustering,
        "Interval between keepalive pings to the discovery service; raised to at least 10s, as in etcd",
    ),
    used(
        "discovery-keepalive-timeout",
        "6s",
        Duration,
        Clustering,
        "Timeout for keepalive pings to the discovery service",
    ),
    used("discovery-key", "", Text, Clustering, "Private key for --discovery-cert"),
    used("discovery-password", "", Text, Clustering, "Password for --discovery-user, unless that flag includes one"),
    inert("discovery-proxy", "", Text, Clustering, V2_DISCOVERY),
    used("discovery-request-timeout", "5s", Duration, Clustering, "Timeout for requests to the discovery service"),
    used(
        "discovery-srv",
        "",
        Text,
        Clustering,
        "Domain whose DNS SRV records list the initial members; replaces --initial-cluster",
    ),
    used("discovery-srv-name", "", Text, Clustering, "Suffix for the service name in SRV queries"),
    used(
        "discovery-srv-server",
        "",
        Text,
        Clustering,
        "DNS server for SRV queries, such as Consul, as address:port; defaults to the system's name servers",
    ),
    used("discovery-token", "", Text, Clustering, "Token that identifies this cluster to the discovery service"),
    used("discovery-user", "", Text, Clustering, "User for the discovery service, as name or name:password"),
    inert("v2-deprecation", "write-only", Text, Clustering, V2),
    inert("enable-v2", "false", Bool, Clustering, V2),
    inert("experimental-enable-v2v3", "", Text, Clustering, V2),
    rejected(
        "proxy",
        "off",
        Text,
        Clustering,
        "the v2 proxy is not supported, and ignoring this flag would start a full member",
    ),
    inert("proxy-dial-timeout", "1000", Integer, Clustering, V2_PROXY),
    inert("proxy-failure-wait", "5000", Integer, Clustering, V2_PROXY),
    inert("proxy-read-timeout", "0", Integer, Clustering, V2_PROXY),
    inert("proxy-refresh-interval", "30000", Integer, Clustering, V2_PROXY),
    inert("proxy-write-timeout", "5000", Integer, Clustering, V2_PROXY),
    // Declared as booleans because etcd accepts them both without a value and with `=<anything>`.
    inert("cluster-active-size", "", Bool, Member, IGNORED_BY_ETCD),
    inert("cluster-remove-delay", "", Bool, Member, IGNORED_BY_ETCD),
    inert("cluster-sync-interval", "", Bool, Member, IGNORED_BY_ETCD),
    inert("force", "", Bool, Member, IGNORED_BY_ETCD),
    inert("max-result-buffer", "", Bool, Member, IGNORED_BY_ETCD),
    inert("max-retry-attempts", "", Bool, Member, IGNORED_BY_ETCD),
    inert("peer-election-timeout", "", Bool, Member, IGNORED_BY_ETCD),
    inert("peer-heartbeat-interval", "", Bool, Member, IGNORED_BY_ETCD),
    inert("retry-interval", "", Bool, Member, IGNORED_BY_ETCD),
    inert("snapshot", "", Bool, Member, IGNORED_BY_ETCD),
    inert("v", "", Bool, Member, IGNORED_BY_ETCD),
    inert("vv", "", Bool, Member, IGNORED_BY_ETCD),
    inert("config", "", Bool, Member, "etcd itself has ignored it since 2.0; use --config-file"),
    inert("test.coverprofile", "", Bool, Member, "it is for etcd's own tests"),
    inert("test.outputdir", "", Bool, Member, "it is for etcd's own tests"),
    used(
        "join",
        "",
        Urls,
        Autopilot,
        "Peer URLs through which to form or join a cluster; a DNS name may resolve to several members",
    ),
    used("cluster-size", "3", Integer, Autopilot, "Target number of voters; additional members remain learners"),
    used(
        "join-token",
        "",
        Text,
        Autopilot,
        "Shared secret for joining; required unless peers use mutual TLS or listen only on loopback",
    ),
    used("join-token-file", "", Text, Autopilot, "Path to a file that contains the join token"),
    used(
        "dead-member-timeout",
        "5m",
        Duration,
        Autopilot,
        "Replace a member that has been unreachable this long; 0 disables",
    ),
    used(
        "rejoin-on",
        "",
        Text,
        Autopilot,
        "Comma-separated names of members that join again at startup, even if they were removed on purpose",
    ),
    used("zone", "", Text, Autopilot, "Failure domain of this member, such as an availability zone or a rack"),
    used("early-commit", "true", Bool, Clustering, "Let distant followers acknowledge writes a round trip sooner"),
    used(
        "memory-mib",
        "0",
        Integer,
        Storage,
        "Memory that the member may use, in MiB, if that is less than its cgroup or the machine has; sizes its limits; at least 64",
    ),
    used("storage-engine", "redb", Text, Storage, "Storage engine: redb, sled or memory (not persistent)"),
    used(
        "trash-retention",
        "24h",
        Duration,
        Storage,
        "How long a deleted keyspace can be undeleted; 0 erases it at once",
    ),
    used("compression", "true", Bool, Storage, "Compress stored values, the backup and traffic between members"),
    used(
        "encryption-key-file",
        "",
        Text,
        Storage,
        "Encrypt data at rest with the key in this file: 32 bytes, raw, hex or base64",
    ),
    used(
        "encryption-key-command",
        "",
        Text,
        Storage,
        "Shell command that prints the encryption key, for a KMS or Vault",
    ),
    used("encryption-key-command-timeout", "30s", Duration, Storage, "Timeout for a command that prints a key"),
    used("encryption-old-key-file", "", List, Storage, "Files with earlier encryption keys, for rotation"),
    used("encryption-old-key-command", "", Text, Storage, "Shell command that prints an earlier encryption key"),
    used(
        "allow-plaintext",
        "false",
        Bool,
        Storage,
        "Join an encrypted cluster without a key, or turn encryption on although earlier data cannot be encrypted",
    ),
    used(
        "engine-cache-bytes",
        "0",
        Bytes,
        Storage,
        "Size of the storage engine's page cache; 0 selects 8 MiB for redb and 32 MiB for sled, or less if memory is small",
    ),
    used(
        "record-cache-bytes",
        "",
        Bytes,
        Storage,
        "Size of the cache of records that all keyspaces share; by default an eighth of the memory, up to 4 GiB",
    ),
    used(
        "write-buffer-bytes",
        "33554432",
        Bytes,
        Storage,
        "Maximum size of the in-memory write buffer; writes block while it is full. The default shrinks to 1/32 of the memory",
    ),
    used(
        "wal-segment-bytes",
        "67108864",
        Bytes,
        Storage,
        "Size that WAL segment files grow to; the default shrinks to 1/32 of a small disk",
    ),
    used(
        "wal-keep-bytes",
        "67108864",
        Bytes,
        Storage,
        "Amount of log to retain for slow followers, or more with large data; those further behind receive a snapshot",
    ),
    used(
        "backup-url",
        "",
        Text,
        Backup,
        "Continuously archive keyspaces without a zone limit to this s3://, gs://, az:// or file:// URL",
    ),
    used("backup-retention", "168h", Duration, Backup, "How far back a restore can go; 0 keeps everything"),
    used(
        "backup-base-interval",
        "24h",
        Duration,
        Backup,
        "Longest time between base snapshots of a keyspace that changes",
    ),
    used(
        "backup-buffer-bytes",
        "1073741824",
        Bytes,
        Backup,
        "Maximum size of the log kept while the archive is unreachable; beyond it the archive gets a gap",
    ),
    used(
        "backup-revert-without-auth",
        "false",
        Bool,
        Backup,
        "Let any client of a keyspace that has authentication off read its compacted history from the archive",
    ),
    used(
        "max-connections",
        "16384",
        Integer,
        Limits,
        "Maximum number of client connections; further ones wait to be accepted",
    ),
    used(
        "max-concurrent-requests",
        "65536",
        Integer,
        Limits,
        "Maximum number of concurrent requests and streams. Renewals, watches and probes have a further allowance",
    ),
    used(
        "max-watchers-per-stream",
        "100000",
        Integer,
        Limits,
        "Maximum number of watchers on one stream; further ones are rejected",
    ),
    used(
        "max-watchers",
        "1000000",
        Integer,
        Limits,
        "Maximum number of watchers of each keyspace on this member; further ones are rejected",
    ),
    used(
        "max-leases",
        "1000000",
        Integer,
        Limits,
        "Maximum number of leases, up to 1500000; further grants are rejected",
    ),
    used(
        "max-inflight-bytes",
        "0",
        Bytes,
        Limits,
        "Maximum total size of requests being received or executed; 0 means 1/8 of memory, up to 256 MiB",
    ),
    used(
        "max-response-buffer-bytes",
        "0",
        Bytes,
        Limits,
        "Maximum total size of large responses waiting to be sent; 0 means 1/8 of memory, up to 256 MiB",
    ),
    used(
        "max-proposal-bytes",
        "0",
        Bytes,
        Limits,
        "Maximum total size of writes in flight; further ones wait. 0 means 1/16 of memory, up to 64 MiB",
    ),
    used(
        "max-waiting-requests",
        "65536",
        Integer,
        Limits,
        "Maximum number of queued writes, and of reads waiting for the leader; further ones are rejected",
    ),
    used(
        "max-heavy-tasks",
        "3",
        Integer,
        Limits,
        "Maximum number of concurrent hashes, defragmentations and snapshot preparations; further ones are rejected",
    ),
    used("max-header-bytes", "65536", Bytes, Limits, "Maximum size of a request's headers"),
    used(
        "header-read-timeout",
        "10s",
        Duration,
        Limits,
        "Time allowed for a new connection to send its first request or its HTTP/2 settings",
    ),
    used(
        "watch-queue-events",
        "1024",
        Integer,
        Limits,
        "Maximum number of events queued for a slow watcher; beyond that it catches up from history",
    ),
    used("drain-delay", "0s", Duration, Limits, "At shutdown, keep serving this long while /readyz fails"),
    used("shutdown-timeout", "5s", Duration, Limits, "Time allowed for in-flight requests to finish at shutdown"),
    used(
        "watch-progress-notify-interval",
        "10m",
        Duration,
        Features,
        "Interval between progress notifications for idle watchers that request them",
    ),
    used(
        "compaction-batch-limit",
        "10000",
        Integer,
        Features,
        "Maximum number of keys deleted in each compaction batch; fewer if their records fill many pages of the engine",
    ),
    used("compaction-sleep-interval", "10ms", Duration, Features, "Interval between compaction batches"),
    used("max-learners", "1", Integer, Features, "Maximum number of learners in the cluster"),
    inert(
        "bootstrap-defrag-threshold-megabytes",
        "0",
        Integer,
        Features,
        "the storage engine reuses free space automatically",
    ),
    used(
        "compact-hash-check-time",
        "1m",
        Duration,
        Features,
        "Interval at which the leader compares the members' hashes at the latest compaction revision",
    ),
    used(
        "corrupt-check-time",
        "1h",
        Duration,
        Features,
        "Interval at which the leader compares all members' data to detect corruption; 0s disables",
    ),
    used(
        "downgrade-check-time",
        "5s",
        Duration,
        Features,
        "Interval at which the leader checks the progress of a downgrade",
    ),
    used(
        "peer-skip-client-san-verification",
        "false",
        Bool,
        Features,
        "Skip SAN verification of peer client certificates",
    ),
    inert("snapshot-catchup-entries", "5000", Integer, Features, LOG_RETENTION),
    used(
        "warning-apply-duration",
        "100ms",
        Duration,
        Features,
        "Log a warning if applying an entry takes longer than this",
    ),
    used(
        "auto-tls",
        "false",
        Bool,
        Security,
        "Use a generated self-signed certificate for client TLS, unless --cert-file is set",
    ),
    used(
        "cert-file",
        "",
        Text,
        Security,
        "Server certificate (PEM) for client TLS, followed by any intermediate certificates",
    ),
    used(
        "cipher-suites",
        "",
        List,
        Security,
        "Allowed TLS 1.2 cipher suites, by their Go names; defaults to all secure suites",
    ),
    used(
        "client-cert-allowed-hostname",
        "",
        List,
        Security,
        "Accept only client certificates that are valid for one of these hostnames",
    ),
    used(
        "client-cert-allowed-cn",
        "",
        List,
        Security,
        "Accept only client certificates with one of these common names; etcd has this only in its configuration file",
    ),
    used(
        "client-cert-auth",
        "false",
        Bool,
        Security,
        "Require certificates from TLS clients, and use the common name as the user name",
    ),
    used(
        "client-cert-file",
        "",
        Text,
        Security,
        "Accepted for etcd compatibility and otherwise unused; requires --client-key-file",
    ),
    used("client-crl-file", "", Text, Security, "Certificate revocation list for client certificates"),
    used(
        "client-key-file",
        "",
        Text,
        Security,
        "Accepted for etcd compatibility and otherwise unused; requires --client-cert-file",
    ),
    used(
        "cors",
        "self",
        List,
        Security,
        "Origins of the web pages that may call the member (CORS); * allows all, self only the member's own",
    ),
    used(
        "host-whitelist",
        "*",
        List,
        Security,
        "Hostnames accepted in HTTP requests without TLS; * allows all, self only the member's own",
    ),
    used("key-file", "", Text, Security, "Private key (PEM) for --cert-file"),
    used(
        "peer-auto-tls",
        "false",
        Bool,
        Security,
        "Use generated self-signed certificates for peer TLS; traffic is encrypted but peers are not authenticated",
    ),
    used("peer-cert-allowed-cn", "", List, Security, "Accept only peer certificates with one of these common names"),
    used(
        "peer-cert-allowed-hostname",
        "",
        List,
        Security,
        "Accept only peer certificates that are valid for one of these hostnames",
    ),
    used("peer-cert-file", "", Text, Security, "Certificate (PEM) for peer TLS"),
    used("peer-client-cert-auth", "false", Bool, Security, "Require client certificates on incoming peer connections"),
    used(
        "peer-client-cert-file",
        "",
        Text,
        Security,
        "Certificate for outgoing peer connections; defaults to --peer-cert-file",
    ),
    used("peer-client-key-file", "", Text, Security, "Private key for --peer-client-cert-file"),
    used("peer-crl-file", "", Text, Security, "Certificate revocation list for peer certificates"),
    used("peer-key-file", "", Text, Security, "Private key (PEM) for --peer-cert-file"),
    used(
        "peer-trusted-ca-file",
        "",
        Text,
        Security,
        "CA bundle for verifying peers; setting it makes peer certificates mandatory",
    ),
    used(
        "self-signed-cert-validity",
        "1",
        Integer,
        Security,
        "Validity in years of the certificates generated by --auto-tls and --peer-auto-tls",
    ),
    used("tls-max-version", "", Text, Security, "Maximum TLS version: TLS1.2 or TLS1.3; defaults to the latest"),
    used("tls-min-version", "TLS1.2", Text, Security, "Minimum TLS version: TLS1.2 or TLS1.3"),
    used(
        "trusted-ca-file",
        "",
        Text,
        Security,
        "CA bundle for verifying TLS clients; setting it makes client certificates mandatory",
    ),
    used(
        "auth-token",
        "simple",
        Text,
        Auth,
        "Token type: simple, or jwt,pub-key=FILE,priv-key=FILE,sign-method=RS256,ttl=5m",
    ),
    used("auth-token-ttl", "300", Integer, Auth, "Time in seconds after which an unused simple token expires"),
    inert(
        "bcrypt-cost",
        "10",
        Integer,
        Auth,
        "passwords are hashed with argon2id; imported bcrypt hashes keep their cost",
    ),
    used(
        "enable-auth",
        "false",
        Bool,
        Auth,
        "Before accepting clients, turn authentication on if it is off; root logs in with a certificate",
    ),
    used(
        "max-auth-tokens",
        "65536",
        Integer,
        Auth,
        "Maximum number of simple tokens; beyond that the least recently used is evicted",
    ),
    used(
        "max-login-queue",
        "65536",
        Integer,
        Auth,
        "Maximum number of running and queued password hashes and checks; further ones are rejected",
    ),
    used(
        "listen-metrics-urls",
        "",
        Urls,
        Monitoring,
        "Additional URLs on which to serve /metrics, /debug and the health endpoints",
    ),
    used("metrics", "basic", Text, Monitoring, "Level of detail: basic, or extensive (adds gRPC latency histograms)"),
    used("enable-pprof", "false", Bool, Monitoring, "Serve profiles and memory statistics under /debug/pprof"),
    used("log-level", "info", Text, Logging, "Log level: debug, info, warn or error (panic and fatal mean error)"),
    used(
        "log-format",
        "json",
        Text,
        Logging,
        "Log format: json, etcd (JSON with etcd's keys), or text (alias: console)",
    ),
    used(
        "log-outputs",
        "default",
        List,
        Logging,
        "Log destinations: stderr, stdout or file paths (default and systemd/journal mean stderr)",
    ),
    inert("debug", "false", Bool, Logging, "use --log-level=debug"),
    inert("disable-log-sampling", "false", Bool, Logging, "the log is not sampled"),
    inert("log-package-levels", "", Text, Logging, "use --log-level"),
    used("logger", "zap", Text, Logging, "Accepted for etcd compatibility; the only supported value is zap"),
    used(
        "warning-unary-request-duration",
        "300ms",
        Duration,
        Logging,
        "Log a warning if a unary request takes longer than this",
    ),
    used(
        "audit-log-path",
        "",
        Text,
        Logging,
        "Path to the audit log, which has one JSON line per request with the user, method, keys and outcome",
    ),
    used("audit-log-reads", "true", Bool, Logging, "Include reads in the audit log"),
    used("audit-log-max-bytes", "104857600", Bytes, Logging, "Size at which the audit log is rotated"),
    used("audit-log-max-files", "10", Integer, Logging, "Number of rotated audit log files to keep"),
    used("audit-log-queue-bytes", "16777216", Bytes, Logging, "Maximum size of the audit log's write queue"),
    used(
        "audit-log-when-full",
        "wait",
        Text,
        Logging,
        "What to do when the audit log's queue is full: wait (delay responses) or drop (discard and count lines)",
    ),
    used(
        "enable-log-rotation",
        "false",
        Bool,
        Logging,
        "Rotate the log file by size; requires one file in --log-outputs",
    ),
    used(
        "log-rotation-config-json",
        r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
        Text,
        Logging,
        "Log rotation settings: maxsize in MiB, maxage in days, and maxbackups (0 keeps all rotated files)",
    ),
    used(
        "enable-distributed-tracing",
        "false",
        Bool,
        Tracing,
        "Export a span for each sampled request using OTLP over gRPC",
    ),
    used("distributed-tracing-address", "localhost:4317", Text, Tracing, "Address of the OTLP collector, as host:port"),
    used(
        "distributed-tracing-instance-id",
        "",
        Text,
        Tracing,
        "Service instance ID in traces; must be unique for each member",
    ),
    used(
        "distributed-tracing-sampling-rate",
        "0",
        Integer,
        Tracing,
        "Requests sampled per million; a request with a trace context follows its caller's sampling decision",
    ),
    used("distributed-tracing-service-name", "etcd", Text, Tracing, "Service name in traces"),
    used("unsafe-no-fsync", "false", Bool, Unsafe, "Disable fsync; a crash can lose data"),
    used(
        "force-new-cluster",
        "false",
        Bool,
        Unsafe,
        "Make this member the only voter after a majority is lost; applied once, then ignored",
    ),
    used(
        "force-new-cluster-bump-amount",
        "0",
        Integer,
        Unsafe,
        "With --force-new-cluster, increase the revision by this amount and compact the history; 0 follows the clock and keeps it",
    ),
    used(
        "force-new-cluster-on",
        "",
        Text,
        Unsafe,
        "Apply --force-new-cluster on the member with this --name, and on no other",
    ),
    used(
        "force-new-cluster-without-keys",
        "false",
        Bool,
        Unsafe,
        "Allow --force-new-cluster on a catalog-only member; named keyspaces stay, and the default keyspace starts empty",
    ),
    alias("experimental-backend-bbolt-freelist-type", Text, Member, "backend-bbolt-freelist-type"),
    alias(
        "experimental-bootstrap-defrag-threshold-megabytes",
        Integer,
        Features,
        "bootstrap-defrag-threshold-megabytes",
    ),
    used(
        "experimental-compact-hash-check-enabled",
        "true",
        Bool,
        Features,
        "Compare the members' hashes after each compaction",
    ),
    alias("experimental-compact-hash-check-time", Duration, Features, "compact-hash-check-time"),
    alias("experimental-compaction-batch-limit", Integer, Features, "compaction-batch-limit"),
    alias("experimental-compaction-sleep-interval", Duration, Features, "compaction-sleep-interval"),
    alias("experimental-corrupt-check-time", Duration, Features, "corrupt-check-time"),
    alias("experimental-distributed-tracing-address", Text, Tracing, "distributed-tracing-address"),
    alias("experimental-distributed-tracing-instance-id", Text, Tracing, "distributed-tracing-instance-id"),
    alias("experimental-distributed-tracing-sampling-rate", Integer, Tracing, "distributed-tracing-sampling-rate"),
    alias("experimental-distributed-tracing-service-name", Text, Tracing, "distributed-tracing-service-name"),
    alias("experimental-downgrade-check-time", Duration, Features, "downgrade-check-time"),
    alias("experimental-enable-distributed-tracing", Bool, Tracing, "enable-distributed-tracing"),
    inert("experimental-enable-lease-checkpoint", "false", Bool, Features, "leases are checkpointed automatically"),
    inert(
        "experimental-enable-lease-checkpoint-persist",
        "false",
        Bool,
        Features,
        "leases are checkpointed automatically",
    ),
    used(
        "experimental-initial-corrupt-check",
        "true",
        Bool,
        Features,
        "Compare this member's data with its peers' at startup; see --initial-corrupt-check-bytes",
    ),
    used(
        "initial-corrupt-check-bytes",
        "268435456",
        Bytes,
        Features,
        "Skip the startup corruption check if the data is larger than this; the leader's periodic check still runs",
    ),
    used(
        "self-rebuild",
        "true",
        Bool,
        Features,
        "Rebuild this member from its peers if its data is corrupt or differs from the majority's; if false, only \
         raise the CORRUPT alarm",
    ),
    used(
        "scrub-bytes-per-second",
        "2097152",
        Bytes,
        Features,
        "Read rate of the background scrub, which detects on-disk corruption early; 0 disables",
    ),
    used("scrub-interval", "24h", Duration, Features, "Minimum interval between scrubs, measured from start to start"),
    alias("experimental-max-learners", Integer, Features, "max-learners"),
    alias("experimental-memory-mlock", Bool, Member, "memory-mlock"),
    alias("experimental-peer-skip-client-san-verification", Bool, Features, "peer-skip-client-san-verification"),
    alias("experimental-snapshot-catchup-entries", Integer, Features, "snapshot-catchup-entries"),
    inert("experimental-stop-grpc-service-on-defrag", "false", Bool, Features, "defragmentation is online"),
    inert(
        "experimental-txn-mode-write-with-shared-buffer",
        "true",
        Bool,
        Features,
        "transactions have no read buffer to share",
    ),
    alias("experimental-warning-apply-duration", Duration, Features, "warning-apply-duration"),
    alias("experimental-warning-unary-request-duration", Duration, Logging, "warning-unary-request-duration"),
    inert(
        "experimental-wait-cluster-ready-timeout",
        "5s",
        Duration,
        Features,
        "clients are served once the member is ready, however long that takes",
    ),
    alias("experimental-watch-progress-notify-interval", Duration, Features, "watch-progress-notify-interval"),
];

/// How a feature gate is supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gate {
    /// The gate is another name for this flag.
    Flag(&'static str),
    /// The gate has no effect. A startup warning gives this reason.
    Inert(&'static str),
}

/// The etcd feature gates that `--feature-gates` accepts.
pub const FEATURE_GATES: &[(&str, Gate)] = &[
    ("AllAlpha", Gate::Inert("set each gate by name")),
    ("AllBeta", Gate::Inert("set each gate by name")),
    ("StopGRPCServiceOnDefrag", Gate::Inert("defragmentation is online")),
    ("InitialCorruptCheck", Gate::Flag("experimental-initial-corrupt-check")),
    ("CompactHashCheck", Gate::Flag("experimental-compact-hash-check-enabled")),
    ("TxnModeWriteWithSharedBuffer", Gate::Inert("transactions have no read buffer to share")),
    ("LeaseCheckpoint", Gate::Inert("leases are checkpointed automatically")),
    ("LeaseCheckpointPersist", Gate::Inert("leases are checkpointed automatically")),
    ("SetMemberLocalAddr", Gate::Inert("the operating system chooses the local address")),
    ("FastLeaseKeepAlive", Gate::Inert("keep-alives do not wait for the log")),
    ("PriorityRequest", Gate::Inert("requests are not prioritized")),
    ("NonBlockingDefrag", Gate::Inert("defragmentation is online")),
];

/// Looks up a flag by its name, without leading dashes.
pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// Builds the clap `server` subcommand with every flag, grouped by section. Values stay strings;
/// [`crate::ServerConfig`] parses them.
pub fn command() -> clap::Command {
    let mut command = clap::Command::new("server")
        .about("Run a cluster member")
        .long_about(
            "Run a cluster member.\n\nEvery flag can also be set with the environment variable QUORATE_<NAME> or \
             ETCD_<NAME>, where <NAME> is the flag's name in upper case with '_' for '-'. Flags take precedence over \
             QUORATE_ variables, and those over ETCD_ variables. Flags may start with one or two dashes.",
        )
        .display_name("quorate")
        .version(crate::version::LONG)
        .disable_help_subcommand(true);
    for flag in FLAGS {
        let mut arg = clap::Arg::new(flag.name)
            .long(flag.name)
            .value_name(flag.kind.value_name())
            .help_heading(flag.section.title())
            .overrides_with(flag.name)
            .hide(flag.help.is_empty())
            .allow_hyphen_values(true);
        if flag.kind == Bool {
            arg = arg.num_args(0..=1).require_equals(true).default_missing_value("true");
        }
        let default = if flag.default.is_empty() { String::new() } else { format!(" [default: {}]", flag.default) };
        command = command.arg(arg.help(format!("{}{default}", flag.help)));
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn names_are_unique_and_aliases_match_their_target_kind() {
        let mut names = HashSet::new();
        for flag in FLAGS {
            assert!(names.insert(flag.name), "--{} is defined twice", flag.name);
            if let Status::Alias(of) = flag.status {
                let target = find(of).expect(of);
                assert_eq!(target.kind, flag.kind, "--{}", flag.name);
                assert!(!matches!(target.status, Status::Alias(_)), "--{} is an alias of an alias", flag.name);
            }
        }
    }

    #[test]
    fn only_supported_flags_have_help() {
        for flag in FLAGS {
            assert_eq!(flag.status == Status::Used, !flag.help.is_empty(), "--{}", flag.name);
        }
    }

    #[test]
    fn clap_accepts_the_table() {
        command().debug_assert();
    }
}
