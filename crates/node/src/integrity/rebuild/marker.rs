//! The `REBUILD` file. It records that this member must be rebuilt before it rejoins, the reason, and the number of
//! attempts.

use crate::common::error::Error;
use crate::data_dir::error::DataDirError;
use crate::data_dir::text_file::{read_text, remove_file, verify_checksum, with_checksum, write_text};
use crate::env::Env;
use std::path::Path;

const FILE: &str = "REBUILD";

/// Version of the file.
const FORMAT: &str = "quorate-rebuild-1";

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RebuildMarker {
    /// Rebuilds started since the member last stayed healthy for a long time.
    pub attempts: u32,
    /// The reason for the pending rebuild. `None` if the last one has finished.
    pub due: Option<String>,
    /// The other members' peer URLs at the time the rebuild was scheduled.
    pub peer_urls: Vec<String>,
}

impl RebuildMarker {
    /// Reads the marker of a data directory, if it has one.
    ///
    /// # Errors
    /// The file is corrupt.
    pub(crate) fn read(data_dir: &Path, env: &dyn Env) -> Result<Option<Self>, Error> {
        let path = data_dir.join(FILE);
        let Some(text) = read_text(env.disk().as_ref(), &path)? else { return Ok(None) };
        Self::parse(&text).map(Some).ok_or_else(|| DataDirError::CorruptRebuildMarker { path: path.clone() }.into())
    }

    /// Writes the marker durably.
    ///
    /// # Errors
    /// The disk fails.
    pub(crate) fn write(&self, data_dir: &Path, env: &dyn Env) -> Result<(), Error> {
        write_text(env.disk().as_ref(), data_dir, &data_dir.join(FILE), &self.format())
    }

    /// Deletes the marker, which resets the attempt count.
    ///
    /// # Errors
    /// The disk fails.
    pub(crate) fn remove(data_dir: &Path, env: &dyn Env) -> Result<(), Error> {
        remove_file(env.disk().as_ref(), data_dir, &data_dir.join(FILE))
    }

    fn format(&self) -> String {
        let mut text = format!("{FORMAT}\nattempts {}\n", self.attempts);
        if let Some(due) = &self.due {
            // Each field must fit on one line.
            text.push_str(&format!("due {}\n", due.replace('\n', " ")));
        }
        for url in &self.peer_urls {
            text.push_str(&format!("peer {url}\n"));
        }
        with_checksum(text)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = verify_checksum(text)?.lines();
        if lines.next() != Some(FORMAT) {
            return None;
        }
        let mut marker = Self::default();
        for line in lines {
            match line.split_once(' ')? {
                ("attempts", number) => marker.attempts = number.parse().ok()?,
                ("due", reason) => marker.due = Some(reason.to_owned()),
                ("peer", url) => marker.peer_urls.push(url.to_owned()),
                (_, _) => return None,
            }
        }
        Some(marker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable_and_bit_flips_are_detected() {
        let marker = RebuildMarker {
            attempts: 2,
            due: Some("row 7\nis damaged".into()),
            peer_urls: vec!["http://10.0.0.1:2380".into(), "http://10.0.0.2:2380".into()],
        };
        let text = marker.format();
        assert_eq!(
            text,
            "quorate-rebuild-1\nattempts 2\ndue row 7 is damaged\npeer http://10.0.0.1:2380\npeer http://10.0.0.2:2380\n\
             crc32c 6e550cd5\n"
        );
        assert_eq!(RebuildMarker::parse(&text), Some(RebuildMarker { due: Some("row 7 is damaged".into()), ..marker }));
        assert_eq!(RebuildMarker::parse(&RebuildMarker::default().format()), Some(RebuildMarker::default()));
        for at in 0..text.len() - 1 {
            let mut flipped = text.clone().into_bytes();
            flipped[at] ^= 1;
            assert_eq!(RebuildMarker::parse(&String::from_utf8_lossy(&flipped)), None, "byte {at}");
        }
    }
}
