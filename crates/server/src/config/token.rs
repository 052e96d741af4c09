//! Options of `--auth-token`.

use std::path::PathBuf;
use std::time::Duration;

/// The kind of auth token that the server issues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// etcd's simple tokens.
    Simple,
    /// JSON Web Tokens.
    Jwt(JwtOptions),
}

/// The token lifetime if `ttl` is not set.
const TTL_DEFAULT: Duration = Duration::from_secs(300);

/// The options in `--auth-token=jwt,...`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtOptions {
    /// The only algorithm used for signing and accepted for verification.
    pub algorithm: JwtAlgorithm,
    /// The verification key. With this key alone, the member verifies tokens but cannot issue them. Optional if the
    /// private key is set, and unused for the HS* algorithms.
    pub public_key: Option<PathBuf>,
    /// The signing key.
    pub private_key: Option<PathBuf>,
    /// The token lifetime.
    pub ttl: Duration,
}

impl JwtOptions {
    /// Parses etcd's syntax: `pub-key=FILE,priv-key=FILE,sign-method=RS256,ttl=5m`.
    ///
    /// # Errors
    /// A user-facing description of the invalid or missing option.
    pub fn parse(text: &str, parse_duration: impl Fn(&str) -> Option<Duration>) -> Result<Self, String> {
        let mut algorithm = None;
        let mut public_key = None;
        let mut private_key = None;
        let mut ttl = TTL_DEFAULT;
        for option in text.split(',') {
            let (name, value) = option.split_once('=').ok_or_else(|| format!("{option:?} is not name=value"))?;
            match name {
                "sign-method" => {
                    algorithm = Some(JwtAlgorithm::from_name(value).map_err(|error| format!("sign-method: {error}"))?)
                }
                "pub-key" => public_key = (!value.is_empty()).then(|| PathBuf::from(value)),
                "priv-key" => private_key = (!value.is_empty()).then(|| PathBuf::from(value)),
                "ttl" => {
                    ttl = parse_duration(value)
                        .filter(|ttl| !ttl.is_zero())
                        .ok_or_else(|| format!("ttl: {value:?} is not a duration such as 5m"))?;
                }
                _ => return Err(format!("{name:?} is not one of pub-key, priv-key, sign-method, ttl")),
            }
        }
        let algorithm = algorithm.ok_or("sign-method is missing")?;
        if private_key.is_none() && (algorithm.is_symmetric() || public_key.is_none()) {
            let missing = if algorithm.is_symmetric() { "priv-key" } else { "pub-key and priv-key" };
            return Err(format!("{missing}: no key file is set"));
        }
        Ok(Self { algorithm, public_key, private_key, ttl })
    }
}

/// A JWT signature algorithm (RFC 7518).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JwtAlgorithm {
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
    Es512,
    EdDsa,
    Hs256,
    Hs384,
    Hs512,
}

impl JwtAlgorithm {
    const ALL: [Self; 13] = [
        Self::Rs256,
        Self::Rs384,
        Self::Rs512,
        Self::Ps256,
        Self::Ps384,
        Self::Ps512,
        Self::Es256,
        Self::Es384,
        Self::Es512,
        Self::EdDsa,
        Self::Hs256,
        Self::Hs384,
        Self::Hs512,
    ];

    /// The name in a token's `alg` header and in `sign-method`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Rs256 => "RS256",
            Self::Rs384 => "RS384",
            Self::Rs512 => "RS512",
            Self::Ps256 => "PS256",
            Self::Ps384 => "PS384",
            Self::Ps512 => "PS512",
            Self::Es256 => "ES256",
            Self::Es384 => "ES384",
            Self::Es512 => "ES512",
            Self::EdDsa => "EdDSA",
            Self::Hs256 => "HS256",
            Self::Hs384 => "HS384",
            Self::Hs512 => "HS512",
        }
    }

    /// Whether the same secret signs and verifies.
    pub const fn is_symmetric(self) -> bool {
        matches!(self, Self::Hs256 | Self::Hs384 | Self::Hs512)
    }

    /// The error lists the valid names.
    fn from_name(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|algorithm| algorithm.name() == name);
        found.ok_or_else(|| format!("{name:?} is not one of {}", Self::ALL.map(Self::name).join(", ")))
    }
}
