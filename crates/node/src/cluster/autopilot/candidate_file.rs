//! The `CANDIDATE` file: what a candidate must remember across restarts. It is deleted once the member has an identity.

use crate::common::error::Error;
use crate::data_dir::error::DataDirError;
use crate::data_dir::text_file::{read_text, remove_file, verify_checksum, with_checksum, write_text};
use crate::env::Env;
use std::io::ErrorKind;
use std::path::Path;

const NAME: &str = "CANDIDATE";
const FORMAT: &str = "quorate-candidate-1";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CandidateState {
    /// The future member ID. It is random, so an empty disk never reuses one.
    pub id: u64,
    /// The founder that this candidate has voted for, or 0.
    pub voted_for: u64,
    /// The peer URLs of all candidates at the time of the vote. Any of them may have become a member since.
    pub voted_among: Vec<String>,
    /// A cluster that this candidate has seen, or 0. It then never helps to form another.
    pub seen_cluster: u64,
}

impl CandidateState {
    pub fn new(env: &dyn Env) -> Self {
        Self { id: env.random_u64().max(1), ..Self::default() }
    }

    pub fn load(dir: &Path, env: &dyn Env) -> Result<Option<Self>, Error> {
        let path = dir.join(NAME);
        let corrupt = || DataDirError::CorruptCandidate { path: path.clone() }.into();
        read_text(env.disk().as_ref(), &path)?.map(|text| Self::parse(&text).ok_or_else(corrupt)).transpose()
    }

    pub fn save(&self, dir: &Path, env: &dyn Env) -> Result<(), Error> {
        write_text(env.disk().as_ref(), dir, &dir.join(NAME), &self.format())
    }

    fn format(&self) -> String {
        let Self { id, voted_for, voted_among, seen_cluster } = self;
        let urls = voted_among.join(" ");
        with_checksum(format!(
            "{FORMAT}\nid {id:016x}\nvoted_for {voted_for:016x}\nvoted_among {urls}\nseen_cluster {seen_cluster:016x}\n"
        ))
    }

    fn parse(text: &str) -> Option<Self> {
        let body = verify_checksum(text)?.strip_prefix(FORMAT)?.strip_prefix('\n')?;
        let field = |name: &str| body.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let number = |name| u64::from_str_radix(field(name)?, 16).ok();
        Some(Self {
            id: number("id")?,
            voted_for: number("voted_for")?,
            voted_among: field("voted_among")?.split_whitespace().map(str::to_owned).collect(),
            seen_cluster: number("seen_cluster")?,
        })
    }
}

/// Durably deletes the file before the member first votes, so that losing the other files cannot bring its ID back.
pub(crate) fn remove(dir: &Path, env: &dyn Env) -> Result<(), Error> {
    let disk = env.disk();
    let path = dir.join(NAME);
    match disk.open_read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        _ => remove_file(disk.as_ref(), dir, &path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_stable_and_checksummed() {
        let urls = vec!["http://a:1".to_owned(), "http://b:2".to_owned()];
        let state = CandidateState { id: 9, voted_for: 2, voted_among: urls, seen_cluster: 0xab };
        let text = state.format();
        let body = "quorate-candidate-1\nid 0000000000000009\nvoted_for 0000000000000002\n\
                    voted_among http://a:1 http://b:2\nseen_cluster 00000000000000ab\n";
        assert_eq!(verify_checksum(&text), Some(body));
        assert_eq!(CandidateState::parse(&text), Some(state));
        assert_eq!(CandidateState::parse(&text.replace("a:1", "a:2")), None);
        assert_eq!(CandidateState::parse(&CandidateState::default().format()), Some(CandidateState::default()));
    }
}
