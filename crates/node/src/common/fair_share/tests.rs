//! Floods on a member with two cores, in simulated time.

use super::*;
use futures::future::join_all;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const STEP: Duration = Duration::from_millis(4);
const LENGTH: Duration = Duration::from_secs(20);

/// Runs steps from 16 clients, and returns the average number that were in progress, not counting the network.
async fn flood(share: &Share, kind: Bulk, on_network: Duration) -> f64 {
    let end = Instant::now() + LENGTH;
    let client = async |_| {
        let mut worked = Duration::ZERO;
        while Instant::now() < end {
            let _turn = share.turn(kind).await.map(|turn| turn.excluding(on_network));
            sleep(STEP + on_network).await;
            share.record(STEP_BYTES);
            worked += STEP;
        }
        worked
    };
    join_all((0..16).map(client)).await.into_iter().sum::<Duration>().div_duration_f64(LENGTH)
}

async fn write_flood(share: &Share) -> f64 {
    flood(share, Bulk::Write, Duration::ZERO).await
}

async fn trickle(share: &Share, interval: Duration) {
    let end = Instant::now() + LENGTH;
    while Instant::now() < end {
        assert!(share.turn(Bulk::Write).await.is_none(), "a quiet keyspace is never paced");
        share.record(100);
        sleep(interval).await;
    }
}

#[track_caller]
fn assert_near(actual: f64, expected: f64) {
    assert!((actual / expected - 1.0).abs() < 0.15, "{actual} is not about {expected}");
}

#[tokio::test(start_paused = true)]
async fn a_flood_is_paced_only_while_a_neighbour_has_clients() {
    let busy = Share::new(2);
    let neighbour = busy.neighbour();
    let ((), beside_clients) = tokio::join!(trickle(&neighbour, Duration::from_millis(10)), write_flood(&busy));
    assert_near(beside_clients, 0.25);
    let ((), beside_probes) = tokio::join!(trickle(&neighbour, Duration::from_secs(5)), write_flood(&busy));
    assert_near(beside_probes, 16.0);
}

#[tokio::test(start_paused = true)]
async fn the_first_steps_of_a_flood_are_small_beside_a_quiet_neighbour() {
    let idle = Share::new(2);
    let neighbour = idle.neighbour();
    trickle(&neighbour, Duration::from_millis(10)).await;
    assert!(idle.needs_small_steps() && !idle.is_paced());
    assert!(!neighbour.needs_small_steps());
    sleep(LENGTH).await;
    assert!(!idle.needs_small_steps());
}

#[tokio::test(start_paused = true)]
async fn busy_keyspaces_share_by_weight() {
    let light = Share::new(2);
    let heavy = light.neighbour();
    heavy.set_weight(3);
    let (of_light, of_heavy) = tokio::join!(write_flood(&light), write_flood(&heavy));
    assert_near(of_light, 0.75);
    assert_near(of_heavy, 2.25);
}

#[tokio::test(start_paused = true)]
async fn neither_distance_nor_own_lists_nor_a_stuck_step_reduce_a_share() {
    let busy = Share::new(2);
    let neighbour = busy.neighbour();
    let stuck = async {
        sleep(Duration::from_secs(1)).await;
        busy.turn(Bulk::Write).await.expect("the keyspace is paced")
    };
    let ((), writes, reads, _stuck) = tokio::join!(
        trickle(&neighbour, Duration::from_millis(10)),
        flood(&busy, Bulk::Write, Duration::from_millis(40)),
        flood(&busy, Bulk::Read, Duration::ZERO),
        stuck
    );
    assert_near(writes, 0.25);
    assert_near(reads, 0.5);
}

#[tokio::test(start_paused = true)]
async fn the_load_follows_minutes_and_not_bursts() {
    let share = Share::new(2);
    for second in 1..=1500 {
        share.record(1000);
        sleep(Duration::from_secs(1)).await;
        assert!(share.load() < 100 || second > 30);
    }
    assert_near(share.load() as f64, 1000.0);
}

#[tokio::test(start_paused = true)]
async fn an_idle_keyspace_gives_way_to_a_quiet_one_but_that_not_to_itself() {
    let idle = Share::new(2);
    let quiet = idle.neighbour();
    trickle(&quiet, Duration::from_millis(10)).await;
    assert!(idle.has_quiet_neighbour());
    assert!(!quiet.has_quiet_neighbour());
}
