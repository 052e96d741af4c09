//! Compares the replicas of a keyspace by hash.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use quorate_proto::etcdserverpb::HashKvRequest;

use crate::client::Client;

/// Returns the revision at which all replicas have the same hash. Each client comes with its member's index.
///
/// # Errors
/// When a request fails or the hashes differ. They also differ until all replicas have applied the same compaction.
pub async fn compare(replicas: &[(usize, Client)]) -> Result<i64> {
    let Some((_, first)) = replicas.first() else { bail!("no member is running") };
    let (revision, _) = first.get("probe", false).await?;
    let mut hashes = Vec::new();
    let mut responders = BTreeSet::new();
    for (member, client) in replicas {
        // After a linearizable read, the member has applied this revision.
        client.get("probe", false).await?;
        let mut response = client.with_deadline(client.maintenance().hash_kv(HashKvRequest { revision: 0 })).await?;
        // Pass the revision only if necessary: at a compacted revision, the hash depends on whether the member has
        // restarted.
        if response.hash_revision != revision {
            response = client.with_deadline(client.maintenance().hash_kv(HashKvRequest { revision })).await?;
        }
        // A member whose replica does not serve forwards the call, which would compare another replica with itself.
        let responder = response.header.map(|header| header.member_id);
        ensure!(responders.insert(responder), "member {responder:x?} returned two hashes, the second for m{member}");
        hashes.push((member, response.compact_revision, response.hash));
    }
    let same = hashes.windows(2).all(|pair| (pair[0].1, pair[0].2) == (pair[1].1, pair[1].2));
    ensure!(same, "at revision {revision} the members hold different data (member, compacted, hash): {hashes:?}");
    Ok(revision)
}
