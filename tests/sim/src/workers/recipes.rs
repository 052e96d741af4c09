//! Locks and elections in `full` mode, through the client library and the server's Lock and Election services. Each
//! must have at most one holder at a time.

use super::Worker;
use crate::grpc::GrpcClient;
use crate::history::{Condition, Field, Hold, Op, Step, Transaction};
use crate::oracle::{RECIPES, Rule};
use bytes::Bytes;
use quorate_client::{Error, Leadership, LockGuard, Session};
use quorate_proto::v3electionpb::{CampaignRequest, LeaderKey, ResignRequest};
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};

/// A lock or leadership that a client holds.
enum Held {
    Lock(LockGuard),
    Leadership(Leadership),
    /// Acquired through a member's Lock or Election service.
    ServiceHold(Box<ServiceHold>),
}

/// A lock or leadership that a member acquired on a session's lease.
struct ServiceHold {
    grpc: GrpcClient,
    session: Session,
    key: Bytes,
    /// The key's create revision.
    token: i64,
    /// Set for an election, `None` for a lock.
    leadership: Option<LeaderKey>,
}

impl ServiceHold {
    async fn release(self) -> Result<(), Error> {
        let client = self.grpc.all();
        match self.leadership {
            Some(leader) => client.election_service().resign(ResignRequest { leader: Some(leader) }).await.map(drop),
            None => client.lock_service().unlock(UnlockRequest { key: self.key }).await.map(drop),
        }
    }
}

impl Held {
    fn key(&self) -> String {
        let key = match self {
            Held::Lock(guard) => guard.key(),
            Held::Leadership(leadership) => leadership.key(),
            Held::ServiceHold(hold) => &hold.key,
        };
        String::from_utf8_lossy(key).into_owned()
    }

    /// The fencing token.
    fn token(&self) -> i64 {
        match self {
            Held::Lock(guard) => guard.token(),
            Held::Leadership(leadership) => leadership.token(),
            Held::ServiceHold(hold) => hold.token,
        }
    }

    async fn lost(&self) -> Error {
        match self {
            Held::Lock(guard) => guard.lost().await,
            Held::Leadership(leadership) => leadership.lost().await,
            Held::ServiceHold(hold) => hold.session.lost().await,
        }
    }

    async fn release(self) -> Result<(), Error> {
        match self {
            Held::Lock(guard) => guard.unlock().await,
            Held::Leadership(leadership) => leadership.resign().await,
            Held::ServiceHold(hold) => hold.release().await,
        }
    }
}

impl Worker {
    /// Opens a session, acquires a lock or leadership, holds it for a while, and then releases or abandons it.
    pub async fn use_recipes(mut self) {
        let Some(grpc) = self.rpc.grpc.clone() else { return };
        let mut counter = 0;
        while !self.stop.is_set() {
            self.pause().await;
            if self.random.chance(200) && grpc.all().member_list().await.is_ok_and(|members| members.is_empty()) {
                self.rpc.report_violation(Rule::Call, "the member list is empty".into());
            }
            let ttl = self.random.between(2, 5) as i64;
            let Ok(session) = grpc.all().session(ttl).await else { continue };
            // The library and the services use the same key for a session and name, so a session uses only one of them.
            let via_service = self.random.chance(300);
            for _ in 0..self.random.between(1, 4) {
                counter += 1;
                let name = format!("{RECIPES}{}", self.random.below(2));
                let Some(held) = self.acquire(&grpc, &session, &name, counter, via_service).await else {
                    // The services allow a retry with the same name and lease.
                    if via_service { continue } else { break }
                };
                self.hold(held, name, counter).await;
                if self.stop.is_set() || !session.is_alive() {
                    break;
                }
            }
            match self.random.below(3) {
                0 => drop(session),
                _ => drop(session.close().await),
            }
        }
    }

    /// Waits for the lock or leadership, with a random timeout.
    async fn acquire(
        &mut self,
        grpc: &GrpcClient,
        session: &Session,
        name: &str,
        counter: u64,
        via_service: bool,
    ) -> Option<Held> {
        let timeout = self.random.millis(500, 8000);
        let wait = async {
            if via_service {
                acquire_via_service(grpc, session, name, self.unique_value(counter))
                    .await
                    .map(|hold| Held::ServiceHold(Box::new(hold)))
            } else if name.ends_with('0') {
                session.lock(name).await.map(Held::Lock)
            } else {
                session.campaign(name, self.unique_value(counter)).await.map(Held::Leadership)
            }
        };
        tokio::time::timeout(timeout, wait).await.ok()?.ok()
    }

    async fn hold(&mut self, held: Held, name: String, counter: u64) {
        let start = self.rpc.clock.world_now();
        let length = self.random.millis(0, 2500);
        let fenced = Transaction {
            conditions: vec![Condition { key: held.key(), field: Field::Create(held.token()) }],
            success: vec![Step::Put {
                key: format!("{RECIPES}by {name}"),
                value: Some(format!("{}f", self.unique_value(counter))),
                lease: Some(0),
            }],
            failure: Vec::new(),
        };
        let member = self.any_member();
        // Finish the write even if the lock is lost meanwhile. The fencing condition must stop it, not the client.
        let write = self.rpc.run(self.number, member, Op::Txn(fenced));
        let work = async {
            let lost = tokio::time::timeout(length, held.lost()).await.is_ok();
            (lost, self.rpc.clock.world_now())
        };
        let (_, (lost, end)) = tokio::join!(write, work);
        // The response can arrive after the session is known to be lost. The client then never acted as the holder.
        if !(lost && end == start) {
            self.rpc.history.lock().holds.push(Hold { client: self.number, name, start, end, token: held.token() });
        }
        if !lost && self.random.chance(700) {
            drop(held.release().await);
        }
    }
}

/// Acquires the lock or leadership through the server's service.
async fn acquire_via_service(
    grpc: &GrpcClient,
    session: &Session,
    name: &str,
    value: String,
) -> Result<ServiceHold, Error> {
    let name = Bytes::from(name.to_owned());
    let lease = session.lease();
    let client = grpc.all();
    let grpc = grpc.clone();
    let session = session.clone();
    if name.ends_with(b"0") {
        let key = client.lock_service().lock(LockRequest { name, lease }).await?.key;
        let kvs = client.get(key.clone(), None).await?.kvs;
        // The key may already have expired with its lease.
        let gone = || Error::LeaseLost { id: lease, reason: "the lock key no longer exists".into() };
        let token = kvs.first().filter(|kv| kv.lease == lease).ok_or_else(gone)?.create_revision;
        return Ok(ServiceHold { grpc, session, key, token, leadership: None });
    }
    let request = CampaignRequest { name, lease, value: value.into() };
    let leader = client.election_service().campaign(request).await?.leader.unwrap_or_default();
    Ok(ServiceHold { grpc, session, key: leader.key.clone(), token: leader.rev, leadership: Some(leader) })
}
