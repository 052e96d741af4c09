//! Collects an [`Observation`]. All endpoints are probed concurrently, so a silent one costs one timeout.

use std::error::Error as StdError;
use std::io;
use std::time::SystemTime;

use futures::future::join_all;
use quorate_proto::etcdserverpb::{Member, MemberListRequest, RangeRequest, StatusRequest, StatusResponse};
use quorate_proto::quorate_v1::{
    ClusterHealthRequest, ClusterOverviewRequest, KeyspaceStatus, MemberHealth, MemberReportRequest,
};
use quorate_proto::state::{MemberError, REPLACES_LOST_CLUSTER, without_alarms};
use tokio::sync::watch;
use tonic::Code;

use super::{Liveness, MemberObservation, Observation, Report};
use crate::comparison::{Sighting, describe_rivals, merge};
use crate::{Client, Error};

/// How the standard library reports a failed name lookup. It has no error kind for that.
const LOOKUP_FAILED: &str = "failed to lookup address information";

/// Among the errors in the status of a member that has started but serves no data yet.
pub const NOT_READY: &str = "quorate: the member has not caught up with a leader since it started";

/// Which members a health check contacts directly. Only those report their disks and certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scope {
    /// The client's endpoints.
    Endpoints,
    /// The advertised client URLs of all members, and the client's endpoints in case those URLs do not work from here.
    Cluster,
}

/// The responses of one endpoint.
struct Probe {
    url: String,
    client: Client,
    status: StatusResponse,
    members: Vec<Member>,
    read_error: Option<String>,
    /// All members as this one sees them. Empty with etcd.
    peers: Vec<MemberHealth>,
    report: Report,
}

impl Probe {
    fn member_id(&self) -> u64 {
        self.status.header.map_or(0, |header| header.member_id)
    }

    fn cluster_id(&self) -> u64 {
        self.status.header.map_or(0, |header| header.cluster_id)
    }

    fn is_leader(&self) -> bool {
        self.status.leader != 0 && self.status.leader == self.member_id()
    }

    /// Whether ordinary clients cannot connect to it yet. A voter whose read succeeded has become ready since.
    fn is_starting(&self) -> bool {
        self.status.errors.iter().any(|error| error == NOT_READY)
            && (self.status.is_learner || self.read_error.is_some())
    }

    /// Whether the member of `other` responds to this one.
    fn reaches(&self, other: &Self) -> bool {
        let has_responded = |peer: &MemberHealth| peer.id == other.member_id() && !peer.engine.is_empty();
        self.member_id() == other.member_id() || self.peers.iter().any(has_responded)
    }

    /// The selected keyspace, if a quorum has confirmed this endpoint's read.
    fn sighting(&self) -> Option<Sighting<'_>> {
        let Report::Received(report) = &self.report else { return None };
        let own = self.members.iter().filter(|member| member.id == self.member_id());
        let members = own.map(|member| member.name.as_str()).collect();
        let sighting = Sighting { history_id: report.history_id, leader_id: self.status.leader, members };
        self.read_error.is_none().then_some(sighting)
    }

    async fn keyspaces(&self) -> Result<Vec<KeyspaceStatus>, Error> {
        let Report::Received(report) = &self.report else { return Ok(Vec::new()) };
        if !report.has_named_keyspaces && !report.is_default_keyspace {
            return Ok(Vec::new());
        }
        match self.client.keyspace_list().await {
            Err(denied) if denied.is_permission_denied() => {
                let mut request = ClusterOverviewRequest::default();
                request.with_keyspaces = true;
                Ok(self.client.overview().cluster_overview(request).await?.keyspaces)
            }
            listed => listed,
        }
    }
}

