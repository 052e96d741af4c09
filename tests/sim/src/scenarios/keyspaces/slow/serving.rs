//! Who serves the calls that reach a sick member. Each put goes to one key, whose version counts how often it was applied.

use crate::clock::MachineClock;
use crate::grpc::CLIENT_PORT;
use crate::network::{LinkFault, Network};
use crate::scenarios::fleet::Fleet;
use crate::scenarios::incompressible;
use crate::scenarios::keyspaces::renewals::{NAMED, OUTSIDER, heal, roles, start, start_with};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use hyper_util::rt::TokioIo;
use quorate_core::{AuthCommand, Rejection};
use quorate_node::env::ByteStream;
use quorate_node::{DEFAULT_KEYSPACE, Error};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::quorate_v1::SignOutRequest;
use quorate_proto::quorate_v1::session_client::SessionClient;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot::Receiver;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

const SENT_AWAY: &str = "there is no connection available";

const GO: (&str, &str) = ("client-api-version", "3.5");
const HAS_LEADER: (&str, &str) = ("hasleader", "true");

#[derive(Clone)]
struct Connector {
    network: Network,
    machine: usize,
    clock: Arc<MachineClock>,
}

impl tonic::codegen::Service<http::Uri> for Connector {
    type Response = TokioIo<Box<dyn ByteStream>>;
    type Error = std::io::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Uri) -> Self::Future {
        let Self { network, machine, clock } = self.clone();
        let address = format!("m{machine}:{CLIENT_PORT}");
        let connecting = network.connect(machine, clock.clone(), move |_| Some(clock.clone()), address);
        Box::pin(async move { connecting.await.map(TokioIo::new) })
    }
}

/// A gRPC client without retries. It runs beside its member, and so reaches it in any partition.
#[derive(Clone)]
struct Caller {
    machine: usize,
    channel: Channel,
    metadata: Vec<(&'static str, String)>,
}

/// How a call has ended, with the message of its error.
type Outcome<T> = Receiver<Result<T, String>>;

impl Caller {
    fn connect(fleet: &mut Fleet, machine: usize, keyspace: &str) -> Self {
        let clock = fleet.cluster.handles[machine].clock().unwrap();
        let connector = Connector { network: fleet.cluster.network.clone(), machine, clock };
        let channel = fleet.cluster.call(machine, |_| async move {
            Endpoint::from_static("http://member").connect_with_connector(connector).await.unwrap()
        });
        let caller = Self { machine, channel, metadata: Vec::new() };
        if keyspace == DEFAULT_KEYSPACE { caller } else { caller.with(("quorate-keyspace", keyspace)) }
    }

    fn with(&self, (name, value): (&'static str, &str)) -> Self {
        let mut caller = self.clone();
        caller.metadata.push((name, value.to_owned()));
        caller
    }

    fn spawn<Q: Send + 'static, T: Send + 'static, F: Future<Output = Result<T, Status>> + Send + 'static>(
        &self,
        fleet: &Fleet,
        message: Q,
        call: impl FnOnce(Channel, Request<Q>) -> F + Send + 'static,
    ) -> Outcome<T> {
        let mut request = Request::new(message);
        for (name, value) in &self.metadata {
            request.metadata_mut().insert(*name, value.parse().unwrap());
        }
        let channel = self.channel.clone();
        fleet.cluster.spawn(self.machine, |_| async move {
            call(channel, request).await.map_err(|status| status.message().to_owned())
        })
    }

    /// Gives the ID of the member that has executed it.
    fn put(&self, fleet: &Fleet) -> Outcome<u64> {
        self.put_bytes(fleet, 0)
    }

    fn put_bytes(&self, fleet: &Fleet, bytes: usize) -> Outcome<u64> {
        let put = pb::PutRequest { key: "k".into(), value: incompressible(bytes).into(), ..Default::default() };
        self.spawn(fleet, put, |channel, request| async move {
            Ok(KvClient::new(channel).put(request).await?.into_inner().header.unwrap().member_id)
        })
    }

