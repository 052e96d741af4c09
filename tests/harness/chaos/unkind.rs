//! Faults that hinder new connections between members. Unlike with most faults, the cluster must serve while they last.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use quorate_testkit::wait::WAIT_TIMEOUT;

use super::probes;
use crate::client::Target;
use crate::cluster::Cluster;
use crate::dns::Answers;

/// Allows for a few slow attempts, and for elections after them. In an unoptimized build, only a hang is a violation.
const SERVING_TIMEOUT: Duration = if cfg!(debug_assertions) { WAIT_TIMEOUT } else { Duration::from_secs(30) };
/// Longer than the election timeout.
const SLOWNESS: Duration = Duration::from_millis(1500);

/// What a new connection meets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Obstacle {
    /// Every lookup is slow.
    SlowDns,
    /// The victim's lookups fail, so it cannot dial the others.
    FailingDns,
    /// The first address of every name drops packets.
    DeadAddress,
    /// Every connection's first response is slow.
    SlowHandshake,
    /// The others cannot dial the victim.
    Firewall,
}

impl Obstacle {
    /// Whether it stops one member's connections, instead of delaying those of all.
    pub fn blocks_victim(self) -> bool {
        matches!(self, Self::FailingDns | Self::Firewall)
    }

    /// Keeps the obstacle for at least `hold`, and returns how long the members took to serve despite it.
    pub(super) async fn run(
        self,
        cluster: &Cluster,
        targets: &[Target],
        victim: usize,
        hold: Duration,
    ) -> Result<Duration> {
        let members = 0..targets[0].endpoints.len();
        let is_blocked = |member| self.blocks_victim() && member == victim;
        let links = cluster.links();
        let answer = |member, answers| cluster.name_server(member).set(answers);
        match self {
            Self::SlowDns => members.clone().for_each(|member| answer(member, Answers::Late(SLOWNESS))),
            Self::FailingDns => answer(victim, Answers::Failing),
            Self::DeadAddress => {
                for member in members.clone() {
                    answer(member, Answers::AlsoWith(links.dead_address(member)?));
                }
            }
            Self::SlowHandshake => {}
            Self::Firewall => links.add_firewall(victim)?,
        }
        cluster.reconnect_peers(if self == Self::SlowHandshake { SLOWNESS } else { Duration::ZERO });

        let start = Instant::now();
        let serving = members
            .clone()
            .filter(|member| !is_blocked(*member))
            .flat_map(|member| targets.iter().map(move |target| probes::wait_serving(target.clone(), member)));
        try_join_all(serving).await.with_context(|| format!("no service during {self:?}"))?;
        let took = start.elapsed();
        ensure!(
            took <= SERVING_TIMEOUT,
            "service during {self:?} took {took:?}, over the limit of {SERVING_TIMEOUT:?}"
        );
        tokio::time::sleep(hold.saturating_sub(took)).await;

        match self {
            Self::SlowDns | Self::FailingDns | Self::DeadAddress => {
                members.for_each(|member| answer(member, Answers::Correct))
            }
            Self::SlowHandshake => cluster.reconnect_peers(Duration::ZERO),
            Self::Firewall => links.remove_firewall(victim)?,
        }
        links.heal()?;
        Ok(took)
    }
}
