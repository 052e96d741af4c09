//! The JSON gateway with auth enabled: unary calls, streams, locks and elections, with valid, invalid and missing
//! tokens.

use quorate_tests::http;
use quorate_tests::tools::scratch_dir;

use super::calls::{Call, get, keep_alive, prefix, put, single, watch};
use super::deviations::{LEASES_REQUIRE_A_USER, WATCH_AUTH_ERRORS};
use super::expiry::with_expiring_tokens;
use super::other::lease_grant;
use super::pair::{Deviation, Pair, Side};
use super::recipes::lock;
use super::users::{auth_disable, auth_enable, role_add, role_grant, user_add, user_get, user_grant, user_list};

const REQUESTS: &str = include_str!("requests.txt");

/// Starts both servers with auth enabled and all users logged in.
pub async fn with_users(flags: &[&str]) -> Option<Pair> {
    let flags: Vec<String> = flags.iter().map(|&flag| flag.to_owned()).collect();
    let mut pair = Pair::start(&flags).await?;
    let a = prefix("a/");
    let grants: [(&str, &[Call]); 4] = [
        ("root", &[role_add("root"), user_grant("root", "root")]),
        ("ann", &[role_add("a"), role_grant("a", 2, &a), user_grant("ann", "a")]),
        ("eve", &[role_add("see"), role_grant("see", 0, &a), user_grant("eve", "see")]),
        ("nobody", &[]),
    ];
    for (name, calls) in &grants {
        pair.run_on_both("", &user_add(name, "pw")).await;
        for call in *calls {
            pair.run_on_both("", call).await;
        }
    }
    pair.run_on_both("", &auth_enable()).await;
    for (name, _) in grants {
        assert!(pair.log_in(name, "pw").await);
    }
    Some(pair)
}

impl Pair {
    /// Sends a request to both gateways and compares the responses.
    async fn compare_http(&mut self, line: &str) {
        let send = async |side: &Side| {
            let mut line = line.to_owned();
            for (name, token) in &side.tokens {
                line = line.replace(&format!("=${name} "), &format!("={token} "));
            }
            let response = http::request(&side.cluster.endpoint(0).replace("http://", ""), &line).await;
            format!("{:?}", response.unwrap_or_else(|error| panic!("{line}: {error:#}")))
        };
        let (theirs, ours) = tokio::join!(send(&self.theirs), send(&self.ours));
        self.compare("", line.to_owned(), theirs, ours);
    }
}

/// A change to users or roles makes a JWT stale for key access, but not for other requests. With the same secret, each
/// server accepts the other's tokens.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jwts_become_stale_as_in_etcd() {
    let dir = scratch_dir().expect("a directory");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "a secret that nobody guesses, and long enough for this").expect("a file");
    let flag = format!("--auth-token=jwt,priv-key={},sign-method=HS256,ttl=5m", secret.display());
    let Some(mut pair) = with_users(&[&flag]).await else { return };
    let key = single("a/1");
    std::mem::swap(&mut pair.theirs.tokens, &mut pair.ours.tokens);
    for user in ["ann", "eve", "nobody", "root"] {
        pair.compare_at(0, user, put("a/1")).await;
        pair.compare_at(0, user, get(&key)).await;
    }
    pair.compare_at(0, "root", role_add("another")).await;
    for user in ["ann", "root"] {
        pair.compare_at(0, user, put("a/1")).await;
        pair.compare_at(0, user, get(&key)).await;
        pair.compare_at(0, user, watch(&key)).await;
        pair.compare_at(0, user, lock("a/lock", 0)).await;
        pair.compare_at(0, user, lease_grant(0x11, 60)).await;
        pair.compare_at(0, user, user_list()).await;
        pair.compare_at(0, user, user_get("ann")).await;
        pair.compare_http(&format!("POST /v3/kv/range @Authorization=${user} {{\"key\":\"YS8x\"}}")).await;
    }
    pair.log_in("ann", "pw").await;
    pair.compare_at(0, "ann", get(&key)).await;
    pair.log_in("root", "pw").await;
    pair.run_on_both("root", &auth_disable()).await;
    let old = Deviation {
        why: "a stale token has its own message and code, as since 3.5.3",
        covers: |found| {
            found.theirs.contains("auth: revision in header is old")
                && found.ours.contains("etcdserver: revision of auth store is old")
        },
    };
    pair.finish(25, &[WATCH_AUTH_ERRORS, old]).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn authenticated_gateway_responses_match_etcd() {
        let Some(mut pair) = with_users(&[]).await else { return };
        for line in REQUESTS.lines().filter(|line| !line.starts_with('#')) {
            pair.compare_http(line).await;
        }
        pair.run_on_both("root", &auth_disable()).await;
        let auth_first = Deviation {
            why: "authentication precedes request validation",
            covers: |found| found.call == "POST /v3/kv/put {}" && found.ours.contains("user name is empty"),
        };
        pair.finish(100, &[auth_first]).await;
    }

    /// A token that stays unused for its TTL expires for every API.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn tokens_expire_as_in_etcd() {
        let Some(mut pair) = with_expiring_tokens().await else { return };
        for member in 0..8 {
            pair.compare_with_new_token(member, "eve", get(&single("a/1"))).await;
        }
        pair.wait_for_expiry("ann").await;
        pair.compare_at(0, "ann", get(&single("a/1"))).await;
        pair.compare_at(0, "ann", put("a/1")).await;
        pair.compare_at(0, "ann", lock("a/lock", 0)).await;
        pair.compare_at(0, "ann", lease_grant(0x11, 60)).await;
        pair.compare_at(0, "ann", keep_alive(0x11)).await;
        pair.compare_at(0, "ann", watch(&single("a/1"))).await;
        for path in ["kv/range", "kv/put"] {
            pair.compare_http(&format!("POST /v3/{path} @Authorization=$ann {{\"key\":\"YS8x\"}}")).await;
        }
        pair.compare_http("POST /v3/lock/lock @Authorization=$ann {\"name\":\"YS9sb2Nr\"}").await;
        pair.compare_with_new_token(1, "ann", put("a/1")).await;
        pair.run_with_new_token(2, "root", &auth_disable()).await;
        pair.finish(20, &[LEASES_REQUIRE_A_USER, WATCH_AUTH_ERRORS]).await;
    }
}
