//! Reads the client and peer TLS flags. [`crate::transport::tls`] loads the files they name.
//!
//! As in etcd, setting a trusted CA requires client certificates even without `--client-cert-auth`, and an `http` URL
//! beside an `https` one stays open. Unlike etcd, a member does not start if it asks for certificates and checks none.

use super::settings::Settings;
use super::{Endpoint, ServerConfig};
use crate::error::StartError;
use quorate_tls::{Allowed, KeyPair, Policy};
use std::path::PathBuf;

/// TLS settings for client or peer connections.
#[derive(Clone, Debug, Default)]
pub struct TlsConfig {
    /// The source of this member's certificate.
    pub certificate: CertificateSource,
    /// A separate certificate for outgoing connections.
    pub dialling: Option<KeyPair>,
    /// The CA bundle for verifying the remote side's certificate.
    pub trusted_ca: Option<PathBuf>,
    /// `--client-cert-auth`: uses the common name as the user name. It needs `trusted_ca`.
    pub client_cert_auth: bool,
    /// The certificate revocation list.
    pub crl: Option<PathBuf>,
    /// The common names or hostnames that are accepted.
    pub allowed: Allowed,
    /// Whether a client certificate's SANs must match the connection's source address.
    pub check_address: bool,
    /// Versions and cipher suites.
    pub policy: Policy,
}

/// The source of this member's certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CertificateSource {
    /// No certificate, so `https` cannot be served.
    #[default]
    None,
    /// Loaded from files.
    Files(KeyPair),
    /// Generated at startup and stored on disk.
    SelfSigned {
        /// The directory for the certificate and key.
        dir: PathBuf,
        /// The hosts that the certificate is valid for.
        hosts: Vec<String>,
        /// The validity period.
        years: u32,
    },
}

impl TlsConfig {
    /// Whether the remote side must present a certificate.
    pub fn asks_for_certificates(&self) -> bool {
        self.client_cert_auth || self.trusted_ca.is_some()
    }
}

/// The names of the client TLS flags or of the peer TLS flags.
struct FlagNames {
    cert: &'static str,
    key: &'static str,
    client_cert: &'static str,
    client_key: &'static str,
    client_cert_auth: &'static str,
    trusted_ca: &'static str,
    crl: &'static str,
    allowed_names: &'static str,
    allowed_hosts: &'static str,
    auto: &'static str,
}

const CLIENTS: FlagNames = FlagNames {
    cert: "cert-file",
    key: "key-file",
    client_cert: "client-cert-file",
    client_key: "client-key-file",
    client_cert_auth: "client-cert-auth",
    trusted_ca: "trusted-ca-file",
    crl: "client-crl-file",
    allowed_names: "client-cert-allowed-cn",
    allowed_hosts: "client-cert-allowed-hostname",
    auto: "auto-tls",
};

const PEERS: FlagNames = FlagNames {
    cert: "peer-cert-file",
    key: "peer-key-file",
    client_cert: "peer-client-cert-file",
    client_key: "peer-client-key-file",
    client_cert_auth: "peer-client-cert-auth",
    trusted_ca: "peer-trusted-ca-file",
    crl: "peer-crl-file",
    allowed_names: "peer-cert-allowed-cn",
    allowed_hosts: "peer-cert-allowed-hostname",
    auto: "peer-auto-tls",
};

