//! Converts key arguments, `--prefix` and `--from-key` into etcd key ranges.

use std::ffi::OsString;

use bytes::Bytes;
use quorate_proto::Span;

use crate::error::CliError;
use crate::options::bytes;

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
        let key = bytes(key);
        Ok(match self.range_end {
            Some(range_end) => (key, bytes(range_end)),
            None if self.prefix => Span::Prefix.bounds(key),
            None if self.from_key => Span::FromKey.bounds(key),
            None => (key, Bytes::new()),
        })
    }
}
