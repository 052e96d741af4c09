//! Sends and serves the requests of `fleet.proto`.

use super::{Fleet, KeyspaceError};
use crate::Error;
use crate::common::error::Context;
use crate::common::error_code;
use crate::peer::PeerError;
use bytes::Bytes;
use pb::request::Kind;
use prost::Message;
use quorate_core::GroupId;
use quorate_proto::fleet_v1 as pb;
use quorate_proto::peer::request::Kind as PeerRequest;
use quorate_proto::peer::response::Kind as PeerResponse;
use std::time::Duration;

const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay before a request is sent to the leader again.
const LEADER_BACKOFF: Duration = Duration::from_millis(100);

pub(super) fn encode(kind: Kind) -> PeerRequest {
    PeerRequest::Fleet(pb::Request { kind: Some(kind) }.encode_to_vec().into())
}

/// [`Error::NotLeader`] means that the request had no effect.
pub(super) fn decode(response: Result<PeerResponse, PeerError>) -> Result<pb::Response, Error> {
    match response {
        Ok(PeerResponse::Fleet(body)) => pb::Response::decode(body).map_err(|_| Error::TimeoutConnectionLost),
        Err(PeerError::Failed(failure)) if failure.code == 0 => Err(Error::NotCapable),
        Err(PeerError::Failed(failure)) => Err(error_code::from_code(failure.code).unwrap_or(Error::LeaderChanged)),
        Err(PeerError::NotConnected(_) | PeerError::Refused(_) | PeerError::Overloaded) => Err(Error::NotLeader),
        Ok(_) | Err(PeerError::Lost | PeerError::Timeout) => Err(Error::TimeoutConnectionLost),
    }
}

impl Fleet {
    /// Serves an encoded request from a peer.
    pub async fn serve(&self, request: Bytes) -> Result<Bytes, Error> {
        let request = pb::Request::decode(request).context("cannot decode a fleet request")?;
        Ok(self.execute(request.kind.ok_or(Error::NotCapable)?).await?.encode_to_vec().into())
    }

    async fn execute(&self, request: Kind) -> Result<pb::Response, Error> {
        let edited = match request {
            Kind::Report(request) => {
                return Ok(pb::Response { report: Some(self.report(request.keyspace_id)?), ..Default::default() });
            }
            Kind::GroupChange(change) => return self.change_group(change).await.map(|()| pb::Response::default()),
            Kind::Upload(upload) => {
                return Ok(match self.upload(upload).await {
                    Ok(state) => pb::Response { upload: Some(state), ..Default::default() },
                    Err(error) => pb::Response { rejection: Some(error.into_rejection()?), ..Default::default() },
                });
            }
            Kind::Create(create) => self.create(create).await,
            Kind::Update(update) => self.update(update).await,
            Kind::Delete(delete) => self.delete(&delete.name).await,
            Kind::Drain(drain) => self.drain(drain.member_id, !drain.cancel).await,
        };
        self.edited.notify_one();
        match edited {
            Ok(index) => Ok(pb::Response { index, ..Default::default() }),
            Err(error) => Ok(pb::Response { rejection: Some(error.into_rejection()?), ..Default::default() }),
        }
    }

    /// `None` if the member does not respond, or runs a version without keyspaces.
    pub(super) async fn fetch_report(&self, member: u64, keyspace_id: Option<u32>) -> Option<pb::MemberReport> {
        if member == self.me() {
            return self.report(keyspace_id).ok();
        }
        let request = encode(Kind::Report(pb::ReportRequest { keyspace_id }));
        decode(self.cluster().peers().call(member, GroupId::DEFAULT, request, REPORT_TIMEOUT).await).ok()?.report
    }

    /// Uses a dedicated connection, because a slow request would make the shared one time out.
    pub(super) async fn call(&self, member: u64, request: Kind) -> Result<pb::Response, Error> {
        let (peers, options) = (self.cluster().peers(), &self.cluster().options);
        if member == self.me() {
            let outcome = tokio::time::timeout(options.write_timeout, Box::pin(self.execute(request))).await;
            return outcome.unwrap_or(Err(Error::Timeout));
        }
        let (urls, request) = (peers.urls(member), encode(request));
        let (connect_timeout, timeout) = (options.raft.election, options.write_timeout);
        decode(peers.call_once(member, &urls, GroupId::DEFAULT, request, connect_timeout, timeout).await)
    }

    /// Has the leader change the catalog, and waits until this member has applied the change.
    pub async fn submit(&self, request: Kind) -> Result<(), KeyspaceError> {
        let cluster = self.cluster();
        let submitted = async {
            let response = loop {
                if let Some(leader) = cluster.role().leader {
                    match self.call(leader, request.clone()).await {
                        Err(Error::NotLeader) => {}
                        response => break response?,
                    }
                }
                tokio::time::sleep(LEADER_BACKOFF).await;
            };
            match response.rejection {
                Some(rejection) => Err(KeyspaceError::from_rejection(rejection)),
                None => Ok(cluster.state.wait_applied(response.index).await?),
            }
        };
        let outcome = tokio::time::timeout(cluster.options.write_timeout, submitted).await;
        outcome.unwrap_or_else(|_elapsed| Err(cluster.timeout_error().into()))
    }
}
