//! Administrative requests, sent directly to a node in `fast` mode and through the client library in `full` mode.

use super::World;
use super::tenant::DEFAULT;
use crate::client::Rpc;
use crate::grpc::{GrpcClient, client_url};
use crate::replacement::ResponseSlot;
use parking_lot::Mutex;
use quorate_core::MemberId;
use quorate_node::Node;
use std::sync::Arc;
use std::time::Duration;

const ADMIN_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug)]
pub(super) enum AdminOp {
    Add {
        /// Peer URLs.
        urls: Vec<String>,
        learner: bool,
    },
    Remove(MemberId),
    Promote(MemberId),
    /// Transfers leadership to this member.
    MoveLeader(MemberId),
    /// Defragments the member that receives the request.
    Defragment,
}

impl AdminOp {
    async fn send_to_node(self, node: Node) -> Result<(), String> {
        match self {
            AdminOp::Add { urls, learner } => node.member_add(urls, learner).await.map(drop).map_err(describe),
            AdminOp::Remove(member) => node.member_remove(member).await.map(drop).map_err(describe),
            AdminOp::Promote(member) => node.member_promote(member).await.map(drop).map_err(describe),
            AdminOp::MoveLeader(transferee) => node.move_leader(transferee).await.map_err(describe),
            AdminOp::Defragment => node.defragment().await.map(drop).map_err(describe),
        }
    }

    async fn send_over_grpc(self, grpc: GrpcClient, member: usize) -> Result<(), String> {
        let client = grpc.all().with_timeout(ADMIN_TIMEOUT);
        match self {
            AdminOp::Add { urls, learner } => client.member_add(urls, learner).await.map(drop).map_err(describe),
            AdminOp::Remove(member) => client.member_remove(member.get()).await.map(drop).map_err(describe),
            AdminOp::Promote(member) => client.member_promote(member.get()).await.map(drop).map_err(describe),
            AdminOp::MoveLeader(transferee) => client.move_leader(transferee.get()).await.map_err(describe),
            AdminOp::Defragment => client.defragment(&client_url(member)).await.map_err(describe),
        }
    }
}

fn describe(error: impl ToString) -> String {
    error.to_string()
}

impl World {
    /// Sends `op` in the background, to `member` unless the client library picks one. The slot receives whether it
    /// succeeded.
    pub(super) fn submit_admin(&self, member: usize, op: AdminOp) -> ResponseSlot<bool> {
        self.submit_in(DEFAULT, member, op)
    }

    /// As [`World::submit_admin`], for any keyspace. Requests for a named one always go directly to the node.
    pub(super) fn submit_in(&self, tenant: usize, member: usize, op: AdminOp) -> ResponseSlot<bool> {
        let slot: ResponseSlot<bool> = Arc::new(Mutex::new(None));
        let result_slot = slot.clone();
        let rpc = Rpc { deadline: ADMIN_TIMEOUT, ..self.rpc(tenant) };
        let operator = self.operator.lock().clone().filter(|_| tenant == DEFAULT);
        let admin_log = self.admin_log.clone();
        self.clients.spawn(async move {
            let request = op.clone();
            let result = match operator {
                Some(grpc) => tokio::time::timeout(ADMIN_TIMEOUT, request.send_over_grpc(grpc, member)).await.ok(),
                None => rpc.call(member, move |node| request.send_to_node(node)).await,
            };
            if let Some(Err(text)) = &result {
                admin_log.lock().push(format!("{op:?} failed: {text}"));
            }
            *result_slot.lock() = Some(result.map(|result| result.is_ok()));
        });
        slot
    }
}
