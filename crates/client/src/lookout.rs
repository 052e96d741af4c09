//! Tells a call or a stream that waits for a member when to give up on it, because the others are better off.
//!
//! That is so if the [`Monitor`] finds the member lagging, or if it has no leader while another has one. The checks are
//! health checks, because servers reject HTTP/2 pings that are less than 5 s apart.

use std::error::Error as _;
use std::future::{pending, ready};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_proto::health::HealthCheckRequest;
use quorate_proto::health::health_client::HealthClient;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tonic::metadata::MetadataValue;

use crate::endpoints::Backend;
use crate::error::text;
use crate::monitor::Monitor;
use crate::selection::Selection;
use crate::transport::{Method, Transport};

/// How long after its last sign of life a member is checked more often. A stream that is quiet for longer is idle.
const HURRY: Duration = Duration::from_secs(3);

/// How often a pending check looks for other bytes on its connection.
const READS_INTERVAL: Duration = Duration::from_millis(100);

/// How long the others get to say that they have a leader.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(1);

/// How long calls try a lagging member last.
const LAGGING_EJECTION: Duration = Duration::from_secs(10);

/// The checks of one list of endpoints. They stop when it is dropped.
#[derive(Debug)]
pub(crate) struct Lookout {
    members: Arc<Members>,
    monitor: Monitor,
}

#[derive(Debug)]
struct Members {
    backends: Vec<Arc<Backend>>,
    /// For each backend, notified whenever it is found without a leader while another has one.
    cut_off: Vec<Notify>,
    keyspace: Option<Selection>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Answer {
    Responded,
    NoLeader,
    Unreachable,
}

impl Transport {
    /// Completes once a call of `method`, which has heard nothing from `backend` since `since`, should leave it. Never
    /// completes if there is no other endpoint. Cancel-safe.
    pub(crate) async fn time_to_leave(&self, method: Method, backend: &Arc<Backend>, since: Instant) {
        sleep_until(since + self.options.ping_timeout / 10).await;
        let Some((lookout, index)) = self.lookout(method, backend) else { return pending().await };
        let needs_leader = method.needs_leader && self.options.require_leader;
        // Boxed so that it does not enlarge the future of every call.
        Box::pin(lookout.watch(index, needs_leader, since)).await;
    }

    /// A lookout for `backend` and its alternatives, with the index of `backend` in it.
    fn lookout(&self, method: Method, backend: &Arc<Backend>) -> Option<(Arc<Lookout>, usize)> {
        let mut backends = self.endpoints_for(method).candidates_from(0, std::slice::from_ref(backend));
        if backends.is_empty() {
            return None;
        }
        backends.push(backend.clone());
        let mut current = self.lookout.lock();
        // The replicas of a keyspace may have moved.
        current.take_if(|lookout| backends.iter().any(|backend| lookout.index_of(backend).is_none()));
        let lookout = current.get_or_insert_with(|| Arc::new(Lookout::new(backends, self.keyspace.clone())));
        Some((lookout.clone(), lookout.index_of(backend)?))
    }
}

impl Lookout {
    fn new(backends: Vec<Arc<Backend>>, keyspace: Option<Selection>) -> Self {
        let names = backends.iter().map(|backend| backend.url.clone()).collect();
        let cut_off = backends.iter().map(|_| Notify::new()).collect();
        let members = Arc::new(Members { backends, cut_off, keyspace });
        let checked = members.clone();
        Self { members, monitor: Monitor::new(names, move |index| Box::pin(checked.clone().check(index))) }
    }

    fn index_of(&self, backend: &Arc<Backend>) -> Option<usize> {
        self.members.backends.iter().position(|known| Arc::ptr_eq(known, backend))
    }

    async fn watch(&self, index: usize, needs_leader: bool, since: Instant) {
        let mut finding = pin!(async {
            tokio::select! {
                biased;
                () = self.monitor.lagging(index) => self.avoid(index),
                () = self.members.cut_off[index].notified(), if needs_leader => {}
            }
        });
        let hurry = (Instant::now() < since + HURRY).then(|| self.monitor.hurry(index));
        if timeout_at(since + HURRY, &mut finding).await.is_err() {
            drop(hurry);
            finding.await;
        }
    }

    /// A new connection needs a response from the member before it carries a call, so even plain writes stay away.
    fn avoid(&self, index: usize) {
        let backend = &self.members.backends[index];
        backend.eject(LAGGING_EJECTION);
        if let Some(connection) = backend.connection.established() {
            connection.liveness.close();
        }
    }
}

impl Members {
    /// Returns whether the member has responded.
    async fn check(self: Arc<Self>, index: usize) -> bool {
        let answer = tokio::select! {
            biased;
            answer = self.ask(index) => answer,
            // The response may be queued behind a large one.
            () = bytes_arrive(&self.backends[index]) => Answer::Responded,
        };
        if answer == Answer::NoLeader {
            tokio::spawn(timeout(COMPARISON_TIMEOUT, self.report_if_cut_off(index)));
        }
        answer != Answer::Unreachable
    }

    async fn report_if_cut_off(self: Arc<Self>, index: usize) {
        let others = (0..self.backends.len()).filter(|other| *other != index);
        let answers: FuturesUnordered<_> = others.map(|other| self.ask(other)).collect();
        if answers.any(|answer| ready(answer == Answer::Responded)).await {
            self.cut_off[index].notify_waiters();
        }
    }

    async fn ask(&self, index: usize) -> Answer {
        let Ok(channel) = self.backends[index].open().ready().await else { return Answer::Unreachable };
        let mut request = tonic::Request::new(HealthCheckRequest::default());
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        if let Some(keyspace) = &self.keyspace {
            keyspace.apply(request.metadata_mut());
        }
        match HealthClient::new(channel).check(request).await {
            Err(status) if status.source().is_some() => Answer::Unreachable,
            Err(status) if status.message() == text::NO_LEADER => Answer::NoLeader,
            Ok(_) | Err(_) => Answer::Responded,
        }
    }
}

async fn bytes_arrive(backend: &Backend) {
    let reads = || backend.connection.established().map(|connection| connection.liveness.reads());
    // The first bytes may be the end of a response that the member sent before it froze.
    sleep(READS_INTERVAL).await;
    let before = reads();
    while reads().is_none_or(|reads| Some(reads) == before) {
        sleep(READS_INTERVAL).await;
    }
}
