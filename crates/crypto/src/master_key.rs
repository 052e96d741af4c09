//! Parses and identifies master keys.

use crate::{CryptoError, DataKey, KEY_BYTES, KeyId, NameCipher};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use data_encoding::HEXLOWER_PERMISSIVE;
use std::fmt;
use zeroize::Zeroizing;

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// The operator's 256-bit key. It wraps data keys and encrypts nothing else.
pub struct MasterKey {
    id: KeyId,
    weakness: Option<&'static str>,
    pub(crate) wrapping: NameCipher,
}

impl MasterKey {
    /// Uses `bytes` as the key.
    pub fn new(bytes: [u8; KEY_BYTES]) -> Self {
        let key = DataKey::from_random(bytes);
        let mut id = [0; 8];
        id.copy_from_slice(&key.derive("quorate key id").as_ref()[..8]);
        Self { id: KeyId(id), weakness: weakness(&bytes), wrapping: NameCipher::new(&key, "quorate key wrap") }
    }

    /// Parses the content of a key file: 32 bytes, raw or as hex or base64. Accepts a byte order mark, UTF-16, a
    /// trailing line ending and, in hex and base64, any whitespace.
    ///
    /// # Errors
    /// [`CryptoError::InvalidKey`], which describes the input without quoting it.
    pub fn parse(input: &[u8]) -> Result<Self, CryptoError> {
        // A raw key may begin like a byte order mark, so try it first.
        if let Some(key) = raw(input).or_else(|| raw(input.strip_prefix(UTF8_BOM)?)) {
            return Ok(Self::new(key));
        }
        let text = Zeroizing::new(encoding_rs::UTF_8.decode(input).0.into_owned());
        let decoded = decode(text.as_bytes());
        let key = decoded.as_ref().and_then(|bytes| bytes.as_slice().try_into().ok()).or_else(|| typed(&text));
        key.map(Self::new).ok_or_else(|| {
            CryptoError::InvalidKey(match decoded {
                _ if text.trim_ascii().is_empty() => "it is empty".to_owned(),
                Some(bytes) => format!("it has {} bytes, which decode to {}", input.len(), bytes.len()),
                None => format!("it has {} bytes and is neither hex nor base64", input.len()),
            })
        })
    }

    /// The key's id.
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// Why the key is evidently not 256 random bits, if so. Such a key works, because data may already depend on it.
    pub fn weakness(&self) -> Option<&'static str> {
        self.weakness
    }
}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MasterKey").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Recognizes the usual mistakes. A random key matches with a probability below one in a hundred million.
fn weakness(key: &[u8; KEY_BYTES]) -> Option<&'static str> {
    const REPEATS_MAX: usize = 8;
    const DISTINCT_MIN: usize = 17;
    let repeats = |byte: &u8| key.iter().filter(|other| *other == byte).count();
    let distinct = (0..=u8::MAX).filter(|byte| key.contains(byte)).count();
    let is_sequence = key.windows(3).all(|it| it[1].wrapping_sub(it[0]) == it[2].wrapping_sub(it[1]));
    let is_text = str::from_utf8(key).is_ok_and(|text| text.chars().all(|c| !c.is_control() || c.is_whitespace()));
    if key.iter().all(u8::is_ascii_hexdigit) {
        Some("its 32 bytes are hexadecimal digits, which hold at most 128 bits")
    } else if is_text {
        Some("its 32 bytes are text, which holds far fewer than 256 bits")
    } else if is_sequence || distinct < DISTINCT_MIN || key.iter().any(|byte| repeats(byte) > REPEATS_MAX) {
        Some("its bytes follow a pattern")
    } else {
        None
    }
}

/// Exactly 32 bytes, then at most a line ending. Nothing is trimmed, because a raw key may contain whitespace.
fn raw(input: &[u8]) -> Option<[u8; KEY_BYTES]> {
    let (key, rest) = input.split_first_chunk()?;
    matches!(rest, b"" | b"\n" | b"\r\n").then_some(*key)
}

/// A raw key that was saved as 32 characters, each of which stands for one byte.
fn typed(text: &str) -> Option<[u8; KEY_BYTES]> {
    raw(&Zeroizing::new(text.chars().map(u8::try_from).collect::<Result<Vec<u8>, _>>().ok()?))
}

