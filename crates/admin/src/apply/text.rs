//! Decodes files as editors save them, and quotes names for display.

use std::io::Read;

/// Reads UTF-8, or UTF-16 that starts with a byte order mark. Stops as soon as the input exceeds `bytes_max`.
pub(super) fn read(reader: impl Read, bytes_max: u64) -> Result<String, String> {
    let mut bytes = Vec::new();
    reader.take(bytes_max + 1).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 > bytes_max {
        return Err(format!("it is larger than the limit of {}", size(bytes_max)));
    }
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed || text.contains('\0') {
        return Err("it is neither UTF-8 nor UTF-16 with a byte order mark; save it as UTF-8".to_owned());
    }
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// A name or key as it is, or in quotes and with escapes if it could be misread or could control a terminal.
pub(super) fn shown(name: impl AsRef<[u8]>) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "-_./@:".contains(c);
    match str::from_utf8(name.as_ref()) {
        Ok(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("\"{}\"", name.as_ref().escape_ascii()),
    }
}

/// A size in the largest unit that represents it exactly.
pub(super) fn size(bytes: u64) -> String {
    const UNITS: [(&str, u64); 8] = [
        ("TiB", 1 << 40),
        ("TB", 1_000_000_000_000),
        ("GiB", 1 << 30),
        ("GB", 1_000_000_000),
        ("MiB", 1 << 20),
        ("MB", 1_000_000),
        ("KiB", 1 << 10),
        ("kB", 1_000),
    ];
    let unit = UNITS.iter().find(|(_, unit_bytes)| bytes > 0 && bytes.is_multiple_of(*unit_bytes));
    unit.map_or_else(|| bytes.to_string(), |(name, unit_bytes)| format!("{}{name}", bytes / unit_bytes))
}

/// `; did you mean NAME?` if one of `names` resembles `name`.
pub(super) fn suggestion<'a>(name: &str, names: impl IntoIterator<Item = &'a str>) -> Option<String> {
    const SIMILARITY_MIN: f64 = 0.8;
    /// Comparing takes quadratic time, and nobody mistypes a longer name.
    const NAME_BYTES_MAX: usize = 256;
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let name = name.to_lowercase();
    let scored = names.into_iter().map(|candidate| (strsim::jaro_winkler(&name, candidate), candidate));
    let (_, nearest) = scored.filter(|(score, _)| *score >= SIMILARITY_MIN).max_by(|(a, _), (b, _)| a.total_cmp(b))?;
    Some(format!("; did you mean {}?", shown(nearest)))
}
