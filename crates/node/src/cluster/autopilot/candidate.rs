//! The first start with autopilot: surveys the join addresses until this process can join a cluster or form one.

use super::ADDRESSES_MAX;
use super::candidate_file::CandidateState;
use super::formation::{self, Decision, FormStep, Survey, Voters};
use super::rpc::{Address, Rpc, RpcError, rejected};
use crate::cluster::old_members;
use crate::common::config::InitialClusterState;
use crate::common::config_error::ConfigError;
use crate::common::error::Error;
use crate::common::settings::Settings;
use crate::data_dir::identity::{self, DataIdentity};
use crate::peer;
use futures::future::{join_all, select_all};
use parking_lot::Mutex;
use pb::response::State;
use quorate_core::{ClusterId, MemberId};
use quorate_proto::autopilot_v1 as pb;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::SetOnce;
use tokio::time::Instant;

const ROUND_INTERVAL: Duration = Duration::from_millis(300);

/// How long the set of candidates must stay the same before a cluster forms. It exceeds the interval at which members
/// announce themselves, so that an existing cluster is noticed even if DNS omits it.
const SETTLE_TIME: Duration = Duration::from_secs(3);

/// How long the URL of a process that contacted this one stays among the known addresses.
const CALLER_TTL: Duration = Duration::from_secs(10);

/// How often an unchanged reason for waiting is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Returns this member's identity once it has a cluster. Waits for as long as it takes.
pub(crate) async fn find_cluster(config: &Settings, rpc: &Rpc) -> Result<DataIdentity, Error> {
    let env = rpc.env.as_ref();
    let listeners = peer::open_listeners(config, env).await?;
    let state = CandidateState::load(&config.data_dir, env)?.unwrap_or_else(|| CandidateState::new(env));
    state.save(&config.data_dir, env)?;
    let candidate =
        Candidate { config, rpc, state: Mutex::new(state), known: Mutex::default(), failure: SetOnce::new() };
    let candidate = &candidate;
    let handle = move |envelope| rpc.serve(envelope, move |request| async move { candidate.handle(request) });
    let serving = select_all(listeners.into_iter().map(|listener| Box::pin(peer::serve_autopilot(listener, handle))));
    tokio::select! {
        identity = candidate.run() => identity,
        error = candidate.failure.wait() => Err(error.clone()),
        (never, ..) = serving => match never {},
    }
}

struct Candidate<'a> {
    config: &'a Settings,
    rpc: &'a Rpc,
    /// Always equal to the file.
    state: Mutex<CandidateState>,
    known: Mutex<KnownAddresses>,
    /// A failed write of the file. It ends the start, even if it was made for another process's request.
    failure: SetOnce<Error>,
}

#[derive(Default)]
struct KnownAddresses {
    /// What the join URLs resolved to in the last round; `None` before the first.
    seeds: Option<BTreeSet<Address>>,
    /// When each caller was last heard from.
    callers: BTreeMap<String, Instant>,
}

