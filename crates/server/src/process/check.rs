//! Validates a configuration and the files it names, without starting a server: `quorate config check`.

use crate::auth::Tokens;
use crate::config::{CertificateSource, ServerConfig, TlsConfig};
use crate::error::StartError;
use crate::transport::tls::{self, Security};
use std::ffi::OsString;

/// Validates the configuration as [`ServerConfig::parse`] does, plus the bootstrap flags if the member has no data
/// yet. Returns the warnings that the server would log at startup.
///
/// # Errors
/// [`StartError::Usage`] or [`StartError::Config`], with one line per problem.
pub fn check(
    args: impl IntoIterator<Item = OsString>,
    env: impl IntoIterator<Item = (String, String)>,
) -> Result<Vec<String>, StartError> {
    let mut config = ServerConfig::parse(args, env)?;
    config.check_first_start()?;
    config.check_listeners()?;
    let is_self_signed = |tls: &TlsConfig| matches!(tls.certificate, CertificateSource::SelfSigned { .. });
    if !is_self_signed(&config.client_tls) && !is_self_signed(&config.peer_tls) {
        // Loads the certificate files. Skipped with auto-TLS, where it would generate certificates.
        let problems = tls::problems(&Security::new(&config)?);
        config.warnings.extend(problems.iter().map(|problem| format!("the member has a TLS problem: {problem}")));
    }
    Tokens::load(&config.auth_token)?;
    Ok(config.warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_inside_the_data_directory_gets_a_warning() {
        for (url, warns) in [("--backup-url=file:///data/backup", true), ("--backup-url=file:///data-backup", false)] {
            let warnings = check(["--data-dir=/data", url].map(OsString::from), []).unwrap();
            assert_eq!(warnings.iter().any(|warning| warning.contains("inside --data-dir")), warns, "{url}");
        }
    }

    #[test]
    fn check_detects_missing_files_and_address_conflicts() {
        let rejection = |args: &[&str]| check(args.iter().map(OsString::from), []).unwrap_err().to_string();
        let missing = rejection(&["--cert-file=/missing/x.pem", "--key-file=/missing/x.key"]);
        assert!(missing.contains("/missing/x"), "{missing}");
        let twice = "http://127.0.0.1:2379";
        let peers = [
            format!("--listen-peer-urls={twice}"),
            format!("--initial-advertise-peer-urls={twice}"),
            format!("--initial-cluster=default={twice}"),
        ];
        let taken = rejection(&peers.each_ref().map(String::as_str));
        assert!(
            taken.contains("--listen-peer-urls: http://127.0.0.1:2379 is already used by --listen-client-urls"),
            "{taken}"
        );
    }
}