impl Client {
    /// Collects the facts that [`evaluate`](super::evaluate()) needs. An unreachable cluster is an observation, not an
    /// error. Takes at most twice the client's timeout, or three times with [`Scope::Cluster`], and one more for the
    /// keyspaces.
    ///
    /// # Errors
    /// [`Error::Rejected`] if no endpoint responds and one rejects the check, for example for missing credentials.
    pub async fn observe_health(&self, scope: Scope) -> Result<Observation, Error> {
        let urls = match scope {
            Scope::Endpoints => self.endpoints(),
            // Not linearizable, so that it works without a quorum.
            Scope::Cluster => match self.cluster().member_list(MemberListRequest { linearizable: false }).await {
                Ok(list) => list.members.into_iter().flat_map(|member| member.client_urls).collect(),
                Err(error @ Error::Rejected { .. }) => return Err(error),
                Err(error) => return Ok(Observation::unavailable(error.to_string())),
            },
        };
        // Members often advertise names that only resolve inside their own network. The endpoints still show whether
        // the cluster works.
        let mut fallbacks = self.endpoints();
        fallbacks.retain(|endpoint| !urls.iter().any(|url| self.is_same_endpoint(url, endpoint)));
        let has_response = watch::Sender::new(false);
        let probes = urls.iter().chain(&fallbacks).map(|url| self.probe_unless_dead(url, &has_response));
        let mut results = join_all(probes).await;
        let fallback_results = results.split_off(urls.len());
        let mut probes = Vec::new();
        let mut failures = Vec::new();
        for (url, result) in urls.into_iter().zip(results) {
            match result {
                Ok(probe) => probes.push(probe),
                Err(error) => failures.push((url, error)),
            }
        }
        let mut errors =
            failures.iter().map(|(_, error)| error).chain(fallback_results.iter().filter_map(|it| it.as_ref().err()));
        let rejection = errors.find(|error| matches!(error, Error::Rejected { .. })).cloned();
        probes.extend(fallback_results.into_iter().flatten());
        let foreign_endpoints = remove_foreign(&mut probes);
        // The leader's view is the most recent. A member of a new cluster may not have known the members yet.
        let informed = probes.iter().filter(|probe| !probe.members.is_empty());
        let Some(best) = informed.max_by_key(|probe| (probe.is_leader(), probe.status.raft_applied_index)) else {
            if !probes.is_empty() {
                return Ok(Observation::unavailable(NOT_READY));
            }
            if let Some(error) = rejection {
                return Err(error);
            }
            let reason =
                failures.first().map_or_else(|| "no member has a client URL".into(), |(_, error)| error.to_string());
            return Ok(Observation::unavailable(reason));
        };
        let mut members = Vec::new();
        for member in &best.members {
            let is_its_url = |url: &str| member.client_urls.iter().any(|own| self.is_same_endpoint(own, url));
            let failure = failures.iter().find(|(url, _)| is_its_url(url)).map(|(_, error)| error);
            // A name that does not resolve says nothing about the member.
            let failure = failure.filter(|error| !error.to_string().contains(LOOKUP_FAILED));
            let observed = observe_member(member, best, &probes, failure);
            if matches!(observed.liveness, Liveness::Down(_)) {
                failures.retain(|(url, _)| !is_its_url(url));
            }
            members.push(observed);
        }
        members.sort_by(|a, b| a.name.cmp(&b.name));
        // A tenant cannot list the keyspaces, so the members carry this, as they do a split brain that they see.
        let split_brain = describe_rivals(&probes.iter().filter_map(Probe::sighting).collect::<Vec<_>>());
        for member in members.iter_mut().filter(|member| member.is_leader) {
            member.errors.extend(split_brain.clone());
        }
        let quorum_error = quorum_error(&probes);
        let mut failed_endpoints: Vec<_> = failures.into_iter().map(|(url, error)| (url, error.to_string())).collect();
        if quorum_error.is_none() {
            let starting = probes.iter().filter(|probe| probe.is_starting());
            failed_endpoints.extend(starting.map(|probe| (probe.url.clone(), NOT_READY.to_owned())));
        }
        Ok(Observation {
            time: SystemTime::now(),
            quorum_error,
            members,
            failed_endpoints,
            foreign_endpoints,
            alarms: best.status.errors.iter().filter_map(|error| parse_alarm(error)).collect(),
            keyspaces: compare_keyspaces(best, &probes).await,
        })
    }

