//! Reads PEM files as editors, shells and templates save them.
//!
//! UTF-8 or UTF-16 with a byte order mark, any line ending, indentation, surrounding text and files concatenated
//! without a newline are accepted. A block that is commented out stays ignored. Errors describe the file and never
//! quote key material.

use crate::algorithms::{check_key, check_rsa_key};
use crate::certificate::decode;
use pem::{EncodeConfig, LineEnding, Pem};
use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::RSAPublicKey;

/// Returns the first private key in a file: PKCS#8, PKCS#1 or SEC1.
///
/// # Errors
/// The file holds no unencrypted private key. The message describes what it holds instead.
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let text = normalize(file);
    match PrivateKeyDer::from_pem_slice(text.as_bytes()) {
        // As in Go, the content determines the format, regardless of the label.
        Ok(key) => Ok(PrivateKeyDer::try_from(key.secret_der().to_vec()).unwrap_or(key)),
        Err(_) if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("4,ENCRYPTED") => {
            Err("the private key is encrypted; remove the passphrase with `openssl pkey`".into())
        }
        Err(Error::NoItemsFound) => Err(missing("private key", file)),
        Err(error) => Err(malformed(&error)),
    }
}

/// Returns the first public key in a file, or else the key of its first certificate, as DER: SubjectPublicKeyInfo or
/// PKCS#1.
///
/// # Errors
/// The file holds no public key, or one of an unsupported type or size.
pub fn public_key(file: &[u8]) -> Result<Vec<u8>, String> {
    let text = normalize(file).replace(" RSA PUBLIC KEY-----", " PUBLIC KEY-----");
    let der = if let Some(key) = blocks::<SubjectPublicKeyInfoDer<'_>>(&text)?.first() {
        key.to_vec()
    } else if let Some(certificate) = blocks::<CertificateDer<'_>>(&text)?.first() {
        decode(certificate).map_err(|_| "the certificate in it is malformed")?.public_key().raw.to_vec()
    } else {
        return Err(missing("public key or certificate", file));
    };
    let supported = match (SubjectPublicKeyInfo::from_der(&der), RSAPublicKey::from_der(&der)) {
        (Ok((_, key)), _) => check_key(&key),
        (_, Ok((_, key))) => check_rsa_key(&key),
        (Err(_), Err(_)) => return Err("the public key in it is malformed".into()),
    };
    supported.map_err(|key| format!("it holds {key}"))?;
    Ok(der)
}

/// Returns the certificates in a file; there is at least one.
pub(crate) fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = blocks(&normalize(file))?;
    if found.is_empty() { Err(missing("certificate", file)) } else { Ok(found) }
}

pub(crate) fn encode_certificates(certificates: &[CertificateDer<'_>]) -> String {
    let blocks: Vec<Pem> = certificates.iter().map(|der| Pem::new("CERTIFICATE", der.to_vec())).collect();
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    blocks.iter().map(|block| pem::encode_config(block, config)).collect()
}

/// Returns the CRLs in a PEM or DER file; there is at least one.
pub(crate) fn revocation_lists(file: &[u8]) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
    let found = if is_der(file) { vec![file.to_vec().into()] } else { blocks(&normalize(file))? };
    if found.is_empty() { Err(describe(file).unwrap_or_else(|| "it is neither PEM nor DER".into())) } else { Ok(found) }
}

fn blocks<T: PemObject>(text: &str) -> Result<Vec<T>, String> {
    T::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>().map_err(|error| malformed(&error))
}

fn normalize(file: &[u8]) -> String {
    let (text, ..) = encoding_rs::UTF_8.decode(file);
    let text = text.replace('\u{feff}', "").replace('\u{a0}', " ").replace("----------BEGIN ", "-----\n-----BEGIN ");
    text.split(['\r', '\n']).flat_map(|line| [line.trim(), "\n"]).collect()
}

/// Whether the file starts like a DER sequence. Text may start with the same byte, the digit 0.
fn is_der(file: &[u8]) -> bool {
    matches!(file, [0x30, 0x80..=0x84, ..] | [0x30, _, 0x02, ..] | [0x30, _, 0x30, _, 0x02 | 0x06, ..])
}

fn missing(expected: &str, file: &[u8]) -> String {
    let found = describe(file).map(|found| format!(": {found}")).unwrap_or_default();
    format!("there is no {expected} in it (PEM){found}")
}

/// Describes a file that lacks the expected block.
fn describe(file: &[u8]) -> Option<String> {
    let text = normalize(file);
    let label = text.lines().find_map(|line| line.strip_prefix("-----BEGIN ")?.split('-').next());
    let description = match label {
        Some(label) => return Some(format!("it holds a block of type {label:.40}")),
        None if is_der(file) => "it is binary (DER or PKCS#12); convert it with openssl",
        None if text.contains('\0') => "it is binary, or UTF-16 without a byte order mark; save it as PEM in UTF-8",
        None if text.trim().is_empty() => "the file is empty",
        None if text.starts_with("LS0tLS1") => "it is base64-encoded PEM; decode it with `base64 -d`",
        None if text.contains("-----BEGIN ") => "its BEGIN marker is not at the start of a line",
        None => return None,
    };
    Some(description.into())
}

fn malformed(error: &Error) -> String {
    let cause = match error {
        Error::MissingSectionEnd { .. } => "a block has no END line; the file is truncated or has lost its line breaks",
        Error::IllegalSectionStart { .. } => "a BEGIN line does not end with five dashes and a line break",
        Error::Base64Decode(_) => "a block is not valid base64",
        _ => "a block cannot be read",
    };
    format!("malformed PEM: {cause}")
}
