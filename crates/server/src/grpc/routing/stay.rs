//! Ends the stay of a call or a stream at a replica that should no longer serve it.
//!
//! A call is [withdrawn](Attempt::withdraw) and routed again, which its client does not notice. A stream is ended with an
//! error after which clients resume it.

use super::plan::{Plan, call_timeout, refusal_status};
use super::tunnels;
use crate::grpc::context::RequestContext;
use crate::grpc::{SharedState, Source};
use crate::request::method::Method;
use crate::request::status::status;
use futures::future::join_all;
use parking_lot::Mutex;
use quorate_node::serving::{Attempt, Client, Demand, Need, Others, Route};
use quorate_node::{Error, LocalKeyspace};
use std::error::Error as _;
use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// How long after a write's deadline its queues get to report their own, more precise error.
const DEADLINE_GRACE: Duration = Duration::from_millis(250);

/// One attempt to execute a call here, which can be withdrawn.
pub struct Stay {
    shared: Arc<SharedState>,
    replica: LocalKeyspace,
    plan: Plan,
    pub attempt: Attempt,
}

impl Stay {
    /// `None` for a call that needs no quorum, and so never waits for one.
    pub fn begin(ctx: &RequestContext, plan: Plan) -> Option<Self> {
        (plan.demand.need != Need::Nothing).then(|| Self {
            shared: Arc::clone(ctx.shared()),
            replica: ctx.system.local().clone(),
            plan,
            attempt: Attempt::new(plan.has_one_deadline().then_some(plan.began)),
        })
    }

    /// Resolves once the call has been withdrawn. The caller must then drop it, and return [`hand_back`] of its request.
    /// `message` is that request, if it has been read.
    ///
    /// # Errors
    /// The call is a write that has spent all of its time in queues.
    pub async fn withdrawn(stay: Option<&Self>, message: Option<&[u8]>) -> Result<(), Status> {
        let Some(Self { shared, replica, plan, attempt }) = stay else { return pending().await };
        let has_deadline = plan.method.is_proposed() && plan.has_one_deadline();
        let deadline = attempt.began().unwrap_or(plan.began) + call_timeout(shared.system.config()) + DEADLINE_GRACE;
        let outcome = loop {
            tokio::select! {
                biased;
                () = replica.wait_for_trouble() => {}
                () = tokio::time::sleep_until(deadline), if has_deadline => break Err(status(Error::Timeout)),
            }
            let demand = Demand { is_accepted: true, ..plan.demand_of(message) };
            let route = if plan.has_alternative || !plan.method.suits_any_replica() {
                replica.route(demand, plan.others)
            } else {
                // Boxed so that it does not enlarge the future of every call.
                Box::pin(reconsider(shared, replica, demand)).await
            };
            if route != Route::Here {
                break Ok(());
            }
        };
        if attempt.withdraw() { outcome } else { pending().await }
    }
}

/// As [`LocalKeyspace::reconsider`]. A member that only embeds Quorate takes no gRPC calls, so a tunnel must work too.
async fn reconsider(shared: &SharedState, replica: &LocalKeyspace, demand: Demand) -> Route {
    let route = replica.reconsider(demand).await;
    if route != Route::Elsewhere {
        return route;
    }
    let tunnel_to = |member| tunnels::sender(shared, member, tunnels::Lane::Common);
    let tunnels = join_all(replica.reachable_replicas().into_iter().map(tunnel_to)).await;
    if tunnels.iter().any(Option::is_some) { route } else { replica.route(demand, Others::Declined) }
}

/// Carries the request of a withdrawn call out through the layers.
#[derive(thiserror::Error)]
#[error("the call was withdrawn")]
struct Withdrawn(Mutex<Source>);

impl fmt::Debug for Withdrawn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Withdrawn").finish_non_exhaustive()
    }
}

/// The outcome of a withdrawn call. No client gets it.
pub fn hand_back(request: Source) -> Status {
    let mut failure = Status::unavailable("quorate: the call was withdrawn from this replica");
    failure.set_source(Arc::new(Withdrawn(Mutex::new(request))));
    failure
}

/// The request, if `failure` is from [`hand_back`].
pub fn handed_back(failure: &Status) -> Option<Source> {
    let Withdrawn(request) = failure.source()?.downcast_ref::<Withdrawn>()?;
    Some(std::mem::take(&mut *request.lock()))
}

/// Decides when an open stream must leave its replica.
#[derive(Clone, Copy)]
pub struct StreamStay {
    demand: Demand,
    /// Whether it forwards its renewals by itself, and so can stay while another replica serves.
    is_keep_alive: bool,
    /// Whether a renewal is waiting.
    pub is_renewing: bool,
}

impl StreamStay {
    /// For a lock or election request that waits for its turn. It has written, so its client must not be sent away.
    pub fn of_waiter() -> Self {
        let demand = Demand { need: Need::Stream, client: Client::Other, requires_leader: false, is_accepted: true };
        Self { demand, is_keep_alive: false, is_renewing: false }
    }

    pub fn of_stream(plan: &Plan) -> Self {
        // Any other stream sends what it has already read, and cannot be resumed.
        let need = if plan.demand.need == Need::Stream { Need::Stream } else { Need::Nothing };
        let demand = Demand { need, is_accepted: true, ..plan.demand };
        Self { demand, is_keep_alive: plan.method == Method::LeaseKeepAlive, is_renewing: false }
    }

    /// Resolves when the stream must end, with the reason. Cancel-safe.
    pub async fn ended(self, ctx: &RequestContext) -> Status {
        let replica = ctx.keyspace();
        loop {
            replica.wait_for_trouble().await;
            let need = if self.is_renewing { replica.need_of_renewal(false) } else { self.demand.need };
            let demand = Demand { need, ..self.demand };
            // Boxed so that it does not enlarge the future of every idle stream.
            let route = match need {
                Need::Nothing => replica.route(demand, Others::Declined),
                _ if self.is_keep_alive => Box::pin(replica.reconsider(demand)).await,
                _ => Box::pin(reconsider(ctx, replica, demand)).await,
            };
            match route {
                Route::Refuse(refusal) => return refusal_status(refusal),
                Route::Elsewhere if !self.is_keep_alive => return status(Error::Stopped),
                Route::Here | Route::Elsewhere | Route::LastResort | Route::Wait => {}
            }
        }
    }
}
