//! Sorts a member's keyspaces into idle, quiet and busy ones, and divides the member among the busy ones.

use super::{Share, Standing};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_millis(20);

/// The time constants of the moving averages for pacing and for placement.
const RECENT: Duration = Duration::from_millis(500);
const LONG_TERM: Duration = Duration::from_secs(300);

/// The cost per second from which a keyspace counts as busy.
const BUSY_COST_BYTES: f64 = (2 << 20) as f64;

/// One request raises the recent rate to 2 a second, so a health probe does not make an idle keyspace count as quiet.
const QUIET_REQUESTS: f64 = 2.1;

/// What the busy keyspaces get together beside a quiet one, for each kind of [`Bulk`](super::Bulk) work. Writes get
/// half as much, because their write-back later costs about as much again.
const CONCURRENCY_PER_CORE: [f64; 3] = [0.125, 0.25, 0.25];

/// What they get at least if none is quiet. With less, writes could not overlap their fsyncs.
const CONCURRENCY_MIN: f64 = 3.0;

pub(super) struct Census {
    cores: f64,
    updated: Instant,
    meters: Vec<Meter>,
}

/// The rates of one keyspace, per second.
#[derive(Default)]
struct Meter {
    share: Weak<Share>,
    weight: f64,
    requests: f64,
    cost_bytes: f64,
    load: f64,
}

impl Meter {
    fn is_busy(&self) -> bool {
        self.cost_bytes >= BUSY_COST_BYTES
    }

    fn is_quiet(&self) -> bool {
        !self.is_busy() && self.requests >= QUIET_REQUESTS
    }
}

impl Census {
    pub fn new(cores: usize) -> Self {
        Self { cores: cores as f64, updated: Instant::now(), meters: Vec::new() }
    }

    pub fn add(&mut self, share: &Arc<Share>) {
        self.meters.push(Meter { share: Arc::downgrade(share), ..Meter::default() });
    }

    /// Whoever asks for a standing takes the census, so it needs no timer.
    pub fn update_if_due(&mut self) {
        let elapsed = self.updated.elapsed();
        if elapsed >= INTERVAL {
            self.updated += elapsed;
            self.measure(elapsed);
            self.divide();
        }
    }

    fn measure(&mut self, elapsed: Duration) {
        let [recent, long_term] = [RECENT, LONG_TERM].map(|period| 1.0 - (-elapsed.div_duration_f64(period)).exp());
        self.meters.retain_mut(|meter| {
            let Some(share) = meter.share.upgrade() else { return false };
            let requests = share.requests.swap(0, Relaxed) as f64 / elapsed.as_secs_f64();
            let cost_bytes = share.cost_bytes.swap(0, Relaxed) as f64 / elapsed.as_secs_f64();
            meter.weight = share.weight.load(Relaxed).into();
            meter.requests += (requests - meter.requests) * recent;
            meter.cost_bytes += (cost_bytes - meter.cost_bytes) * recent;
            meter.load += (cost_bytes - meter.load) * long_term;
            true
        });
    }

    fn divide(&self) {
        let busy = || self.meters.iter().filter(|meter| meter.is_busy());
        let quiet = self.meters.iter().filter(|meter| meter.is_quiet()).count();
        let total = if quiet > 0 {
            Some(CONCURRENCY_PER_CORE.map(|per_core| per_core * self.cores))
        } else {
            (busy().count() > 1).then_some([self.cores.max(CONCURRENCY_MIN); 3])
        };
        let weights: f64 = busy().map(|meter| meter.weight).sum();
        for meter in &self.meters {
            let Some(share) = meter.share.upgrade() else { continue };
            let concurrency =
                total.filter(|_| meter.is_busy()).map(|lanes| lanes.map(|total| total * meter.weight / weights));
            let has_quiet_neighbour = quiet > usize::from(meter.is_quiet());
            *share.standing.lock() = Standing { concurrency, has_quiet_neighbour, load: meter.load };
        }
    }
}
