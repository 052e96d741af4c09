//! Self-signed certificates for `--auto-tls`. They provide encryption but no authentication.

use crate::certificate::Certificate;
use crate::platform::writing_with_mode;
use crate::{Error, KeyPair, files};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair as SigningKey, KeyUsagePurpose};
use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Tolerates clock skew between hosts.
const BACKDATED: Duration = Duration::from_secs(300);

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// Returns the key pair in `dir` (`cert.pem` and `key.pem`) if it is unexpired and covers all `hosts`. Otherwise
/// generates a new one for `hosts`, valid for `years`.
///
/// # Errors
/// `years` is 0, the directory is not writable, or the existing certificate cannot be read.
pub fn self_signed(dir: &Path, hosts: &[String], years: u32) -> Result<KeyPair, Error> {
    if years == 0 {
        return Err(Error::setting("--self-signed-cert-validity must be at least 1 year"));
    }
    let pair = KeyPair { cert: dir.join("cert.pem"), key: dir.join("key.pem") };
    if pair.cert.exists() && pair.key.exists() {
        let existing = files::certificates(&pair.cert)?;
        let existing = existing.first().and_then(|der| Certificate::parse(der).ok());
        if existing.is_some_and(|existing| existing.not_after > now() && hosts.iter().all(|host| existing.is_for(host)))
        {
            return Ok(pair);
        }
    }
    generate(dir, &pair, hosts, years)?;
    tracing::info!(
        certificate = %pair.cert.display(),
        years,
        "generated a self-signed certificate; traffic is encrypted, but clients cannot authenticate this server"
    );
    Ok(pair)
}

fn generate(dir: &Path, pair: &KeyPair, hosts: &[String], years: u32) -> Result<(), Error> {
    let failed = |error: rcgen::Error| Error::file(&pair.cert, format!("cannot generate a certificate: {error}"));
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let today = SystemTime::now();
    params.not_before = (today - BACKDATED).into();
    params.not_after = (today + YEAR * years).into();
    let key = SigningKey::generate().map_err(failed)?;
    let certificate = params.self_signed(&key).map_err(failed)?;
    fs::create_dir_all(dir).map_err(|error| Error::file(dir, error))?;
    // Write the key first, so that a new certificate is never paired with a missing or stale key.
    write(&pair.key, 0o600, &key.serialize_pem())?;
    write(&pair.cert, 0o644, &certificate.pem())
}

fn write(path: &Path, mode: u32, text: &str) -> Result<(), Error> {
    let attempt = || -> std::io::Result<()> {
        let create = |path: &Path| writing_with_mode(mode).create_new(true).open(path);
        let mut file = tempfile::Builder::new().make_in(path.with_file_name("."), create)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        Ok(())
    };
    attempt().map_err(|error| Error::file(path, error))
}

fn now() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs().cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn reused_until_the_hosts_change() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("fixtures/client");
        let hosts = ["127.0.0.1".to_owned(), "localhost".to_owned()];
        let pair = self_signed(&dir, &hosts, 1).unwrap();
        let first = fs::read(&pair.cert).unwrap();
        assert_eq!(fs::metadata(&pair.key).unwrap().permissions().mode() & 0o777, 0o600);
        self_signed(&dir, &hosts[..1], 1).unwrap();
        assert_eq!(fs::read(&pair.cert).unwrap(), first, "a matching certificate is reused");
        self_signed(&dir, &["10.0.0.1".to_owned()], 2).unwrap();
        assert_ne!(fs::read(&pair.cert).unwrap(), first);
        let generated = Certificate::parse(&files::certificates(&pair.cert).unwrap()[0]).unwrap();
        assert!(generated.not_after > now() + 365 * 24 * 3600);
        assert!(self_signed(&dir, &hosts, 0).is_err());

        fs::write(&pair.cert, "nonsense").unwrap();
        let error = self_signed(&dir, &hosts, 1).unwrap_err().to_string();
        assert!(error.ends_with("cert.pem: there is no certificate in it (PEM)"), "{error}");
    }
}
