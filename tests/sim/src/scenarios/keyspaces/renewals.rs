//! A renewal that cannot reach the leader must fail while its client still has time to try another member.

use super::{new_fleet, settings};
use crate::grpc::client_url;
use crate::machine::ProcessKind;
use crate::scenarios::fleet::Fleet;
use quorate_client::{Client, ConnectOptions};
use quorate_core::LeaseId;
use quorate_node::{Config, DEFAULT_KEYSPACE, Error};
use quorate_proto::etcdserverpb::LeaseKeepAliveRequest;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

pub(super) const NAMED: &str = "app";

/// The machine without a replica of the named keyspace.
pub(super) const OUTSIDER: usize = 3;

const LEASE: LeaseId = LeaseId::new(7);

/// etcd's Go client renews a lease of 5 s after at most 2.2 s, and takes 0.5 s to open another stream.
const FAILURE_MAX: Duration = Duration::from_secs(2);

/// Four servers, with a lease in each keyspace.
pub(super) fn start() -> Fleet {
    start_with(|_| {})
}

pub(super) fn start_with(configure: fn(&mut Config)) -> Fleet {
    let mut fleet = new_fleet("abcd", 3, 1);
    for machine in &mut fleet.cluster.machines {
        configure(machine.config_mut());
        machine.process_kind = ProcessKind::Server { request_bytes_max: 1 << 20 };
    }
    fleet.set_dns(&[0, 1, 2, 3], &[0, 1, 2]);
    fleet.boot(&[0, 1, 2]);
    fleet.wait_formed(3);
    fleet.boot(&[OUTSIDER]);
    fleet.wait_formed(3);
    fleet.create_keyspace(NAMED, settings(3, "abc"));
    fleet.wait_healthy();
    for keyspace in [DEFAULT_KEYSPACE, NAMED] {
        let granted = fleet.cluster.call(0, move |node| async move {
            node.in_keyspace(keyspace).unwrap().local().lease_grant(LEASE, 600).await
        });
        granted.unwrap();
    }
    fleet
}

/// The leader's machine, and a follower's.
pub(super) fn roles(fleet: &mut Fleet, keyspace: &str) -> (usize, usize) {
    let leader = fleet.eventually(|fleet| {
        let leaders: Vec<_> = fleet.serving(keyspace).into_iter().filter(|(_, replica)| replica.leads()).collect();
        if let [(machine, _)] = leaders[..] { Ok(machine) } else { Err(format!("{} leaders", leaders.len())) }
    });
    (leader, (leader + 1) % 3)
}

/// A keep-alive stream of a client that runs beside its member, and so reaches it in any partition.
struct Stream {
    requests: mpsc::UnboundedSender<LeaseKeepAliveRequest>,
    ttls: mpsc::UnboundedReceiver<i64>,
    end: oneshot::Receiver<Result<(), Status>>,
}

impl Stream {
    /// Returns after the first renewal.
    fn open(fleet: &mut Fleet, machine: usize, keyspace: &'static str, requires_leader: bool) -> Self {
        let network = fleet.cluster.network.clone();
        let clock = fleet.cluster.handles[machine].clock().unwrap();
        let mut options = ConnectOptions::new().require_leader(requires_leader).dialer(move |endpoint| {
            let own_clock = clock.clone();
            network.clone().connect(machine, clock.clone(), move |_| Some(own_clock.clone()), endpoint.address())
        });
        if keyspace != DEFAULT_KEYSPACE {
            options = options.keyspace(keyspace);
        }
        let (requests, queued) = mpsc::unbounded_channel();
        let (renewed, ttls) = mpsc::unbounded_channel();
        let end = fleet.cluster.spawn(machine, move |_| async move {
            let client = Client::connect([client_url(machine)], options).await.unwrap();
            let mut responses = client.lease().lease_keep_alive(UnboundedReceiverStream::new(queued)).await.unwrap();
            while let Some(response) = responses.message().await? {
                renewed.send(response.ttl).unwrap();
            }
            Ok(())
        });
        let mut stream = Self { requests, ttls, end };
        stream.send();
        stream.expect_renewal(fleet);
        stream
    }

