//! The CA: issues and renews certificates in memory.

use super::input::{Days, Host};
use super::sign::{Fields, failed, sign};
use super::summary::{Kind, Timestamp};
use crate::algorithms::{Algorithms, SUPPORTED_KEYS, SignatureError, check_key};
use crate::certificate::decode;
use crate::verify::{Allowed, Verifier};
use crate::{Error, KeyPair, files, pem};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod,
    KeyUsagePurpose,
};
use rustls::CertificateError;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::SigningKey;
use std::path::PathBuf;
use std::sync::Arc;
use x509_parser::prelude::{ParsedExtension, X509Certificate};

/// Certificates start this long before they are issued, so that hosts with slow clocks accept them.
const BACKDATE_SECONDS: i64 = 3600;

/// A certificate followed by its intermediate CAs.
pub(super) type Chain = Vec<CertificateDer<'static>>;

/// What a new certificate may be used for.
#[derive(Clone, Copy)]
pub(super) enum Profile<'a> {
    Member(&'a [Host]),
    Client,
}

pub(super) struct Ca {
    path: PathBuf,
    /// All of `ca.crt`, which may also hold the CA's own issuers and other trusted CAs.
    pub bundle: Vec<CertificateDer<'static>>,
    /// The index in `bundle` of the certificate for `key`.
    index: usize,
    key: Arc<dyn SigningKey>,
}

impl Ca {
    /// Creates a root CA that will be stored at `path`. Also returns its key as PEM.
    pub fn generate(path: PathBuf, days: Days) -> Result<(Self, String), Error> {
        let key = generate_key()?;
        // Distinct names let the CAs of several clusters share a trust store.
        let mut params = params_for(&format!("Quorate CA {:08x}", u32::from_be_bytes(random()?)), Vec::new())?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages.extend([KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign]);
        let now = Timestamp::now();
        let template = params.self_signed(&key).map_err(failed)?;
        let fields = Fields {
            serial: Some(&random::<16>()?),
            issuer: decode(template.der()).map_err(failed)?.tbs_certificate.subject.as_raw().to_vec(),
            not_before: now.plus(-BACKDATE_SECONDS),
            not_after: now.plus(days.seconds()),
        };
        let der = PrivatePkcs8KeyDer::from(key.serialize_der());
        let signing_key = default_provider().key_provider.load_private_key(der.into()).map_err(failed)?;
        let bundle = vec![sign(template.der(), &fields, &*signing_key)?];
        Ok((Self { path, bundle, index: 0, key: signing_key }, key.serialize_pem()))
    }

    /// Loads a CA, which another tool may have created. It may have expired.
    pub fn load(pair: &KeyPair) -> Result<Self, Error> {
        let bundle = files::certificates(&pair.cert)?;
        let key = pem::private_key(&files::read(&pair.key)?).map_err(|cause| Error::file(&pair.key, cause))?;
        let key = default_provider().key_provider.load_private_key(key).map_err(|_| {
            Error::file(&pair.key, format!("the private key is malformed or unsupported; use {SUPPORTED_KEYS}"))
        })?;
        let public = key.public_key();
        // A bundle may hold the CA both before and after a renewal.
        let (index, parsed) = (bundle.iter().enumerate())
            .filter_map(|(index, der)| Some((index, decode(der).ok()?)))
            .filter(|(_, parsed)| public.as_deref() == Some(parsed.public_key().raw))
            .max_by_key(|(_, parsed)| not_after(parsed))
            .ok_or_else(|| Error::file(&pair.key, format!("it is not the key of {}", pair.cert.display())))?;
        check_key(parsed.public_key()).map_err(|key| Error::file(&pair.cert, format!("the certificate has {key}")))?;
        if Kind::of(&parsed) != Kind::Ca {
            return Err(Error::file(&pair.cert, "it is not a CA certificate: it lacks basicConstraints CA:TRUE"));
        }
        if parsed.key_usage().ok().flatten().is_some_and(|usage| !usage.value.key_cert_sign()) {
            return Err(Error::file(&pair.cert, "it cannot issue certificates: its keyUsage lacks keyCertSign"));
        }
        Ok(Self { path: pair.cert.clone(), bundle, index, key: Arc::clone(&key) })
    }

