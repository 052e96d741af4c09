//! The current master key and its predecessors, and the data keys that they wrap.

use crate::{CryptoError, DataKey, KEY_BYTES, KeyId, MasterKey, TAG_BYTES, WrappedKey};
use std::sync::Arc;
use zeroize::Zeroizing;

/// The master key for new data, plus old keys that are only used for reading. Cheap to clone. `Debug` shows only ids.
#[derive(Clone, Debug)]
pub struct Keyring {
    current: Arc<MasterKey>,
    old: Arc<[Arc<MasterKey>]>,
}

impl Keyring {
    /// A keyring with one key.
    pub fn new(current: MasterKey) -> Self {
        Self { current: Arc::new(current), old: Arc::default() }
    }

    /// Adds a key that earlier data may be encrypted with.
    #[must_use]
    pub fn with_old(self, old: MasterKey) -> Self {
        Self { old: self.old.iter().cloned().chain([Arc::new(old)]).collect(), ..self }
    }

    /// The id of the key that new data is encrypted with.
    pub fn current_id(&self) -> KeyId {
        self.current.id()
    }

    /// A warning for the operator if the current key is [weak](MasterKey::weakness). Old keys are not checked, because
    /// rotation is the remedy.
    pub fn warning(&self) -> Option<String> {
        self.current.weakness().map(|weakness| {
            format!(
                "encryption key {} is weak: {weakness}; generate one with `openssl rand -hex 32`, and pass this one \
                 with --encryption-old-key-file",
                self.current_id()
            )
        })
    }

    /// Encrypts a data key with the current master key.
    pub fn wrap(&self, key: &DataKey) -> WrappedKey {
        let mut sealed = [0; KEY_BYTES + TAG_BYTES];
        sealed.copy_from_slice(&self.current.wrapping.seal(key.0.as_slice()));
        WrappedKey { id: self.current_id(), sealed }
    }
}

impl WrappedKey {
    /// Decrypts the data key.
    ///
    /// # Errors
    /// [`CryptoError::MissingKey`], [`CryptoError::WrongKey`], or [`CryptoError::Corrupt`] if the right master key
    /// does not open it.
    pub fn open(&self, keyring: Option<&Keyring>) -> Result<DataKey, CryptoError> {
        let needed = self.id;
        let keyring = keyring.ok_or(CryptoError::MissingKey { needed })?;
        let master = keyring.old.iter().chain([&keyring.current]).find(|key| key.id() == needed);
        let master = master.ok_or(CryptoError::WrongKey { needed, given: keyring.current_id() })?;
        let opened = master.wrapping.open(&self.sealed).map(Zeroizing::new);
        let key = opened.and_then(|bytes| bytes.as_slice().try_into().ok());
        key.map(DataKey::from_random).ok_or_else(|| CryptoError::corrupt("the data key fails authentication"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_key_opens_only_with_the_master_key_that_wrapped_it() {
        let master = |byte| MasterKey::new([byte; KEY_BYTES]);
        let old = Keyring::new(master(1));
        let new = Keyring::new(master(2));
        let wrapped = old.wrap(&DataKey::from_random([9; KEY_BYTES]));
        let needed = old.current_id();
        let given = new.current_id();
        assert_eq!(wrapped.open(None).unwrap_err(), CryptoError::MissingKey { needed });
        assert_eq!(wrapped.open(Some(&new)).unwrap_err(), CryptoError::WrongKey { needed, given });

        let rewrapped = new.wrap(&wrapped.open(Some(&new.clone().with_old(master(1)))).unwrap());
        assert_eq!(*rewrapped.open(Some(&new)).unwrap().0, [9; KEY_BYTES]);

        let mut bytes = wrapped.to_bytes();
        assert_eq!(WrappedKey::from_bytes(&bytes), Some(wrapped));
        bytes[20] ^= 1;
        assert!(!WrappedKey::from_bytes(&bytes).unwrap().open(Some(&old)).unwrap_err().is_key_error());
    }
}
