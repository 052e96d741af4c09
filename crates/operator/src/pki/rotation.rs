//! Follows a user's CA to a new key without breaking a connection.
//!
//! cert-manager overwrites the CA's Secret, so the operator keeps a copy of the CA that it signs with. A new CA is first
//! only trusted. It signs once members and clients have had time to load it, and the old one stays trusted as long again.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::{Authority, Subject, value};
use crate::error::Error;

/// The content of the operator's own Secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Rotation {
    signer: Authority,
    /// The certificate of the CA that will sign. Empty if there is none.
    next: Vec<u8>,
    /// The certificate of the CA that signed before. Empty once it is no longer trusted.
    previous: Vec<u8>,
    /// When `next` or `signer` was last replaced, in seconds since 1970.
    since: i64,
}

impl Rotation {
    pub fn new(signer: Authority) -> Self {
        Self { signer, next: Vec::new(), previous: Vec::new(), since: 0 }
    }

    pub fn from_secret(secret: &Secret) -> Result<Self, Error> {
        let [next, previous, since] =
            ["next.crt", "previous.crt", "since"].map(|key| value(secret, key).unwrap_or_default().to_vec());
        let since = String::from_utf8_lossy(&since).parse().unwrap_or_default();
        Ok(Self { signer: Authority::from_secret(secret)?, next, previous, since })
    }

    pub fn to_secret(&self) -> Value {
        let mut secret = self.signer.to_secret();
        let since = self.since.to_string().into_bytes();
        for (key, content) in [("next.crt", &self.next), ("previous.crt", &self.previous), ("since", &since)] {
            secret["data"][key] = json!(ByteString(content.clone()));
        }
        secret
    }

    /// The CA that signs now, with every trusted certificate.
    pub fn authority(&self) -> Authority {
        let mut certificates = vec![&self.signer.certificate[..], &self.next, &self.previous];
        certificates.retain(|certificate| !certificate.is_empty());
        Authority { certificate: certificates.join(&b'\n'), key: self.signer.key.clone() }
    }

    /// Moves towards the CA `wanted`. Returns when that will begin to sign, unless it does already.
    pub fn advance(&mut self, wanted: Authority, now: i64, overlap_seconds: i64) -> Result<Option<Timestamp>, Error> {
        // Nothing may come to depend on a CA that cannot sign.
        wanted.issue(&Subject::client("probe"), 1)?;
        if now >= self.since + overlap_seconds {
            self.previous.clear();
        }
        if wanted.key != self.signer.key {
            if self.next != wanted.certificate {
                self.next.clone_from(&wanted.certificate);
                self.since = now;
            }
            // The second half of the old CA's remaining time is for replacing its certificates.
            let switch = (self.since + overlap_seconds).min(self.since.midpoint(self.signer.validity()?.end));
            if now < switch {
                return Ok(Timestamp::from_second(switch).ok());
            }
            self.previous.clone_from(&self.signer.certificate);
            self.since = now;
        }
        self.signer = wanted;
        self.next.clear();
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;

    fn ca(days: &str) -> Authority {
        Authority::generate(days.parse().unwrap()).unwrap()
    }

    #[test]
    fn a_new_ca_is_trusted_before_it_signs_and_the_old_one_afterwards() {
        for (days_left, switch_day) in [("365", 30), ("20", 10)] {
            let old = ca(days_left);
            let new = ca("365");
            let start = Timestamp::now().as_second();
            let mut rotation = Rotation::new(old.clone());
            for (day, signer, trusted) in [
                (0, &old, 2),
                (switch_day - 1, &old, 2),
                (switch_day, &new, 2),
                (switch_day + 29, &new, 2),
                (switch_day + 30, &new, 1),
            ] {
                rotation.advance(new.clone(), start + day * DAY, 30 * DAY).unwrap();
                rotation = Rotation::from_secret(&serde_json::from_value(rotation.to_secret()).unwrap()).unwrap();
                assert!(rotation.signer == *signer, "day {day}");
                let issued = rotation.authority().issue(&Subject::client("app"), 1).unwrap();
                assert_eq!(std::fs::read_to_string(issued.ca()).unwrap().matches("BEGIN").count(), trusted);
            }
        }
    }

    #[test]
    fn a_broken_or_withdrawn_ca_leaves_no_trust_behind() {
        let old = ca("365");
        let now = Timestamp::now().as_second();
        let mut rotation = Rotation::new(old.clone());
        assert!(rotation.advance(Authority { key: ca("9").key, ..ca("9") }, now, DAY).is_err());
        assert!(rotation.advance(ca("9"), now, DAY).unwrap().is_some());
        assert_eq!(rotation.advance(old.clone(), now, DAY).unwrap(), None);
        assert!(rotation.authority() == old);
    }
}
