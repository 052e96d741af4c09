//! Determines a member's identity at startup: reads it from the data directory, or forms or joins a cluster.

use crate::cluster::autopilot::{self, Rpc};
use crate::cluster::old_members;
use crate::common::config::{Config, EngineKind, InitialClusterState};
use crate::common::config_error::ConfigError;
use crate::common::error::Error;
use crate::common::settings::Settings;
use crate::common::start_stage::StartStage;
use crate::data_dir::identity::{
    ConfiguredMembers, DataIdentity, cluster_id, configured_members, local_member, new_identity, stored_identity,
};
use crate::env::Env;
use crate::lifecycle::error::StartError;
use crate::peer::{PeerError, Peers};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use quorate_core::{ClusterId, MemberId};
use quorate_endpoint::{Backoff, Endpoint, same_endpoints};
use quorate_proto::peer as pb;
use quorate_wal::Disk;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// The timeout for a question to a peer that may be down, such as whether this member has started before.
const PEER_QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a member that joins a running cluster tries to reach it.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for one member's cluster info response, including the leader's confirmation.
const JOIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval between warnings while a peer URL is served by another cluster.
const MISMATCH_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Reads the data directory's identity or creates one. The flag is `true` for a new identity, which the caller must
/// save with `store_identity` once the log exists.
pub(crate) async fn identity(
    config: &Settings,
    env: &dyn Env,
    rpc: Option<&Rpc>,
) -> Result<(DataIdentity, bool), Error> {
    let disk = env.disk();
    if let Some(identity) = stored_identity(&config.data_dir, env)? {
        if identity.engine != config.engine {
            return Err(ConfigError::WrongEngine {
                dir: config.data_dir.clone(),
                stored: identity.engine.name(),
                configured: config.engine.name(),
            }
            .into());
        }
        return Ok((identity, false));
    }
    reject_missing_identity(disk.as_ref(), config)?;
    reject_etcd_directory(disk.as_ref(), &config.data_dir)?;
    config.start_progress.enter(StartStage::AskingOthers);
    let identity = match (rpc, config.initial_cluster_state) {
        (Some(rpc), _) => autopilot::find_cluster(config, rpc).await?,
        (None, InitialClusterState::New) => form_cluster(config, env).await?,
        (None, InitialClusterState::Existing) => join(config, env).await?,
    };
    config.start_progress.enter(StartStage::Opening);
    Ok((identity, true))
}

/// A member with an identity must have its log. Without it, the member could vote twice in one term and lose
/// acknowledged writes.
pub(crate) fn reject_missing_wal(env: &dyn Env, wal_dir: &Path) -> Result<(), Error> {
    match env.disk().list(wal_dir) {
        // Only segments count. The directory may also hold spare files, a lock or the operator's own files.
        Ok(names) if names.iter().any(|name| name.ends_with(".wal") && !name.starts_with("spare-")) => Ok(()),
        Ok(_) | Err(_) => Err(StartError::WalMissing { dir: wal_dir.into() }.into()),
    }
}

/// The identity is written before the engine's files, except by a restore, which writes it last. Engine files without
/// an identity therefore mean an interrupted restore or a lost identity. A new member must not adopt them as its own.
fn reject_missing_identity(disk: &dyn Disk, config: &Config) -> Result<(), Error> {
    // `open_read` also succeeds on a directory.
    let exists = |path: &Path| disk.open_read(path).is_ok();
    let mut paths = EngineKind::ALL.into_iter().filter_map(|engine| engine.path(&config.data_dir));
    match paths.find(|path| exists(path)) {
        Some(path) => Err(StartError::DataWithoutIdentity { dir: config.data_dir.clone(), path: path.clone() }.into()),
        None => Ok(()),
    }
}

/// Never write to a directory that holds etcd's files.
fn reject_etcd_directory(disk: &dyn Disk, dir: &Path) -> Result<(), Error> {
    if disk.open_read(&dir.join("member/snap/db")).is_ok() {
        return Err(StartError::EtcdDirectory { dir: dir.into() }.into());
    }
    Ok(())
}

