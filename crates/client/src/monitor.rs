//! Finds the frozen one among equivalent servers, by comparing how they respond to checks.
//!
//! A server is judged by how often the others have responded since its own check began, and not by a timeout. No
//! server is therefore suspected when all are equally slow, or when this process is starved. Checks run only while
//! callers use the servers.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The pause between the checks of a server that responds.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The same, while a caller is [in a hurry](Monitor::hurry).
const HURRIED_INTERVAL: Duration = Duration::from_millis(150);

/// A check that has taken this long is started again, in case its connection was lost.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// A check that fails sooner was refused. One that fails later has timed out, which is silence.
const REFUSAL_MAX: Duration = Duration::from_secs(1);

/// The pause before each round, in which the other servers are checked while one is silent.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);

/// After this many rounds a server gets no new calls, which does no harm if it was only busy.
const LAGGING_ROUNDS: u32 = 3;

/// After this many rounds its callers give up on it.
const FROZEN_ROUNDS: u32 = 8;

/// The longest that a call waits for the first check after an idle period.
const SETTLE_MAX: Duration = Duration::from_secs(1);

/// Checks the server with the given index, and returns whether it has responded. An error from the server counts.
type Check = dyn Fn(usize) -> BoxFuture<'static, bool> + Send + Sync;

/// Watches a fixed list of servers. Clones share the checks, which stop with the last one.
#[derive(Clone, Debug)]
pub struct Monitor {
    servers: Arc<[Server]>,
    _checkers: Arc<JoinSet<()>>,
}

#[derive(Debug)]
struct Server {
    name: String,
    /// Each receiver belongs to a waiting caller.
    state: watch::Sender<State>,
    /// Holds a permit if a call has arrived since the last check.
    wanted: Notify,
    /// Each receiver belongs to a caller in a hurry.
    hurried: watch::Sender<()>,
    /// Ends the pause between two checks.
    hurry_began: Notify,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// It has not been checked since the last call.
    Unknown,
    /// It responds or refuses, or the others are no faster.
    Normal,
    Lagging,
    Frozen,
}

impl Monitor {
    /// Watches the servers with these names. `check` takes an index, and returns whether that server has responded.
    /// Must be called within a tokio runtime.
    pub fn new(names: Vec<String>, check: impl Fn(usize) -> BoxFuture<'static, bool> + Send + Sync + 'static) -> Self {
        // A single server has nothing to be compared with, and its callers have nowhere else to go.
        let is_compared = names.len() > 1;
        let state = if is_compared { State::Unknown } else { State::Normal };
        let server = |name| Server {
            name,
            state: watch::Sender::new(state),
            wanted: Notify::new(),
            hurried: watch::Sender::new(()),
            hurry_began: Notify::new(),
        };
        let servers: Arc<[Server]> = names.into_iter().map(server).collect();
        let check: Arc<Check> = Arc::new(check);
        let mut checkers = JoinSet::new();
        if is_compared {
            for index in 0..servers.len() {
                checkers.spawn(Checker { servers: servers.clone(), index, check: check.clone() }.run());
            }
        }
        Self { servers, _checkers: Arc::new(checkers) }
    }

    /// Announces a call for the server at `index`. After an idle period, waits up to a second for its first check.
    /// Returns whether it has waited, in which case the caller should choose its server again.
    pub async fn settle(&self, index: usize) -> bool {
        self.servers.iter().for_each(|server| server.wanted.notify_one());
        let state = &self.servers[index].state;
        let is_unknown = *state.borrow() == State::Unknown;
        if is_unknown {
            // The sender outlives this call.
            let _ = state.subscribe().wait_for(|state| *state != State::Unknown).await;
        }
        is_unknown
    }

    /// Whether the server at `index` is so far behind the others that new calls should try it last.
    pub fn is_lagging(&self, index: usize) -> bool {
        self.servers[index].is_lagging()
    }

    /// Keeps checking the server at `index`, and completes once it is found to be frozen. An earlier finding does not
    /// count, because a caller uses such a server only if the others have failed since. Cancel-safe.
    pub async fn frozen(self, index: usize) {
        let server = &self.servers[index];
        let mut states = server.state.subscribe();
        server.wanted.notify_one();
        while states.changed().await.is_ok() && *states.borrow_and_update() != State::Frozen {}
    }

