//! Calls the `Keyspaces` service during faults, through any member that responds.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use quorate_proto::quorate_v1::{
    KeyspaceCreateRequest, KeyspaceDeleteRequest, KeyspaceListRequest, KeyspaceSettings, KeyspaceStatus,
    KeyspaceUpdateRequest, MemberDrainRequest, MemberDrainResponse, ReplicaStatus, ZoneList,
};
use quorate_testkit::wait::try_eventually;
use tonic::{Code, Status};

use super::layout::REPLICAS;
use crate::client::{Client, Target};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The index of the member that holds a replica. `None` if the member has left the cluster.
pub(super) fn holder(replica: &ReplicaStatus) -> Option<usize> {
    replica.member_name.strip_prefix('m')?.parse().ok()
}

/// The indexes of the members that hold a keyspace.
pub(super) fn holders(status: &KeyspaceStatus) -> Vec<usize> {
    status.replicas.iter().filter_map(holder).collect()
}

/// Holds no connection between calls, so it does not affect the count of descriptors.
#[derive(Clone, Debug)]
pub(super) struct Admin {
    /// The default keyspace.
    pub default: Target,
}

impl Admin {
    /// Sends a request to each member in rotation, until one executes it. `call` learns whether an earlier attempt
    /// failed, because that one may still have taken effect.
    async fn call<T>(&self, goal: &str, call: impl AsyncFn(&Client, bool) -> Result<T, Status>) -> Result<T> {
        let mut attempts = 0;
        let outcome = try_eventually(goal, async || {
            let client = self.default.client(attempts % self.default.endpoints.len(), REQUEST_TIMEOUT);
            attempts += 1;
            match call(&client, attempts > 1).await {
                // No fault explains these.
                Err(status)
                    if matches!(status.code(), Code::InvalidArgument | Code::NotFound | Code::AlreadyExists) =>
                {
                    Ok(Err(status))
                }
                outcome => outcome.map(Ok),
            }
        });
        outcome.await?.with_context(|| goal.to_owned())
    }

    /// The keyspace may not serve yet when this returns.
    pub async fn create(&self, name: &str, zones: &[&str]) -> Result<()> {
        let mut request = KeyspaceCreateRequest::default();
        let mut settings = KeyspaceSettings::default();
        let mut list = ZoneList::default();
        list.names = zones.iter().map(|&zone| zone.to_owned()).collect();
        settings.replicas = Some(REPLICAS);
        settings.zones = Some(list);
        settings.reuse_name = Some(true);
        request.name = name.to_owned();
        request.settings = Some(settings);
        self.call(&format!("the creation of {name}"), async |client, is_retry| {
            match client.with_deadline(client.keyspaces().keyspace_create(request.clone())).await {
                Err(status) if is_retry && status.code() == Code::AlreadyExists => Ok(()),
                outcome => outcome.map(drop),
            }
        })
        .await
    }

    pub async fn delete(&self, name: &str) -> Result<()> {
        let mut request = KeyspaceDeleteRequest::default();
        name.clone_into(&mut request.name);
        self.call(&format!("the deletion of {name}"), async |client, is_retry| {
            match client.with_deadline(client.keyspaces().keyspace_delete(request.clone())).await {
                Err(status) if is_retry && status.code() == Code::NotFound => Ok(()),
                outcome => outcome.map(drop),
            }
        })
        .await
    }

    pub async fn set_replicas(&self, name: &str, replicas: u32) -> Result<()> {
        let mut request = KeyspaceUpdateRequest::default();
        let mut settings = KeyspaceSettings::default();
        settings.replicas = Some(replicas);
        request.name = name.to_owned();
        request.settings = Some(settings);
        self.call(&format!("the update of {name}"), async |client, _| {
            client.with_deadline(client.keyspaces().keyspace_update(request.clone())).await.map(drop)
        })
        .await
    }

    pub async fn set_draining(&self, member_id: u64, is_draining: bool) -> Result<MemberDrainResponse> {
        let mut request = MemberDrainRequest::default();
        request.member_id = member_id;
        request.cancel = !is_draining;
        self.call("a drain request", async |client, _| {
            client.with_deadline(client.keyspaces().member_drain(request)).await
        })
        .await
    }

    /// Drains a member, and waits until it is empty.
    pub async fn drain(&self, member_id: u64) -> Result<()> {
        try_eventually("the drain", async || {
            let left = self.set_draining(member_id, true).await?;
            ensure!(left.keyspaces.is_empty(), "{left:?}");
            Ok(())
        })
        .await
    }

    /// All keyspaces, starting with the default.
    pub async fn list(&self) -> Result<Vec<KeyspaceStatus>> {
        self.call("the list of keyspaces", async |client, _| list(client).await).await
    }

    pub async fn status(&self, name: &str) -> Result<KeyspaceStatus> {
        let found = self.list().await?.into_iter().find(|status| status.name == name);
        found.ok_or_else(|| anyhow!("keyspace {name} is not listed"))
    }

    /// All keyspaces. Fails unless each is healthy, which includes having the configured number of replicas.
    pub async fn list_healthy(&self) -> Result<Vec<KeyspaceStatus>> {
        let all = self.list().await?;
        for KeyspaceStatus { name, state, problems, replicas, .. } in &all {
            ensure!(state == "healthy", "keyspace {name} is {state}: {problems:?}, {replicas:?}");
        }
        Ok(all)
    }

    pub async fn wait_healthy(&self) -> Result<Vec<KeyspaceStatus>> {
        try_eventually("all keyspaces to be healthy", async || self.list_healthy().await).await
    }
}

/// All keyspaces, as one member sees them.
pub(super) async fn list(client: &Client) -> Result<Vec<KeyspaceStatus>, Status> {
    Ok(client.with_deadline(client.keyspaces().keyspace_list(KeyspaceListRequest::default())).await?.keyspaces)
}
