//! Runs loads against a queue on a paused clock.

use super::*;
use futures::FutureExt;
use futures::future::join_all;
use tokio::task::JoinHandle;
use tokio::time::{sleep, sleep_until};

const TIMEOUT: Duration = Duration::from_secs(7);
const SECOND: Duration = Duration::from_secs(1);

/// Does the writes of all keyspaces one after the other, and responds after a further delay.
struct Member {
    cost: Duration,
    round_trip: Duration,
    busy_until: Mutex<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Outcome {
    refusal: Option<Refusal>,
    took: Duration,
    ended: Instant,
}

impl Member {
    fn new(per_second: u32) -> Arc<Self> {
        Self::distant(per_second, Duration::ZERO)
    }

    fn distant(per_second: u32, round_trip: Duration) -> Arc<Self> {
        Arc::new(Self { cost: SECOND / per_second, round_trip, busy_until: Mutex::new(Instant::now()) })
    }

    fn stall(&self, length: Duration) {
        let mut busy_until = self.busy_until.lock();
        *busy_until = Instant::now().max(*busy_until) + length;
    }

    async fn write(self: Arc<Self>, queue: Arc<Queue>, connection: u16) -> Outcome {
        let began = Instant::now();
        let place = queue.enter_distant(remote(connection), TIMEOUT, || self.round_trip).await;
        let refusal = place.as_ref().err().copied();
        if let Ok(place) = place {
            self.stall(self.cost);
            let done = *self.busy_until.lock() + self.round_trip;
            sleep_until(done).await;
            place.finish(true);
        }
        Outcome { refusal, took: began.elapsed(), ended: Instant::now() }
    }

    /// Sends writes at a fixed rate, to the queues in turn, without waiting for responses.
    async fn offer(
        self: &Arc<Self>,
        queues: &[Arc<Queue>],
        connection: u16,
        rate: usize,
        seconds: u32,
    ) -> Vec<Outcome> {
        let mut queues = queues.iter().cycle();
        let mut writes = Vec::new();
        for _ in 0..seconds * 10 {
            for queue in queues.by_ref().take(rate / 10) {
                writes.push(tokio::spawn(Arc::clone(self).write(Arc::clone(queue), connection)));
            }
            sleep(SECOND / 10).await;
        }
        outcomes_of(writes).await
    }

    async fn burst(self: &Arc<Self>, queue: &Arc<Queue>, count: usize) -> Vec<Outcome> {
        let writes = (0..count).map(|_| tokio::spawn(Arc::clone(self).write(Arc::clone(queue), 1)));
        outcomes_of(writes.collect()).await
    }
}

/// `join_all` would take quadratic time, because tokio lets a task poll only a few handles at once.
async fn outcomes_of(writes: Vec<JoinHandle<Outcome>>) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for write in writes {
        outcomes.push(write.await.unwrap());
    }
    outcomes
}

fn remote(connection: u16) -> Remote {
    Remote::Tcp(([127, 0, 0, 1], connection).into())
}

fn keyspaces(count: usize) -> Vec<Arc<Queue>> {
    let first = Queue::for_writes();
    (0..count).map(|_| Arc::new(first.neighbour())).collect()
}

fn refused(outcomes: &[Outcome]) -> Vec<Outcome> {
    outcomes.iter().filter(|outcome| outcome.refusal.is_some()).copied().collect()
}

