//! Checks where the replicas of named keyspaces are, and that they are equal.

use anyhow::{Result, ensure};
use quorate_testkit::wait::{WAIT_TIMEOUT, try_eventually};

use super::admin::{Admin, holders};
use super::files;
use super::layout::Layout;
use crate::chaos::timeline::Timeline;
use crate::client::Target;
use crate::cluster::Cluster;
use crate::replicas;

/// Waits until every keyspace is healthy with equal replicas, and each member has the files of exactly its replicas.
pub(super) async fn converged(admin: &Admin, cluster: &Cluster, timeline: &Timeline) -> Result<()> {
    // Rebalancing may move a replica during an attempt, and members delete files in the background.
    let summaries = try_eventually("the keyspaces to converge", async || {
        let all = admin.list_healthy().await?;
        let named = || all.iter().skip(1);
        for member in cluster.running() {
            let expected: Vec<&str> =
                named().filter(|it| holders(it).contains(&member)).map(|it| it.name.as_str()).collect();
            let found = files::replicas(&cluster.data_dir(member))?;
            ensure!(found == expected, "m{member} has files for {found:?}, but holds {expected:?}");
        }
        let mut summaries = Vec::new();
        for status in named() {
            let name = &status.name;
            let members = holders(status);
            let target = admin.default.named(&status.name);
            let client = |&member: &usize| (member, target.client(member, WAIT_TIMEOUT));
            let clients: Vec<_> = members.iter().map(client).collect();
            let revision = replicas::compare(&clients).await.map_err(|error| error.context(name.clone()))?;
            summaries.push(format!("{name}: the replicas on {members:?} are equal at revision {revision}"));
        }
        Ok(summaries)
    });
    summaries.await?.iter().for_each(|summary| timeline.log(summary));
    Ok(())
}

/// Looks for replica files outside a keyspace's zones, also on members that have stopped.
pub(super) fn replicas_are_in_zones(layout: &Layout, cluster: &Cluster, timeline: &Timeline) -> Result<()> {
    for member in 0..cluster.len() {
        let found = files::replicas(&cluster.data_dir(member))?;
        for keyspace in layout.keyspaces.iter().filter(|it| found.contains(&it.name)) {
            if !keyspace.allows(cluster.zone(member)) {
                timeline.violation(format!("m{member} has a replica of {}, outside its zones", keyspace.name));
            }
        }
    }
    Ok(())
}

/// Searches all files for the values of restricted keyspaces. The WAL would still hold those of a deleted replica.
pub(super) fn values_are_in_zones(
    layout: &Layout,
    default: &Target,
    cluster: &Cluster,
    timeline: &Timeline,
) -> Result<()> {
    for keyspace in layout.keyspaces.iter().filter(|keyspace| !keyspace.zones.is_empty()) {
        let name = &keyspace.name;
        let prefix = default.named(&keyspace.name).value_prefix();
        let mut members = Vec::new();
        for member in 0..cluster.len() {
            let found = files::containing(&cluster.data_dir(member), &prefix)?;
            members.extend((!found.is_empty()).then_some(member));
            if !found.is_empty() && !keyspace.allows(cluster.zone(member)) {
                timeline.violation(format!("m{member} has values of {name}, outside its zones: {found:?}"));
            }
        }
        ensure!(!members.is_empty(), "the search finds the values of {name} on no disk, so it proves nothing");
        timeline.log(&format!("{name}: its values are only on the disks of {members:?}"));
    }
    Ok(())
}