    /// Keeps checking the server at `index`, and completes once it [is lagging](Self::is_lagging). Cancel-safe.
    pub(crate) async fn lagging(&self, index: usize) {
        let server = &self.servers[index];
        let mut states = server.state.subscribe();
        server.wanted.notify_one();
        // The sender outlives this call.
        let _ = states.wait_for(|state| state.is_lagging()).await;
    }

    /// Has the server at `index` checked at once and more often, until the result is dropped.
    pub(crate) fn hurry(&self, index: usize) -> watch::Receiver<()> {
        let server = &self.servers[index];
        let hurry = server.hurried.subscribe();
        server.hurry_began.notify_waiters();
        hurry
    }
}

impl State {
    fn is_lagging(self) -> bool {
        matches!(self, Self::Lagging | Self::Frozen)
    }
}

impl Server {
    fn is_lagging(&self) -> bool {
        self.state.borrow().is_lagging()
    }

    async fn pause_between_checks(&self) {
        sleep(HURRIED_INTERVAL).await;
        let hurry_began = self.hurry_began.notified();
        if self.hurried.receiver_count() == 0 {
            let _ = timeout(CHECK_INTERVAL - HURRIED_INTERVAL, hurry_began).await;
        }
    }

    fn is_wanted(&self) -> bool {
        self.wanted.notified().now_or_never().is_some() || self.state.receiver_count() > 0
    }

    /// Changes the state if it is one of `from`. Every open stream waits for a change, so the usual check makes none.
    fn advance(&self, from: &[State], to: State) {
        self.state.send_if_modified(|state| from.contains(state) && std::mem::replace(state, to) != to);
    }
}

/// The task that checks one server.
struct Checker {
    servers: Arc<[Server]>,
    index: usize,
    check: Arc<Check>,
}

impl Checker {
    async fn run(self) {
        let server = &self.servers[self.index];
        loop {
            if !server.is_wanted() {
                server.advance(&[State::Normal], State::Unknown);
                server.wanted.notified().await;
            }
            let mut silence = pin!(async {
                tokio::select! {
                    biased;
                    () = self.wait_out_silence() => {}
                    never = self.compare() => match never {},
                }
            });
            if timeout(SETTLE_MAX, &mut silence).await.is_err() {
                server.advance(&[State::Unknown], State::Normal);
                silence.await;
            }
            if *server.state.borrow() == State::Frozen {
                tracing::info!(endpoint = server.name, "member is no longer frozen");
            }
            server.advance(&[State::Unknown, State::Lagging, State::Frozen], State::Normal);
            server.pause_between_checks().await;
        }
    }

    /// Returns once the server responds or refuses. Callers notice a refusal themselves, and a member that shuts down
    /// refuses new connections while it finishes its calls.
    async fn wait_out_silence(&self) {
        loop {
            let started = Instant::now();
            let has_responded = timeout(CHECK_TIMEOUT, (self.check)(self.index)).await.unwrap_or(false);
            if has_responded || started.elapsed() < REFUSAL_MAX {
                return;
            }
        }
    }

    /// Counts the rounds in which another server responds, for as long as this one is silent.
    async fn compare(&self) -> ! {
        let server = &self.servers[self.index];
        loop {
            let mut rounds = 0;
            while rounds < FROZEN_ROUNDS {
                sleep(ROUND_INTERVAL).await;
                rounds += u32::from(self.does_another_respond().await);
                if rounds == LAGGING_ROUNDS {
                    server.advance(&[State::Unknown, State::Normal], State::Lagging);
                }
            }
            if server.state.send_replace(State::Frozen) != State::Frozen {
                tracing::warn!(endpoint = server.name, "member is frozen: it is silent while others respond");
            }
            // Only a caller that waits for this server as its last resort needs another finding.
            loop {
                server.wanted.notified().await;
                if server.state.receiver_count() > 0 {
                    break;
                }
            }
        }
    }

