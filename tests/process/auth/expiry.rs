//! Uses tokens with a short TTL, and waits for them to expire.
//!
//! A stall of the machine can outlast such a token. A request may therefore fail and be repeated, but only if the TTL
//! has passed since its login began.

use std::time::{Duration, Instant};

use quorate_testkit::wait::eventually;

use super::calls::{Call, get, single};
use super::gateway::with_users;
use super::pair::{Pair, Side};

const TOKEN_TTL: Duration = Duration::from_secs(2);

/// etcd looks for expired tokens once a second.
const SWEEP_DELAY: Duration = Duration::from_millis(1500);

/// Like [`with_users`], with tokens that soon expire.
pub async fn with_expiring_tokens() -> Option<Pair> {
    let mut pair = with_users(&[&format!("--auth-token-ttl={}", TOKEN_TTL.as_secs())]).await?;
    // Disable revision syncing, which needs root's token: that token expires too.
    pair.forget("root");
    Some(pair)
}

impl Side {
    /// Logs in at `member`, and runs `attempt` while the token is valid.
    ///
    /// # Panics
    /// When the attempt fails within the token's TTL.
    pub async fn with_new_token<T>(
        &mut self,
        member: usize,
        user: &str,
        attempt: impl AsyncFn(&Side) -> Result<T, String>,
    ) -> T {
        eventually("a request within its token's TTL", async || {
            let start = Instant::now();
            assert_eq!(self.log_in(member, user, "pw").await, "ok");
            let outcome = attempt(self).await;
            outcome.inspect_err(|failure| assert!(start.elapsed() >= TOKEN_TTL, "with a valid token: {failure}"))
        })
        .await
    }

    async fn wait_for_expiry(&self, user: &str) {
        eventually("the token to expire", async || {
            // Each use of the token extends it.
            tokio::time::sleep(TOKEN_TTL + SWEEP_DELAY).await;
            get(&single("a/1")).send(self.channel(0), self.credentials(user)).await.contains("invalid auth token")
        })
        .await;
    }
}

impl Pair {
    /// Logs in to both servers at `member`, and returns their successful responses to `call` at the first member.
    pub async fn run_with_new_token(&mut self, member: usize, user: &str, call: &Call) -> (String, String) {
        let send = async |side: &Side| {
            let response = call.send(side.channel(0), side.credentials(user)).await;
            if response.starts_with("ok") { Ok(response) } else { Err(response) }
        };
        tokio::join!(self.theirs.with_new_token(member, user, &send), self.ours.with_new_token(member, user, &send))
    }

    /// Like [`run_with_new_token`](Self::run_with_new_token), and compares the responses.
    pub async fn compare_with_new_token(&mut self, member: usize, user: &str, call: Call) {
        let (theirs, ours) = self.run_with_new_token(member, user, &call).await;
        self.compare(user, call.description, theirs, ours);
    }

    /// Waits until the first member of both servers rejects the latest token of `user`.
    pub async fn wait_for_expiry(&self, user: &str) {
        tokio::join!(self.theirs.wait_for_expiry(user), self.ours.wait_for_expiry(user));
    }
}
