//! Finds out whether an unused cluster has started in place of one that lost its volumes, and tells the node.
//!
//! Every member searches for itself. A store that fails or is slow never holds a member back, but the search goes on
//! for as long as the cluster is unused.

use super::context::Context;
use crate::catalog::{is_retired, list, members, newest_head, origin_with_founders, timelines};
use crate::error::Result;
use crate::format::{Founder, Head, Segment, SharedBase, TimelineId};
use crate::shared::newest_catalog_version;
use crate::times::SKEW_MS;
use quorate_core::Revision;
use quorate_node::archive::EarlierCluster;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long clients wait for one step of the first search.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// How often to look whether the timelines are retired, or the store is back.
const INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Search {
    context: Arc<Context>,
    /// What the node has been told.
    told: EarlierCluster,
    /// The time of each timeline's head when it was first seen.
    first_heads_ms: BTreeMap<TimelineId, u64>,
}

impl Search {
    /// Makes clients wait for the result. `None` if the cluster has data, or this is a named keyspace's own backup.
    pub(super) fn begin(context: &Arc<Context>) -> Option<Self> {
        if !context.is_cluster() || !context.source.is_cluster_unused() {
            return None;
        }
        let mut search =
            Self { context: context.clone(), told: EarlierCluster::NotFound, first_heads_ms: BTreeMap::new() };
        search.tell(EarlierCluster::Searching);
        Some(search)
    }

    /// Returns once the member may serve for good.
    pub(super) async fn run(mut self) {
        let context = self.context.clone();
        // A member that joins a cluster looks unused until it has caught up.
        if context.node.wait_ready().await.is_err() {
            return;
        }
        while context.source.is_cluster_unused() {
            match self.find().await {
                Ok(timelines) if timelines.is_empty() => break,
                Ok(timelines) => self.tell(EarlierCluster::Found(timelines)),
                // The uploads report the store's errors.
                Err(_) => self.stop_waiting(),
            }
            sleep(INTERVAL).await;
        }
        self.tell(EarlierCluster::NotFound);
    }

    fn tell(&mut self, earlier: EarlierCluster) {
        let timelines = if let EarlierCluster::Found(timelines) = &earlier { timelines.clone() } else { Vec::new() };
        self.context.status.set_lost_timelines(timelines);
        self.context.source.set_earlier_cluster(earlier.clone());
        if earlier != self.told
            && let Some(error) = self.context.node.local().lost_cluster()
        {
            tracing::error!(%error, "refusing clients");
        }
        self.told = earlier;
    }

    /// Lets clients in, unless an earlier cluster has been found already.
    fn stop_waiting(&mut self) {
        if self.told == EarlierCluster::Searching {
            self.tell(EarlierCluster::NotFound);
        }
    }

    /// Runs a step to its end, but does not keep clients waiting for a slow one.
    async fn step<T>(&mut self, step: impl Future<Output = T>) -> T {
        let mut step = std::pin::pin!(step);
        if let Ok(outcome) = timeout(STEP_TIMEOUT, &mut step).await {
            return outcome;
        }
        self.stop_waiting();
        step.await
    }

    async fn find(&mut self) -> Result<Vec<String>> {
        let context = self.context.clone();
        self.step(context.location.check_mounted()).await?;
        let own = context.node.members(false).await?.body;
        let own: Vec<_> = own.iter().map(|member| Founder::new(&member.name, &member.peer_urls)).collect();
        let mut found = Vec::new();
        for timeline in self.step(timelines(&context.location)).await? {
            let Some(head) = self.step(head_if_lost(&context, timeline, &own)).await? else { continue };
            // A cluster that still uploads is not lost. It has the same names and addresses in another network.
            let first_ms = *self.first_heads_ms.entry(timeline).or_insert(head.time_ms);
            if head.time_ms <= first_ms + SKEW_MS {
                found.push(timeline.to_string());
            }
        }
        Ok(found)
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        self.stop_waiting();
    }
}

/// The timeline's newest head, if it holds the data of another cluster with one of the `own` members, and is not retired.
async fn head_if_lost(context: &Context, timeline: TimelineId, own: &[Founder]) -> Result<Option<Head>> {
    let location = &context.location;
    let founders = origin_with_founders(location, timeline).await?.map(|(_, founders)| founders).unwrap_or_default();
    let has_own_id = timeline.cluster == context.node.cluster_id();
    let has_own_member = if founders.is_empty() {
        // A cluster's ID follows from the addresses of its first members.
        has_own_id
    } else {
        founders.iter().any(|founder| own.iter().any(|member| member.is_same_member(founder)))
    };
    if !has_own_member {
        return Ok(None);
    }
    let Some(head) = newest_head(location, timeline).await? else { return Ok(None) };
    let is_own = has_own_id && !members(location, timeline).await?.is_disjoint(&context.source.data_dir_ids());
    let is_lost =
        !is_own && !is_retired(location, timeline, Some(head)).await? && has_data(context, timeline, head).await?;
    Ok(is_lost.then_some(head))
}

/// Whether the timeline's cluster had keys or named keyspaces. One that was refusing clients itself had neither.
async fn has_data(context: &Context, timeline: TimelineId, head: Head) -> Result<bool> {
    let segments = list::<Segment>(&context.location, timeline, Some(&format!("{:020}", head.first))).await?;
    let newest = segments.iter().map(|(segment, _)| segment).max_by_key(|segment| segment.next);
    if newest.is_none_or(|segment| segment.revision != Revision::INITIAL) {
        return Ok(true);
    }
    match newest_catalog_version(&context.location, timeline).await? {
        Some((_, listed)) => Ok(!listed.is_empty()),
        // The catalog may have been lost.
        None => Ok(!list::<SharedBase>(&context.location, timeline, None).await?.is_empty()),
    }
}