    /// Gives the key's version.
    fn get(&self, fleet: &Fleet, serializable: bool) -> Outcome<i64> {
        let range = pb::RangeRequest { key: "k".into(), serializable, ..Default::default() };
        self.spawn(fleet, range, |channel, request| async move {
            Ok(KvClient::new(channel).range(request).await?.into_inner().kvs.first().map_or(0, |kv| kv.version))
        })
    }

    fn log_in(&self, fleet: &Fleet) -> Outcome<String> {
        let login = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
        self.spawn(fleet, login, |channel, request| async move {
            Ok(AuthClient::new(channel).authenticate(request).await?.into_inner().token)
        })
    }

    /// Watches a key that nobody writes. Gives the revisions of the progress notifications, and the stream's error.
    fn watch(&self, fleet: &Fleet) -> Outcome<(Vec<i64>, String)> {
        let create = pb::WatchCreateRequest { key: "quiet".into(), progress_notify: true, ..Default::default() };
        let create = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        self.spawn(fleet, stream::iter([create]).chain(stream::pending()), |channel, request| async move {
            let mut responses = WatchClient::new(channel).watch(request).await?.into_inner();
            let mut progress = Vec::new();
            loop {
                match responses.message().await {
                    Ok(Some(response)) if response.created => {}
                    Ok(response) => progress.push(response.unwrap().header.unwrap().revision),
                    Err(status) => return Ok((progress, status.message().to_owned())),
                }
            }
        })
    }
}

#[track_caller]
fn finish<T>(outcome: impl FnOnce(&Fleet) -> Outcome<T>, fleet: &mut Fleet) -> Result<T, String> {
    let mut outcome = outcome(fleet);
    fleet.cluster.run_until("a response", |_| !outcome.is_empty());
    outcome.try_recv().unwrap()
}

#[track_caller]
fn ended<T>(mut outcome: Outcome<T>) -> Result<T, String> {
    outcome.try_recv().expect("the call is still waiting")
}

fn cut_link(fleet: &Fleet, one: usize, other: usize) {
    for (from, to) in [(one, other), (other, one)] {
        fleet.cluster.network.set_link(from, to, |link| link.blocked = true);
    }
}

fn run_for_ms(fleet: &mut Fleet, millis: u64) {
    fleet.run_for(Duration::from_millis(millis));
}

fn member_id(fleet: &Fleet, machine: usize) -> u64 {
    fleet.cluster.handles[machine].node().unwrap().member_id().get()
}

#[test]
fn calls_and_watches_take_a_detour_around_a_cut_link() {
    let mut fleet = start();
    for keyspace in [DEFAULT_KEYSPACE, NAMED] {
        let (leader, follower) = roles(&mut fleet, keyspace);
        let caller = Caller::connect(&mut fleet, follower, keyspace);
        let watch = caller.watch(&fleet);
        let handle = fleet.cluster.call(follower, move |node| async move { node.open_keyspace(keyspace).await });
        let handle = handle.unwrap();
        let watched = handle.clone();
        let mut embedded_watch =
            fleet.cluster.call(follower, |_| async move { watched.watch("embedded", None).await.unwrap() });
        let event =
            fleet.cluster.spawn(follower, |_| async move { embedded_watch.next().await.is_some_and(|it| it.is_ok()) });
        run_for_ms(&mut fleet, 100);
        finish(|fleet| caller.put(fleet), &mut fleet).unwrap();
        let revision = handle.header().revision.get();

        cut_link(&fleet, leader, follower);
        let read = caller.get(&fleet, false);
        run_for_ms(&mut fleet, 1300);
        let waiting_put = caller.put(&fleet);
        let mut embedded_put = fleet.cluster.spawn(follower, |_| async move { handle.put("embedded", "v").await });
        run_for_ms(&mut fleet, 1700);
        assert!(ended(read).is_ok() && ended(waiting_put).is_ok(), "{keyspace}");
        embedded_put.try_recv().unwrap().unwrap();
        assert_eq!(ended(watch), Ok((vec![revision], Error::Stopped.to_string())));
        finish(|fleet| caller.with(HAS_LEADER).put(fleet), &mut fleet).unwrap();
        fleet.cluster.run_until("the embedded watch", |_| !event.is_empty());
        assert_eq!(event.blocking_recv(), Ok(true));

        heal(&mut fleet);
        assert_eq!(finish(|fleet| caller.put(fleet), &mut fleet), Ok(member_id(&fleet, follower)));
        assert_eq!(finish(|fleet| caller.get(fleet, false), &mut fleet), Ok(4), "{keyspace}");
    }
}

#[test]
fn a_member_that_is_cut_off_sends_only_the_go_client_away() {
    let mut fleet = start();
    for keyspace in [DEFAULT_KEYSPACE, NAMED] {
        let (_, follower) = roles(&mut fleet, keyspace);
        let other = Caller::connect(&mut fleet, follower, keyspace);
        let go = other.with(GO);
        let insistent = go.with(HAS_LEADER);
        let [open_watch, other_watch] = [&insistent, &other].map(|caller| caller.watch(&fleet));
        run_for_ms(&mut fleet, 100);

        fleet.cluster.partition(&[follower]);
        run_for_ms(&mut fleet, 1250);
        let [waiting_put, other_put, insistent_put] = [&go, &other, &insistent].map(|caller| caller.put(&fleet));
        let new_watch = insistent.watch(&fleet);
        run_for_ms(&mut fleet, 1450);
        assert_eq!(ended(waiting_put), Err(SENT_AWAY.into()), "{keyspace}");
        assert_eq!(ended(insistent_put), Err(Error::NoLeader.to_string()));
        assert_eq!(ended(open_watch).unwrap().1, SENT_AWAY);
        assert_eq!(ended(new_watch), Err(SENT_AWAY.into()));

        run_for_ms(&mut fleet, 600);
        assert_eq!(finish(|fleet| insistent.watch(fleet), &mut fleet), Err(Error::NoLeader.to_string()));
        assert_eq!(finish(|fleet| insistent.log_in(fleet), &mut fleet), Err(SENT_AWAY.into()));
        assert_eq!(finish(|fleet| go.get(fleet, false), &mut fleet), Err(SENT_AWAY.into()));
        assert_eq!(finish(|fleet| go.get(fleet, true), &mut fleet), Ok(0));
        assert!(other_put.is_empty() && other_watch.is_empty(), "other clients wait, as on etcd");

        heal(&mut fleet);
        ended(other_put).unwrap();
        assert_eq!(finish(|fleet| go.get(fleet, false), &mut fleet), Ok(1), "a put that was sent away is not applied");
    }
}

#[test]
fn the_go_clients_watches_stay_if_the_other_voters_have_ended() {
    for keyspace in [DEFAULT_KEYSPACE, NAMED] {
        let mut fleet = start();
        let (_, follower) = roles(&mut fleet, keyspace);
        let go = Caller::connect(&mut fleet, follower, keyspace).with(GO);
        let [open_watch, insistent_watch] = [&go, &go.with(HAS_LEADER)].map(|caller| caller.watch(&fleet));
        run_for_ms(&mut fleet, 100);

        for other in [1, 2] {
            fleet.cluster.machines[(follower + other) % 3].kill();
        }
        run_for_ms(&mut fleet, 2500);
        assert!(insistent_watch.is_empty(), "{keyspace}");
        let new_watch = go.watch(&fleet);
        run_for_ms(&mut fleet, 2500);
        assert_eq!(ended(insistent_watch).unwrap().1, Error::NoLeader.to_string(), "{keyspace}");
        assert!(open_watch.is_empty() && new_watch.is_empty(), "{keyspace}");
        assert_eq!(finish(|fleet| go.put(fleet), &mut fleet), Err(SENT_AWAY.into()));
    }
}

#[test]
fn a_member_without_a_replica_avoids_one_that_has_lost_its_leader() {
    let mut fleet = start();
    let caller = Caller::connect(&mut fleet, OUTSIDER, NAMED).with(GO);
    let preferred = finish(|fleet| caller.put(fleet), &mut fleet).unwrap();
    let preferred = (0..3).find(|machine| member_id(&fleet, *machine) == preferred).unwrap();
    (0..3).filter(|other| *other != preferred).for_each(|other| cut_link(&fleet, preferred, other));
    let read = caller.get(&fleet, false);
    run_for_ms(&mut fleet, 3000);
    assert_eq!(ended(read), Ok(1));
    finish(|fleet| caller.put(fleet), &mut fleet).unwrap();

    // Without a quorum, a replica still serves what needs none.
    cut_link(&fleet, (preferred + 1) % 3, (preferred + 2) % 3);
    run_for_ms(&mut fleet, 3500);
    assert_eq!(finish(|fleet| caller.put(fleet), &mut fleet), Err(SENT_AWAY.into()));
    assert_eq!(finish(|fleet| caller.with(HAS_LEADER).put(fleet), &mut fleet), Err(Error::NoLeader.to_string()));
    finish(|fleet| caller.get(fleet, true), &mut fleet).unwrap();
}

#[test]
fn a_member_whose_path_drops_large_packets_leaves_only_its_first_puts_in_doubt() {
    for leads in [false, true] {
        let mut fleet = start();
        let (leader, follower) = roles(&mut fleet, DEFAULT_KEYSPACE);
        let (sick, healthy) = if leads { (leader, follower) } else { (follower, leader) };
        let [at_sick, at_healthy] =
            [sick, healthy].map(|it| Caller::connect(&mut fleet, it, DEFAULT_KEYSPACE).with(GO));
        for other in (0..=OUTSIDER).filter(|other| *other != sick) {
            fleet.cluster.network.impair(sick, other, LinkFault::DropsLargePackets);
        }
        let mut puts = Vec::new();
        for _ in 0..20 {
            puts.push([&at_sick, &at_healthy].map(|caller| caller.put_bytes(&fleet, 2000)));
            run_for_ms(&mut fleet, 250);
        }
        run_for_ms(&mut fleet, 2000);
        for (number, [mut sick_put, healthy_put]) in puts.into_iter().enumerate() {
            ended(healthy_put).unwrap();
            if number >= 10 {
                assert_eq!(sick_put.try_recv(), Ok(Err(SENT_AWAY.into())), "put {number}, leads: {leads}");
            }
        }
    }
}

#[test]
fn a_short_outage_of_a_follower_fails_no_put() {
    let mut fleet = start();
    let (_, follower) = roles(&mut fleet, DEFAULT_KEYSPACE);
    let caller = Caller::connect(&mut fleet, follower, DEFAULT_KEYSPACE);
    fleet.cluster.partition(&[follower]);
    let mut puts = Vec::new();
    for _ in 0..25 {
        puts.push(caller.put(&fleet));
        run_for_ms(&mut fleet, 100);
    }
    fleet.cluster.partition(&[]);
    run_for_ms(&mut fleet, 2500);
    assert_eq!(puts.into_iter().map(ended).find(Result::is_err), None);
    assert_eq!(finish(|fleet| caller.get(fleet, false), &mut fleet), Ok(25));
}

#[test]
fn a_follower_forwards_only_if_its_disk_is_slower_than_the_others() {
    let mut fleet = start();
    let (leader, follower) = roles(&mut fleet, DEFAULT_KEYSPACE);
    let caller = Caller::connect(&mut fleet, follower, DEFAULT_KEYSPACE).with(GO);
    let write_for_five_seconds = |fleet: &mut Fleet| {
        let mut puts = Vec::new();
        for _ in 0..10 {
            puts.push(caller.put(fleet));
            run_for_ms(fleet, 500);
        }
        puts
    };
    fleet.cluster.machines.iter().for_each(|machine| machine.set_sync_ms((700, 700)));
    let puts = write_for_five_seconds(&mut fleet);
    run_for_ms(&mut fleet, 3000);
    let here = member_id(&fleet, follower);
    assert_eq!(puts.into_iter().map(ended).find(|put| *put != Ok(here)), None, "all disks are slow");

    fleet.cluster.machines.iter().for_each(|machine| machine.set_sync_ms((1, 1)));
    fleet.cluster.machines[follower].set_sync_ms((3000, 3000));
    let _puts = write_for_five_seconds(&mut fleet);
    let put = caller.put(&fleet);
    run_for_ms(&mut fleet, 100);
    assert_ne!(ended(put).unwrap(), here);
    assert_eq!(roles(&mut fleet, DEFAULT_KEYSPACE).0, leader);
}

#[test]
fn a_slow_member_ends_only_the_watches_that_are_sure_to_be_resumed() {
    let mut fleet = start();
    let (_, follower) = roles(&mut fleet, DEFAULT_KEYSPACE);
    let other = Caller::connect(&mut fleet, follower, DEFAULT_KEYSPACE);
    let [go_watch, other_watch] = [&other.with(GO), &other].map(|caller| caller.watch(&fleet));
    fleet.cluster.machines[follower].set_sync_ms((400, 400));
    let mut outcomes = Vec::new();
    for _ in 0..20 {
        outcomes.push(other.put(&fleet));
        run_for_ms(&mut fleet, 250);
    }
    assert_eq!(ended(go_watch).unwrap().1, Error::Stopped.to_string());
    assert!(other_watch.is_empty());
    run_for_ms(&mut fleet, 1000);
    assert_eq!(outcomes.into_iter().map(ended).find(Result::is_err), None);
}

#[test]
fn a_forwarded_token_works_although_it_has_expired_at_the_target_but_not_after_a_sign_out() {
    let mut fleet = start_with(|config| config.auth_token_ttl = Duration::from_secs(4));
    let (leader, follower) = roles(&mut fleet, DEFAULT_KEYSPACE);
    let anonymous = Caller::connect(&mut fleet, follower, DEFAULT_KEYSPACE);
    let root = pb::AuthUserAddRequest { name: "root".into(), password: "secret".into(), ..Default::default() };
    let add_root = |channel, request| async move { AuthClient::new(channel).user_add(request).await.map(drop) };
    finish(|fleet| anonymous.spawn(fleet, root, add_root), &mut fleet).unwrap();
    fleet.cluster.call(leader, |node| async move {
        node.auth_change(AuthCommand::UserGrantRole { user: "root".into(), role: "root".into() }).await.unwrap();
        node.auth_change(AuthCommand::Enable).await.unwrap();
    });
    let token = finish(|fleet| anonymous.log_in(fleet), &mut fleet).unwrap();
    let caller = anonymous.with(("token", &token));
    for _ in 0..3 {
        run_for_ms(&mut fleet, 2000);
        finish(|fleet| caller.put(fleet), &mut fleet).unwrap();
    }
    let at_target = Caller::connect(&mut fleet, 3 - leader - follower, DEFAULT_KEYSPACE).with(("token", &token));
    assert_eq!(finish(|fleet| at_target.put(fleet), &mut fleet), Err(Rejection::InvalidAuthToken.to_string()));

    cut_link(&fleet, leader, follower);
    run_for_ms(&mut fleet, 2000);
    let target = finish(|fleet| caller.put(fleet), &mut fleet).unwrap();
    assert_ne!(target, member_id(&fleet, follower));

    let sign_out = |channel, request| async move { SessionClient::new(channel).sign_out(request).await.map(drop) };
    finish(|fleet| caller.spawn(fleet, SignOutRequest::default(), sign_out), &mut fleet).unwrap();
    assert_eq!(finish(|fleet| caller.put(fleet), &mut fleet), Err(Rejection::InvalidAuthToken.to_string()));
}
