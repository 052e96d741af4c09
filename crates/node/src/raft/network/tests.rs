use super::*;
use crate::common::ids::Recipient;
use crate::env::{Env, OsEnv};
use crate::peer::error::AppendFailure;
use crate::peer::{Identity, PeerService, serve};
use futures::StreamExt;
use openraft::raft::AppendError;
use quorate_core::GroupId;
use quorate_proto::autopilot_v1::Envelope;
use quorate_storage::StoreConfig;
use quorate_storage::engine::MemoryEngine;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use std::io;
use tokio::sync::mpsc;

fn options(election: Duration) -> RaftOptions {
    RaftOptions { heartbeat: election / 10, election, pre_vote: true, uses_pulses: false }
}

fn empty_source() -> SnapshotSource {
    let store = Store::open(Arc::new(MemoryEngine::default()), GroupId::DEFAULT, StoreConfig::default()).unwrap();
    SnapshotSource { store: Arc::new(store), hold_log: Arc::new(|_| Box::new(())) }
}

/// A peer that stalls on the first append for longer than the append timeout.
struct SlowPeer;

impl PeerService for SlowPeer {
    type Incoming = ();
    type Outgoing = ();

    async fn autopilot(&self, _: Envelope) -> Envelope {
        Envelope::default()
    }

    fn hello(&self, _: &pb::Hello) -> pb::HelloReply {
        pb::HelloReply::default()
    }

    fn members(&self) -> io::Result<String> {
        Ok(String::new())
    }

    fn version(&self) -> String {
        String::new()
    }

    fn traffic(&self, _: MemberId) -> Arc<Traffic> {
        Arc::default()
    }

    fn appends(
        &self,
        _: Recipient,
        reply: Box<dyn Fn(u64, Result<pb::AppendReply, AppendFailure>) + Send>,
    ) -> Option<mpsc::Sender<(u64, pb::Append)>> {
        let (sender, mut appends) = mpsc::channel(16);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(1200)).await;
            while let Some((id, _)) = appends.recv().await {
                let matching = pb::append_reply::Result::Matching(pb::Matching::default());
                reply(id, Ok(pb::AppendReply { result: Some(matching) }));
            }
        });
        Some(sender)
    }

    async fn handle(&self, _: Recipient, request: PeerRequest) -> PeerResponse {
        if let PeerRequest::Hash(_) = request {
            std::future::pending::<()>().await;
        }
        PeerResponse::Failure(pb::Failure::default())
    }

    async fn snapshot(
        &self,
        _: Recipient,
        _: Option<()>,
        _: PeerRequest,
    ) -> Result<(Option<()>, pb::SnapshotReply), pb::Failure> {
        Err(pb::Failure::default())
    }

    fn pull(&self, _: Recipient, _: Option<()>, _: PeerRequest) -> Result<(Option<()>, PeerResponse), pb::Failure> {
        Err(pb::Failure::default())
    }
}

#[tokio::test]
async fn retry_timeout_allows_for_timed_out_appends() {
    let dir = tempfile::tempdir().unwrap();
    let env = OsEnv::new();
    let url = format!("unix://{}", dir.path().join("peer").display());
    tokio::spawn(serve(env.listen(url.clone()).await.unwrap(), Arc::new(SlowPeer)));
    let peers = Peers::for_test(Duration::from_secs(60));
    let timeout = Duration::from_millis(100);
    let mut factory = NetworkFactory::new(peers, empty_source(), &options(timeout), Arc::default(), Arc::default());
    let mut network =
        factory.new_client(MemberId::new(2), &MemberNode { peer_urls: vec![url], ..MemberNode::default() }).await;
    // Takes 400 ms on the slowest supported link.
    let body = Bytes::from(vec![codec::NORMAL; 50_000]);
    let request = AppendEntriesRequest::<Types> {
        vote: Vote::new_committed(1, MemberId::new(1)),
        prev_log_id: None,
        entries: vec![codec::entry_from_body(1, 0, body).unwrap()],
        leader_commit: None,
    };
    for (appends, is_acknowledged) in [(3, false), (1, true)] {
        let requests = futures::stream::iter(vec![request.clone(); appends]);
        let mut responses = network.stream_append(requests, RPCOption::new(timeout)).await.unwrap();
        let response = responses.next().await.unwrap();
        assert_eq!(response.is_ok(), is_acknowledged, "{response:?}");
    }
}

