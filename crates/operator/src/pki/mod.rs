//! Issues and renews certificates, with the CA of `quorate cert`.
//!
//! That CA works on files, so each pass copies it into a private temporary directory. A certificate is replaced when a
//! third of its validity is left. The CA keeps its key when it is renewed, so old and new certificates trust each other.

pub mod rotation;

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use kube::runtime::events::EventType;
use quorate_tls::pki::{Days, Directory, Host, Summary};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::api::Tls;
use crate::error::Error;
use crate::owner::{Labels, Owner};

/// A third of [`Days::CA`].
const CA_RENEWAL_DAYS: i64 = 1216;

/// A user's CA is not reported earlier than this before it expires.
const CA_OVERDUE_SECONDS: i64 = 30 * 86_400;

/// What a certificate must say.
pub struct Subject {
    pub common_name: String,
    /// Empty for a client.
    pub hosts: Vec<Host>,
}

impl Subject {
    pub fn client(common_name: impl Into<String>) -> Self {
        Self { common_name: common_name.into(), hosts: Vec::new() }
    }
}

/// A certificate and its key, as PEM files that last as long as this value.
pub struct Files {
    directory: TempDir,
    stem: String,
}

impl Files {
    pub fn ca(&self) -> PathBuf {
        self.directory.path().join("ca.crt")
    }

    pub fn certificate(&self) -> PathBuf {
        self.directory.path().join(format!("{}.crt", self.stem))
    }

    pub fn key(&self) -> PathBuf {
        self.directory.path().join(format!("{}.key", self.stem))
    }

