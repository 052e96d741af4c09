//! The `PEERS` file. It holds the other members' URLs for a startup that cannot read them from a corrupt store.
//!
//! Nothing else depends on the file, so it is not synced. If it is missing or torn, the initial members and the
//! configuration are used instead.

use crate::common::config::Config;
use crate::data_dir::identity::DataIdentity;
use crate::data_dir::text_file::{overwrite, read_text, verify_checksum, with_checksum};
use crate::env::Env;
use crate::keyspace::GroupState;
use crate::raft::members_of;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FILE: &str = "PEERS";

/// Version of the file.
const FORMAT: &str = "quorate-peers-1";

/// The other members' peer URLs, without reading the store: the last known ones, or else those of the initial members
/// and the configuration.
pub(crate) fn others(config: &Config, env: &dyn Env, identity: &DataIdentity) -> Vec<String> {
    if let Some(known) = read(env, &config.data_dir.join(FILE)) {
        return known;
    }
    let first = identity.initial_members.iter().filter(|(id, _)| **id != identity.member_id).flat_map(|(_, urls)| urls);
    let named = config.initial_cluster.iter().filter(|(name, _)| *name != config.name).map(|(_, url)| url);
    let urls: BTreeSet<&String> = first.chain(named).collect();
    urls.into_iter().cloned().collect()
}

/// Keeps the file current.
pub(crate) struct PeersFile {
    state: Arc<GroupState>,
    path: PathBuf,
}

impl PeersFile {
    pub(crate) fn new(state: Arc<GroupState>, data_dir: &Path) -> Self {
        Self { state, path: data_dir.join(FILE) }
    }

    /// Rewrites the file whenever the membership changes. Runs until dropped. Blocks on the disk.
    pub(crate) async fn run(self) {
        let mut changes = self.state.watch_membership();
        let mut written = read(self.state.env.as_ref(), &self.path);
        loop {
            if let Some(others) = self.others()
                && written.as_ref() != Some(&others)
            {
                let outcome =
                    overwrite(self.state.env.disk().as_ref(), &self.path, format(&others).as_bytes()).map(drop);
                if let Err(error) = &outcome {
                    // Retried at the next membership change or restart.
                    tracing::warn!(%error, path = %self.path.display(), "cannot write the PEERS file");
                }
                written = outcome.is_ok().then_some(others);
            }
            // Cannot fail, because `self.state` owns the sender.
            let _ = changes.changed().await;
        }
    }

    /// `None` if this member is not in the membership: it was removed, or is joining and has not yet applied its own
    /// addition.
    fn others(&self) -> Option<Vec<String>> {
        let members = members_of(&self.state.store.membership()).ok()?;
        let me = self.state.member;
        let is_member = members.iter().any(|member| member.id == me);
        let others = members.into_iter().filter(|member| member.id != me);
        is_member.then(|| others.flat_map(|member| member.node.peer_urls).collect())
    }
}

/// `None` if the file is missing or invalid.
fn read(env: &dyn Env, path: &Path) -> Option<Vec<String>> {
    let text = read_text(env.disk().as_ref(), path).ok()??;
    parse(&text)
}

fn format(others: &[String]) -> String {
    let mut text = format!("{FORMAT}\n");
    for url in others {
        text.push_str(&format!("peer {url}\n"));
    }
    with_checksum(text)
}

fn parse(text: &str) -> Option<Vec<String>> {
    let mut lines = verify_checksum(text)?.lines();
    if lines.next() != Some(FORMAT) {
        return None;
    }
    lines.map(|line| line.strip_prefix("peer ").map(str::to_owned)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::config::EngineKind;
    use crate::env::OsEnv;
    use quorate_core::MemberId;
    use std::collections::BTreeMap;

    #[test]
    fn the_format_is_stable_and_a_torn_file_is_ignored() {
        let others = ["http://10.0.0.1:2380".to_owned(), "http://10.0.0.2:2380".to_owned()];
        let text = format(&others);
        assert_eq!(text, "quorate-peers-1\npeer http://10.0.0.1:2380\npeer http://10.0.0.2:2380\ncrc32c fa130c2d\n");
        assert_eq!(parse(&text), Some(others.to_vec()));
        assert_eq!(parse(&format(&[])), Some(Vec::new()));
        for length in 0..text.len() - 1 {
            assert_eq!(parse(&text[..length]), None, "{length} bytes");
        }
    }

    #[test]
    fn falls_back_to_initial_members_and_configuration() {
        let dir = tempfile::tempdir().unwrap();
        let url = |name: &str| format!("http://{name}:1");
        let config = Config {
            name: "a".into(),
            data_dir: dir.path().to_owned(),
            initial_cluster: ["a", "b"].map(|name| (name.to_owned(), url(name))).into(),
            ..Config::default()
        };
        let initial_members = [(1, "a"), (2, "b"), (3, "c")].map(|(id, host)| (MemberId::new(id), vec![url(host)]));
        let initial_members = BTreeMap::from(initial_members);
        let cluster_id = quorate_core::ClusterId::new(1);
        let identity = DataIdentity {
            cluster_id,
            member_id: MemberId::new(1),
            data_dir_id: 1,
            engine: EngineKind::Redb,
            data_key: None,
            has_single_keys: false,
            is_converting: false,
            has_catalog: false,
            initial_members,
        };
        let env = OsEnv::new();
        for (content, expected) in [
            (None, vec![url("b"), url("c")]),
            (Some("torn".to_owned()), vec![url("b"), url("c")]),
            (Some(format(&[url("d")])), vec![url("d")]),
            (Some(format(&[])), vec![]),
        ] {
            if let Some(content) = &content {
                std::fs::write(dir.path().join(FILE), content).unwrap();
            }
            assert_eq!(others(&config, &env, &identity), expected, "{content:?}");
        }
    }
}
