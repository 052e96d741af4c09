//! Sends the same requests to etcd 3.5.1 and to the server under test, and compares the responses.
//!
//! A test fails on any difference that it has not declared as a [`Deviation`], and on any declared deviation that does
//! not occur.

use std::collections::HashMap;

use quorate_proto::etcdserverpb::AuthenticateRequest;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_testkit::Server;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::tools::{bundled, skip};
use tonic::transport::{Channel, Endpoint};

use super::calls::{Call, Metadata, get, put, rejection, single, token};

/// One of the two servers.
pub struct Side {
    pub cluster: Cluster,
    channels: Vec<Channel>,
    /// The latest token of each user.
    pub tokens: HashMap<String, String>,
}

impl Side {
    fn of(cluster: Cluster) -> Side {
        let connect = |url: String| Endpoint::from_shared(url).expect("a URL").connect_lazy();
        let channels = cluster.endpoints().into_iter().map(connect).collect();
        Side { cluster, channels, tokens: HashMap::new() }
    }

    pub fn channel(&self, member: usize) -> &Channel {
        &self.channels[member % self.channels.len()]
    }

    /// Returns the metadata that authenticates `user`. An empty name sends no token, and `?text` sends `text` as the
    /// token.
    ///
    /// # Panics
    /// When the user has not logged in.
    pub fn credentials(&self, user: &str) -> Metadata {
        match (user, user.strip_prefix('?')) {
            ("", _) => Metadata::new(),
            (_, Some(text)) => token(text),
            (_, None) => token(self.tokens.get(user).unwrap_or_else(|| panic!("{user} has not logged in"))),
        }
    }

    /// Reads the current revision as root.
    async fn revision(&self) -> i64 {
        let response = get(&single("level")).send(self.channel(0), self.credentials("root")).await;
        let number = response.split_once("revision: ").and_then(|(_, rest)| rest.split(',').next());
        number.and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("no revision: {response}"))
    }

    /// Stores the new token, and returns `ok` or the rejection.
    pub async fn log_in(&mut self, member: usize, name: &str, password: &str) -> String {
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        match AuthClient::new(self.channel(member).clone()).authenticate(request).await {
            Ok(response) => {
                self.tokens.insert(name.to_owned(), response.into_inner().token);
                "ok".to_owned()
            }
            Err(status) => rejection(&status),
        }
    }
}

/// A request that received different responses.
#[derive(Debug)]
pub struct Difference {
    /// The request's description.
    pub call: String,
    /// The user that sent it.
    pub user: String,
    /// etcd's response.
    pub theirs: String,
    /// Quorate's response.
    pub ours: String,
}

/// An intentional difference.
pub struct Deviation {
    pub why: &'static str,
    pub covers: fn(&Difference) -> bool,
}

/// The two servers and the differences found so far.
pub struct Pair {
    pub theirs: Side,
    pub ours: Side,
    request_count: usize,
    differences: Vec<Difference>,
}

impl Pair {
    /// Starts one etcd 3.5.1 member and three members of the server under test, all with `flags`.
    pub async fn start(flags: &[String]) -> Option<Pair> {
        let Some(etcd) = bundled("etcd") else {
            skip("etcd 3.5.1 (cargo xtask install-tools)");
            return None;
        };
        let spec = |nodes| flags.iter().fold(ClusterSpec::new(nodes), |spec, flag| spec.flag(flag));
        // This may build the binary, so do it before any startup timeout is running.
        if !Server::find().expect("a server binary").is_quorate() {
            println!("this test compares Quorate with etcd, but etcd is under test");
            return None;
        }
        let theirs = Cluster::start_with(Server::at(&etcd), spec(1).flag("--bcrypt-cost=4"));
        // etcd's default, which adds headers to every HTTP response.
        let (theirs, ours) = tokio::join!(theirs, Cluster::start(spec(3).flag("--cors=*")));
        Some(Pair { theirs: Side::of(theirs?), ours: Side::of(ours?), request_count: 0, differences: Vec::new() })
    }

    /// Sends `call` to both servers, rotating through Quorate's members, and returns whether the responses match. If
    /// only one server executed it, their revisions are synced afterwards.
    pub async fn compare_call(&mut self, user: &str, call: Call) -> bool {
        let member = self.request_count;
        self.compare_at(member, user, call).await
    }

