//! Builds certificates and CRLs, including the old formats that rcgen does not write.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer, KeyIdMethod, KeyPair,
    RevokedCertParams, SigningKey, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use x509_parser::asn1_rs::{Any, FromDer};

pub const HOST: &str = "n1.kv";

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const SEQUENCE: u8 = 0x30;
/// A certificate's version, or a CRL's extensions.
const CONTEXT_0: u8 = 0xa0;
/// A certificate's extensions.
const CONTEXT_3: u8 = 0xa3;

/// The fields to omit from a CRL, for: version 2, version 2 without extensions, version 1.
pub const CRL_FORMS: [&[u8]; 3] = [&[], &[CONTEXT_0], &[INTEGER, CONTEXT_0]];

/// The contents of a certificate that is not signed yet.
#[derive(Clone)]
pub struct Template {
    params: CertificateParams,
    omitted: &'static [u8],
}

pub struct Cert {
    pub der: CertificateDer<'static>,
    pub key: KeyPair,
    params: CertificateParams,
}

pub fn leaf(name: &str) -> Template {
    let mut params = CertificateParams::new([HOST.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    Template { params, omitted: &[] }
}

pub fn ca(name: &str) -> Template {
    leaf(name).with(|params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained))
}

impl Template {
    pub fn with(&self, edit: impl FnOnce(&mut CertificateParams)) -> Self {
        let mut edited = self.clone();
        edit(&mut edited.params);
        edited
    }

    pub fn v1(self) -> Self {
        Self { omitted: &[CONTEXT_0, CONTEXT_3], ..self }
    }

    pub fn expired(&self) -> Self {
        self.with(|params| params.not_after = date_time_ymd(2001, 1, 1))
    }

    pub fn self_signed(&self) -> Cert {
        self.sign(None)
    }

    pub fn signed_by(&self, issuer: &Cert) -> Cert {
        self.sign(Some(issuer))
    }

    fn sign(&self, issuer: Option<&Cert>) -> Cert {
        static NEXT_SERIAL: AtomicU64 = AtomicU64::new(200);
        let mut params = self.params.clone();
        let key = KeyPair::generate().unwrap();
        params.serial_number.get_or_insert_with(|| NEXT_SERIAL.fetch_add(1, Relaxed).into());
        let (issuer, issuer_key) = issuer.map_or((&params, &key), |issuer| (&issuer.params, &issuer.key));
        let signed = params.signed_by(&key, &Issuer::from_params(issuer, issuer_key)).unwrap();
        Cert { der: sign_without(signed.der(), self.omitted, issuer_key).into(), key, params }
    }
}

impl Cert {
    /// Returns a DER CRL in one of [`CRL_FORMS`].
    pub fn revoke(&self, revoked: &[&Cert], omitted: &[u8]) -> Vec<u8> {
        let this_update = date_time_ymd(2020, 1, 1);
        let entry = |cert: &&Cert| RevokedCertParams {
            serial_number: cert.params.serial_number.clone().unwrap(),
            revocation_time: this_update,
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update,
            next_update: date_time_ymd(2021, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let signed = params.signed_by(&Issuer::from_params(&self.params, &self.key)).unwrap();
        sign_without(signed.der(), omitted, &self.key)
    }
}

/// Signs a certificate or CRL again, without the fields that have the `omitted` tags.
fn sign_without(der: &[u8], omitted: &[u8], key: &KeyPair) -> Vec<u8> {
    let outer = elements(der);
    let mut fields = elements(outer[0]);
    fields.retain(|field| !omitted.contains(&field[0]));
    let message = encode(SEQUENCE, &fields);
    let signature = encode(BIT_STRING, &[&[0], &key.sign(&message).unwrap()]);
    encode(SEQUENCE, &[&message, outer[1], &signature])
}

fn elements(sequence: &[u8]) -> Vec<&[u8]> {
    let mut rest = Any::from_der(sequence).unwrap().1.data;
    std::iter::from_fn(|| {
        let length = rest.len() - Any::from_der(rest).ok()?.0.len();
        rest.split_off(..length)
    })
    .collect()
}

fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let header = match u16::try_from(content.len()).unwrap().to_be_bytes() {
        [0, low @ ..0x80] => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [header, content].concat()
}
