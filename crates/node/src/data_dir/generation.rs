//! The `GENERATION` file, which exists once the directory has been rolled back or has forced a new cluster.

use crate::common::error::Error;
use crate::data_dir::error::DataDirError;
use crate::data_dir::text_file::{read_text, verify_checksum, with_checksum, write_text};
use crate::env::Env;
use std::path::Path;

const FILE: &str = "GENERATION";
const FORMAT: &str = "quorate-generation-1";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Generation {
    /// Peers do not compare this member's WAL with what they saw under a lower number.
    pub number: u64,
    /// Whether the disk was rolled back, and the default keyspace has not been rebuilt since.
    pub is_rolled_back: bool,
    /// Replicas with a lower ID may have run before the rollback, and have forgotten what they did then.
    pub first_trusted_id: u32,
}

impl Generation {
    pub fn read(data_dir: &Path, env: &dyn Env) -> Result<Self, Error> {
        let path = data_dir.join(FILE);
        let Some(text) = read_text(env.disk().as_ref(), &path)? else { return Ok(Self::default()) };
        Self::parse(&text).ok_or_else(|| DataDirError::CorruptGeneration { path: path.clone() }.into())
    }

    pub fn write(&self, data_dir: &Path, env: &dyn Env) -> Result<(), Error> {
        write_text(env.disk().as_ref(), data_dir, &data_dir.join(FILE), &self.format())
    }

    /// A number above `previous`. The time also puts it above numbers that were lost with an earlier copy of this file.
    pub fn number_after(previous: u64, env: &dyn Env) -> u64 {
        previous.saturating_add(1).max(env.wall_clock_ms())
    }

    fn format(&self) -> String {
        let Self { number, is_rolled_back, first_trusted_id } = self;
        with_checksum(format!(
            "{FORMAT}\nnumber {number}\nrolled_back {is_rolled_back}\nfirst_trusted_id {first_trusted_id}\n"
        ))
    }

    fn parse(text: &str) -> Option<Self> {
        let body = verify_checksum(text)?.strip_prefix(FORMAT)?.strip_prefix('\n')?;
        let field = |name: &str| body.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Some(Self {
            number: field("number")?.parse().ok()?,
            is_rolled_back: field("rolled_back")?.parse().ok()?,
            first_trusted_id: field("first_trusted_id")?.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_stable_and_checksummed() {
        let generation = Generation { number: 12, is_rolled_back: true, first_trusted_id: 7 };
        let text = generation.format();
        let body = "quorate-generation-1\nnumber 12\nrolled_back true\nfirst_trusted_id 7\n";
        assert_eq!(verify_checksum(&text), Some(body));
        assert_eq!(Generation::parse(&text), Some(generation));
        assert_eq!(Generation::parse(&text.replace("id 7", "id 6")), None);
    }
}
