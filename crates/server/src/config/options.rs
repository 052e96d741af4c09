//! Reads the optional features of the server and its node, and checks them against the other settings.

use super::settings::Settings;
use super::{
    Endpoint, ServerConfig, autopilot, backup, beside_file, encryption, keyspace_urls, keyspaces, special_values,
};
use crate::error::StartError;
use quorate_node::NodeOptions;
use std::time::Duration;

/// Optional features, in [`ServerConfig::options`]. The default enables none.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ServerOptions {
    /// How long a server [drains](crate::Server::drain) before it shuts down.
    pub drain_delay: Duration,
    /// Whether `--rejoin-on` names this member.
    pub(crate) rejoins_after_removal: bool,
    /// Whether to serve the web console at `/ui/`. It needs [`ServerConfig::gateway`].
    pub console: bool,
    /// Whether to turn authentication on, creating a root user without a password, before accepting clients.
    pub enable_auth: bool,
    /// The continuous backup. Set [`NodeOptions::archive_log_bytes`] with it.
    #[cfg(feature = "backup")]
    pub backup: Option<quorate_backup::BackupOptions>,
    /// The retention and the base interval for the backups of named keyspaces.
    pub(crate) backup_schedule: Option<(Duration, Duration)>,
    /// Addresses among [`ServerConfig::listen_client`] that serve only one keyspace, each with its name.
    pub keyspace_listeners: Vec<(String, Endpoint)>,
    /// A TLS server name `NAME.DOMAIN` selects keyspace `NAME`. In lowercase.
    pub keyspace_domain: Option<String>,
    /// The pairs of `--advertise-keyspace-urls`.
    pub(crate) advertised_keyspace_urls: Vec<(String, String)>,
}

impl ServerConfig {
    pub(super) fn read(settings: &mut Settings) -> Result<Self, StartError> {
        special_values::resolve(settings)?;
        let mut node = NodeOptions::default();
        node.zone = Some(settings.text("zone").trim().to_owned()).filter(|zone| !zone.is_empty());
        node.disable_compression = !settings.boolean("compression")?;
        node.disable_early_commit = !settings.boolean("early-commit")?;
        // A negative duration reads as zero, but is probably meant as "forever".
        if settings.text("trash-retention").trim().starts_with('-') {
            return Err(StartError::config("--trash-retention must not be negative"));
        }
        node.trash_retention =
            Some(settings.duration("trash-retention")?).filter(|retention| *retention != NodeOptions::TRASH_RETENTION);
        node.autopilot = autopilot::read(settings)?;
        node.force_new_cluster_without_keys = settings.boolean("force-new-cluster-without-keys")?;
        let keyspace_listeners = keyspaces::listeners(settings)?;
        let mut config = Self::read_base(settings, &keyspace_listeners)?;
        node.memory_bytes = super::memory_bytes(settings)?;
        config.node.options = node;
        // The system's CAs would admit any host with a public certificate.
        let peers_authenticated = config.peer_tls.trusted_ca.is_some();
        config.node.check(peers_authenticated).map_err(|error| StartError::config(error.to_string()))?;
        let node = &mut config.node.options;
        node.encryption = encryption::read(settings)?;
        node.allow_plaintext = settings.boolean("allow-plaintext")?;
        config.warnings.extend(node.encryption.as_ref().and_then(quorate_node::Keyring::warning));
        let mut options = ServerOptions { keyspace_listeners, ..ServerOptions::default() };
        options.drain_delay = settings.duration("drain-delay")?;
        let rejoining = settings.text("rejoin-on");
        if !rejoining.is_empty() && config.node.options.autopilot.is_none() {
            return Err(StartError::config("--rejoin-on needs --join"));
        }
        options.rejoins_after_removal = rejoining.split(',').any(|name| name.trim() == config.node.name);
        options.console = settings.boolean("enable-ui")?;
        if options.console && !config.gateway {
            return Err(StartError::config("--enable-ui needs the JSON gateway; remove --enable-grpc-gateway=false"));
        }
        options.enable_auth = settings.boolean("enable-auth")?;
        let is_tls = config.listen_client.iter().any(Endpoint::is_tls);
        if options.enable_auth
            && !(is_tls && config.client_tls.client_cert_auth && config.client_tls.trusted_ca.is_some())
        {
            return Err(StartError::config(
                "--enable-auth needs an https client URL, --client-cert-auth and --trusted-ca-file, because the root \
                 user logs in with a certificate",
            ));
        }
        config.check_certificates_are_required()?;
        beside_file::check_first_start(settings, &config)?;
        options.keyspace_domain = keyspaces::domain(settings)?;
        config.options = options;
        config.options.advertised_keyspace_urls = keyspace_urls::read(settings, &config)?;
        backup::read(settings, &mut config)?;
        Ok(config)
    }
}
