//! A careless operator with the real command line: forces and recovers the wrong member, twice, halfway and during
//! partitions, while clients write and old machines and clones return.
//!
//! The cluster has the production profile. Two timelines cannot be linearizable, so an episode checks the three promises
//! of `docs/contributing/adr/2026-12-31-timelines.md` instead.

mod acts;
mod checks;
mod writers;

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_testkit::wait::try_eventually;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_json::Value;

use super::production;
use super::timeline::Timeline;
use crate::client::Target;
use crate::cluster::{Cluster, ClusterSpec};
use crate::engines::Engines;
use crate::quorate::Quorate;
use writers::Writers;

const MEMBERS: usize = 3;
/// The machine that runs clones.
const SPARE: usize = MEMBERS;
const ACTS: usize = 8;

/// Starts episodes with consecutive seeds until `length` has passed.
///
/// # Errors
/// When an episode breaks a promise.
pub async fn run(first_seed: u64, length: Duration) -> Result<()> {
    let start = Instant::now();
    for seed in first_seed.. {
        let command = format!("cargo xtask chaos --careless --seed {seed} --minutes 0");
        println!("\n=== {command}");
        let mut episode = Episode::start(seed).await?;
        if let Err(error) = episode.run(seed).await {
            episode.cluster.keep();
            let dir = episode.cluster.dir().display();
            return Err(error.context(format!("data and logs are kept in {dir}; to reproduce: {command}")));
        }
        if start.elapsed() >= length {
            break;
        }
    }
    Ok(())
}

struct Episode {
    cluster: Cluster,
    quorate: Quorate,
    random: SmallRng,
    timeline: Timeline,
    /// Starts with the default keyspace.
    targets: Vec<Target>,
    writers: Writers,
}

impl Episode {
    async fn start(seed: u64) -> Result<Self> {
        let timeline = Timeline::start();
        let quorate = Quorate::find().context("a recovery needs Quorate as the server")?;
        let engines = if seed.is_multiple_of(4) { Engines::Sled } else { Engines::Redb };
        let cluster =
            production::start(ClusterSpec::new(MEMBERS).on(engines).in_namespaces().with_fast_elections()).await?;
        let mut cluster = cluster.context("cannot start a cluster on this machine")?;
        let targets = vec![Target::new(&cluster.endpoints())];
        cluster.prepare_member();
        Ok(Self {
            cluster,
            quorate,
            random: SmallRng::seed_from_u64(seed),
            timeline,
            targets,
            writers: Writers::default(),
        })
    }

    async fn run(&mut self, seed: u64) -> Result<()> {
        try_eventually("the cluster to form", async || self.check_whole()).await?;
        // Without a named keyspace, a forced member drops the others.
        if !seed.is_multiple_of(3) {
            self.run_command(0, &["keyspace", "create", "tenant"])?;
            self.targets.push(self.targets[0].named("tenant"));
            try_eventually("the new keyspace", async || self.check_whole()).await?;
        }
        self.writers.start(&self.targets);
        let rolled_back = self.any_member();
        let old_disk = self.cluster.dir().join("old-disk");
        self.copy_disk(rolled_back, &old_disk)?;
        for _ in 0..ACTS {
            self.act().await?;
        }
        self.reunite().await?;
        self.repair().await?;
        self.check_no_write_is_destroyed().await?;

        self.roll_back(rolled_back, &old_disk)?;
        self.reunite().await?;
        self.repair().await?;
        self.check_no_write_is_destroyed().await?;
        try_eventually("`check health` to pass", async || production::check_health(&self.quorate, &self.cluster)).await
    }

    fn command(&self, member: usize, args: &[&str]) -> Command {
        let mut command = production::as_root(&self.quorate, &self.cluster, member);
        command.args(args);
        command
    }

    fn run_command(&self, member: usize, args: &[&str]) -> Result<()> {
        let output = self.command(member, args).arg("--command-timeout=60s").output()?;
        ensure!(output.status.success(), "quorate {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Ignores the exit status, because a plan with a split brain has one that is not 0.
    fn query(&self, member: usize, args: &[&str]) -> Result<Value> {
        let output = self.command(member, args).arg("--write-out=json").output()?;
        serde_json::from_slice(&output.stdout)
            .with_context(|| format!("quorate {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr)))
    }
}

fn list<'a>(object: &'a Value, field: &str) -> Result<&'a Vec<Value>> {
    object[field].as_array().with_context(|| format!("no list {field} in {object}"))
}

fn text<'a>(object: &'a Value, field: &str) -> Result<&'a str> {
    object[field].as_str().with_context(|| format!("no text {field} in {object}"))
}
