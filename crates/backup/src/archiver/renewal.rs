//! After each new base, uploads again what a restore needs besides bases and log. Runs on the leader.
//!
//! A write-once bucket locks an object for a period from its creation. The catalog, the placement and the timeline's
//! [record] may not change for months, and would otherwise lose their locks while the bases still have theirs.

use super::bases::{Retries, check_interval};
use super::clock::now_ms;
use super::context::Context;
use super::status::Task;
use crate::catalog::{Catalog, list};
use crate::error::Result;
use crate::format::{Base, Home, Name, Record, SharedBase, TimelineId};
use crate::{placement, record};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// How soon a new leader checks, so that frequent elections cannot put the renewal off.
const FIRST_DELAY_MAX: Duration = Duration::from_mins(1);

pub(super) async fn run(context: &Context, runs: watch::Receiver<Option<TimelineId>>) -> ! {
    let mut backoff = Retries::default();
    let mut delay = check_interval(context).min(FIRST_DELAY_MAX);
    loop {
        sleep(delay).await;
        let Some(timeline) = *runs.borrow() else { continue };
        let outcome = renew_if_due(context, timeline).await;
        delay = backoff.after(outcome.is_ok()).unwrap_or_else(|| check_interval(context));
        context.status.report(Task::Renewal, outcome);
    }
}

async fn renew_if_due(context: &Context, timeline: TimelineId) -> Result<()> {
    let location = &context.location;
    let time_ms = now_ms();
    let records = list::<Record>(location, timeline, None).await?;
    let own = list::<Base>(location, timeline, None).await?.into_iter().map(|(base, _)| base.time_ms);
    let named = list(location, timeline, None).await?.into_iter().map(|(SharedBase(_, base), _)| base.time_ms);
    // Times from a clock that was ahead would stop the renewals, or cause one at every check.
    let is_past = |other_ms: &u64| *other_ms <= time_ms;
    let renewed_ms = records.iter().map(|(record, _)| record.time_ms).filter(is_past).max();
    if own.chain(named).filter(is_past).max() <= renewed_ms {
        return Ok(());
    }
    context.is_catalog_due.store(true, Ordering::Relaxed);
    if !context.is_cluster() {
        placement::renew(location, timeline, time_ms).await?;
    }
    // The record comes last, because it marks the renewal as done.
    let mut catalog = Catalog::empty(Home::Own(timeline));
    record::load(location, &mut catalog).await?;
    record::put(location, timeline, &catalog, time_ms).await?;
    location.discard(records.iter().map(|(record, _)| record.path(timeline)).collect()).await;
    Ok(())
}