#[tokio::test]
async fn only_the_commit_of_all_sent_entries_goes_without_a_response() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("unix://{}", dir.path().join("peer").display());
    let env = OsEnv::new();
    tokio::spawn(serve(env.listen(url.clone()).await.unwrap(), Arc::new(SlowPeer)));
    let peers = Peers::for_test(WAIT_TIMEOUT);
    let mut factory =
        NetworkFactory::new(peers, empty_source(), &options(WAIT_TIMEOUT), Arc::default(), Arc::default());
    let mut network =
        factory.new_client(MemberId::new(2), &MemberNode { peer_urls: vec![url], ..MemberNode::default() }).await;
    let commit = |index| {
        let id = Some(codec::log_id(1, index));
        AppendEntriesRequest { prev_log_id: id, leader_commit: id, ..heartbeat(1) }
    };
    let entry = |index| {
        let entries = vec![codec::entry_from_body(1, index, Bytes::from_static(&[0])).unwrap()];
        AppendEntriesRequest { entries, ..commit(index - 1) }
    };
    for (requests, responses) in [
        (vec![entry(5), commit(5), commit(5), entry(6), commit(6)], 2),
        // openraft probes with these, and waits for the answer.
        (vec![commit(6), commit(6)], 2),
        (vec![entry(7), AppendEntriesRequest { leader_commit: Some(codec::log_id(1, 6)), ..commit(7) }], 2),
    ] {
        let results = network.stream_append(futures::stream::iter(requests), RPCOption::new(WAIT_TIMEOUT)).await;
        assert_eq!(results.unwrap().map(|result| result.unwrap().unwrap()).count().await, responses);
    }
}

#[tokio::test]
async fn hash_request_is_canceled_when_its_connection_closes() {
    let dir = tempfile::tempdir().unwrap();
    let env = OsEnv::new();
    let url = format!("unix://{}", dir.path().join("peer").display());
    let peer = Arc::new(SlowPeer);
    tokio::spawn(serve(env.listen(url.clone()).await.unwrap(), peer.clone()));
    let identity = Identity { cluster_id: 1, member_id: MemberId::new(1), data_dir_id: 1, ..Identity::default() };
    let connection = Peers::connect_once(&env, &identity, &[url], WAIT_TIMEOUT, WAIT_TIMEOUT).await.unwrap();
    let _answer = connection.send(Recipient::DEFAULT, PeerRequest::Hash(pb::HashRequest::default()));
    eventually("the test, listener, connection and hash request to hold it", async || Arc::strong_count(&peer) == 4)
        .await;
    drop(connection);
    eventually("only the test and the listener to hold it", async || Arc::strong_count(&peer) == 2).await;
}

async fn unconnected_network() -> Network {
    let timeout = Duration::from_secs(1);
    let peers = Peers::for_test(timeout);
    let mut factory = NetworkFactory::new(peers, empty_source(), &options(timeout), Arc::default(), Arc::default());
    factory.new_client(MemberId::new(2), &MemberNode::default()).await
}

fn heartbeat(term: u64) -> AppendEntriesRequest<Types> {
    let vote = Vote::new_committed(term, MemberId::new(1));
    AppendEntriesRequest::<Types> { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None }
}

#[tokio::test]
async fn a_commit_of_a_later_term_is_never_sent() {
    let network = unconnected_network().await;
    for (commit_term, is_sent) in [(1, true), (2, true), (3, false)] {
        let request = AppendEntriesRequest { leader_commit: Some(codec::log_id(commit_term, 9)), ..heartbeat(2) };
        assert_eq!(network.send_append(&request).is_ok(), is_sent, "term {commit_term}");
    }
}

#[tokio::test]
async fn a_conflict_at_an_acknowledged_entry_is_an_error() {
    let network = unconnected_network().await;
    let send = |term| network.send_append(&heartbeat(term)).unwrap();
    let earlier = send(1);
    network.check_match(&send(1), Ok(Some(codec::log_id(1, 5)))).unwrap().unwrap();
    for (sent, index, is_loss) in [(send(1), 5, true), (send(1), 6, false), (send(2), 5, false), (earlier, 5, false)] {
        let result =
            network.check_match(&sent, Err(AppendError::Conflict { log_id: codec::log_id(1, index), hint: None }));
        assert_eq!(result.is_err(), is_loss, "{index} with {}", sent.vote);
    }
}

#[tokio::test]
async fn forced_purge_stops_appends_to_a_lagging_follower() {
    let timeout = Duration::from_secs(1);
    let purge_target = Arc::<PurgeTarget>::default();
    let peers = Peers::for_test(timeout);
    let mut factory =
        NetworkFactory::new(peers, empty_source(), &options(timeout), purge_target.clone(), Arc::default());
    // The peer has no URL, so any request that is sent fails immediately with a different error.
    let mut network = factory.new_client(MemberId::new(2), &MemberNode::default()).await;
    purge_target.next(10, 0);
    purge_target.force();
    for (prev, entries, expected) in [(9, 1, true), (10, 1, false), (9, 0, false)] {
        let entry = |index| codec::entry_from_body(1, index, Bytes::from_static(&[0])).unwrap();
        let request = AppendEntriesRequest::<Types> {
            vote: Vote::new_committed(1, MemberId::new(1)),
            prev_log_id: Some(codec::log_id(1, prev)),
            entries: (0..entries).map(|i| entry(prev + 1 + i)).collect(),
            leader_commit: None,
        };
        let requests = futures::stream::iter([request]);
        let mut responses = network.stream_append(requests, RPCOption::new(timeout)).await.unwrap();
        let error = responses.next().await.unwrap().unwrap_err().to_string();
        assert_eq!(error.contains("follower needs a snapshot"), expected, "{entries} after {prev}: {error}");
    }
}