    fn directory(&self) -> Directory {
        Directory::new(self.directory.path())
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct Authority {
    certificate: Vec<u8>,
    key: Vec<u8>,
}

impl Authority {
    pub fn generate(days: Days) -> Result<Self, Error> {
        let files = Files { directory: tempfile::tempdir()?, stem: "ca".into() };
        files.directory().create_ca(days)?;
        Self::read(&files)
    }

    pub fn from_secret(secret: &Secret) -> Result<Self, Error> {
        let certificate = required_value(secret, "tls.crt")?.to_vec();
        Ok(Self { certificate, key: required_value(secret, "tls.key")?.to_vec() })
    }

    /// In PEM.
    pub fn certificates(&self) -> &[u8] {
        &self.certificate
    }

    pub fn to_secret(&self) -> Value {
        let data = json!({ "tls.crt": ByteString(self.certificate.clone()), "tls.key": ByteString(self.key.clone()) });
        json!({ "type": "kubernetes.io/tls", "data": data })
    }

    /// The same CA with a later expiry, or `None` if that is not due.
    pub fn renewed(&self) -> Result<Option<Self>, Error> {
        let files = self.write("ca")?;
        if files.directory().list(&[])?.certificates.iter().all(|ca| ca.not_after.days_from_now() > CA_RENEWAL_DAYS) {
            return Ok(None);
        }
        files.directory().renew(&["ca".parse()?], Some(Days::CA), None)?;
        Self::read(&files).map(Some)
    }

    /// Its expiry, if it should have been renewed by `now`. The rule is that of the alert `QuorateCertificateExpiring`.
    pub fn overdue_expiry(&self, now: i64) -> Result<Option<Timestamp>, Error> {
        let Range { start, end } = self.validity()?;
        let is_overdue = end - now < CA_OVERDUE_SECONDS.min((end - start) / 4);
        Ok(Timestamp::from_second(end).ok().filter(|_| is_overdue))
    }

    /// That of the certificate that signs, in seconds since 1970.
    fn validity(&self) -> Result<Range<i64>, Error> {
        let chain = self.write("ca")?.directory().list(&[])?.certificates;
        let seconds = |time: String| time.parse().map_or(0, Timestamp::as_second);
        Ok(chain.first().map_or(0..0, |ca| seconds(ca.not_before.to_string())..seconds(ca.not_after.to_string())))
    }

    pub fn issue(&self, subject: &Subject, validity_days: u16) -> Result<Files, Error> {
        let name = subject.common_name.parse()?;
        let days = validity_days.to_string().parse()?;
        let files = self.write(&subject.common_name)?;
        match subject.hosts.as_slice() {
            [] => files.directory().issue_client(&name, days)?,
            hosts => files.directory().issue_member(&name, hosts, days)?,
        };
        Ok(files)
    }

    /// Why the Secret needs a new certificate, or `None` if it does not.
    fn renewal_reason(&self, secret: &Secret, subject: &Subject, days: u16) -> Result<Option<&'static str>, Error> {
        if value(secret, "ca.crt") != Some(&self.certificate) {
            return Ok(Some("the CA has changed"));
        }
        let files = self.write("leaf")?;
        fs::write(files.certificate(), value(secret, "tls.crt").unwrap_or_default())?;
        let listed = files.directory().list(&[])?.certificates;
        let (leaves, cas): (Vec<&Summary>, Vec<&Summary>) = listed.iter().partition(|it| it.name == "leaf");
        let Some(leaf) = leaves.first().filter(|leaf| leaf.problem.is_none() && value(secret, "tls.key").is_some())
        else {
            return Ok(Some("the old one is unusable"));
        };
        let hosts: BTreeSet<&str> = subject.hosts.iter().map(Host::as_str).collect();
        let has_hosts = hosts == leaf.hosts.iter().map(String::as_str).collect();
        if leaf.common_name.as_ref() != Some(&subject.common_name) || !has_hosts {
            return Ok(Some("its names have changed"));
        }
        // A certificate cannot outlive its CA, so a new one would be due again at once.
        let ends_with_ca = cas.iter().any(|ca| ca.not_after == leaf.not_after);
        let is_due = leaf.not_after.days_from_now() < i64::from(days / 3) && !ends_with_ca;
        Ok(is_due.then_some("the old one expires soon"))
    }

    fn write(&self, stem: &str) -> Result<Files, Error> {
        let files = Files { directory: tempfile::tempdir()?, stem: stem.to_owned() };
        fs::write(files.ca(), &self.certificate)?;
        fs::write(files.directory.path().join("ca.key"), &self.key)?;
        Ok(files)
    }

    fn read(files: &Files) -> Result<Self, Error> {
        Ok(Self { certificate: fs::read(files.certificate())?, key: fs::read(files.key())? })
    }
}

/// A Secret with a certificate, its key and its CA.
pub struct CertificateSecret {
    pub name: String,
    pub labels: Labels,
    pub subject: Subject,
    /// Where a client with this certificate connects.
    pub endpoints: Option<String>,
}

impl CertificateSecret {
    /// Creates the Secret, or renews its certificate if that is due.
    pub async fn ensure(&self, owner: &Owner, ca: &Authority, tls: &Tls) -> Result<(), Error> {
        let endpoints = self.endpoints.as_deref().map(str::as_bytes);
        let existing = owner.get_own::<Secret>(&self.name, &self.labels).await?;
        if let Some(secret) = &existing {
            owner.adopt(secret).await?;
        }
        let reason = match existing {
            None => Some("there was none"),
            Some(secret) if value(&secret, "endpoints") != endpoints => Some("the endpoints have changed"),
            Some(secret) => ca.renewal_reason(&secret, &self.subject, tls.validity_days)?,
        };
        let Some(reason) = reason else { return Ok(()) };
        let body = self.body(&ca.issue(&self.subject, tls.validity_days)?)?;
        owner.apply::<Secret>(&self.name, &self.labels, body).await?;
        let note = format!("issued a certificate in Secret {}, because {reason}", self.name);
        owner.event(EventType::Normal, "CertificateIssued", note).await;
        Ok(())
    }