    async fn does_another_respond(&self) -> bool {
        let others = (0..self.servers.len()).filter(|other| *other != self.index);
        let checks: FuturesUnordered<_> = others.map(|other| (self.check)(other)).collect();
        timeout(CHECK_TIMEOUT, checks.any(std::future::ready)).await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    #[derive(Clone, Copy)]
    enum Behaviour {
        RespondsAfter(Duration),
        Refuses,
        Silent,
    }

    const FAST: Behaviour = Behaviour::RespondsAfter(Duration::from_millis(1));

    /// A monitor of three servers, whose pending checks see a change of behaviour.
    struct Fixture {
        monitor: Monitor,
        behaviours: watch::Sender<[Behaviour; 3]>,
        checks: Arc<AtomicUsize>,
    }

    fn fixture(behaviours: [Behaviour; 3]) -> Fixture {
        let (behaviours, receiver) = watch::channel(behaviours);
        let checks = Arc::new(AtomicUsize::new(0));
        let counter = checks.clone();
        let monitor = Monitor::new(["a", "b", "c"].map(String::from).into(), move |index| {
            counter.fetch_add(1, Relaxed);
            let mut receiver = receiver.clone();
            Box::pin(async move {
                let behaviour = receiver.wait_for(|all| !matches!(all[index], Behaviour::Silent)).await.unwrap()[index];
                let Behaviour::RespondsAfter(delay) = behaviour else { return false };
                sleep(delay).await;
                true
            })
        });
        Fixture { monitor, behaviours, checks }
    }

    async fn is_found_frozen(monitor: &Monitor, within: Duration) -> bool {
        timeout(within, monitor.clone().frozen(0)).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_server_is_left_within_seconds_and_used_again_when_it_responds() {
        let Fixture { monitor, behaviours, .. } = fixture([FAST; 3]);
        assert!(!is_found_frozen(&monitor, MINUTE).await);
        behaviours.send_replace([Behaviour::Silent, FAST, Behaviour::Refuses]);
        assert!(is_found_frozen(&monitor, Duration::from_millis(2200)).await);
        assert!(monitor.is_lagging(0) && !monitor.is_lagging(1));
        behaviours.send_replace([FAST; 3]);
        sleep(Duration::from_millis(10)).await;
        assert!(!monitor.is_lagging(0));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_distant_and_stopping_servers_are_not_frozen() {
        let slow = Behaviour::RespondsAfter(Duration::from_secs(4));
        let distant = Behaviour::RespondsAfter(Duration::from_millis(400));
        for behaviours in [
            [slow; 3],
            [Behaviour::Silent; 3],
            [distant, FAST, FAST],
            [Behaviour::Refuses, FAST, FAST],
            [Behaviour::Silent, Behaviour::Refuses, Behaviour::Refuses],
        ] {
            let fixture = fixture(behaviours);
            assert!(!is_found_frozen(&fixture.monitor, MINUTE).await);
            assert!(!fixture.monitor.is_lagging(0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn servers_that_pause_together_need_not_resume_at_the_same_moment() {
        let Fixture { monitor, behaviours, .. } = fixture([Behaviour::Silent; 3]);
        let resume = async {
            sleep(MINUTE / 2).await;
            behaviours.send_replace([Behaviour::Silent, FAST, FAST]);
            sleep(Duration::from_secs(1)).await;
            behaviours.send_replace([FAST; 3]);
        };
        assert!(!tokio::join!(is_found_frozen(&monitor, MINUTE), resume).0);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_servers_are_not_checked_until_the_next_call() {
        let Fixture { monitor, behaviours, checks } = fixture([FAST; 3]);
        assert!(monitor.settle(0).await);
        assert!(!monitor.settle(0).await, "the check is recent");
        sleep(Duration::from_secs(2)).await;
        let before = checks.load(Relaxed);
        behaviours.send_replace([Behaviour::Silent, FAST, FAST]);
        sleep(MINUTE).await;
        assert_eq!(checks.load(Relaxed), before);
        assert!(monitor.settle(0).await && monitor.is_lagging(0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_frozen_server_keeps_the_callers_that_have_no_other() {
        let Fixture { monitor, behaviours, .. } = fixture([Behaviour::Silent, FAST, FAST]);
        assert!(is_found_frozen(&monitor, MINUTE).await);
        behaviours.send_replace([Behaviour::Silent, Behaviour::Refuses, Behaviour::Refuses]);
        assert!(!is_found_frozen(&monitor, MINUTE).await);
        behaviours.send_replace([Behaviour::Silent, FAST, FAST]);
        assert!(is_found_frozen(&monitor, MINUTE).await);
    }
}
