//! Compares a starting member's hash with its peers' before it joins Raft. A corrupt member must neither serve nor
//! vote.

use super::majority::{HashComparison, comparable};
use super::{HashRunner, of_reply};
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use crate::peer::{PeerError, Peers};
use crate::raft::members_of;
use futures::future::join_all;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::MemberId;
use quorate_proto::peer as pb;
use quorate_storage::HashKv;
use std::path::Path;
use std::time::Duration;

/// Timeout for connecting to a peer. Short, because peers that start at the same time are not listening yet.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a peer may take to hash.
const HASH_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason a member may not start with its current data.
pub(crate) struct HashMismatch {
    /// The error message, including the fix.
    pub message: String,
    /// Whether a majority of the cluster shares a hash that differs from this member's.
    pub by_majority: bool,
}

/// Compares this member with the peers that respond. It may start if no peer has a different hash, or if a majority of
/// the cluster has the same one.
///
/// # Errors
/// [`Error::Fatal`] if its own data cannot be read.
pub(crate) async fn check_at_start(
    config: &Config,
    group: KeyspaceId,
    me: MemberId,
    hashing: &HashRunner,
    peers: &Peers,
) -> Result<Option<HashMismatch>, Error> {
    let store = hashing.store();
    let used = store.last_uncompressed_bytes();
    let mut members = members_of(&store.membership())?;
    let is_catalog_only = members.iter().any(|member| member.id == me && member.node.catalog_only);
    members.retain(|member| !member.node.catalog_only);
    let others: Vec<_> = members.iter().filter(|member| member.id != me).collect();
    if others.is_empty() || is_catalog_only || config.initial_corrupt_check_bytes_max == 0 {
        return Ok(None);
    }
    if used > config.initial_corrupt_check_bytes_max {
        tracing::info!(
            used,
            "database too large for the initial corruption check; the leader will check it after startup"
        );
        return Ok(None);
    }
    let own = hashing.unthrottled(quorate_core::Revision::ZERO).await?;
    let request = pb::HashRequest { revision: own.hash_revision.get(), at_once: true };
    let responses = join_all(others.iter().map(async |member| {
        let query = PeerRequest::Hash(request);
        let urls = if group.kind().represents_member() { member.node.peer_urls.clone() } else { peers.urls(member.id) };
        let response = tokio::select! {
            biased;
            // The member's start has waited for this peer once. Its replicas do not each wait again.
            () = peers.wait_until_silent(member.id) => Err(PeerError::Timeout),
            response = peers.call_once(member.id, &urls, group.into(), query, CONNECT_TIMEOUT, HASH_TIMEOUT) => response,
        };
        match response {
            Ok(PeerResponse::Hash(reply)) => Some((member.id, of_reply(&reply))),
            Ok(_) => None,
            Err(error) => {
                let peer = format!("{:x}", member.id);
                tracing::info!(peer, %error, "cannot get a peer's hash for the initial corruption check");
                None
            }
        }
    }));
    let found: Vec<_> = responses.await.into_iter().flatten().collect();
    Ok(classify(own, &found, members.len()).err().map(|wrong| HashMismatch {
        message: mismatch_message(me, own, &wrong, &config.data_dir),
        by_majority: match super::classify(me, own, &found, members.len()) {
            HashComparison::Wrong(wrong) => wrong.contains(&me),
            HashComparison::Equal { .. } => false,
        },
    }))
}

/// Fails with the members whose hashes differ, unless a majority agrees with this member.
fn classify(own: HashKv, found: &[(MemberId, HashKv)], members: usize) -> Result<(), Vec<MemberId>> {
    let (agree, differ): (Vec<(MemberId, HashKv)>, Vec<_>) =
        found.iter().filter(|(_, hash)| comparable(own, *hash)).partition(|(_, hash)| hash.hash == own.hash);
    let differ: Vec<MemberId> = differ.into_iter().map(|(id, _)| id).collect();
    if differ.is_empty() {
        if !found.is_empty() {
            tracing::info!(revision = own.hash_revision.get(), agree = agree.len(), "initial corruption check passed");
        }
        return Ok(());
    }
    // The 1 is this member.
    if agree.len() + 1 > members / 2 {
        tracing::error!(revision = own.hash_revision.get(), ?differ, "some peers' hashes differ from the majority's");
        return Ok(());
    }
    Err(differ)
}

fn mismatch_message(me: MemberId, own: HashKv, differ: &[MemberId], data_dir: &Path) -> String {
    let me = me.get();
    let differ: Vec<String> = differ.iter().map(|id| format!("{:x}", id.get())).collect();
    format!(
        "{}: member {me:x} found data inconsistency with peers: at revision {} its hash differs from that of {}, \
         although every checksum is valid. To rebuild it from its peers, remove it (`quorate member remove {me:x}`), \
         delete its data directory, add it again (`quorate member add`), and start it with --initial-cluster-state \
         existing. If you know that the peers are wrong, start it with --experimental-initial-corrupt-check=false",
        data_dir.display(),
        own.hash_revision.get(),
        differ.join(", "),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::Revision;

    #[test]
    fn a_member_starts_unless_its_hash_differs_and_lacks_a_majority() {
        let of = |hash| HashKv { hash, compact_revision: Revision::new(3), hash_revision: Revision::new(9) };
        let id = MemberId::new;
        assert_eq!(classify(of(7), &[], 3), Ok(()));
        assert_eq!(classify(of(7), &[(id(2), of(7))], 3), Ok(()));
        assert_eq!(classify(of(7), &[(id(2), of(8))], 3), Err(vec![id(2)]));
        assert_eq!(classify(of(7), &[(id(2), of(8)), (id(3), of(8))], 3), Err(vec![id(2), id(3)]));
        assert_eq!(classify(of(7), &[(id(2), of(8)), (id(3), of(7))], 3), Ok(()), "the other one is wrong");
        assert_eq!(classify(of(7), &[(id(2), of(8))], 2), Err(vec![id(2)]));
        let compacted = HashKv { compact_revision: Revision::new(5), ..of(8) };
        assert_eq!(classify(of(7), &[(id(2), compacted)], 3), Ok(()), "cannot be compared");
    }
}
