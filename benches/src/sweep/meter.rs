//! Measures what an operation costs, including the work that the servers do after they have responded.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use crate::cluster::{Cluster, peak_rss_bytes};
use crate::cpu_clock;
use crate::figure::Figure;
use crate::report::median;

const QUIET_WINDOW: Duration = Duration::from_millis(200);
/// Together longer than the second for which Quorate defers a flush or a training, and etcd's 100 ms.
const QUIET_WINDOWS: u32 = 7;
/// A member is quiet if it uses no more CPU than this in a window. Heartbeats stay below it.
const QUIET_CPU: Duration = Duration::from_millis(8);
const QUIET_TIMEOUT: Duration = Duration::from_secs(600);

/// The cost of one run of a row.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// Of the servers until they are quiet again, and of the command or the client library.
    pub cpu: Duration,
    /// Until the last response.
    pub time: Duration,
    /// The peak resident memory of the largest member.
    pub peak_bytes: u64,
}

impl Cost {
    /// The median of each field, or `None` if there are no costs.
    pub fn median(costs: &[Cost]) -> Option<Cost> {
        let of = |field: fn(&Cost) -> f64| median(costs.iter().map(field).collect());
        Some(Cost {
            cpu: Duration::from_secs_f64(of(|cost| cost.cpu.as_secs_f64())?),
            time: Duration::from_secs_f64(of(|cost| cost.time.as_secs_f64())?),
            peak_bytes: of(|cost| cost.peak_bytes as f64)? as u64,
        })
    }

    pub fn figures(&self) -> [Figure; 3] {
        [Figure::time("CPU", self.cpu), Figure::time("time", self.time), Figure::size("peak RSS", self.peak_bytes)]
    }
}

/// A measurement in progress.
pub struct Meter {
    start: Instant,
    servers: ServerCpu,
    settles: bool,
    /// What commands and the client library have used since the start.
    pub client_cpu: Duration,
}

impl Meter {
    /// With `settles`, it starts and finishes only once the servers have done their background work.
    pub async fn start(cluster: &Cluster, settles: bool) -> Result<Meter> {
        if settles {
            wait_until_quiet(cluster).await?;
        }
        let servers = ServerCpu::read(cluster)?;
        for pid in servers.0.keys() {
            // This resets the peak of resident memory.
            std::fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
        }
        Ok(Meter { start: Instant::now(), servers, settles, client_cpu: Duration::ZERO })
    }

    pub async fn finish(self, cluster: &Cluster) -> Result<Cost> {
        let time = self.start.elapsed();
        let mut cpu = ServerCpu::read(cluster)?.since(&self.servers) + self.client_cpu;
        if self.settles {
            cpu += wait_until_quiet(cluster).await?;
        }
        let mut peak_bytes = 0;
        for member in cluster.members.running() {
            peak_bytes = peak_rss_bytes(cluster.members.process(member))?.max(peak_bytes);
        }
        Ok(Cost { cpu, time, peak_bytes })
    }
}

/// The CPU time of each running member, by process ID, because a row may kill or restart members.
struct ServerCpu(BTreeMap<u32, Duration>);

impl ServerCpu {
    fn read(cluster: &Cluster) -> Result<ServerCpu> {
        let pids = cluster.members.running().into_iter().map(|member| cluster.members.pid(member));
        pids.map(|pid| Ok((pid, cpu_clock::of_process(pid)?))).collect::<Result<_>>().map(ServerCpu)
    }

    fn since(&self, earlier: &ServerCpu) -> Duration {
        self.0.iter().map(|(pid, cpu)| cpu.saturating_sub(earlier.0.get(pid).copied().unwrap_or_default())).sum()
    }
}

/// Returns the CPU time that the servers use meanwhile, without that of idling.
async fn wait_until_quiet(cluster: &Cluster) -> Result<Duration> {
    let start = Instant::now();
    let mut busy = Duration::ZERO;
    let mut quiet_windows = 0;
    while start.elapsed() < QUIET_TIMEOUT {
        let before = ServerCpu::read(cluster)?;
        tokio::time::sleep(QUIET_WINDOW).await;
        let used = ServerCpu::read(cluster)?.since(&before);
        if used <= QUIET_CPU * before.0.len() as u32 {
            quiet_windows += 1;
        } else {
            quiet_windows = 0;
            busy += used;
        }
        if quiet_windows == QUIET_WINDOWS {
            return Ok(busy);
        }
    }
    bail!("the servers are still busy after {QUIET_TIMEOUT:?}")
}