    pub fn der(&self) -> &CertificateDer<'static> {
        &self.bundle[self.index]
    }

    fn certificate(&self) -> X509Certificate<'_> {
        decode(self.der()).expect("decoded when it was loaded or signed")
    }

    /// The CA's certificate, then those of its issuers that the bundle holds.
    fn path_to_root(&self) -> Vec<X509Certificate<'_>> {
        let mut path = vec![self.certificate()];
        while let Some(last) = path.last().filter(|last| !is_root(last) && path.len() < self.bundle.len()) {
            let issuers = self.bundle.iter().filter_map(|der| decode(der).ok());
            let issuer = issuers.filter(|issuer| issuer.subject() == last.issuer()).max_by_key(not_after);
            let Some(issuer) = issuer else { break };
            path.push(issuer);
        }
        path
    }

    /// When the CA, or one of its issuers, expires.
    pub fn expiry(&self) -> Timestamp {
        self.path_to_root().iter().map(not_after).min().expect("the path includes the CA")
    }

    /// Issues a certificate with a new key, which is returned as PEM.
    pub fn issue(&self, common_name: &str, profile: Profile<'_>, days: Days) -> Result<(Chain, String), Error> {
        let (hosts, usages) = match profile {
            Profile::Member(hosts) => {
                (hosts, vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth])
            }
            Profile::Client => (&[][..], vec![ExtendedKeyUsagePurpose::ClientAuth]),
        };
        let mut names = Vec::new();
        for host in hosts.iter().map(|host| host.as_str().to_owned()) {
            if !names.contains(&host) {
                names.push(host);
            }
        }
        let mut params = params_for(common_name, names)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.extended_key_usages = usages;

        // The template's issuer only supplies the authority key identifier; `certify` replaces its name and signature.
        let mut issuer = CertificateParams::default();
        for extension in self.certificate().extensions() {
            if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
                issuer.key_identifier_method = KeyIdMethod::PreSpecified(id.0.to_vec());
                params.use_authority_key_identifier_extension = true;
            }
        }
        let key = generate_key()?;
        let template = params.signed_by(&key, &Issuer::new(issuer, &key)).map_err(failed)?;
        Ok((self.certify(template.der(), days)?, key.serialize_pem()))
    }

    /// Explains why the CA must not renew a certificate. Renewing a foreign one would sign whatever it claims.
    pub fn check_renewable(&self, der: &[u8]) -> Result<(), String> {
        let parsed = decode(der).map_err(|error| error.to_string())?;
        let issuer = self.certificate();
        if Kind::of(&parsed) == Kind::Ca {
            return Err("it is a CA certificate".into());
        }
        match Algorithms(default_provider().signature_verification_algorithms).verify_signed(der, &issuer) {
            Ok(()) => Ok(()),
            Err(SignatureError::Mismatch) => Err(format!("it was not issued by {}", self.path.display())),
            Err(error @ (SignatureError::Algorithm(_) | SignatureError::Key(_))) => Err(format!("it {error}")),
        }
    }

    /// Signs a copy of `template` that is valid for `days`, or until the CA expires if that is sooner.
    pub fn certify(&self, template: &[u8], days: Days) -> Result<Chain, Error> {
        let now = Timestamp::now();
        let expiry = self.expiry();
        let issuer = self.certificate();
        if expiry <= now {
            return Err(Error::file(&self.path, format!("the CA expired at {expiry}; run `quorate cert renew ca`")));
        }
        if decode(template).map_err(failed)?.subject().as_raw() == issuer.subject().as_raw() {
            let cause = format!("the CA's own subject is {}; the certificate needs another name", issuer.subject());
            return Err(Error::file(&self.path, cause));
        }
        let fields = Fields {
            serial: Some(&random::<16>()?),
            issuer: issuer.subject().as_raw().to_vec(),
            not_before: now.plus(-BACKDATE_SECONDS),
            not_after: now.plus(days.seconds()).min(expiry),
        };
        let mut chain = vec![sign(template, &fields, &*self.key)?];
        let intermediates = self.path_to_root().into_iter().filter(|certificate| !is_root(certificate));
        chain.extend(intermediates.map(|certificate| certificate.as_raw().to_vec().into()));
        // A CA from another tool may restrict names or usages, or not be valid yet.
        verify(&chain, std::slice::from_ref(self.der())).map_err(|cause| {
            Error::file(&self.path, format!("members would reject the new certificate from this CA: {cause}"))
        })?;
        Ok(chain)
    }

    /// Extends the CA's own validity. Its serial number stays, because issued certificates may identify it by that.
    pub fn renew(&mut self, days: Days) -> Result<(), Error> {
        let old = self.certificate();
        let expiry = Timestamp::now().plus(days.seconds());
        if !is_root(&old) {
            return Err(Error::file(&self.path, format!("it is an intermediate CA; {} must renew it", old.issuer())));
        }
        if expiry < not_after(&old) {
            let cause =
                format!("it is valid until {}; renewing it for {days} days would shorten that", not_after(&old));
            return Err(Error::file(&self.path, cause));
        }
        let fields = Fields {
            serial: None,
            issuer: old.subject().as_raw().to_vec(),
            not_before: Timestamp(old.validity().not_before.timestamp()),
            not_after: expiry,
        };
        self.bundle[self.index] = sign(self.der(), &fields, &*self.key)?;
        Ok(())
    }
}

/// Verifies a chain as a member that trusts `trusted` would.
pub(super) fn verify(chain: &[CertificateDer<'static>], trusted: &[CertificateDer<'static>]) -> Result<(), String> {
    let verifier = Verifier::new(trusted.to_vec(), None, &Allowed::Everybody, &default_provider())
        .map_err(|error| error.to_string())?;
    let as_server = decode(&chain[0]).is_ok_and(|leaf| Kind::of(&leaf) != Kind::Client);
    verifier.verify_chain(&chain[0], &chain[1..], as_server).map_err(|error| match error {
        CertificateError::UnknownIssuer => "not issued by ca.crt".to_owned(),
        CertificateError::Other(rejection) => rejection.to_string(),
        other => other.to_string(),
    })
}

fn params_for(common_name: &str, hosts: Vec<String>) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    Ok(params)
}

fn is_root(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject() == certificate.issuer()
}

fn not_after(certificate: &X509Certificate<'_>) -> Timestamp {
    Timestamp(certificate.validity().not_after.timestamp())
}

fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    default_provider().secure_random.fill(&mut bytes).map_err(|_| failed("the system has no source of randomness"))?;
    Ok(bytes)
}

/// Every client supports P-256, and it is faster than rcgen's default, P-384.
fn generate_key() -> Result<rcgen::KeyPair, Error> {
    rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)
}
