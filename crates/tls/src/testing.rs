//! CAs and certificates for tests, both valid and invalid.

use rcgen::{
    BasicConstraints, Certificate as Issued, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair as SigningKey, KeyUsagePurpose, RevokedCertParams,
    SerialNumber, date_time_ymd,
};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A test CA.
pub struct Ca {
    certificate: Issued,
    issuer: Issuer<'static, SigningKey>,
    next_serial: AtomicU64,
}

/// A certificate with its key.
pub struct Identity {
    certificate: Issued,
    key: SigningKey,
    serial: u64,
}

/// The paths that an [`Identity`] was written to.
#[derive(Clone, Debug)]
pub struct IdentityFiles {
    /// The certificate.
    pub cert: PathBuf,
    /// The key.
    pub key: PathBuf,
}

impl Ca {
    /// Creates a self-signed CA.
    ///
    /// # Panics
    /// If certificate generation fails. The same applies to every function in this module.
    pub fn new(name: &str) -> Self {
        let mut params = params(name, &[]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = SigningKey::generate().expect("key generation failed");
        let certificate = params.self_signed(&key).expect("signing failed");
        Self { certificate, issuer: Issuer::new(params, key), next_serial: AtomicU64::new(1) }
    }

    /// Issues a certificate for server and client authentication, with `hosts` as its subject alternative names.
    pub fn issue(&self, common_name: &str, hosts: &[&str]) -> Identity {
        self.sign(params(common_name, hosts))
    }

    /// Like [`issue`](Self::issue), but valid only for client authentication.
    #[cfg(test)]
    pub(crate) fn issue_for_client(&self, common_name: &str, hosts: &[&str]) -> Identity {
        let mut params = params(common_name, hosts);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params)
    }

    /// Issues an expired certificate.
    pub fn issue_expired(&self, common_name: &str, hosts: &[&str]) -> Identity {
        let mut params = params(common_name, hosts);
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2021, 1, 1);
        self.sign(params)
    }

    fn sign(&self, mut params: CertificateParams) -> Identity {
        let serial = self.next_serial.fetch_add(1, Relaxed);
        params.serial_number = Some(SerialNumber::from(serial));
        if params.extended_key_usages.is_empty() {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        }
        let key = SigningKey::generate().expect("key generation failed");
        let certificate = params.signed_by(&key, &self.issuer).expect("signing failed");
        Identity { certificate, key, serial }
    }

    /// A revocation list, in PEM.
    pub fn revoke(&self, revoked: &[&Identity]) -> String {
        let revoked_certs = revoked.iter().map(|identity| RevokedCertParams {
            serial_number: SerialNumber::from(identity.serial),
            revocation_time: date_time_ymd(2024, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2024, 1, 1),
            next_update: date_time_ymd(2049, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked_certs.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).and_then(|list| list.pem()).expect("signing failed")
    }

    /// The CA's certificate, in PEM.
    pub fn pem(&self) -> String {
        self.certificate.pem()
    }

    /// Writes the CA's certificate to `<name>.pem`.
    pub fn write(&self, dir: &Path, name: &str) -> PathBuf {
        let path = dir.join(format!("{name}.pem"));
        replace(&path, &self.pem());
        path
    }
}

impl Identity {
    /// A self-signed CA certificate, like those from `openssl req -x509`.
    pub fn self_signed(common_name: &str, hosts: &[&str]) -> Self {
        Self::self_signed_for(common_name, hosts, Vec::new())
    }

    /// Like [`self_signed`](Self::self_signed), but valid only for server authentication.
    pub fn self_signed_server(common_name: &str, hosts: &[&str]) -> Self {
        Self::self_signed_for(common_name, hosts, vec![ExtendedKeyUsagePurpose::ServerAuth])
    }

    fn self_signed_for(common_name: &str, hosts: &[&str], purposes: Vec<ExtendedKeyUsagePurpose>) -> Self {
        let mut params = params(common_name, hosts);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.extended_key_usages = purposes;
        let key = SigningKey::generate().expect("key generation failed");
        let certificate = params.self_signed(&key).expect("signing failed");
        Self { certificate, key, serial: 0 }
    }

    /// The certificate, in DER.
    pub fn der(&self) -> &[u8] {
        self.certificate.der()
    }

    /// Writes certificate and key to `<name>.pem` and `<name>.key`.
    pub fn write(&self, dir: &Path, name: &str) -> IdentityFiles {
        let files = IdentityFiles { cert: dir.join(format!("{name}.pem")), key: dir.join(format!("{name}.key")) };
        replace(&files.key, &self.key.serialize_pem());
        replace(&files.cert, &self.certificate.pem());
        files
    }
}

/// Replaces a file atomically, as certificate rotation should.
pub fn replace(path: &Path, text: &str) {
    let temporary = path.with_extension("new");
    fs::write(&temporary, text).expect("cannot write the file");
    fs::rename(&temporary, path).expect("cannot rename the file");
}

fn params(common_name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<String> = hosts.iter().map(|&host| host.into()).collect();
    let mut params = CertificateParams::new(hosts).expect("invalid host name");
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = date_time_ymd(2024, 1, 1);
    params.not_after = date_time_ymd(2049, 1, 1);
    params
}
