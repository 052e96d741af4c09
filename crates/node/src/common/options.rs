//! Optional features of a node.

use crate::common::config::Config;
use crate::common::config_error::ConfigError;
use crate::common::urls;
use quorate_crypto::Keyring;
use std::fmt;
use std::time::Duration;

const ZONE_BYTES_MAX: usize = 128;

/// The most URLs in a list that autopilot accepts.
pub(crate) const URLS_MAX: usize = 32;

/// Optional features, in [`Config::options`]. The default enables only compression and early commit.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct NodeOptions {
    /// The failure domain that this member runs in, such as an availability zone or a rack. At most 128 bytes.
    pub zone: Option<String>,
    /// Self-managing membership. [`Config::initial_cluster`] is then ignored.
    pub autopilot: Option<Autopilot>,
    /// Encrypts the data directory. A plaintext directory is converted at startup, and one that was encrypted with an
    /// old key of the keyring moves to its current key. An encrypted directory does not open without its key.
    pub encryption: Option<Keyring>,
    /// Lets a member without [`encryption`](Self::encryption) join a cluster in which others encrypt their data. A member
    /// that has data does not need it.
    pub allow_plaintext: bool,
    /// The size up to which the log keeps entries that a [continuous backup](crate::archive) has not released. Beyond
    /// it, or on a low disk, they are purged anyway. 0 keeps none.
    pub archive_log_bytes: u64,
    /// Lets any client of a keyspace that has authentication off read its compacted history from the continuous backup,
    /// as a revert does. Otherwise only the keyspace's root and the embedding program may.
    pub backup_revert_without_auth: bool,
    /// Lets [`Config::force_new_cluster`] apply to a [catalog-only](crate::Node::is_catalog_only) member, after all
    /// voters are lost. The named keyspaces are kept, and the default keyspace loses its keys and leases.
    pub force_new_cluster_without_keys: bool,
    /// Keeps [`Config::force_new_cluster`] from skipping revisions. For the simulator, whose oracle counts them.
    #[doc(hidden)]
    pub force_new_cluster_reuses_revisions: bool,
    /// Keeps this member from compressing its engines, its backup uploads and its connections to peers. Records that
    /// are already compressed are converted back in the background.
    pub disable_compression: bool,
    /// Keeps this member, as a leader, from letting distant followers commit before it does. A write at a follower then
    /// takes two round trips instead of one, and reads and lease renewals do not wait for a follower's disk.
    pub disable_early_commit: bool,
    /// How much history to keep in the keyspaces that have no retention of their own. `None` keeps all of it, and logs a
    /// warning at the start.
    pub retention: Option<Retention>,
    /// How long a deleted keyspace can be [undeleted](crate::Node::undelete_keyspace), rounded up to whole seconds.
    /// `None` is a day, and zero erases it at once. The leader's value applies, so give every member the same one.
    pub trash_retention: Option<Duration>,
    /// The member's memory, of which watchers, responses and jobs may take 3/8 together. With `None`, only their own
    /// limits apply.
    pub memory_bytes: Option<u64>,
    /// The server's limit on the leases of each keyspace, which the node only reports.
    #[doc(hidden)]
    pub leases_max: Option<usize>,
}

/// How much of a keyspace's history stays readable. The current value of every key stays in any case.
///
/// The keyspace's leader compacts the rest, so give every member the same retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Retention {
    /// The history of at least this long, which must not be zero. Compacts once per period and at least hourly, after
    /// the member has run for one period.
    Period(Duration),
    /// At least this many revisions, which must not be zero. Compacts every five minutes.
    Revisions(u64),
    /// Everything, until the program or a client compacts it.
    Forever,
}