/// Decodes hex or base64 of any length.
fn decode(text: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let text: Zeroizing<Vec<u8>> = Zeroizing::new(text.iter().copied().filter(|c| !c.is_ascii_whitespace()).collect());
    let hex = HEXLOWER_PERMISSIVE.decode(text.trim_prefix(b"0x")).ok();
    let unpadded = text.strip_suffix(b"==").or(text.strip_suffix(b"=")).unwrap_or(&text);
    hex.or_else(|| STANDARD_NO_PAD.decode(unpadded).or_else(|_| URL_SAFE_NO_PAD.decode(unpadded)).ok())
        .map(Zeroizing::new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::engine::general_purpose::{STANDARD, URL_SAFE};
    use proptest::prelude::*;

    fn saved_forms(key: [u8; KEY_BYTES]) -> Vec<Vec<u8>> {
        let hex: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
        let texts = [
            hex.to_uppercase(),
            format!("0x{hex}"),
            format!("  {}\n{} \n", &hex[..60], &hex[60..]),
            STANDARD.encode(key),
            STANDARD_NO_PAD.encode(key),
            URL_SAFE.encode(key),
            hex,
        ];
        let mut forms = Vec::new();
        for body in texts.iter().map(String::as_bytes).chain([key.as_slice()]) {
            for ending in [b"".as_slice(), b"\n", b"\r\n"] {
                forms.extend([[body, ending].concat(), [UTF8_BOM, body, ending].concat()]);
            }
        }
        for text in texts.map(|text| format!("\u{feff}{text}\r\n")) {
            forms.push(text.encode_utf16().flat_map(u16::to_le_bytes).collect());
            forms.push(text.encode_utf16().flat_map(u16::to_be_bytes).collect());
        }
        forms
    }

    fn assert_all_forms_parse(key: [u8; KEY_BYTES]) {
        for form in saved_forms(key) {
            let parsed = MasterKey::parse(&form).map(|key| key.id());
            assert_eq!(parsed, Ok(MasterKey::new(key).id()), "{}", form.escape_ascii());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn every_saved_form_gives_the_same_key(key: [u8; KEY_BYTES]) {
            assert_all_forms_parse(key);
        }
    }

    #[test]
    fn raw_keys_that_resemble_text_are_not_trimmed() {
        let mut marked = [b'\n'; KEY_BYTES];
        marked[..3].copy_from_slice(UTF8_BOM);
        for key in [marked, [b' '; KEY_BYTES], [b'\r'; KEY_BYTES], [b'a'; KEY_BYTES], [0; KEY_BYTES]] {
            assert_all_forms_parse(key);
        }
    }

    #[test]
    fn a_raw_key_in_utf16_has_one_byte_for_each_character() {
        let key: [u8; KEY_BYTES] = *b"a passphrase with \xe9, of 32 bytes";
        let units = [0xfeff].into_iter().chain(key.map(u16::from));
        let saved: Vec<u8> = units.flat_map(u16::to_le_bytes).collect();
        assert_eq!(MasterKey::parse(&saved).unwrap().id(), MasterKey::new(key).id());
    }

    #[test]
    fn invalid_keys_are_described_without_being_quoted() {
        for (input, expected) in [
            ("\r\n".to_owned(), "it is empty"),
            ("ab".repeat(31), "it has 62 bytes, which decode to 31"),
            ("ab".repeat(33), "it has 66 bytes, which decode to 33"),
            (STANDARD.encode([0xfb; 16]), "it has 24 bytes, which decode to 16"),
            ("correct horse!".to_owned(), "it has 14 bytes and is neither hex nor base64"),
        ] {
            assert_eq!(MasterKey::parse(input.as_bytes()).unwrap_err(), CryptoError::InvalidKey(expected.into()));
        }
    }

    #[test]
    fn weak_keys_are_recognized_and_keep_their_identity() {
        let hex = "9f86d081884c7d659a2feaa0c55ad015";
        let counting: Vec<u8> = (0..32).collect();
        for (input, expected) in [
            (format!("{hex}\n"), "128 bits"),
            (STANDARD.encode(hex), "128 bits"),
            ("n4bQgYhMfWWaL+qgxVrQFaO/TxsrC4Is".to_owned(), "text"),
            ("correct horse battery staple 31\n".to_owned(), "text"),
            ("00".repeat(32), "pattern"),
            (hex.repeat(2), "pattern"),
            (hex.to_owned() + &"0".repeat(32), "pattern"),
            (STANDARD.encode(counting), "pattern"),
        ] {
            let weakness = MasterKey::parse(input.as_bytes()).unwrap().weakness();
            assert!(weakness.is_some_and(|it| it.contains(expected)), "{input}: {weakness:?}");
        }
        let as_bytes = MasterKey::new(hex.as_bytes().try_into().unwrap());
        assert_eq!(MasterKey::parse(hex.as_bytes()).unwrap().id(), as_bytes.id());
        for seed in 0..1000 {
            let random = DataKey::from_random([0; KEY_BYTES]).derive(&seed.to_string());
            assert_eq!(MasterKey::new(random.as_ref().try_into().unwrap()).weakness(), None);
        }
    }
}
