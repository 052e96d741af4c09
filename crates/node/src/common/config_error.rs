//! Why a configuration is invalid. The API reports it as [`Error::InvalidConfig`].

use crate::common::error::Error;
use crate::common::urls::UrlError;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error(transparent)]
    PeerUrl(UrlError),
    #[error("--{flag}: {source}")]
    Url { flag: &'static str, source: UrlError },
    #[error(
        "--election-timeout[{}ms] should be at least as 5 times as --heartbeat-interval[{}ms]",
        .election.as_millis(),
        .heartbeat.as_millis()
    )]
    ShortElection { election: Duration, heartbeat: Duration },
    #[error("this build has no {0}; enable the `{0}` feature of quorate-node")]
    MissingFeature(&'static str),
    #[error("{name} must be at least {min}")]
    TooSmall { name: &'static str, min: usize },
    #[error("--zone must be 1 to {bytes_max} bytes without control characters")]
    Zone { bytes_max: usize },
    #[error("the retention must not be zero; to keep all history, use `Retention::Forever`")]
    ZeroRetention,
    #[error("--cluster-size must be between 1 and {max}")]
    ClusterSize { max: usize },
    #[error("--join-token must not be empty")]
    EmptyJoinToken,
    #[error("--{flag}: autopilot needs between 1 and {max} URLs")]
    UrlCount { flag: &'static str, max: usize },
    #[error("--{flag}: {url} cannot be dialed: {reason}")]
    Undialable { flag: &'static str, url: String, reason: &'static str },
    #[error("--join needs --listen-peer-urls")]
    JoinWithoutListener,
    #[error(
        "`NodeBuilder::initial_cluster` names other members, which cannot reach this one: set `NodeBuilder::peer_url` \
         and `NodeBuilder::name` to this member's entry"
    )]
    PeersWithoutListener,
    #[error(
        "--join: any host that reaches {url} could join the cluster; use peer mTLS (https and \
         --peer-trusted-ca-file), or set --join-token-file or --join-token"
    )]
    OpenToAnyHost { url: String },
    #[error("initial cluster {initial_cluster} has duplicate url: give each member its own peer URL")]
    DuplicatePeerUrl { initial_cluster: String },
    #[error(
        "couldn't find local name {name:?} in the initial cluster configuration: add {name}=<peer URL> to \
         --initial-cluster"
    )]
    NameNotListed { name: String },
    #[error(
        "--initial-cluster-state existing: --initial-cluster names no other member to join through: use the value \
         that `quorate member add` printed"
    )]
    NoMemberToJoin,
    #[error(
        "{dir}: the data directory was created with --storage-engine {stored}, not {configured}: start it with that \
         engine (to change engines, remove the member, delete its data directory, and add it again)"
    )]
    WrongEngine { dir: PathBuf, stored: &'static str, configured: &'static str },
    #[error(
        "other members encrypt their data, and this one would store the same data in plaintext; give it a key \
         (--encryption-key-file), or start it with --allow-plaintext"
    )]
    KeyMissing,
}

impl From<ConfigError> for Error {
    fn from(error: ConfigError) -> Self {
        Self::InvalidConfig(error.to_string())
    }
}
