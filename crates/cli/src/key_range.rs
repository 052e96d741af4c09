//! Converts key arguments, `--prefix` and `--from-key` into etcd key ranges.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use bytes::Bytes;
use quorate_proto::Span;

use crate::error::CliError;

/// The arguments that select a key range.
#[derive(Debug, Clone, Copy)]
pub struct Range<'a> {
    /// First argument.
    pub key: &'a Option<OsString>,
    /// Second argument.
    pub range_end: &'a Option<OsString>,
    /// `--prefix`.
    pub prefix: bool,
    /// `--from-key`.
    pub from_key: bool,
}

impl Range<'_> {
    /// Returns the request's key and range end. `command` is named in usage errors.
    pub fn resolve(self, command: &str) -> Result<(Bytes, Bytes), CliError> {
        let key = self.key.as_ref().ok_or_else(|| {
            CliError::usage(format!(
                "{command} command needs one argument as key and an optional argument as range_end"
            ))
        })?;
        if self.prefix && self.from_key {
            return Err(CliError::usage("`--prefix` and `--from-key` cannot be set at the same time, choose one"));
        }
        if self.range_end.is_some() && (self.prefix || self.from_key) {
            return Err(CliError::usage(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
            ));
        }
        let to_bytes = |argument: &OsString| Bytes::copy_from_slice(argument.as_bytes());
        let key = to_bytes(key);
        Ok(match self.range_end {
            Some(range_end) => (key, to_bytes(range_end)),
            None if self.prefix => prefix_range(key),
            None if self.from_key => Span::FromKey.bounds(key),
            None => (key, Bytes::new()),
        })
    }
}

/// The range of all keys with a prefix.
pub fn prefix_range(prefix: Bytes) -> (Bytes, Bytes) {
    Span::Prefix.bounds(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_next_one() {
        let cases: &[(&[u8], &[u8], &[u8])] = &[
            (b"", b"\0", b"\0"),
            (b"a", b"a", b"b"),
            (b"a/", b"a/", b"a0"),
            (b"a\xff\xff", b"a\xff\xff", b"b"),
            (b"\xff", b"\xff", b"\0"),
        ];
        for (prefix, key, range_end) in cases {
            let expected = (Bytes::from_static(key), Bytes::from_static(range_end));
            assert_eq!(prefix_range(Bytes::from_static(prefix)), expected);
        }
    }
}
