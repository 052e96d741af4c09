//! JSON Web Tokens (RFC 7519). Only the configured algorithm is accepted, whatever a token's header claims.
//!
//! The claims are etcd's: `username`, `revision` (the auth revision at signing) and `exp`. Tokens are not stored, so
//! they cannot be revoked individually. However, a token authenticates its user only as of its revision: any change to
//! users or roles ends its access to keys, and changing the user's password invalidates it completely.
//!
//! All keyspaces share the signing key, so a named keyspace's token has a further claim, `keyspace`: its cluster ID.

use super::signature::{Signer, Verifier};
use crate::config::{JwtAlgorithm, JwtOptions};
use crate::error::StartError;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use quorate_core::Caller;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tonic::Status;

#[derive(Serialize, Deserialize)]
struct Header<'a> {
    alg: &'a str,
    typ: Option<&'a str>,
    /// Extensions that the verifier must understand. None are supported.
    #[serde(skip_serializing)]
    crit: Option<serde::de::IgnoredAny>,
}

#[derive(Deserialize)]
struct Claims {
    username: String,
    revision: u64,
    /// Expiry, in seconds since the Unix epoch. The RFC allows fractions.
    exp: f64,
    /// Start of validity, in the same unit.
    nbf: Option<f64>,
    keyspace: Option<String>,
}

/// Signs and verifies tokens.
pub struct Jwt {
    algorithm: JwtAlgorithm,
    /// The encoded header and a dot, which start every token signed here.
    prefix: String,
    signer: Option<Signer>,
    verifier: Verifier,
    ttl: Duration,
}

impl Jwt {
    /// Loads the keys.
    ///
    /// # Errors
    /// Fails if a file cannot be read, a key does not match the algorithm, or the keys are not a pair.
    pub fn load(options: &JwtOptions) -> Result<Self, StartError> {
        let algorithm = options.algorithm;
        let wrong_key = |path: &Path, kind: &str, cause: String| {
            let path = path.display();
            let name = algorithm.name();
            StartError::config(format!("--auth-token: {path} does not hold a {kind} key for {name} in PEM: {cause}"))
        };
        let signer = match &options.private_key {
            Some(path) => Some(algorithm.signer(&read(path)?).map_err(|cause| wrong_key(path, "private", cause))?),
            None => None,
        };
        let public = options.public_key.as_deref().filter(|_| !algorithm.is_symmetric());
        let verifier = match public {
            Some(path) => Some(algorithm.verifier(&read(path)?).map_err(|cause| wrong_key(path, "public", cause))?),
            None => signer.as_ref().and_then(|signer| algorithm.verifier_of(signer)),
        };
        let verifier = verifier.ok_or_else(|| StartError::config("--auth-token: the verification key is missing"))?;
        let header = Header { alg: algorithm.name(), typ: Some("JWT"), crit: None };
        let prefix = format!("{}.", encode(&header).map_err(|error| StartError::config(error.to_string()))?);
        let jwt = Self { algorithm, prefix, signer, verifier, ttl: options.ttl };
        // With mismatched keys, every issued token would fail verification.
        match jwt.sign("", 1, None) {
            Ok(token) if jwt.caller(&token, None).is_none() => {
                Err(StartError::config("--auth-token: pub-key and priv-key are not a matching pair"))
            }
            Ok(_) | Err(_) => Ok(jwt),
        }
    }

    /// Signs a token for a user authenticated at auth revision `revision`.
    ///
    /// # Errors
    /// Returns etcd's error if there is no signing key.
    pub fn sign(&self, user: &str, revision: u64, keyspace: Option<&str>) -> Result<String, Status> {
        let Some(signer) = &self.signer else {
            return Err(Status::unknown("auth: token signing attempted with verify-only key"));
        };
        let exp = (now() + self.ttl).as_secs();
        let mut claims = serde_json::json!({ "exp": exp, "revision": revision, "username": user });
        if let Some(keyspace) = keyspace {
            claims["keyspace"] = keyspace.into();
        }
        let claims = encode(&claims).map_err(|error| Status::internal(error.to_string()))?;
        let signed = format!("{}{claims}", self.prefix);
        let signature = signer.sign(signed.as_bytes()).ok_or_else(|| Status::internal("auth: signing failed"))?;
        Ok(format!("{signed}.{}", BASE64.encode(signature)))
    }