/// Reads the client TLS settings. `endpoints` holds all client-facing listen addresses, grouped by flag.
pub fn clients(
    settings: &mut Settings,
    data_dir: &std::path::Path,
    endpoints: &[(&'static str, &[Endpoint])],
) -> Result<TlsConfig, StartError> {
    let all: Vec<&Endpoint> = endpoints.iter().flat_map(|(_, list)| *list).collect();
    let config = read(settings, &CLIENTS, data_dir.join("fixtures/client"), &hosts(&all))?;
    for (flag, list) in endpoints {
        check_endpoints(settings, &CLIENTS, &config, flag, list)?;
    }
    if settings.is_set(CLIENTS.client_cert) {
        settings.warnings.push(format!(
            "--{} and --{} have no effect: the server never connects to a client port",
            CLIENTS.client_cert, CLIENTS.client_key
        ));
    }
    Ok(config)
}

/// Reads the peer TLS settings. `endpoints` holds the peer listen addresses.
pub fn peers(
    settings: &mut Settings,
    data_dir: &std::path::Path,
    endpoints: &[Endpoint],
) -> Result<TlsConfig, StartError> {
    let all: Vec<&Endpoint> = endpoints.iter().collect();
    let mut config = read(settings, &PEERS, data_dir.join("fixtures/peer"), &hosts(&all))?;
    check_endpoints(settings, &PEERS, &config, "listen-peer-urls", endpoints)?;
    config.check_address = !settings.boolean("peer-skip-client-san-verification")?;
    Ok(config)
}

impl ServerConfig {
    /// Rejects settings that ask for certificates, and would admit a stranger on every listener all the same.
    pub(crate) fn check_certificates_are_required(&self) -> Result<(), StartError> {
        for (names, config) in [(&CLIENTS, &self.client_tls), (&PEERS, &self.peer_tls)] {
            if config.client_cert_auth && config.trusted_ca.is_none() {
                return Err(StartError::config(format!(
                    "--{} needs --{}; to accept a certificate from any public CA, name the system's CA bundle there",
                    names.client_cert_auth, names.trusted_ca
                )));
            }
        }
        let unenforced = |flag: &str, urls: &str| {
            Err(StartError::config(format!(
                "--{flag} asks for certificates, but --{urls} has no https URL, so anyone could connect; use https, or \
                 remove --{flag}"
            )))
        };
        let has_tls = |endpoints: &[Endpoint]| endpoints.iter().any(Endpoint::is_tls);
        if !has_tls(&self.listen_client) && !has_tls(&self.listen_http) {
            if self.client_tls.client_cert_auth {
                return unenforced(CLIENTS.client_cert_auth, "listen-client-urls");
            }
            // The CA may be there to protect the metrics alone.
            if self.client_tls.trusted_ca.is_some() && !has_tls(&self.listen_metrics) {
                return unenforced(CLIENTS.trusted_ca, "listen-client-urls");
            }
        }
        // A running cluster passes through this state when it turns peer TLS on.
        let has_plain_peers = !self.listen_peers.is_empty() && !has_tls(&self.listen_peers);
        if self.peer_tls.client_cert_auth && has_plain_peers && self.is_first_start() {
            return unenforced(PEERS.client_cert_auth, "listen-peer-urls");
        }
        Ok(())
    }
}

fn hosts(endpoints: &[&Endpoint]) -> Vec<String> {
    let mut hosts: Vec<String> = endpoints.iter().filter_map(|endpoint| endpoint.host().map(str::to_owned)).collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

fn read(
    settings: &mut Settings,
    names: &FlagNames,
    fixtures: PathBuf,
    hosts: &[String],
) -> Result<TlsConfig, StartError> {
    let path = |name| Some(settings.text(name)).filter(|text| !text.is_empty()).map(PathBuf::from);
    let pair = |cert_flag: &'static str, key_flag: &'static str| match (path(cert_flag), path(key_flag)) {
        (Some(cert), Some(key)) => Ok(Some(KeyPair { cert, key })),
        (None, None) => Ok(None),
        (cert, key) => Err(StartError::config(format!(
            "--{cert_flag} and --{key_flag} must be set together [cert: {}, key: {}]",
            cert.unwrap_or_default().display(),
            key.unwrap_or_default().display()
        ))),
    };
    let files = pair(names.cert, names.key)?;
    let dialling = pair(names.client_cert, names.client_key)?;
    let allowed = allowed(settings, names)?;
    let trusted_ca = path(names.trusted_ca);
    let crl = path(names.crl);
    let auto = settings.boolean(names.auto)?;
    let certificate = match (files, auto) {
        (Some(pair), _) => CertificateSource::Files(pair),
        (None, true) => {
            let years: u32 = settings.integer("self-signed-cert-validity")?;
            if years == 0 {
                return Err(StartError::config("--self-signed-cert-validity must be at least 1 (years)"));
            }
            CertificateSource::SelfSigned { dir: fixtures, hosts: hosts.to_vec(), years }
        }
        (None, false) => CertificateSource::None,
    };
    if auto && matches!(certificate, CertificateSource::Files(_)) {
        settings.warnings.push(format!("--{} has no effect because --{} is set", names.auto, names.cert));
    }
    let config = TlsConfig {
        certificate,
        dialling,
        trusted_ca,
        client_cert_auth: settings.boolean(names.client_cert_auth)?,
        crl,
        allowed,
        check_address: false,
        policy: policy(settings)?,
    };
    if !config.asks_for_certificates() && (config.crl.is_some() || config.allowed != Allowed::Everybody) {
        return Err(StartError::config(format!(
            "--{} and the allowed CN and hostname lists require client certificates; also set --{}",
            names.crl, names.trusted_ca
        )));
    }
    Ok(config)
}

fn allowed(settings: &Settings, names: &FlagNames) -> Result<Allowed, StartError> {
    let common_names = settings.list(names.allowed_names);
    let hosts = settings.list(names.allowed_hosts);
    match (common_names.is_empty(), hosts.is_empty()) {
        (true, true) => Ok(Allowed::Everybody),
        (false, true) => Ok(Allowed::CommonNames(common_names)),
        (true, false) => Ok(Allowed::Hosts(hosts)),
        (false, false) => Err(StartError::config(format!(
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns={common_names:?}, hostnames={hosts:?})"
        ))),
    }
}

fn policy(settings: &mut Settings) -> Result<Policy, StartError> {
    let suites = settings.list("cipher-suites");
    let parsed = Policy::parse(settings.text("tls-min-version"), settings.text("tls-max-version"), &suites);
    let (policy, weak) = parsed.map_err(|error| StartError::config(error.to_string()))?;
    let warning = format!("--cipher-suites: ignoring weak cipher suites: {}", weak.join(", "));
    // This runs for both clients and peers, so avoid a duplicate warning.
    if !weak.is_empty() && !settings.warnings.contains(&warning) {
        settings.warnings.push(warning);
    }
    Ok(policy)
}

fn check_endpoints(
    settings: &mut Settings,
    names: &FlagNames,
    config: &TlsConfig,
    flag: &str,
    endpoints: &[Endpoint],
) -> Result<(), StartError> {
    for endpoint in endpoints {
        if endpoint.is_tls() && config.certificate == CertificateSource::None && flag == "listen-metrics-urls" {
            return Err(StartError::config(format!(
                "client TLS key/cert (--{}, --{}) must be provided for metrics secure url {endpoint} (--{flag}), or \
                 --{}",
                names.cert, names.key, names.auto
            )));
        }
        if endpoint.is_tls() && config.certificate == CertificateSource::None {
            return Err(StartError::config(format!(
                "TLS key/cert (--{}, --{}) must be provided for {endpoint} (--{flag}) with HTTPS scheme, or --{}",
                names.cert, names.key, names.auto
            )));
        }
        // A plaintext metrics port next to TLS client ports is a normal setup.
        if !endpoint.is_tls() && flag != "listen-metrics-urls" && config.certificate != CertificateSource::None {
            settings.warnings.push(format!(
                "--{flag}: {endpoint} is not https: certificates and --{} are ignored for it",
                names.client_cert_auth
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;
    use std::ffi::OsString;

    fn parse(args: &[&str]) -> Result<ServerConfig, String> {
        ServerConfig::parse(args.iter().map(OsString::from), []).map_err(|error| error.to_string())
    }

    const FILES: &[&str] = &["--cert-file=c", "--key-file=k"];
    const SERVE: &[&str] =
        &["--listen-client-urls=https://127.0.0.1:2379", "--advertise-client-urls=https://127.0.0.1:2379"];

    #[test]
    fn a_trusted_ca_requires_certificates_with_or_without_client_cert_auth() {
        for (args, required) in [
            (&[][..], false),
            (&["--trusted-ca-file=ca"], true),
            (&["--client-cert-auth", "--trusted-ca-file=ca"], true),
            (&["--client-cert-auth=false", "--trusted-ca-file=ca"], true),
        ] {
            let config = parse(&[FILES, SERVE, args].concat()).unwrap();
            assert_eq!(config.client_tls.asks_for_certificates(), required, "{args:?}");
        }
    }

    #[test]
    fn certificates_that_no_listener_would_check_are_refused() {
        const CA: &str = "--trusted-ca-file=ca";
        const AUTH: &str = "--client-cert-auth";
        const METRICS: &str = "--listen-metrics-urls=https://127.0.0.1:2381";
        const PEER_CA: &str = "--peer-trusted-ca-file=ca";
        const PEER_AUTH: &str = "--peer-client-cert-auth";
        const BOTH: &str = "--listen-client-urls=https://10.0.0.1:2379,http://127.0.0.1:2379";
        for (args, refusal) in [
            (&[CA, AUTH][..], Some("--client-cert-auth asks for certificates")),
            (&[CA, AUTH, METRICS], Some("--client-cert-auth asks for certificates")),
            (&[CA], Some("--trusted-ca-file asks for certificates")),
            (&[SERVE[0], SERVE[1], AUTH], Some("--client-cert-auth needs --trusted-ca-file")),
            (&[PEER_AUTH], Some("--peer-client-cert-auth needs --peer-trusted-ca-file")),
            (&[PEER_CA, PEER_AUTH], Some("--peer-client-cert-auth asks for certificates")),
            (&[CA, METRICS], None),
            (&[PEER_CA], None),
            (&[BOTH, SERVE[1], CA, AUTH], None),
            (&["--listen-keyspace-urls=shop=https://127.0.0.1:2391", CA, AUTH], None),
        ] {
            let parsed = ServerConfig::parse([FILES, args].concat().into_iter().map(OsString::from), []);
            match (parsed.map_err(|error| error.to_string()), refusal) {
                (Ok(_), None) => {}
                (Err(error), Some(refusal)) => assert!(error.starts_with(refusal), "{args:?}: {error}"),
                (outcome, _) => panic!("{args:?}: {:?}", outcome.err()),
            }
        }
    }

    #[test]
    fn auto_tls_covers_all_hosts_and_files_take_precedence() {
        let config =
            parse(&[SERVE, &["--auto-tls", "--data-dir=d", "--self-signed-cert-validity=3"]].concat()).unwrap();
        assert_eq!(
            config.client_tls.certificate,
            CertificateSource::SelfSigned {
                dir: "d/fixtures/client".into(),
                hosts: vec!["127.0.0.1".into()],
                years: 3
            }
        );
        let config = parse(&[SERVE, FILES, &["--auto-tls"]].concat()).unwrap();
        assert_matches!(config.client_tls.certificate, CertificateSource::Files(_));
        assert_eq!(config.warnings, ["--auto-tls has no effect because --cert-file is set"]);
    }

    #[test]
    fn clients_and_peers_can_be_restricted_by_common_name() {
        for args in [
            ["--client-cert-allowed-cn=a,b", "--trusted-ca-file=ca"],
            ["--peer-cert-allowed-cn=a,b", "--peer-trusted-ca-file=ca"],
        ] {
            let config = parse(&[FILES, SERVE, &args].concat()).unwrap();
            let names = Allowed::CommonNames(vec!["a".into(), "b".into()]);
            assert!([config.client_tls.allowed, config.peer_tls.allowed].contains(&names), "{args:?}");
        }
    }

    #[test]
    fn peer_sans_are_verified_by_default() {
        for (args, checks) in [
            (&[][..], true),
            (&["--peer-skip-client-san-verification"], false),
            (&["--experimental-peer-skip-client-san-verification"], false),
        ] {
            assert_eq!(parse(args).unwrap().peer_tls.check_address, checks, "{args:?}");
        }
        assert!(!parse(&[]).unwrap().client_tls.check_address, "client addresses are not checked, as in etcd");
    }

    #[test]
    fn invalid_tls_flags_are_rejected() {
        for (args, text) in [
            (&["--cert-file=c"][..], "--cert-file and --key-file must be set together [cert: c, key: ]"),
            (
                SERVE,
                "TLS key/cert (--cert-file, --key-file) must be provided for https://127.0.0.1:2379 \
                 (--listen-client-urls) with HTTPS scheme, or --auto-tls",
            ),
            (
                &["--listen-metrics-urls=https://127.0.0.1:2381"],
                "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url \
                 https://127.0.0.1:2381 (--listen-metrics-urls), or --auto-tls",
            ),
            (
                &["--listen-peer-urls=https://127.0.0.1:2380"],
                "TLS key/cert (--peer-cert-file, --peer-key-file) must be provided for https://127.0.0.1:2380 \
                 (--listen-peer-urls) with HTTPS scheme, or --peer-auto-tls",
            ),
            (
                &["--peer-cert-allowed-cn=a,b", "--peer-cert-allowed-hostname=c", "--peer-trusted-ca-file=ca"],
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\", \"b\"], hostnames=[\"c\"])",
            ),
            (
                &["--client-cert-allowed-cn=a", "--client-cert-allowed-hostname=c", "--trusted-ca-file=ca"],
                "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\"], hostnames=[\"c\"])",
            ),
            (
                &["--client-crl-file=x"],
                "--client-crl-file and the allowed CN and hostname lists require client certificates; also set \
                 --trusted-ca-file",
            ),
            (&["--tls-min-version=TLS1.0"], "unexpected TLS version \"TLS1.0\""),
            (&["--cipher-suites=X"], "unexpected TLS cipher suite \"X\""),
            (
                &["--auto-tls", "--self-signed-cert-validity=0"],
                "--self-signed-cert-validity must be at least 1 (years)",
            ),
        ] {
            assert_eq!(parse(args).unwrap_err(), text, "{args:?}");
        }
    }

    #[test]
    fn certificates_on_http_urls_and_weak_suites_warn() {
        let config = parse(FILES).unwrap();
        assert_eq!(
            config.warnings,
            ["--listen-client-urls: http://localhost:2379 is not https: certificates and --client-cert-auth are \
                 ignored for it"]
        );
        let suites = "--cipher-suites=TLS_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
        let warnings = parse(&[suites]).unwrap().warnings;
        assert_eq!(warnings, ["--cipher-suites: ignoring weak cipher suites: TLS_RSA_WITH_AES_128_GCM_SHA256"]);
    }
}
