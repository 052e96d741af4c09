//! Decides whether an etcd data directory can be imported, and builds the migration command when it cannot.

use super::files;
use super::layout::Layout;
use bytes::Bytes;
use quorate_core::MemberId;
use quorate_node::env::{Env, OsEnv};
use quorate_node::{Config, Error, EtcdRestoreLog};
use std::collections::BTreeMap;

/// The membership that was given to `etcdutl snapshot restore`. As in etcd, it overrides `--initial-cluster`.
pub(super) struct RestoredCluster {
    pub local: MemberId,
    pub peer_urls: BTreeMap<MemberId, Vec<String>>,
}

#[derive(serde::Deserialize)]
struct Member {
    id: u64,
    #[serde(default)]
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
}

fn parse(members: &[Bytes]) -> Option<Vec<Member>> {
    members.iter().map(|json| serde_json::from_slice(json).ok()).collect()
}

/// Reads the membership of a freshly restored directory. For any other, the error explains how to migrate it.
pub(super) fn restored_cluster(config: &Config) -> Result<RestoredCluster, Error> {
    let wal_dir = config.wal_dir.clone().unwrap_or_else(|| Layout(&config.data_dir).member().join("wal"));
    let disk = OsEnv::new().disk();
    // Here, because the printed command would not find a log that is in a directory of its own.
    quorate_node::check_etcd_database(disk.as_ref(), &Layout(&config.data_dir).etcd_db(), Some(&wal_dir))?;
    let log = EtcdRestoreLog::read(disk.as_ref(), &wal_dir).map_err(files::at(&wal_dir))?;
    let cluster = log.and_then(|log| {
        let members = parse(&log.members)?.into_iter().map(|member| (MemberId::new(member.id), member.peer_urls));
        Some(RestoredCluster { local: log.member_id, peer_urls: members.collect() })
    });
    cluster.ok_or_else(|| migration_error(config))
}

/// Names and peer URLs from etcd's database. `--initial-cluster` is only a fallback, because it is often absent or out
/// of date.
fn current_members(config: &Config) -> Vec<(String, String)> {
    let stored = quorate_node::etcd_members(OsEnv::new().disk().as_ref(), &Layout(&config.data_dir).etcd_db());
    let mut members = stored.ok().and_then(|stored| parse(&stored)).unwrap_or_default();
    // A member without a name was added but never started.
    members.retain(|member| !member.name.is_empty());
    if !members.iter().any(|member| member.name == config.name) {
        return config.initial_cluster.clone();
    }
    members.iter().flat_map(|member| member.peer_urls.iter().map(|url| (member.name.clone(), url.clone()))).collect()
}

fn migration_error(config: &Config) -> Error {
    let layout = Layout(&config.data_dir);
    let members = current_members(config);
    let cluster: Vec<_> = members.iter().map(|(name, url)| format!("{name}={url}")).collect();
    let local_urls: Vec<_> =
        members.iter().filter(|(name, _)| *name == config.name).map(|(_, url)| url.as_str()).collect();
    // Subdirectories stay on the same volumes, whose parents may be read-only or ephemeral.
    let mut dirs = format!("--data-dir={}", quote(&layout.0.join("quorate").to_string_lossy()));
    if let Some(dir) = &config.wal_dir {
        dirs.push_str(&format!(" --wal-dir={}", quote(&dir.join("quorate").to_string_lossy())));
    }
    let command = format!(
        "quorate snapshot restore {} --skip-hash-check --bump-revision=0 {dirs} --name={} --initial-cluster={} \
         --initial-advertise-peer-urls={} --initial-cluster-token={} --storage-engine={}",
        quote(&layout.etcd_db().to_string_lossy()),
        quote(&config.name),
        quote(&cluster.join(",")),
        quote(&local_urls.join(",")),
        quote(&config.initial_cluster_token),
        config.engine.name(),
    );
    let others = if members.len() > local_urls.len() {
        ". Every member must restore a copy of the same file: use the last leader's"
    } else {
        ""
    };
    layout.error(&format!(
        "this is a data directory of etcd, and not an unused one from etcdutl snapshot restore. To migrate it, run \
         `{command}` and start with `{dirs}`{others}"
    ))
}

/// Quotes a word for a POSIX shell.
fn quote(word: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(word).expect("only a NUL cannot be quoted").into_owned()
}