    /// Like [`compare_call`](Self::compare_call), on one member, which has applied all earlier writes sent to it.
    pub async fn compare_at(&mut self, member: usize, user: &str, call: Call) -> bool {
        let send = async |side: &Side| call.send(side.channel(member), side.credentials(user)).await;
        let (theirs, ours) = tokio::join!(send(&self.theirs), send(&self.ours));
        let only_one_succeeded = theirs.starts_with("ok") != ours.starts_with("ok");
        let agree = self.compare(user, call.description, theirs, ours);
        if only_one_succeeded && self.theirs.tokens.contains_key("root") {
            self.sync_revisions().await;
        }
        agree
    }

    /// Sends `call` to both servers, requires success and compares the responses.
    ///
    /// # Panics
    /// When either server rejects it.
    pub async fn expect_ok(&mut self, user: &str, call: Call) {
        let (theirs, ours) = self.run_on_both(user, &call).await;
        self.compare(user, call.description, theirs, ours);
    }

    /// Like [`expect_ok`](Self::expect_ok), without comparing the responses.
    ///
    /// # Panics
    /// When either server rejects it.
    pub async fn run_on_both(&self, user: &str, call: &Call) -> (String, String) {
        let send = async |side: &Side| call.send(side.channel(0), side.credentials(user)).await;
        let (theirs, ours) = tokio::join!(send(&self.theirs), send(&self.ours));
        assert!(theirs.starts_with("ok") && ours.starts_with("ok"), "{}: {theirs}, {ours}", call.description);
        (theirs, ours)
    }

    /// Writes a dummy key to the server with the lower revision until the revisions match.
    async fn sync_revisions(&mut self) {
        let (theirs, ours) = tokio::join!(self.theirs.revision(), self.ours.revision());
        for (side, missing) in [(&self.theirs, ours - theirs), (&self.ours, theirs - ours)] {
            for _ in 0..missing {
                let response = put("level").send(side.channel(0), side.credentials("root")).await;
                assert!(response.starts_with("ok"), "{response}");
            }
        }
    }

    /// Logs in to both servers and stores the tokens. Returns whether the outcomes match; the tokens are not compared.
    pub async fn log_in(&mut self, name: &str, password: &str) -> bool {
        let member = self.request_count;
        let theirs = self.theirs.log_in(member, name, password);
        let ours = self.ours.log_in(member, name, password);
        let (theirs, ours) = tokio::join!(theirs, ours);
        self.compare(name, format!("log in with {password:?}"), theirs, ours)
    }

    /// Discards a user's tokens.
    pub fn forget(&mut self, name: &str) {
        self.theirs.tokens.remove(name);
        self.ours.tokens.remove(name);
    }

    /// Records the two responses to one request and returns whether they match.
    pub fn compare(&mut self, user: &str, call: String, theirs: String, ours: String) -> bool {
        self.request_count += 1;
        let agree = theirs == ours;
        if !agree {
            self.differences.push(Difference { call, user: user.to_owned(), theirs, ours });
        }
        agree
    }

    /// Asserts that the differences are exactly the declared deviations. Auth must be disabled by now.
    ///
    /// # Panics
    /// Also when fewer than `requests_min` requests were compared, or when the members' data differs.
    pub async fn finish(self, requests_min: usize, deviations: &[Deviation]) {
        let of = |deviation: &Deviation| self.differences.iter().filter(|found| (deviation.covers)(found)).count();
        for deviation in deviations {
            println!("{} differ: {}", of(deviation), deviation.why);
        }
        let is_unexpected = |found: &&Difference| !deviations.iter().any(|deviation| (deviation.covers)(found));
        let unexpected: Vec<String> = self
            .differences
            .iter()
            .filter(is_unexpected)
            .map(|Difference { call, user, theirs, ours }| {
                format!("{user:?}: {call}\n  etcd: {theirs}\n  ours: {ours}")
            })
            .collect();
        println!("{} requests, {} different responses", self.request_count, self.differences.len());
        assert!(unexpected.is_empty(), "{} responses differ:\n{}", unexpected.len(), unexpected.join("\n"));
        for deviation in deviations {
            assert!(of(deviation) > 0, "deviation no longer occurs: {}", deviation.why);
        }
        assert!(self.request_count >= requests_min, "only {} requests", self.request_count);
        self.ours.cluster.assert_replicas_equal().await;
    }
}