fn longest(outcomes: &[Outcome]) -> Duration {
    outcomes.iter().map(|outcome| outcome.took).max().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_burst_that_fits_the_timeout_completes() {
    let outcomes = Member::new(2000).burst(&keyspaces(1)[0], 13_000).await;
    assert_eq!(refused(&outcomes).len(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_part_of_a_burst_that_would_time_out_is_rejected_early() {
    let outcomes = Member::new(1000).burst(&keyspaces(1)[0], 20_000).await;
    let rejected = refused(&outcomes);
    assert!((12_000..13_000).contains(&rejected.len()), "{}", rejected.len());
    assert!(longest(&rejected) <= 2 * SECOND, "{:?}", longest(&rejected));
}

#[tokio::test(start_paused = true)]
async fn a_lasting_overload_is_rejected_quickly_and_keeps_the_member_busy() {
    for (count, capacity) in [(1, 2000), (100, 1000)] {
        let member = Member::new(capacity);
        let queues = keyspaces(count);
        let end = Instant::now() + 15 * SECOND;
        let outcomes = member.offer(&queues, 1, 3 * capacity as usize, 15).await;
        let rejected = refused(&outcomes);
        assert!(longest(&rejected) < 2 * SECOND, "{count} keyspaces: {:?}", longest(&rejected));
        let in_time = outcomes.iter().filter(|outcome| outcome.refusal.is_none() && outcome.ended <= end).count();
        assert!(in_time > 14 * capacity as usize, "{count} keyspaces: {in_time} writes");
        let last_second = &outcomes[outcomes.len() - 3 * capacity as usize..];
        assert!(longest(last_second) < 3 * SECOND, "{count} keyspaces: {:?}", longest(last_second));

        let after = member.burst(&queues[0], 3 * capacity as usize).await;
        assert_eq!(refused(&after).len(), 0, "the rejections end with the overload");
    }
}

#[tokio::test(start_paused = true)]
async fn no_rejection_comes_late_although_rejecting_slows_the_member() {
    let member = Member::new(1000);
    let queues = keyspaces(1);
    let rejecting = async {
        sleep(3 * SECOND).await;
        for _ in 0..1000 {
            member.stall(Duration::from_millis(5));
            sleep(Duration::from_millis(10)).await;
        }
    };
    let (outcomes, ()) = tokio::join!(member.offer(&queues, 1, 3000, 12), rejecting);
    let longest_rejection = longest(&refused(&outcomes));
    assert!(longest_rejection < 2 * SECOND, "{longest_rejection:?}");
    assert!(longest(&outcomes) < 4 * SECOND, "{:?}", longest(&outcomes));
}

#[tokio::test(start_paused = true)]
async fn an_overload_spares_other_connections_and_keyspaces() {
    let member = Member::new(1000);
    let queues = keyspaces(2);
    let (flood, same_keyspace, neighbour) = tokio::join!(
        member.offer(&queues[..1], 1, 3000, 10),
        member.offer(&queues[..1], 2, 100, 10),
        member.offer(&queues[1..], 1, 100, 10),
    );
    assert!(refused(&flood).len() > 10_000);
    for innocent in [same_keyspace, neighbour] {
        assert_eq!(refused(&innocent).len(), 0);
        assert!(longest(&innocent) < 2 * SECOND, "{:?}", longest(&innocent));
    }
}

/// A probe has one call open, like each of the many connections of this flood.
#[tokio::test(start_paused = true)]
async fn a_quiet_connection_is_served_beside_many_busy_ones() {
    let member = Member::new(50);
    let queue = Arc::new(Queue::single_file());
    let end = Instant::now() + 20 * SECOND;
    let flood = join_all((100..175).map(async |connection| {
        let mut rejections = 0;
        while Instant::now() < end {
            rejections +=
                usize::from(Arc::clone(&member).write(Arc::clone(&queue), connection).await.refusal.is_some());
            sleep(Duration::from_millis(10)).await;
        }
        rejections
    }));
    let probes = async {
        while Instant::now() < end {
            sleep(2 * SECOND).await;
            let probe = Arc::clone(&member).write(Arc::clone(&queue), 1).await;
            assert!(probe.refusal.is_none() && probe.took < 2 * SECOND, "{probe:?}");
        }
    };
    let (rejections, ()) = tokio::join!(flood, probes);
    assert!(rejections.iter().sum::<usize>() > 0);
}

#[tokio::test(start_paused = true)]
async fn an_election_is_no_overload() {
    let member = Member::new(3000);
    let queues = keyspaces(1);
    let election = async {
        sleep(2 * SECOND).await;
        member.stall(4 * SECOND);
    };
    let (outcomes, ()) = tokio::join!(member.offer(&queues, 1, 2000, 12), election);
    assert_eq!(refused(&outcomes).len(), 0);
}

#[tokio::test(start_paused = true)]
async fn distance_is_no_overload() {
    let round_trip = Duration::from_millis(300);
    let queues = keyspaces(1);
    let outcomes = Member::distant(20_000, round_trip).offer(&queues, 1, 6000, 6).await;
    assert_eq!(refused(&outcomes).len(), 0);
    assert!(longest(&outcomes[outcomes.len() - 6000..]) < SECOND / 2);
}

/// Whatever is in flight delays every keyspace's Raft, whose leader needs an acknowledgement in each election timeout.
#[tokio::test(start_paused = true)]
async fn many_overloaded_keyspaces_keep_little_work_in_flight() {
    let member = Member::new(3000);
    let queues = keyspaces(30);
    let backlog = async {
        sleep(6 * SECOND).await;
        *member.busy_until.lock() - Instant::now()
    };
    let (outcomes, backlog) = tokio::join!(member.offer(&queues, 1, 9000, 8), backlog);
    assert!(refused(&outcomes).len() > 30_000);
    assert!((SECOND / 10..SECOND / 2).contains(&backlog), "{backlog:?}");
}

#[tokio::test(start_paused = true)]
async fn many_distant_keyspaces_get_the_places_that_their_distance_needs() {
    let round_trip = Duration::from_millis(400);
    let queues = keyspaces(30);
    let outcomes = Member::distant(20_000, round_trip).offer(&queues, 1, 1200, 10).await;
    assert_eq!(refused(&outcomes).len(), 0);
    assert!(longest(&outcomes[outcomes.len() - 1200..]) < 2 * round_trip);
}

#[tokio::test(start_paused = true)]
async fn a_keyspace_without_a_quorum_holds_only_its_own_places() {
    let queues = keyspaces(2);
    let without_quorum = Member::new(1000);
    without_quorum.stall(60 * SECOND);
    let healthy = Member::new(1000);
    let (stalled, others) =
        tokio::join!(without_quorum.offer(&queues[..1], 1, 1000, 5), healthy.offer(&queues[1..], 1, 500, 10));
    assert!(refused(&stalled).len() >= 5000 - SHARED_PLACES);
    assert!(refused(&stalled).iter().all(|outcome| outcome.refusal == Some(Refusal::Stalled)));
    assert!(refused(&others).is_empty() && longest(&others) < SECOND / 5);
}

#[tokio::test(start_paused = true)]
async fn a_canceled_call_passes_its_place_on() {
    let queue = Queue::single_file();
    let first = queue.enter(remote(1), TIMEOUT).await;
    let [mut waiting, mut admitted, mut last] = [2, 3, 4].map(|port| queue.enter(remote(port), TIMEOUT).boxed());
    assert!([&mut waiting, &mut admitted, &mut last].into_iter().all(|call| call.now_or_never().is_none()));
    drop(waiting);
    drop(first);
    drop(admitted);
    assert!(last.now_or_never().unwrap().is_ok());
    assert!(queue.is_idle());
}