    /// The caller that a token identifies, or `None` if the token is invalid.
    pub fn caller(&self, token: &str, keyspace: Option<&str>) -> Option<Caller> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header_json = BASE64.decode(header).ok()?;
        let header: Header<'_> = serde_json::from_slice(&header_json).ok()?;
        if header.alg != self.algorithm.name() || header.crit.is_some() {
            return None;
        }
        if !self.verifier.verify(signed.as_bytes(), &BASE64.decode(signature).ok()?) {
            return None;
        }
        let claims: Claims = serde_json::from_slice(&BASE64.decode(claims).ok()?).ok()?;
        let now = now().as_secs_f64();
        // The comparisons are written so that NaN makes the token invalid.
        let is_valid = claims.exp > now && claims.nbf.is_none_or(|start| start <= now);
        (is_valid && claims.keyspace.as_deref() == keyspace)
            .then(|| Caller::User { name: claims.username.into(), auth_revision: claims.revision })
    }
}

fn encode(json: &impl Serialize) -> serde_json::Result<String> {
    Ok(BASE64.encode(serde_json::to_vec(json)?))
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn read(path: &Path) -> Result<Vec<u8>, StartError> {
    let shown = path.display();
    let key = std::fs::read(path)
        .map_err(|error| StartError::config(format!("--auth-token: cannot read {shown}: {error}")))?;
    // With an empty secret, anyone could forge a token for any user.
    if key.trim_ascii().is_empty() {
        return Err(StartError::config(format!("--auth-token: {shown} is empty")));
    }
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{
        CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ECDSA_P521_SHA512,
        PKCS_ED25519, PKCS_RSA_SHA256,
    };

    fn parse(text: &str) -> Result<JwtOptions, String> {
        JwtOptions::parse(text, |text| text.strip_suffix('s')?.parse().ok().map(Duration::from_secs))
    }

    fn caller(name: &str, auth_revision: u64) -> Option<Caller> {
        Some(Caller::User { name: name.into(), auth_revision })
    }

    #[test]
    fn tokens_verify_only_with_their_own_algorithm() {
        let dir = tempfile::tempdir().unwrap();
        let mut verifiers = Vec::new();
        for (key, methods) in [
            (KeyPair::generate_for(&PKCS_RSA_SHA256), &["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"][..]),
            (KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256), &["ES256"]),
            (KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384), &["ES384"]),
            (KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512), &["ES512"]),
            (KeyPair::generate_for(&PKCS_ED25519), &["EdDSA"]),
        ] {
            let key = key.unwrap();
            let public = dir.path().join("public");
            let private = dir.path().join("private");
            std::fs::write(&public, key.public_key_pem()).unwrap();
            std::fs::write(&private, key.serialize_pem()).unwrap();
            for method in methods {
                let files = format!("pub-key={},priv-key={}", public.display(), private.display());
                let jwt = Jwt::load(&parse(&format!("{files},sign-method={method},ttl=60s")).unwrap()).unwrap();
                let verifier = parse(&format!("pub-key={},sign-method={method}", public.display())).unwrap();
                let verifier = Jwt::load(&verifier).unwrap();
                let token = jwt.sign("ann", 7, None).unwrap();
                assert_eq!(verifier.caller(&token, None), caller("ann", 7), "{method}");
                assert!(verifier.sign("ann", 7, None).unwrap_err().message().contains("verify-only"));
                // The private key alone also verifies, and so does the public key in a certificate.
                let private_only = parse(&format!("priv-key={},sign-method={method}", private.display())).unwrap();
                assert_eq!(Jwt::load(&private_only).unwrap().caller(&token, None), caller("ann", 7), "{method}");
                let certificate = dir.path().join("certificate");
                let signed = CertificateParams::new(vec!["a".to_owned()]).unwrap().self_signed(&key).unwrap();
                std::fs::write(&certificate, signed.pem()).unwrap();
                let from_certificate =
                    parse(&format!("pub-key={},sign-method={method}", certificate.display())).unwrap();
                assert_eq!(Jwt::load(&from_certificate).unwrap().caller(&token, None), caller("ann", 7), "{method}");
                // Other algorithms reject the token, even with the same key.
                assert!(verifiers.iter().all(|other: &Jwt| other.caller(&token, None).is_none()), "{method}");
                verifiers.push(verifier);
            }
        }
    }

    #[test]
    fn rejects_expired_and_tampered_tokens() {
        let dir = tempfile::tempdir().unwrap();
        let secret = dir.path().join("secret");
        std::fs::write(&secret, "a sufficiently long and unguessable secret").unwrap();
        let options = parse(&format!("priv-key={},sign-method=HS384", secret.display())).unwrap();
        let mut jwt = Jwt::load(&options).unwrap();
        let token = jwt.sign("ann", 7, None).unwrap();
        assert_eq!(jwt.caller(&token, None), caller("ann", 7));
        let scoped = jwt.sign("ann", 7, Some("a")).unwrap();
        assert_eq!([None, Some("a"), Some("b")].map(|it| jwt.caller(&scoped, it).is_some()), [false, true, false]);
        assert_eq!(jwt.caller(&token, Some("a")), None);
        let [head, claims, signature] = token.split('.').collect::<Vec<_>>()[..] else { panic!("{token}") };
        let other = jwt.sign("root", 7, None).unwrap();
        let other_claims = other.split('.').nth(1).unwrap();
        for bad in
            [format!("{head}.{other_claims}.{signature}"), format!("{head}.{claims}."), "x".into(), String::new()]
        {
            assert_eq!(jwt.caller(&bad, None), None, "{bad}");
        }
        // Expiry has a resolution of one second.
        jwt.ttl = Duration::ZERO;
        let expired = jwt.sign("ann", 7, None).unwrap();
        std::thread::sleep(Duration::from_millis(1100));
        assert_eq!(jwt.caller(&expired, None), None);
    }

    #[test]
    fn parses_etcd_options_and_explains_errors() {
        assert_eq!(parse("pub-key=a,sign-method=ES256").unwrap().ttl, Duration::from_secs(300));
        assert_eq!(parse("pub-key=a,priv-key=,sign-method=ES256").unwrap().private_key, None);
        for (text, expected) in [
            ("", "is not name=value"),
            ("pub-key=a", "sign-method is missing"),
            ("sign-method=RS256", "pub-key and priv-key: no key file is set"),
            ("sign-method=HS256,pub-key=a", "priv-key: no key file is set"),
            ("sign-method=none,pub-key=a", "is not one of RS256"),
            ("sign-method=RS256,pub-key=a,ttl=0s", "is not a duration"),
            ("sign-method=RS256,pub-key=a,colour=red", "is not one of pub-key"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
        let dir = tempfile::tempdir().unwrap();
        let key = |name: &str, text: String| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            path.display().to_string()
        };
        let one = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let other = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let one = key("one", one.serialize_pem());
        let other = key("other", other.public_key_pem());
        let blank = key("blank", "\n".to_owned());
        for (text, expected) in [
            (format!("sign-method=ES256,priv-key={one},pub-key={other}"), "are not a matching pair"),
            (format!("sign-method=ES512,priv-key={one}"), "does not hold a private key for ES512"),
            (format!("sign-method=EdDSA,pub-key={other}"), "does not hold a public key for EdDSA"),
            (format!("sign-method=ES256,pub-key={one}"), "does not hold a public key for ES256"),
            (format!("sign-method=HS256,priv-key={blank}"), "blank is empty"),
        ] {
            let error = Jwt::load(&parse(&text).unwrap()).err().unwrap().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
        let missing = parse("pub-key=/nowhere/a,sign-method=RS256").unwrap();
        assert!(Jwt::load(&missing).err().unwrap().to_string().contains("/nowhere/a"));
    }
}
