//! The findings of the cluster's health check, as a metric.
//!
//! The check calls every member, so a scrape never waits for it. A scrape reports the previous result and asks for a new
//! one, and a member that is not scraped does no work.

use super::SharedState;
use super::context::RequestContext;
use super::service::overview;
use crate::auth::Credentials;
use parking_lot::Mutex;
use quorate_node::metrics::Scrape;
use quorate_node::{DEFAULT_KEYSPACE, Node};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// The least time between two checks.
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Findings {
    /// By check and severity.
    counts: Mutex<BTreeMap<[String; 2], u64>>,
    scraped: watch::Sender<()>,
}

impl Findings {
    /// Starts the task that runs the checks. It ends when `shared` is dropped.
    pub fn start(shared: &Arc<SharedState>) {
        tokio::spawn(refresh(Arc::downgrade(shared), shared.findings.scraped.subscribe()));
    }

    pub fn scrape(&self, out: &mut Scrape) {
        self.scraped.send_replace(());
        let help = "Findings of `quorate status` as of an earlier scrape, on the leader and on members without one.";
        let mut family = out.gauge_vec("quorate_health_findings", help, &["check", "severity"]);
        for ([check, severity], count) in self.counts.lock().iter() {
            family.sample([check, severity], *count);
        }
    }
}

fn speaks_for_cluster(node: &Node) -> bool {
    node.leads() || !node.has_leader()
}

async fn refresh(shared: Weak<SharedState>, mut scraped: watch::Receiver<()>) {
    while scraped.changed().await.is_ok() {
        let Some(shared) = shared.upgrade() else { return };
        let budget = shared.budgets.of(DEFAULT_KEYSPACE);
        let mut ctx = RequestContext::new(shared, Credentials::None, None, budget);
        ctx.node = ctx.system.clone();
        let mut counts = BTreeMap::new();
        if speaks_for_cluster(&ctx.node) {
            match overview::assess(&ctx, false).await {
                Ok(overview) => {
                    for finding in overview.findings {
                        *counts.entry([finding.check, finding.severity.to_lowercase()]).or_default() += 1;
                    }
                }
                Err(_) => counts.extend([(["report", "warning"].map(String::from), 1)]),
            }
        }
        *ctx.findings.counts.lock() = counts;
        drop(ctx);
        tokio::time::sleep(INTERVAL).await;
    }
}