    fn send(&self) {
        self.requests.send(LeaseKeepAliveRequest { id: LEASE.get() }).unwrap();
    }

    #[track_caller]
    fn expect_renewal(&mut self, fleet: &mut Fleet) {
        fleet.cluster.run_until("a response", |_| !self.ttls.is_empty() || !self.end.is_empty());
        assert_eq!(self.ttls.try_recv(), Ok(600), "{:?}", self.end.try_recv());
    }

    #[track_caller]
    fn expect_error(mut self, expected: &Error) {
        let status = self.end.try_recv().expect("the stream is still open").unwrap_err();
        assert_eq!((status.code(), status.message()), (tonic::Code::Unavailable, expected.to_string().as_str()));
    }
}

pub(super) fn heal(fleet: &mut Fleet) {
    fleet.cluster.partition(&[]);
    fleet.run_for(Duration::from_secs(3));
}

mod slow {
    use super::*;

    #[test]
    fn a_stream_ends_soon_after_its_member_is_cut_off() {
        let mut fleet = start();
        for keyspace in [DEFAULT_KEYSPACE, NAMED] {
            let (leader, follower) = roles(&mut fleet, keyspace);
            for machine in [follower, leader, OUTSIDER] {
                let streams = [true, false].map(|requires| Stream::open(&mut fleet, machine, keyspace, requires));
                fleet.cluster.partition(&[machine]);
                streams.iter().for_each(Stream::send);
                fleet.run_for(FAILURE_MAX);
                println!("{keyspace} on m{machine}");
                streams.into_iter().for_each(|stream| stream.expect_error(&Error::TimeoutConnectionLost));
                heal(&mut fleet);
            }
        }
    }

    #[test]
    fn a_renewal_waits_for_an_election() {
        let mut fleet = start();
        for keyspace in [DEFAULT_KEYSPACE, NAMED] {
            let (leader, follower) = roles(&mut fleet, keyspace);
            let mut stream = Stream::open(&mut fleet, follower, keyspace, true);
            fleet.cluster.partition(&[leader]);
            stream.send();
            stream.expect_renewal(&mut fleet);
            heal(&mut fleet);
        }
    }

    #[test]
    fn an_embedded_renewal_takes_a_detour_to_a_leader_that_its_member_cannot_reach() {
        let mut fleet = start();
        for keyspace in [DEFAULT_KEYSPACE, NAMED] {
            let (leader, follower) = roles(&mut fleet, keyspace);
            let handle =
                fleet.cluster.call(follower, move |node| async move { node.open_keyspace(keyspace).await.unwrap() });
            for (from, to) in [(leader, follower), (follower, leader)] {
                fleet.cluster.network.set_link(from, to, |link| link.blocked = true);
            }
            let began = fleet.cluster.now;
            let renewed = fleet.cluster.call(follower, |_| async move { handle.lease_keep_alive(LEASE).await });
            assert_eq!(renewed.unwrap().body, 600);
            // It may try the leader's replica first.
            assert!(fleet.cluster.now - began < Duration::from_secs(3), "it took {:?}", fleet.cluster.now - began);
            heal(&mut fleet);
        }
    }

    /// Without pre-vote, a member that is cut off holds elections of its own, so the renewal itself goes on waiting.
    #[test]
    fn a_stream_that_requires_a_leader_does_not_wait_for_its_renewal() {
        let mut fleet = start();
        let (_, follower) = roles(&mut fleet, DEFAULT_KEYSPACE);
        fleet.cluster.machines[follower].kill();
        fleet.cluster.machines[follower].config_mut().pre_vote = false;
        fleet.boot(&[follower]);
        fleet.wait_formed(3);
        let stream = Stream::open(&mut fleet, follower, DEFAULT_KEYSPACE, true);
        fleet.cluster.partition(&[follower]);
        stream.send();
        // etcd takes up to five election timeouts.
        fleet.run_for(Duration::from_millis(5200));
        stream.expect_error(&Error::NoLeader);
    }
}