/// Settings for self-managing membership. Give every member the same ones.
///
/// ```
/// use quorate_node::{Autopilot, Config};
///
/// let mut autopilot = Autopilot::new(["http://quorate.internal:2380"]);
/// autopilot.cluster_size = 5;
/// autopilot.join_token = Some("a long random secret".into());
/// let mut config = Config::default();
/// config.options.autopilot = Some(autopilot);
/// ```
#[derive(Clone)]
#[non_exhaustive]
pub struct Autopilot {
    /// Peer URLs of members. Every address of a DNS name is contacted.
    pub join: Vec<String>,
    /// The number of voters, from 1 to [`Autopilot::CLUSTER_SIZE_MAX`].
    pub cluster_size: usize,
    /// A secret that all members share. Required if peers are accepted off loopback without mutual TLS.
    pub join_token: Option<String>,
    /// How long a member must be unreachable before it is replaced. Zero disables replacement.
    pub dead_member_timeout: Duration,
}

impl Autopilot {
    /// The largest [`cluster_size`](Self::cluster_size).
    pub const CLUSTER_SIZE_MAX: usize = 15;

    pub(crate) const DEAD_MEMBER_TIMEOUT: Duration = Duration::from_secs(300);

    /// Three voters, no join token, and replacement after five minutes.
    pub fn new(join: impl IntoIterator<Item = impl Into<String>>) -> Self {
        let join = join.into_iter().map(Into::into).collect();
        Self { join, cluster_size: 3, join_token: None, dead_member_timeout: Self::DEAD_MEMBER_TIMEOUT }
    }

    fn check(&self, config: &Config, peers_authenticated: bool) -> Result<(), ConfigError> {
        if !(1..=Self::CLUSTER_SIZE_MAX).contains(&self.cluster_size) {
            return Err(ConfigError::ClusterSize { max: Self::CLUSTER_SIZE_MAX });
        }
        if self.join_token.as_deref() == Some("") {
            return Err(ConfigError::EmptyJoinToken);
        }
        for (flag, list) in [("join", &self.join), ("initial-advertise-peer-urls", &config.initial_advertise_peer_urls)]
        {
            if !(1..=URLS_MAX).contains(&list.len()) {
                return Err(ConfigError::UrlCount { flag, max: URLS_MAX });
            }
            for url in list {
                let endpoint = urls::parse(url).map_err(|source| ConfigError::Url { flag, source })?;
                if let Some(reason) = endpoint.undialable_reason() {
                    return Err(ConfigError::Undialable { flag, url: url.clone(), reason });
                }
            }
        }
        if config.listen_peer_urls.is_empty() {
            return Err(ConfigError::JoinWithoutListener);
        }
        for url in &config.listen_peer_urls {
            let endpoint = urls::parse(url).map_err(ConfigError::PeerUrl)?;
            if !(endpoint.is_local() || self.join_token.is_some() || endpoint.is_tls() && peers_authenticated) {
                return Err(ConfigError::OpenToAnyHost { url: url.clone() });
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Autopilot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Autopilot")
            .field("join", &self.join)
            .field("cluster_size", &self.cluster_size)
            .field("join_token", &self.join_token.as_ref().map(|_| "<redacted>"))
            .field("dead_member_timeout", &self.dead_member_timeout)
            .finish()
    }
}

impl NodeOptions {
    /// The default of [`trash_retention`](Self::trash_retention).
    pub const TRASH_RETENTION: Duration = Duration::from_hours(24);

    pub(super) fn check(&self, config: &Config, peers_authenticated: bool) -> Result<(), ConfigError> {
        let is_valid = |zone: &str| (1..=ZONE_BYTES_MAX).contains(&zone.len()) && !zone.contains(char::is_control);
        if self.zone.as_deref().is_some_and(|zone| !is_valid(zone)) {
            return Err(ConfigError::Zone { bytes_max: ZONE_BYTES_MAX });
        }
        if matches!(self.retention, Some(Retention::Period(Duration::ZERO) | Retention::Revisions(0))) {
            return Err(ConfigError::ZeroRetention);
        }
        if self.encryption.is_some() && !cfg!(feature = "encryption") {
            return Err(ConfigError::MissingFeature("encryption"));
        }
        self.autopilot.iter().try_for_each(|autopilot| autopilot.check(config, peers_authenticated))
    }
}
