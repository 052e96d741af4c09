//! Decodes the printable subset of HPACK's Huffman code (RFC 7541, appendix B).

/// For each code length in bits: the first code, and the characters of consecutive codes. Longer codes occur in no
/// valid authority.
pub const CODES: [(u8, u16, &[u8]); 10] = [
    (5, 0x0, b"012aceiost"),
    (6, 0x14, b" %-./3456789=A_bdfghlmnpru"),
    (7, 0x5c, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, 0xf8, b"&*,;XZ"),
    (10, 0x3f8, b"!\"()?"),
    (11, 0x7fa, b"'+|"),
    (12, 0xffa, b"#>"),
    (13, 0x1ff8, b"\0$@[]~"),
    (14, 0x3ffc, b"^}"),
    (15, 0x7ffc, b"<`{"),
];

fn lookup(bits: u8, code: u16) -> Option<u8> {
    let (_, first, characters) = CODES.iter().find(|(length, ..)| *length == bits)?;
    characters.get(usize::from(code.checked_sub(*first)?)).copied()
}

/// Returns `None` for characters outside [`CODES`] and for invalid padding.
pub fn decode(encoded: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    let mut code = 0_u16;
    let mut bits = 0;
    for bit in encoded.iter().flat_map(|byte| (0..8).rev().map(move |shift| byte >> shift & 1)) {
        code = code << 1 | u16::from(bit);
        bits += 1;
        if let Some(character) = lookup(bits, code) {
            text.push(character);
            code = 0;
            bits = 0;
        } else if u32::from(bits) == u16::BITS {
            return None;
        }
    }
    (bits < 8 && code == (1 << bits) - 1).then_some(text)
}