    /// Stops retrying an endpoint that refuses connections once another has responded. Until then, the whole cluster may
    /// be starting.
    async fn probe_unless_dead(&self, url: &str, has_response: &watch::Sender<bool>) -> Result<Probe, Error> {
        let client = self.at(url)?;
        let refusal = async {
            // The sender outlives this call.
            let _ = has_response.subscribe().wait_for(|has_response| *has_response).await;
            for endpoint in client.transport.endpoints.iter() {
                if let Err(status) = endpoint.open().ready().await
                    && is_refused(&status)
                {
                    return Error::unavailable_at(&endpoint.url, &status);
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            probe = Self::probe_endpoint(&client, url) => probe.inspect(|_| {
                has_response.send_replace(true);
            }),
            error = refusal => Err(error),
        }
    }

    async fn probe_endpoint(client: &Self, url: &str) -> Result<Probe, Error> {
        let maintenance = client.maintenance();
        let cluster = client.cluster();
        let quorate = client.quorate();
        let diagnostics = client.diagnostics();
        let status = async {
            let status = maintenance.status(StatusRequest {}).await?;
            let read_error = client.check_quorum(&status).await;
            Ok::<_, Error>((status, read_error))
        };
        let (status, members, peers, report) = tokio::join!(
            status,
            cluster.member_list(MemberListRequest { linearizable: false }),
            quorate.cluster_health(ClusterHealthRequest {}),
            diagnostics.member_report(MemberReportRequest::default()),
        );
        let (status, read_error) = status?;
        Ok(Probe {
            url: url.to_owned(),
            client: client.clone(),
            status,
            members: members?.members,
            read_error,
            peers: peers.map(|response| response.members).unwrap_or_default(),
            report: match report {
                Ok(report) => Report::Received(report),
                Err(error) if error.is_unimplemented() => Report::Unsupported,
                Err(error) => Report::Failed(error.to_string()),
            },
        })
    }

    /// Returns why this endpoint cannot reach a quorum.
    async fn check_quorum(&self, status: &StatusResponse) -> Option<String> {
        if status.is_learner {
            // A learner rejects linearizable reads, but it reports a leader only while it hears from one.
            return (status.leader == 0).then(|| crate::error::text::NO_LEADER.to_owned());
        }
        // This call needs a quorum too, and works where a rate limit or a lost cluster keeps clients from reading.
        let cluster = self.cluster();
        let list_members = async { cluster.member_list(MemberListRequest { linearizable: true }).await.map(drop) };
        let outcome = if status.errors.iter().any(|error| error.starts_with(REPLACES_LOST_CLUSTER)) {
            list_members.await
        } else {
            match self.kv().range(RangeRequest { key: "health".into(), ..RangeRequest::default() }).await {
                Err(Error::Rejected { code: Code::ResourceExhausted, .. }) => list_members.await,
                Err(error) if error.to_string().contains(REPLACES_LOST_CLUSTER) => list_members.await,
                outcome => outcome.map(drop),
            }
        };
        match outcome {
            // Permissions are checked after the quorum has confirmed the read.
            Err(error) if !error.is_permission_denied() => Some(error.to_string()),
            Ok(()) | Err(_) => None,
        }
    }

    fn is_same_endpoint(&self, a: &str, b: &str) -> bool {
        let parse = |url| crate::endpoints::parse(url, &self.transport.tls).ok();
        a == b || parse(a).is_some_and(|a| Some(a) == parse(b))
    }
}

fn is_refused(error: &(dyn StdError + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |&error| error.source());
    causes
        .any(|cause| cause.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == io::ErrorKind::ConnectionRefused))
}

/// Each list makes a member query all others, so only the endpoints that `best` cannot speak for are asked too.
async fn compare_keyspaces(best: &Probe, probes: &[Probe]) -> Result<Vec<KeyspaceStatus>, Error> {
    let mut lists = vec![best.keyspaces()];
    for probe in probes.iter().filter(|probe| !best.reaches(probe)) {
        lists.push(probe.keyspaces());
    }
    let mut lists = join_all(lists).await;
    let own = lists.remove(0)?;
    Ok(merge(own, &lists.into_iter().flatten().flatten().collect::<Vec<_>>()))
}

/// Keeps the probes of the cluster that most endpoints belong to, or of the first in a tie, and returns the other URLs.
/// Another cluster's quorum must not hide that this one has none.
fn remove_foreign(probes: &mut Vec<Probe>) -> Vec<String> {
    let ids = || probes.iter().map(Probe::cluster_id);
    let chosen = ids().rev().max_by_key(|id| ids().filter(|other| other == id).count());
    probes.extract_if(.., |probe| Some(probe.cluster_id()) != chosen).map(|probe| probe.url).collect()
}

/// One successful read proves a quorum. Learners count only if no voter responded.
fn quorum_error(probes: &[Probe]) -> Option<String> {
    let has_voter = probes.iter().any(|probe| !probe.status.is_learner);
    let errors = probes.iter().filter(|probe| probe.status.is_learner != has_voter).map(|probe| &probe.read_error);
    errors.min().cloned().flatten()
}

fn observe_member(member: &Member, best: &Probe, probes: &[Probe], failure: Option<&Error>) -> MemberObservation {
    let direct = probes.iter().find(|probe| probe.member_id() == member.id);
    let as_peer = best.peers.iter().find(|peer| peer.id == member.id);
    let mut observed = MemberObservation {
        id: member.id,
        name: member.name.clone(),
        client_urls: member.client_urls.clone(),
        is_learner: member.is_learner,
        is_leader: member.id == best.status.leader,
        report: direct.map(|probe| probe.report.clone()).unwrap_or_default(),
        ..MemberObservation::default()
    };
    // A gRPC proxy lists itself, without an ID.
    if member.id == 0 {
        return observed;
    }
    // Prefer the peer's view, whose indexes were all sampled at the same moment. `engine` is empty if the peer did not
    // respond.
    if let Some(peer) = as_peer.filter(|peer| !peer.engine.is_empty()) {
        observed.liveness = Liveness::Up;
        observed.committed_index = peer.committed_index;
        observed.applied_index = peer.applied_index;
        observed.errors = without_alarms(&peer.errors);
    } else if let Some(Probe { status, .. }) = direct {
        observed.liveness = Liveness::Up;
        observed.is_cut_off = as_peer.is_some() && best.is_leader() && best.read_error.is_none();
        observed.committed_index = status.raft_index;
        observed.applied_index = status.raft_applied_index;
        observed.errors = without_alarms(&status.errors);
        // Only its own entry says why its peers cannot reach it.
        let own = direct.and_then(|probe| probe.peers.iter().find(|peer| peer.id == member.id));
        observed.errors.extend(
            own.iter()
                .flat_map(|own| &own.errors)
                .filter(|error| error.starts_with(quorate_proto::state::UNFIT))
                .cloned(),
        );
        if let Some(peer) = as_peer.filter(|_| observed.errors.is_empty()) {
            observed.errors.push(format!("it answers clients but not its peers: {}", peer.errors.join(", ")));
        }
    } else if let Some(reason) = as_peer.map(|peer| peer.errors.join(", ")).or(failure.map(Error::to_string)) {
        observed.liveness = Liveness::Down(reason);
    }
    if observed.errors.is_empty() {
        observed.errors.extend(direct.and_then(|probe| probe.read_error.clone()));
    }
    observed
}

/// Unlike the Alarm call, Status lists alarms on a learner and without a quorum.
fn parse_alarm(error: &str) -> Option<(u64, String)> {
    let MemberError::Alarm { member_id, kind } = MemberError::parse(error) else { return None };
    Some((member_id, kind.to_owned()))
}
