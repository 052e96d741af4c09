//! Executes forwarded calls on this member's replica, with the permissions of their caller.

use super::{browse, codec};
use crate::api::local::LocalKeyspace;
use crate::api::{Header, Keyspace, LeaseTimeToLive, WithHeader, unexpected_reply, wire};
use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use crate::keyspace::serving::{Attempt, Demand, Need, Others, Route, attempt};
use crate::keyspace::watch::{WatchCreate, WatchMessage};
use crate::lifecycle::Running;
use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use quorate_core::{LeaseId, Op, OpReply, Revision, Txn, TxnReply};
use quorate_proto::fleet_v1::call::Kind;
use quorate_proto::fleet_v1::{Call, CallReply, ConfirmCaller};
use std::sync::Arc;
use tokio::time::timeout;

/// A reply is one frame, and the replies to the member's other calls wait behind it.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// Lets the node serve the calls of other members.
pub(in crate::api) fn accept_calls(running: &Arc<Running>) {
    let node = Arc::downgrade(running);
    let handler = move |call| -> Option<crate::env::BoxFuture<CallReply>> {
        Some(Box::pin(serve(node.upgrade()?, call, Others::Untried)))
    };
    running.fleet.forwarded_calls.set_handler(Box::new(handler));
}

/// Gives the call back to its sender, even after it has begun to wait, unless this replica should serve it.
pub(super) async fn serve(running: Arc<Running>, call: Call, others: Others) -> CallReply {
    // The sender can try another replica, so the call does not wait here for an election.
    let demand = Demand { requires_leader: true, ..Demand::embedded(Need::Quorum) };
    let local = Keyspace::find_replica(&running, KeyspaceId::new(call.keyspace_id), codec::caller(call.caller));
    let local = local.filter(|local| local.check_running().is_ok() && local.route(demand, others) == Route::Here);
    let (Some(local), Some(kind)) = (local, call.kind) else { return codec::not_served() };
    let attempt = Attempt::new(Some(attempt::began()));
    let withdrawn = async {
        while local.route(Demand { is_accepted: true, ..demand }, others) == Route::Here {
            local.wait_for_trouble().await;
        }
        attempt.withdraw()
    };
    tokio::select! {
        biased;
        outcome = Attempt::scope(Some(attempt.clone()), execute(&local, kind)) => {
            outcome.unwrap_or_else(|error| codec::failed(&error))
        }
        true = withdrawn => codec::not_served(),
    }
}

fn reply(header: Header) -> CallReply {
    CallReply { header: Some(wire::header(header)), ..CallReply::default() }
}

fn execute(local: &LocalKeyspace, kind: Kind) -> BoxFuture<'_, Result<CallReply, Error>> {
    // Unboxed, this would be compiled again in each crate that awaits it.
    Box::pin(dispatch(local, kind))
}

async fn dispatch(local: &LocalKeyspace, kind: Kind) -> Result<CallReply, Error> {
    Ok(match kind {
        Kind::Txn(encoded) => txn(local, encoded).await?,
        Kind::Compact(request) => reply(local.compact(Revision::new(request.revision), request.physical).await?.header),
        Kind::LeaseGrant(request) => {
            let granted = local.lease_grant(LeaseId::new(request.id), request.ttl).await?;
            let (id, ttl_seconds) = granted.body;
            let body = LeaseTimeToLive { id, ttl_seconds, granted_ttl_seconds: ttl_seconds, keys: Vec::new() };
            lease(WithHeader { header: granted.header, body })?
        }
        Kind::LeaseRevoke(request) => reply(local.lease_revoke(LeaseId::new(request.id)).await?.header),
        Kind::LeaseTimeToLive(request) => {
            lease(local.lease_time_to_live(LeaseId::new(request.id), request.keys).await?)?
        }
        Kind::Leases(_) => {
            let WithHeader { header, body } = local.leases().await?;
            within_limit(CallReply { lease_ids: body.into_iter().map(LeaseId::get).collect(), ..reply(header) })?
        }
        Kind::LeaseRenew(leases) => {
            let ids: Vec<LeaseId> = leases.ids.into_iter().map(LeaseId::new).collect();
            local.auth().check_user(&local.caller)?;
            let WithHeader { header, body } = local.renew_leases(&ids).await?;
            CallReply { ttl_seconds: body, ..reply(header) }
        }
        Kind::WatchOpen(request) => {
            local.catch_up().await?;
            local.check_watch(&wire::watch_create(request))?;
            reply(local.header())
        }
        Kind::ConfirmCaller(request) => confirm_caller(local, request).await?,
        Kind::WatchPoll(request) => poll(local, wire::watch_create(request)).await?,
        Kind::List(query) => browse::to_reply(local.list(query.key.clone(), browse::options(query)).await?),
        Kind::History(query) => browse::to_reply(local.history(query.key.clone(), browse::options(query)).await?),
        Kind::Diff(query) => {
            let from = Revision::new(query.from_revision);
            browse::to_reply(local.diff(query.key.clone(), from, browse::options(query)).await?)
        }
        Kind::Usage(query) => browse::to_reply(local.usage_page(query.key.clone(), browse::options(query)).await?),
        Kind::RevisionAt(time_ms) => {
            CallReply { revision: local.revision_at(time_ms).await?.revision, ..reply(local.header()) }
        }
        Kind::ArchiveDiff(request) => match local.archive_diff(request).await? {
            Ok(response) => CallReply { archive_diff: Some(response), ..reply(local.header()) },
            Err(refusal) => CallReply { archive_refusal: refusal.to_string(), ..reply(local.header()) },
        },
    })
}