    fn body(&self, files: &Files) -> Result<Value, Error> {
        let mut data = json!({});
        for (key, path) in [("ca.crt", files.ca()), ("tls.crt", files.certificate()), ("tls.key", files.key())] {
            data[key] = json!(ByteString(fs::read(path)?));
        }
        if let Some(endpoints) = &self.endpoints {
            data["endpoints"] = json!(ByteString(endpoints.clone().into_bytes()));
        }
        Ok(json!({ "type": "kubernetes.io/tls", "data": data }))
    }
}

fn value<'a>(secret: &'a Secret, key: &str) -> Option<&'a [u8]> {
    Some(secret.data.as_ref()?.get(key)?.0.as_slice()).filter(|value| !value.is_empty())
}

pub fn required_value<'a>(secret: &'a Secret, key: &str) -> Result<&'a [u8], Error> {
    let name = secret.metadata.name.as_deref().unwrap_or_default();
    value(secret, key).ok_or_else(|| Error::blocked("SecretInvalid", format!("Secret {name} has no value for {key:?}")))
}

/// 32 random bytes in hexadecimal, for a key or a password.
pub fn random_secret() -> String {
    data_encoding::HEXLOWER.encode(&rand::random::<[u8; 32]>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(host: &str) -> Subject {
        Subject { common_name: "member".into(), hosts: vec![host.parse().unwrap(), "127.0.0.1".parse().unwrap()] }
    }

    fn secret(ca: &Authority, subject: Subject, days: u16) -> Secret {
        let files = ca.issue(&subject, days).unwrap();
        let wanted = CertificateSecret { name: "s".into(), labels: Labels::new(), subject, endpoints: None };
        serde_json::from_value(wanted.body(&files).unwrap()).unwrap()
    }

    #[test]
    fn a_certificate_is_replaced_only_when_it_no_longer_fits() {
        let ca = Authority::generate(Days::CA).unwrap();
        let other = Authority::generate(Days::CA).unwrap();
        let mut damaged = secret(&ca, member("*.db"), 90);
        damaged.data.as_mut().unwrap().insert("tls.crt".into(), ByteString(b"text".to_vec()));
        for (secret, expected) in [
            (secret(&ca, member("*.db"), 90), None),
            (secret(&ca, member("*.db"), 32), None),
            (secret(&ca, member("*.db"), 29), Some("the old one expires soon")),
            (secret(&ca, member("old"), 90), Some("its names have changed")),
            (secret(&ca, Subject::client("root"), 90), Some("its names have changed")),
            (secret(&other, member("*.db"), 90), Some("the CA has changed")),
            (damaged, Some("the old one is unusable")),
        ] {
            assert_eq!(ca.renewal_reason(&secret, &member("*.db"), 90).unwrap(), expected);
        }
    }

    #[test]
    fn a_ca_is_overdue_in_its_last_month_or_quarter_whichever_is_shorter() {
        for (lifetime, last_quiet_day) in [("365", 334), ("40", 29)] {
            let ca = Authority::generate(lifetime.parse().unwrap()).unwrap();
            let is_overdue =
                |day: i64| ca.overdue_expiry(Timestamp::now().as_second() + day * 86_400).unwrap().is_some();
            assert_eq!([0, last_quiet_day, last_quiet_day + 2].map(is_overdue), [false, false, true], "{lifetime}");
        }
    }

    #[test]
    fn an_expiring_ca_is_renewed_with_the_same_key() {
        let old = Authority::generate("10".parse().unwrap()).unwrap();
        let root = || Subject::client("root");
        let short = secret(&old, root(), 90);
        assert_eq!(old.renewal_reason(&short, &root(), 90).unwrap(), None, "a new one would last no longer");

        let new = old.renewed().unwrap().unwrap();
        assert!(new.key == old.key && new.renewed().unwrap().is_none());
        assert_eq!(new.renewal_reason(&short, &root(), 90).unwrap(), Some("the CA has changed"));
    }
}
