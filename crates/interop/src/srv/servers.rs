//! Asks name servers in their order, without waiting out one that is silent.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a server is asked before the next is asked too. A failure moves on at once.
const HEAD_START: Duration = Duration::from_millis(500);

/// How long a server may still find a name that a later one has denied. Often only the first knows internal names.
const DENIAL_DELAY: Duration = Duration::from_millis(1500);

/// Returns the first success among `lookups`, one for each server. Otherwise returns an error that `is_denial`, which
/// says that the name does not exist, or else the last failure. `None` if there are no servers.
pub(super) async fn ask_in_turn<T, E>(
    lookups: Vec<impl Future<Output = Result<T, E>>>,
    is_denial: impl Fn(&E) -> bool,
) -> Option<Result<T, E>> {
    let mut waiting = lookups.into_iter().enumerate();
    let mut running = FuturesUnordered::new();
    let mut unanswered = BTreeSet::new();
    let mut failure = None;
    let (denier, denial) = loop {
        if let Some((server, lookup)) = waiting.next() {
            unanswered.insert(server);
            running.push(async move { (server, lookup.await) });
        }
        let Ok(finished) = tokio::time::timeout(HEAD_START, running.next()).await else { continue };
        let Some((server, outcome)) = finished else { return failure };
        unanswered.remove(&server);
        match outcome {
            Ok(found) => return Some(Ok(found)),
            Err(error) if is_denial(&error) => break (server, error),
            Err(error) => failure = Some(Err(error)),
        }
    };
    let deadline = Instant::now() + DENIAL_DELAY;
    while unanswered.first().is_some_and(|server| *server < denier)
        && let Ok(Some((server, outcome))) = timeout_at(deadline, running.next()).await
    {
        if outcome.is_ok() {
            return Some(outcome);
        }
        unanswered.remove(&server);
    }
    Some(Err(denial))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Outcome = Result<&'static str, &'static str>;

    const SILENT: (u64, Outcome) = (40_000, Err("timed out"));
    const DENIES: (u64, Outcome) = (0, Err("denied"));
    const FINDS: (u64, Outcome) = (0, Ok("found"));

    #[tokio::test(start_paused = true)]
    async fn a_silent_or_failing_server_delays_the_next_only_briefly() {
        // Each server's delay in milliseconds and its outcome, and then the same for the whole lookup.
        for (servers, expected) in [
            (&[FINDS, SILENT][..], FINDS),
            (&[DENIES, FINDS], DENIES),
            (&[SILENT, FINDS], (500, Ok("found"))),
            (&[SILENT, SILENT, FINDS], (1000, Ok("found"))),
            (&[(0, Err("refused")), FINDS], FINDS),
            (&[SILENT, DENIES], (2000, Err("denied"))),
            (&[(1200, Ok("internal")), DENIES], (1200, Ok("internal"))),
            (&[SILENT, SILENT], (40_500, Err("timed out"))),
        ] {
            let lookups = servers.iter().map(async |(delay_ms, outcome)| {
                tokio::time::sleep(Duration::from_millis(*delay_ms)).await;
                *outcome
            });
            let began = Instant::now();
            let outcome = ask_in_turn(lookups.collect(), |error| *error == "denied").await.unwrap();
            assert_eq!((began.elapsed().as_millis() as u64, outcome), expected, "{servers:?}");
        }
    }
}