/// The first start of a new cluster.
async fn form_cluster(config: &Settings, env: &dyn Env) -> Result<DataIdentity, Error> {
    let members = configured_members(config)?;
    let me = local_member(config, &members)?;
    let cluster = cluster_id(members.keys().copied());
    // An older cluster may still be shutting down on these ports. No identity is stored while waiting, so a member that
    // was started with the wrong flags can be restarted with the right ones.
    let mut next_warning = tokio::time::Instant::now();
    let mut backoff = Backoff::REQUEST;
    while let Some(mismatch) = find_cluster_mismatch(config, env, &members, me, cluster).await? {
        if tokio::time::Instant::now() >= next_warning {
            next_warning = tokio::time::Instant::now() + MISMATCH_LOG_INTERVAL;
            tracing::warn!(
                "{mismatch}: cluster ID mismatch; waiting for it to stop. To join that cluster, use \
                 --initial-cluster-state existing. If it was restored, restore this member from the same file. \
                 Otherwise check --initial-cluster and --initial-cluster-token"
            );
        }
        backoff.wait().await;
    }
    let initial_members = members.into_iter().map(|(id, (_, urls))| (id, urls)).collect();
    Ok(new_identity(config, env, cluster, me, initial_members))
}

/// Describes a configured peer that belongs to another cluster, if there is one. Fails if this member has started
/// before, or lacks the key that the cluster calls for.
async fn find_cluster_mismatch(
    config: &Settings,
    env: &dyn Env,
    members: &ConfiguredMembers,
    me: MemberId,
    cluster: ClusterId,
) -> Result<Option<String>, Error> {
    let mut encrypted = 0;
    for (id, (name, urls)) in members.iter().filter(|(id, _)| **id != me) {
        let Ok(info) = Peers::cluster_info(env, urls, false, PEER_QUERY_TIMEOUT).await else { continue };
        if info.cluster_id != cluster.get() {
            return Ok(Some(format!(
                "member {name} ({id:x}) belongs to cluster {:x}, not to {:x}",
                info.cluster_id,
                cluster.get()
            )));
        }
        reject_if_started(&info, me)?;
        encrypted += usize::from(info.is_encrypted);
    }
    // Founders start in any order, so fewer than half do not make the cluster an encrypted one yet.
    if config.shuns_encrypted_clusters() && encrypted * 2 >= members.len() {
        return Err(ConfigError::KeyMissing.into());
    }
    Ok(None)
}

/// The first start of a member that was added to a running cluster.
async fn join(config: &Settings, env: &dyn Env) -> Result<DataIdentity, Error> {
    let others: Vec<String> =
        config.initial_cluster.iter().filter(|(name, _)| *name != config.name).map(|(_, url)| url.clone()).collect();
    if others.is_empty() {
        return Err(ConfigError::NoMemberToJoin.into());
    }
    let query = async |url| Peers::cluster_info(env, &[url], true, JOIN_REQUEST_TIMEOUT).await;
    let info = fetch_cluster_info(&others, query).await?;
    // As in etcd, the member's entry in --initial-cluster identifies it. An embedded node may omit that entry.
    let listed: Vec<String> =
        config.initial_cluster.iter().filter(|(name, _)| *name == config.name).map(|(_, url)| url.clone()).collect();
    let mine = if listed.is_empty() { &config.initial_advertise_peer_urls } else { &listed };
    let me = find_by_peer_urls(env, &info, mine)
        .await
        .ok_or_else(|| StartError::NotAdded { name: config.name.clone(), urls: mine.join(",") })?;
    reject_if_started(&info, me)?;
    old_members::check_listed(config, env, &info).await?;
    if config.shuns_encrypted_clusters() && has_encrypted_member(env, &info).await {
        return Err(ConfigError::KeyMissing.into());
    }
    Ok(new_identity(config, env, ClusterId::new(info.cluster_id), me, BTreeMap::new()))
}

/// Asks every member, because the one that sent `info` may be the only one without a key. Version 0.4.0 does not say.
async fn has_encrypted_member(env: &dyn Env, info: &pb::ClusterInfoReply) -> bool {
    let started = info.members.iter().filter(|member| member.started);
    let queries: Vec<_> =
        started.map(|member| Peers::cluster_info(env, &member.peer_urls, false, PEER_QUERY_TIMEOUT)).collect();
    info.is_encrypted || join_all(queries).await.into_iter().flatten().any(|other| other.is_encrypted)
}

