//! SHA-256 for bulk data. On a CPU without SHA instructions, AWS-LC's assembly is much faster than `sha2`.

#[cfg(feature = "ciphers")]
use aws_lc_rs::digest::{Context, SHA256};
// Cargo cannot make a dependency depend on the absence of a feature.
#[cfg(feature = "ciphers")]
use sha2 as _;
#[cfg(not(feature = "ciphers"))]
use sha2::{Digest, Sha256 as Context};

/// An incremental hash.
pub struct Sha256(Context);

impl Default for Sha256 {
    fn default() -> Self {
        #[cfg(feature = "ciphers")]
        return Self(Context::new(&SHA256));
        #[cfg(not(feature = "ciphers"))]
        return Self(Context::new());
    }
}

impl Sha256 {
    /// The size of a hash.
    pub const BYTES: usize = 32;

    /// The hash of the concatenation of `parts`.
    pub fn of(parts: &[&[u8]]) -> [u8; Self::BYTES] {
        let mut hash = Self::default();
        parts.iter().for_each(|part| hash.update(part));
        hash.finish()
    }

    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the hash.
    pub fn finish(self) -> [u8; Self::BYTES] {
        #[cfg(feature = "ciphers")]
        return self.0.finish().as_ref().try_into().expect("a SHA-256 has 32 bytes");
        #[cfg(not(feature = "ciphers"))]
        return self.0.finalize().into();
    }
}

#[cfg(test)]
mod tests {
    use super::Sha256;
    use sha2::Digest;

    #[test]
    fn it_agrees_with_sha2_however_the_input_is_split() {
        let input: Vec<u8> = (0..=255).cycle().take(1000).collect();
        for split in [0, 1, 63, 64, 65, 1000] {
            assert_eq!(Sha256::of(&[&input[..split], &input[split..]])[..], sha2::Sha256::digest(&input)[..]);
        }
    }
}