async fn confirm_caller(local: &LocalKeyspace, request: ConfirmCaller) -> Result<CallReply, Error> {
    local.catch_up().await?;
    if local.group().history_id() != request.timeline {
        return Ok(codec::not_served());
    }
    let auth = local.auth();
    if request.needs_root { auth.check_root(&local.caller) } else { auth.check_user(&local.caller) }?;
    Ok(reply(local.header()))
}

fn within_limit(reply: CallReply) -> Result<CallReply, Error> {
    check_size(reply.encoded_len()).map(|()| reply)
}

fn check_size(bytes: usize) -> Result<(), Error> {
    if bytes > REPLY_BYTES_MAX { Err(Error::AnswerTooLarge { bytes, bytes_max: REPLY_BYTES_MAX }) } else { Ok(()) }
}

fn lease(found: WithHeader<LeaseTimeToLive>) -> Result<CallReply, Error> {
    let empty = reply(found.header);
    within_limit(CallReply { lease: Some(wire::lease_time_to_live(found)), ..empty })
}

async fn txn(local: &LocalKeyspace, encoded: Bytes) -> Result<CallReply, Error> {
    let txn = codec::txn(encoded)?;
    let is_read_only = txn.is_read_only();
    if is_read_only && txn.is_serializable() {
        local.catch_up().await?;
    }
    let result = run(local, txn).await?;
    let empty = reply(result.header);
    let response = wire::to_txn_response(result);
    // A write has been applied by now, and `AnswerTooLarge` would promise the opposite.
    check_size(response.encoded_len()).map_err(|error| if is_read_only { error } else { Error::Timeout })?;
    Ok(CallReply { txn: response.encode_to_vec().into(), ..empty })
}

/// A plain range is read in steps, which a transaction cannot be.
async fn run(local: &LocalKeyspace, txn: Txn) -> Result<WithHeader<TxnReply>, Error> {
    let ([], [Op::Range(request)], []) = (&txn.compares[..], &txn.success[..], &txn.failure[..]) else {
        return local.execute(txn).await;
    };
    let WithHeader { header, body } = local.range(request.clone()).await?;
    let responses = vec![OpReply::Range { revision: header.revision, reply: body }];
    Ok(WithHeader { header, body: TxnReply { succeeded: true, responses } })
}

/// Returns the next events. If there are none for an election timeout, returns the revision that the watch has reached,
/// so that compaction does not overtake it.
async fn poll(local: &LocalKeyspace, create: WatchCreate) -> Result<CallReply, Error> {
    local.check_resumed_watch(&create)?;
    let range = create.range.clone();
    let election = local.running.config.election_timeout;
    let (control, mut stream) = local.watch_stream();
    control.create(create);
    if !matches!(stream.next().await, Some(WatchMessage::Created { .. })) {
        return Ok(codec::not_served());
    }
    let mut message = timeout(election, stream.next()).await;
    // A watcher that is still reading the history gets no progress, and must not start again.
    while message.is_err() && local.group().has_leader() {
        control.request_progress();
        message = timeout(election / 2, stream.next()).await;
        if !stream.is_catching_up() {
            break;
        }
    }
    // INVARIANT(stream-rights): the events may be from after the caller lost its permission.
    local.check_continued_read(&range)?;
    let empty = reply(local.header());
    Ok(match message {
        Err(_elapsed) => empty,
        Ok(None) => codec::not_served(),
        Ok(Some(WatchMessage::Progress { revision, .. })) => CallReply { revision: revision.get(), ..empty },
        Ok(Some(WatchMessage::Canceled { compact_revision, .. })) => {
            CallReply { compacted: compact_revision.get(), ..empty }
        }
        Ok(Some(WatchMessage::Events { revision, events, .. })) => {
            let events = events.into_iter().map(wire::event).collect();
            // As on a local watch, a revision that is too large counts as compacted.
            within_limit(CallReply { revision: revision.get(), events, ..empty.clone() })
                .unwrap_or(CallReply { compacted: revision.next().get(), ..empty })
        }
        Ok(Some(other @ (WatchMessage::Created { .. } | WatchMessage::Refused { .. }))) => {
            return Err(unexpected_reply(&other));
        }
    })
}