/// The ID of the member with these URLs or, failing that, with URLs that resolve to the same addresses.
async fn find_by_peer_urls(env: &dyn Env, info: &pb::ClusterInfoReply, urls: &[String]) -> Option<MemberId> {
    if let Some(member) = info.members.iter().find(|m| same_endpoints(&m.peer_urls, urls, |_| Vec::new())) {
        return Some(MemberId::new(member.id));
    }
    let mut all = urls.to_vec();
    all.extend(info.members.iter().flat_map(|member| member.peer_urls.clone()));
    let mut addresses = BTreeMap::new();
    for url in all {
        let Ok(endpoint) = Endpoint::parse_url(&url) else { continue };
        let resolved = env.resolve(endpoint.clone()).await;
        let resolved = resolved.inspect_err(|error| tracing::warn!(url, %error, "cannot resolve peer URL"));
        addresses.insert(endpoint.to_string(), resolved.unwrap_or_default());
    }
    let resolve = |endpoint: &Endpoint| addresses.get(&endpoint.to_string()).cloned().unwrap_or_default();
    info.members.iter().find(|m| same_endpoints(&m.peer_urls, urls, resolve)).map(|member| MemberId::new(member.id))
}

/// Fetches the membership, accepting only a response that the leader has confirmed. A lagging peer may not know that
/// this member was added, may mistake it for a removed one, or may not know the data directory that it voted with.
/// Queries all peers until one confirms or the timeout expires. This cannot deadlock a leaderless cluster, because a
/// joining member has no vote until a leader promotes it.
async fn fetch_cluster_info<A, F>(others: &[String], query: A) -> Result<pb::ClusterInfoReply, Error>
where
    A: Fn(String) -> F,
    F: Future<Output = Result<pb::ClusterInfoReply, PeerError>>,
{
    let mut leaderless = None;
    let attempt = async {
        let mut backoff = Backoff::REQUEST;
        loop {
            let mut queries: FuturesUnordered<_> =
                others.iter().map(async |url| (url, query(url.clone()).await)).collect();
            while let Some((url, response)) = queries.next().await {
                match response {
                    Ok(info) if info.confirmed => return info,
                    Ok(_) => {
                        tracing::info!(url, "peer cannot reach the leader; retrying");
                        leaderless = Some(url);
                    }
                    Err(error) => tracing::info!(url, %error, "cannot fetch cluster info from peer"),
                }
            }
            backoff.wait().await;
        }
    };
    tokio::time::timeout(JOIN_TIMEOUT, attempt).await.map_err(|_elapsed| {
        let reason = match leaderless {
            None => {
                format!("no member of --initial-cluster responds at {}: check that they are running", others.join(", "))
            }
            Some(url) => format!(
                "the member at {url} responds, but reaches no leader to confirm the membership: restart this member \
                 when the cluster has a leader"
            ),
        };
        StartError::PeersUnreachable { reason: reason.to_string() }.into()
    })
}

/// A member that has started before but has no data was wiped. Under its old identity it could vote twice in one term
/// and lose acknowledged writes.
fn reject_if_started(info: &pb::ClusterInfoReply, me: MemberId) -> Result<(), Error> {
    match info.members.iter().find(|m| m.id == me.get()) {
        Some(member) if member.started => Err(StartError::AlreadyBootstrapped { me }.into()),
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wal_directory_with_only_spare_files_counts_as_missing() {
        let dir = tempfile::tempdir().unwrap();
        let env = crate::env::OsEnv::new();
        std::fs::write(dir.path().join("spare-0000000000000002.wal"), [0; 8]).unwrap();
        assert!(reject_missing_wal(&env, dir.path()).is_err());
        std::fs::write(dir.path().join("0000000000000001.wal"), [0; 8]).unwrap();
        assert!(reject_missing_wal(&env, dir.path()).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn joining_accepts_only_membership_confirmed_by_a_leader() {
        let others = ["http://a:1".to_owned(), "http://b:1".to_owned()];
        let info = |confirmed| Ok(pb::ClusterInfoReply { cluster_id: 7, confirmed, ..Default::default() });
        let silent = || Err(PeerError::NotConnected("connection refused".into()));

        // There is a leader only after some rounds, and only one member reaches it.
        let rounds = std::cell::Cell::new(0);
        let late = fetch_cluster_info(&others, |url| {
            rounds.set(rounds.get() + 1);
            std::future::ready(info(url == others[1] && rounds.get() > 9))
        });
        assert!(late.await.unwrap().confirmed);

        let begin = tokio::time::Instant::now();
        let half = |url| std::future::ready(if url == others[0] { info(false) } else { silent() });
        let text = fetch_cluster_info(&others, half).await.unwrap_err().to_string();
        assert!(text.contains("http://a:1 responds, but reaches no leader"), "{text}");
        assert_eq!(begin.elapsed(), JOIN_TIMEOUT);
        let text = fetch_cluster_info(&others, |_| std::future::ready(silent())).await.unwrap_err().to_string();
        assert!(text.contains("no member of --initial-cluster responds at http://a:1, http://b:1"), "{text}");
    }
}
