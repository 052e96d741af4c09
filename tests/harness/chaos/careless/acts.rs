//! The faults, the operator's mistakes, and the repair that follows the manual.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_testkit::wait::try_eventually;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{Episode, MEMBERS, SPARE, list, text};
use crate::client::Target;

impl Episode {
    pub(super) fn any_member(&mut self) -> usize {
        self.random.random_range(0..MEMBERS)
    }

    pub(super) async fn act(&mut self) -> Result<()> {
        let member = self.any_member();
        let others: Vec<_> = (0..MEMBERS).filter(|other| *other != member).collect();
        match self.random.random_range(0..5) {
            0 => others.iter().for_each(|other| self.kill(*other)),
            1 => others.iter().for_each(|other| self.boot(*other, &[])),
            2 | 3 => {
                self.timeline.log(&format!("isolate m{member}"));
                self.cluster.links().heal()?;
                self.cluster.links().split(&[member], &others)?;
            }
            _ => {
                self.timeline.log("heal the network");
                self.cluster.links().heal()?;
            }
        }
        if !self.cluster.is_running(member) {
            self.boot(member, &[]);
        }
        self.pass_up_to(4000).await?;
        let is_interrupted = self.random.random_bool(0.25);
        let mut recovery = None;
        match self.random.random_range(0..6) {
            0 => self.run_clone(member).await?,
            1 | 2 => self.boot(member, &["--force-new-cluster"]),
            _ => match self.plan(member) {
                Ok(command) => recovery = command.map(|mut command| command.spawn()).transpose()?,
                Err(error) => self.timeline.log(&format!("m{member} has no plan: {error}")),
            },
        }
        self.pass_up_to(8000).await?;
        if is_interrupted {
            self.kill(member);
        }
        if let Some(recovery) = recovery {
            let output = recovery.wait_with_output()?;
            self.timeline.log(&format!("  {} {}", output.status, String::from_utf8_lossy(&output.stderr).trim_end()));
        }
        Ok(())
    }

    fn kill(&mut self, member: usize) {
        self.timeline.log(&format!("kill m{member}"));
        self.cluster.kill_if_running(member);
    }

    /// Starts or restarts a member.
    pub(super) fn boot(&mut self, member: usize, flags: &[&str]) {
        self.timeline.log(&format!("boot m{member} {}", flags.join(" ")));
        self.cluster.kill_if_running(member);
        self.cluster.restart_with(member, flags);
    }

    async fn pass_up_to(&mut self, millis: u64) -> Result<()> {
        let length = Duration::from_millis(self.random.random_range(0..millis));
        self.pass(length).await
    }

    /// Lets time pass. A member may exit only to refuse `--force-new-cluster`, and is then started without it.
    pub(super) async fn pass(&mut self, length: Duration) -> Result<()> {
        let start = Instant::now();
        while start.elapsed() < length {
            tokio::time::sleep(Duration::from_millis(50)).await;
            for member in 0..MEMBERS {
                let Some(status) = self.cluster.try_exit(member) else { continue };
                let log = self.cluster.log(member);
                let exit = format!("m{member} exited ({status}): {}", log.lines().last().unwrap_or_default());
                ensure!(status.code().is_some() && exit.contains("--force-new-cluster"), exit);
                self.timeline.log(&exit);
                self.boot(member, &[]);
            }
        }
        Ok(())
    }

    /// Takes a snapshot of a running member's data directory.
    pub(super) fn copy_disk(&mut self, member: usize, to: &Path) -> Result<()> {
        self.cluster.stop(member);
        let status = Command::new("cp").arg("-a").arg(self.cluster.data_dir(member)).arg(to).status();
        self.cluster.cont(member);
        ensure!(status?.success(), "cannot copy the data of m{member}");
        Ok(())
    }

    /// Leaves the member stopped.
    pub(super) fn roll_back(&mut self, member: usize, old_disk: &Path) -> Result<()> {
        self.kill(member);
        self.timeline.log(&format!("give m{member} its old disk"));
        std::fs::remove_dir_all(self.cluster.data_dir(member))?;
        Ok(std::fs::rename(old_disk, self.cluster.data_dir(member))?)
    }

    /// As in a test of VM backups, beside an original that serves.
    async fn run_clone(&mut self, member: usize) -> Result<()> {
        if Target::new(&self.cluster.endpoints())
            .client(member, Duration::from_secs(5))
            .get("any", false)
            .await
            .is_err()
        {
            return Ok(());
        }
        self.timeline.log(&format!("run a clone of m{member}"));
        let disk = self.cluster.data_dir(SPARE);
        self.copy_disk(member, &disk)?;
        self.cluster.member_mut(SPARE).name = format!("m{member}");
        self.cluster.restart(SPARE);
        self.pass(Duration::from_secs(8)).await?;
        self.cluster.kill_if_running(SPARE);
        Ok(std::fs::remove_dir_all(disk)?)
    }

    /// The command that recovers through `member`, and keeps any side of a split brain. `None` if there is nothing to do.
    fn plan(&mut self, member: usize) -> Result<Option<Command>> {
        let plan = self.query(member, &["recover", "--dry-run"])?;
        let keyspaces = list(&plan, "keyspaces")?;
        if keyspaces.is_empty() {
            return Ok(None);
        }
        let mut args = vec!["recover", "--yes"];
        let mut kept = Vec::new();
        for keyspace in keyspaces {
            if let Some(side) = list(keyspace, "sides")?.choose(&mut self.random) {
                args.extend(["--keep", text(side, "timeline")?]);
                kept.push(format!(", keep {} of {}", keyspace["name"], side["members"]));
            }
        }
        self.timeline.log(&format!("recover through m{member}{}", kept.concat()));
        Ok(Some(self.command(member, &args)))
    }

    /// Runs `quorate recover` until the cluster is whole.
    pub(super) async fn repair(&mut self) -> Result<()> {
        try_eventually("the repair", async || {
            let member = self.any_member();
            if let Some(mut command) = self.plan(member)? {
                let output = command.output()?;
                ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            }
            self.check_whole()
        })
        .await
    }
}