impl Candidate<'_> {
    async fn run(&self) -> Result<DataIdentity, Error> {
        let mut unchanged_since: Option<(Voters, Instant)> = None;
        let mut logged: Option<(String, Instant)> = None;
        loop {
            let survey = self.survey().await;
            if let Some((_, member)) = formation::members(&survey).next() {
                self.update(|state| state.seen_cluster = member.cluster_id)?;
            }
            if self.config.shuns_encrypted_clusters() && survey.values().flatten().any(|other| other.is_encrypted) {
                return Err(ConfigError::KeyMissing.into());
            }
            let me = self.state.lock().id;
            let previous = unchanged_since.take();
            let reason = match formation::decide(me, &survey) {
                Decision::Wait(reason) => reason,
                Decision::Adopt(voters) => return Ok(self.first_voter(me, voters)),
                Decision::Join { cluster_id, leader_urls } => {
                    old_members::check_at(self.config, self.rpc.env.as_ref(), &leader_urls).await?;
                    match self.rpc.call_any(&leader_urls, &self.rpc.request(pb::Action::Join, None, me)).await {
                        Ok(response) if response.sender_removed => {
                            self.restart()?;
                            "this ID was removed before it started; retrying with a new one".to_owned()
                        }
                        Ok(response) => {
                            // Use the cluster ID from the leader's own response, in case another cluster has taken over
                            // its address.
                            let cluster_id = match response.state {
                                Some(State::Member(leader)) => leader.cluster_id,
                                Some(State::Candidate(_)) | None => cluster_id,
                            };
                            tracing::info!(cluster = format!("{cluster_id:x}"), "autopilot: joined as a learner");
                            return Ok(self.identity(ClusterId::new(cluster_id), me, Voters::new()));
                        }
                        Err(error) => format!("the leader has not admitted this member: {error}"),
                    }
                }
                Decision::Form { candidates, step } => {
                    let since =
                        previous.filter(|(before, _)| *before == candidates).map_or(Instant::now(), |(_, at)| at);
                    if since.elapsed() >= SETTLE_TIME
                        && let Some(voters) = self.take_step(step, &candidates)?
                    {
                        return Ok(self.first_voter(me, voters));
                    }
                    let reason = format!("found {} members without data; agreeing on a new cluster", candidates.len());
                    unchanged_since = Some((candidates, since));
                    reason
                }
            };
            if logged.as_ref().is_none_or(|(before, at)| *before != reason || at.elapsed() >= LOG_INTERVAL) {
                tracing::warn!(reason, "autopilot: waiting for a cluster");
                logged = Some((reason, Instant::now()));
            }
            tokio::time::sleep(ROUND_INTERVAL).await;
        }
    }

    /// Returns the first voters if this candidate founds the cluster.
    fn take_step(&self, step: FormStep, candidates: &Voters) -> Result<Option<Voters>, Error> {
        match step {
            FormStep::Vote(founder) => self.update(|state| {
                state.voted_for = founder;
                state.voted_among = candidates.values().flatten().cloned().collect();
            })?,
            FormStep::Restart => self.restart()?,
            // A member may have announced itself since the survey.
            FormStep::Found(voters) if self.state.lock().seen_cluster == 0 => return Ok(Some(voters)),
            FormStep::Found(_) | FormStep::AwaitVotes => {}
        }
        Ok(None)
    }

    fn first_voter(&self, me: u64, voters: Voters) -> DataIdentity {
        let cluster_id = identity::cluster_id(voters.keys().copied().map(MemberId::new));
        let cluster = format!("{:x}", cluster_id.get());
        tracing::info!(cluster, voters = voters.len(), "autopilot: forming a new cluster");
        self.identity(cluster_id, me, voters)
    }

    fn identity(&self, cluster_id: ClusterId, me: u64, voters: Voters) -> DataIdentity {
        let voters = voters.into_iter().map(|(id, urls)| (MemberId::new(id), urls)).collect();
        identity::new_identity(self.config, self.rpc.env.as_ref(), cluster_id, MemberId::new(me), voters)
    }

    /// Takes a new ID, which has cast no vote.
    fn restart(&self) -> Result<(), Error> {
        let fresh = CandidateState::new(self.rpc.env.as_ref());
        self.update(|state| *state = CandidateState { seen_cluster: state.seen_cluster, ..fresh })
    }

    /// Makes a change durable before any response can show it.
    fn update(&self, change: impl FnOnce(&mut CandidateState)) -> Result<(), Error> {
        let mut state = self.state.lock();
        let mut changed = state.clone();
        change(&mut changed);
        if changed != *state {
            let saved = changed.save(&self.config.data_dir, self.rpc.env.as_ref());
            saved.inspect_err(|error| drop(self.failure.set(error.clone())))?;
            *state = changed;
        }
        Ok(())
    }

    /// Contacts every address that this candidate knows, then those that the responses name, and so on.
    async fn survey(&self) -> Survey {
        let mut survey = Survey::new();
        let mut seeds = BTreeSet::new();
        let join = &self.rpc.settings.join;
        for (url, resolved) in join.iter().zip(join_all(join.iter().map(|url| self.rpc.resolve(url))).await) {
            match resolved {
                Ok(addresses) => seeds.extend(addresses),
                Err(error) => {
                    // Stays a known address, so that it holds back the other candidates too.
                    seeds.insert(Address::of(url));
                    survey.insert(Address::of(url), Err(error));
                }
            }
        }
        self.known.lock().seeds = Some(seeds);
        let own = self.describe();
        let request = self.rpc.request(pb::Action::Describe, None, own.member_id);
        survey.extend(own.peer_urls.iter().map(|url| (Address::of(url), Ok(own.clone()))));
        loop {
            let named = survey.values().flatten().flat_map(addresses_in);
            let pending: BTreeSet<Address> = named.filter(|address| !survey.contains_key(address)).collect();
            let Some(first) = pending.first() else { return survey };
            if survey.len() + pending.len() > ADDRESSES_MAX * 2 {
                let error = rejected(format!("more than {} addresses are known", ADDRESSES_MAX * 2));
                survey.insert(first.clone(), Err(error));
                return survey;
            }
            let responses = join_all(pending.iter().map(|address| self.rpc.call(address, &request))).await;
            survey.extend(pending.into_iter().zip(responses));
        }
    }

    fn describe(&self) -> pb::Response {
        let (state, mut known) = (self.state.lock(), self.known.lock());
        known.callers.retain(|_, heard| heard.elapsed() < CALLER_TTL);
        let urls = known.callers.keys().chain(&state.voted_among).map(|url| Address::of(url));
        let addresses: BTreeSet<Address> = known.seeds.iter().flatten().cloned().chain(urls).collect();
        let candidate = pb::Candidate {
            voted_for: state.voted_for,
            expects_cluster: state.seen_cluster != 0
                || self.config.initial_cluster_state == InitialClusterState::Existing,
            addresses: addresses.iter().map(Address::to_pb).collect(),
        };
        self.rpc.response(state.id, State::Candidate(candidate))
    }

    fn handle(&self, request: pb::Request) -> Result<pb::Response, RpcError> {
        if request.action() != pb::Action::Describe {
            return Err(rejected("not a member of a cluster yet"));
        }
        if request.cluster_id != 0 && self.state.lock().seen_cluster == 0 {
            self.update(|state| state.seen_cluster = request.cluster_id)?;
        }
        let mut known = self.known.lock();
        for url in request.peer_urls {
            if known.callers.len() < ADDRESSES_MAX || known.callers.contains_key(&url) {
                known.callers.insert(url, Instant::now());
            }
        }
        if known.seeds.is_none() {
            return Err(rejected("still resolving its join URLs"));
        }
        drop(known);
        Ok(self.describe())
    }
}

/// The further addresses to contact because of a response.
fn addresses_in(response: &pb::Response) -> Vec<Address> {
    let Some(State::Candidate(candidate)) = &response.state else { return Vec::new() };
    let own = response.peer_urls.iter().map(|url| Address::of(url));
    own.chain(candidate.addresses.iter().map(Address::from_pb)).collect()
}
