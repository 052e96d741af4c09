//! Sends and serves the requests of `fleet.proto`.

use super::Fleet;
use super::admin::final_backup::pause_for_backups;
use super::error::KeyspaceError;
use super::group_change::change_group;
use super::pulses::answer_pulse;
use crate::common::error::Error;
use crate::common::ids::{KeyspaceId, Recipient};
use crate::env::in_real_time;
use crate::peer::fleet_call::{decode, encode};
use futures::future::BoxFuture;
use pb::request::Kind;
use quorate_core::MemberId;
use quorate_endpoint::Backoff;
use quorate_proto::fleet_v1 as pb;

impl Fleet {
    /// Serves any request but `Recover`, which is for [`crate::recovery`].
    pub fn execute(&self, request: Kind) -> BoxFuture<'_, Result<pb::Response, Error>> {
        // Unboxed, this would be compiled again in each crate that awaits it.
        Box::pin(self.dispatch(request))
    }

    async fn dispatch(&self, request: Kind) -> Result<pb::Response, Error> {
        let mut deletion = None;
        let edited = match request {
            Kind::Report(request) => {
                return Ok(pb::Response {
                    report: Some(self.reporter.report(request.keyspace_id)?),
                    ..Default::default()
                });
            }
            Kind::AnnounceRemoval(_) => {
                return Ok(pb::Response { report: Some(self.note_removal()?), ..Default::default() });
            }
            Kind::RelayReport(request) => {
                let report = self.surveyor.fetch_report(request.member_id, request.keyspace_id).await;
                return Ok(pb::Response { report, ..Default::default() });
            }
            Kind::Pulse(pulse) => {
                return Ok(answer_pulse(&self.replicas, &pulse));
            }
            Kind::Call(call) => {
                let reply = self.forwarded_calls.serve(*call).await;
                return Ok(pb::Response { call: reply.map(Box::new), ..Default::default() });
            }
            Kind::GroupChange(change) => {
                return change_group(&self.replicas, &self.config, change).await.map(|()| pb::Response::default());
            }
            Kind::Upload(upload) => {
                return Ok(match self.uploads.execute(upload).await {
                    Ok(state) => pb::Response { upload: Some(state), ..Default::default() },
                    Err(error) => pb::Response { rejection: Some(error.into_rejection()?), ..Default::default() },
                });
            }
            Kind::Barrier(_) => {
                return Ok(pb::Response { index: self.cluster().write_no_op().await?, ..Default::default() });
            }
            Kind::CompleteBackups(id) => {
                return pause_for_backups(&self.replicas, KeyspaceId::new(id)).await.map(|()| pb::Response::default());
            }
            Kind::Recover(_) => return Err(Error::NotCapable),
            Kind::ScaleDown(request) => self.members.scale_down(request.member_ids).await,
            Kind::Create(create) => self.keyspaces.create(create).await,
            Kind::Replace(replace) => self.keyspaces.replace(*replace, &self.deletions).await,
            Kind::Update(update) => self.keyspaces.update(update).await,
            Kind::Delete(delete) => self.deletions.delete(&delete, None, deletion.insert(Default::default())).await,
            Kind::SurveyedDelete(pb::SurveyedDelete { request, is_auth_enabled }) => {
                let response = deletion.insert(Default::default());
                self.deletions.delete(&request.unwrap_or_default(), Some(is_auth_enabled), response).await
            }
            Kind::Purge(purge) => self.deletions.purge_deleted(&purge.keyspace_ids).await,
            Kind::Drain(drain) => self.members.drain(drain.member_id, !drain.cancel).await,
        };
        self.edited.notify_one();
        match edited {
            Ok(index) => Ok(pb::Response { index, deletion, ..Default::default() }),
            Err(error) => Ok(pb::Response { rejection: Some(error.into_rejection()?), ..Default::default() }),
        }
    }

    /// Uses a dedicated connection, because a slow request would make the shared one time out.
    pub async fn call(&self, member: u64, request: Kind) -> Result<pb::Response, Error> {
        let peers = self.cluster().peers();
        let options = &self.cluster().options;
        if member == self.me() {
            let outcome = tokio::time::timeout(options.write_timeout, Box::pin(self.execute(request))).await;
            return outcome.unwrap_or(Err(Error::Timeout));
        }
        let urls = peers.urls(MemberId::new(member));
        let request = encode(request);
        let connect_timeout = options.raft.election;
        let timeout = options.write_timeout;
        decode(
            peers.call_once(MemberId::new(member), &urls, Recipient::DEFAULT, request, connect_timeout, timeout).await,
        )
    }

    /// Has the leader change the catalog, and waits until this member has applied the change.
    pub async fn submit(&self, request: Kind) -> Result<pb::Response, KeyspaceError> {
        self.submit_with(|leader| self.call(leader, request.clone())).await
    }

    /// As [`submit`](Self::submit), where `send` gets the request to the member with that ID.
    pub async fn submit_with<F>(&self, send: impl Fn(u64) -> F) -> Result<pb::Response, KeyspaceError>
    where
        F: Future<Output = Result<pb::Response, Error>>,
    {
        let cluster = self.cluster();
        let submitted = async {
            let mut backoff = Backoff::URGENT;
            let response = loop {
                if let Some(leader) = cluster.role().leader {
                    match send(leader.get()).await {
                        Err(Error::NotLeader) => {}
                        response => break response?,
                    }
                }
                backoff.wait().await;
            };
            if let Some(rejection) = response.rejection {
                return Err(KeyspaceError::from_rejection(rejection));
            }
            cluster.state.wait_applied(response.index).await?;
            Ok(response)
        };
        let outcome =
            tokio::time::timeout(cluster.options.write_timeout, in_real_time(self.env().as_ref(), Box::pin(submitted)))
                .await;
        outcome.unwrap_or_else(|_elapsed| Err(cluster.timeout_error().into()))
    }
}
