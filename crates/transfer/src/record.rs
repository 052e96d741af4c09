//! A key with its value, and where it was read.

/// How much of a key or a value a message repeats.
const EXCERPT_BYTES_MAX: usize = 120;

/// A key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// The key, which is never empty.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// The lease that the key was attached to when it was exported.
    pub lease: Option<Lease>,
}

impl Record {
    /// A record from another database: the key fields joined by `/`, and the record as JSON.
    pub(crate) fn from_fields<S: AsRef<str>>(key_parts: &[S], json: Vec<u8>) -> Self {
        let parts: Vec<&[u8]> = key_parts.iter().map(|part| part.as_ref().as_bytes()).collect();
        Record { key: parts.join(&b'/'), value: json, lease: None }
    }
}

/// A lease, with what is needed to grant it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lease {
    /// The ID, which is never 0.
    pub id: i64,
    /// The TTL that the lease was granted with, or 0 if
    /// [`allows_unknown_ttl`](crate::ImportOptions::allows_unknown_ttl) is set and the input does not say.
    pub ttl_seconds: i64,
}

impl Lease {
    /// Describes a lease.
    pub fn new(id: i64, ttl_seconds: i64) -> Self {
        Lease { id, ttl_seconds }
    }
}

/// Where a record starts. [`Staged::position`](crate::Staged::position) formats it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location {
    pub(crate) file: u32,
    /// The record's number in its JSON array, which may be all on one line; 0 outside an array.
    pub(crate) element: u32,
    pub(crate) line: u64,
}

impl Location {
    pub(crate) fn describe(self, file_names: &[String]) -> String {
        let name = &file_names[self.file as usize];
        let line = self.line;
        match self.element {
            0 => format!("{name}, line {line}"),
            element => format!("{name}, line {line} (array element {element})"),
        }
    }
}

/// Quotes a key for a message, with control characters and binary data escaped. A long key is shortened.
pub fn display_key(key: &[u8]) -> String {
    let shown = &key[..key.len().min(EXCERPT_BYTES_MAX)];
    let escaped: String = shown
        .utf8_chunks()
        .map(|part| format!("{}{}", part.valid().escape_debug(), part.invalid().escape_ascii()))
        .collect();
    format!("\"{escaped}\"{}", if shown.len() < key.len() { "..." } else { "" })
}
