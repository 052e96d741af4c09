//! Describes a gRPC call to [the rule for who serves it](quorate_node::serving).

use super::origin::Hop;
use crate::grpc::txn_scan::is_serializable;
use crate::request::headers::REQUIRES_LEADER_HEADER;
use crate::request::method::Method;
use crate::request::status::status;
use crate::telemetry::metrics::client_api_minor;
use http::HeaderMap;
use prost::Message;
use quorate_node::serving::{Client, Demand, Need, Others, Refusal};
use quorate_node::{Config, Error};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// etcd's Go client repeats even a write after `Unavailable` with exactly this text (`isSafeRetryMutableRPC`).
const SEND_AWAY: &str = "there is no connection available";

/// What routing remembers about a call, over all attempts to execute it.
#[derive(Clone, Copy)]
pub struct Plan {
    pub method: Method,
    /// Until the request has been read, this assumes the most that the method can need.
    pub demand: Demand,
    /// What is known about the other replicas before any is tried.
    pub others: Others,
    /// Whether another member has forwarded the call, and would try elsewhere if it got the call back.
    pub has_alternative: bool,
    /// When the call arrived at the member that its client dialed.
    pub began: Instant,
    /// Whether it has waited here for a quorum. Its request then no longer tells whether it needs one: its token may.
    pub was_withdrawn: bool,
}

impl Plan {
    /// `hop` is set if another member has forwarded the call.
    pub(in crate::grpc) fn new(method: Method, headers: &HeaderMap, hop: Option<&Hop>) -> Self {
        let now = Instant::now();
        let is_last_resort = hop.is_some_and(|hop| hop.is_last_resort);
        let demand = Demand {
            need: need_of(method),
            client: if client_api_minor(headers).is_some() { Client::Go } else { Client::Other },
            requires_leader: headers.get(REQUIRES_LEADER_HEADER).is_some_and(|value| value == "true"),
            is_accepted: false,
        };
        Self {
            method,
            demand,
            others: if method.suits_any_replica() && !is_last_resort { Others::Untried } else { Others::Declined },
            has_alternative: hop.is_some() && !is_last_resort,
            began: hop.and_then(|hop| now.checked_sub(hop.waited())).unwrap_or(now),
            was_withdrawn: false,
        }
    }

    /// The demand of the call, given its request if that has been read.
    pub(super) fn demand_of(&self, message: Option<&[u8]>) -> Demand {
        let needs_nothing = !self.was_withdrawn && message.is_some_and(|it| works_without_quorum(self.method, it));
        Demand { need: if needs_nothing { Need::Nothing } else { self.demand.need }, ..self.demand }
    }

    /// Whether all stages of the call share one [`call_timeout`]. The operator chooses how long a password's hash takes.
    pub(super) fn has_one_deadline(&self) -> bool {
        let hashes_password =
            matches!(self.method, Method::Authenticate | Method::UserAdd | Method::UserChangePassword);
        !self.method.is_expected_to_wait() && !hashes_password
    }
}

/// How long a write may take.
pub(super) fn call_timeout(config: &Config) -> Duration {
    config.write_timeout + 2 * config.election_timeout
}

fn need_of(method: Method) -> Need {
    match method {
        Method::Range | Method::Put | Method::Txn | Method::MemberList => Need::Quorum,
        Method::Authenticate => Need::Login,
        Method::Watch | Method::LeaseKeepAlive | Method::Observe => Need::Stream,
        Method::Snapshot => Need::Nothing,
        other if other.suits_any_replica() => Need::Quorum,
        // These concern this member, or change the cluster in steps that cannot be withdrawn.
        _ => Need::Nothing,
    }
}

/// The field of a `RangeRequest` that waives the quorum.
#[derive(Message)]
struct RangeConsistency {
    #[prost(bool, tag = "7")]
    serializable: bool,
}

fn works_without_quorum(method: Method, message: &[u8]) -> bool {
    let is_serializable_range = |range: &[u8]| RangeConsistency::decode(range).is_ok_and(|range| range.serializable);
    match method {
        Method::Range | Method::RangeStream => is_serializable_range(message),
        Method::Txn => is_serializable(message, is_serializable_range),
        Method::MemberList => {
            quorate_proto::etcdserverpb::MemberListRequest::decode(message).is_ok_and(|list| !list.linearizable)
        }
        _ => false,
    }
}

/// What a client is told if nobody here can serve its call.
pub(super) fn refusal_status(refusal: Refusal) -> Status {
    match refusal {
        Refusal::SendAway => Status::unavailable(SEND_AWAY),
        Refusal::NoLeader => status(Error::NoLeader),
        Refusal::ConnectionLost => status(Error::TimeoutConnectionLost),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb as pb;

    #[test]
    fn only_a_request_that_says_so_works_without_a_quorum() {
        let range = |serializable| pb::RangeRequest { key: "k".into(), serializable, ..Default::default() };
        let get = |serializable| pb::request_op::Request::RequestRange(range(serializable));
        let txn = |success, failure| {
            let list = |request| vec![pb::RequestOp { request: Some(request) }];
            pb::TxnRequest { compare: Vec::new(), success: list(success), failure: list(failure) }.encode_to_vec()
        };
        let put = pb::request_op::Request::RequestPut(pb::PutRequest::default());
        for (method, message, expected) in [
            (Method::Range, range(true).encode_to_vec(), Need::Nothing),
            (Method::Range, range(false).encode_to_vec(), Need::Quorum),
            (Method::Put, range(true).encode_to_vec(), Need::Quorum),
            (Method::Txn, txn(get(true), get(true)), Need::Nothing),
            (Method::Txn, txn(get(true), get(false)), Need::Quorum),
            (Method::Txn, txn(get(true), put), Need::Quorum),
            (Method::MemberList, Vec::new(), Need::Nothing),
            (Method::MemberList, pb::MemberListRequest { linearizable: true }.encode_to_vec(), Need::Quorum),
            (Method::Status, Vec::new(), Need::Nothing),
            (Method::Snapshot, Vec::new(), Need::Nothing),
        ] {
            let demand = Plan::new(method, &HeaderMap::new(), None).demand_of(Some(&message));
            assert_eq!(demand.need, expected, "{method:?} {message:?}");
        }
    }
}
