//! The harness under every test and benchmark that runs a cluster of server processes.
//!
//! It owns the members' addresses, files and processes, and speaks no protocol. Each suite adds its own client.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use anyhow::Result;
use tempfile::TempDir;

use crate::wait::eventually;
use crate::{Member, Process, Signal, read_log};

/// Lengthens the election timeout, so that a busy machine does not replace the leader that a test relies on.
///
/// A failover then takes up to 4 s, and a lease lasts at least 5 s. A later `--election-timeout` overrides this flag.
pub const STABLE_LEADER: &str = "--election-timeout=3000";

/// Members, identified by their index. A method that acts on a member's process panics unless that is running.
///
/// Dropping the cluster kills the processes. If the test failed, it keeps the data and prints the tail of each log.
#[derive(Debug)]
pub struct ProcessCluster {
    slots: Vec<Slot>,
    dir: PathBuf,
    // Declared last, so that it is removed after the processes have ended.
    temporary: Option<TempDir>,
}

#[derive(Debug)]
struct Slot {
    member: Member,
    /// The latest process, even if it has exited.
    process: Option<Process>,
    state: State,
}

/// What the test expects of a process. One that has crashed unnoticed is still `Running`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Down,
    Running,
    Paused,
}

impl ProcessCluster {
    /// A cluster without members, which removes `dir` when it is dropped.
    pub fn new(dir: TempDir) -> Self {
        Self { slots: Vec::new(), dir: dir.path().to_owned(), temporary: Some(dir) }
    }

    /// A cluster without members, whose files stay in `dir`.
    pub fn in_dir(dir: &Path) -> Self {
        Self { slots: Vec::new(), dir: dir.to_owned(), temporary: None }
    }

    /// Starts `size` members on loopback, without waiting for them. See [`bootstrap`](Self::bootstrap).
    ///
    /// # Errors
    /// If no port is free or a process cannot be started.
    pub fn start(dir: TempDir, size: usize, server: impl Fn() -> Command) -> Result<Self> {
        let mut cluster = Self::new(dir);
        for _ in 0..size {
            cluster.add_on_loopback()?;
        }
        cluster.bootstrap(server)?;
        Ok(cluster)
    }

    /// Adds a member without starting it.
    pub fn add(&mut self, member: Member) {
        self.slots.push(Slot { member, process: None, state: State::Down });
    }

    /// Adds the next of the members `m0`, `m1` and so on, without starting it.
    ///
    /// # Errors
    /// If no port is free.
    pub fn add_on_loopback(&mut self) -> Result<&mut Member> {
        let index = self.len();
        self.add(Member::new(&self.dir, &format!("m{index}"))?);
        Ok(self.member_mut(index))
    }

    /// Starts all members as a new cluster. `server` returns the command to which a member's flags are added.
    ///
    /// # Errors
    /// If a process cannot be started.
    pub fn bootstrap(&mut self, server: impl Fn() -> Command) -> Result<()> {
        for member in 0..self.len() {
            let mut command = server();
            command.args(self.member(member).flags()).arg(self.initial_cluster_flag(0..self.len()));
            self.run(member, command)?;
        }
        Ok(())
    }

    /// `--initial-cluster` with these members.
    pub fn initial_cluster_flag(&self, members: impl IntoIterator<Item = usize>) -> String {
        let members = members.into_iter().map(|member| self.member(member));
        let pairs: Vec<_> = members.map(|member| format!("{}={}", member.name, member.peer)).collect();
        format!("--initial-cluster={}", pairs.join(","))
    }

    /// The number of members, whether or not they run.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Whether the cluster has no members.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// A member's name, addresses and files.
    pub fn member(&self, member: usize) -> &Member {
        &self.slots[member].member
    }

    /// Changes a member from its next [`run`](Self::run).
    pub fn member_mut(&mut self, member: usize) -> &mut Member {
        &mut self.slots[member].member
    }

    /// All members.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.slots.iter().map(|slot| &slot.member)
    }

    /// The client URL of a member.
    pub fn endpoint(&self, member: usize) -> String {
        self.member(member).client_url()
    }

    /// The client URLs of all members.
    pub fn endpoints(&self) -> Vec<String> {
        self.members().map(Member::client_url).collect()
    }

    /// The peer URL of a member.
    pub fn peer_url(&self, member: usize) -> String {
        self.member(member).peer_url()
    }

    /// The directory for data, logs and the test's own files.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The data directory of a member.
    pub fn data_dir(&self, member: usize) -> PathBuf {
        self.member(member).data_dir.clone()
    }

    /// A member's log, across all restarts.
    pub fn log(&self, member: usize) -> String {
        read_log(&self.member(member).log_path())
    }

    /// Keeps the data and logs after the cluster is dropped. Returns their directory, unless it was already kept.
    pub fn keep(&mut self) -> Option<PathBuf> {
        self.temporary.take().map(TempDir::keep)
    }

    /// Starts a member that is down with a complete command line.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub fn run(&mut self, member: usize, command: Command) -> Result<()> {
        let slot = &mut self.slots[member];
        assert_eq!(slot.state, State::Down, "{} is still running", slot.member.name);
        slot.process = Some(Process::start(command, slot.member.log_path())?);
        slot.state = State::Running;
        Ok(())
    }

    /// Repeats a member's last command line, after killing the process if it is running.
    pub fn run_again(&mut self, member: usize) {
        let slot = &mut self.slots[member];
        slot.process.as_mut().expect("a member that has run").restart();
        slot.state = State::Running;
    }

    /// Whether a member was started and has not been seen to exit.
    pub fn is_running(&self, member: usize) -> bool {
        self.slots[member].state != State::Down
    }

    /// The members that are running and not paused.
    pub fn running(&self) -> Vec<usize> {
        (0..self.len()).filter(|member| self.slots[*member].state == State::Running).collect()
    }

    /// A member's process.
    #[track_caller]
    pub fn process(&self, member: usize) -> &Process {
        self.slots[member].process.as_ref().filter(|_| self.is_running(member)).expect("a running member")
    }

    /// The process ID of a member.
    pub fn pid(&self, member: usize) -> u32 {
        self.process(member).id()
    }

    /// Kills a member with SIGKILL.
    pub fn kill9(&mut self, member: usize) {
        self.process(member).kill();
        self.slots[member].state = State::Down;
    }

    /// Kills a member, unless it is down.
    pub fn kill_if_running(&mut self, member: usize) {
        if self.is_running(member) {
            self.kill9(member);
        }
    }

    /// Pauses a member with SIGSTOP. Its connections stay open.
    pub fn stop(&mut self, member: usize) {
        self.process(member).pause();
        self.slots[member].state = State::Paused;
    }

    /// Resumes a paused member with SIGCONT.
    pub fn cont(&mut self, member: usize) {
        self.process(member).signal(Signal::CONT);
        self.slots[member].state = State::Running;
    }

    /// Returns a member's exit status if it has exited since the last check.
    pub fn try_exit(&mut self, member: usize) -> Option<ExitStatus> {
        let status = self.is_running(member).then(|| self.process(member))?.exit_status()?;
        self.slots[member].state = State::Down;
        Some(status)
    }

    /// Waits for a member to exit, and panics if it does not.
    pub async fn wait_exit(&mut self, member: usize) -> ExitStatus {
        eventually(&format!("{} to exit", self.member(member).name), async || self.try_exit(member)).await
    }

    /// Blocks until a member exits, and panics if it does not.
    #[track_caller]
    pub fn expect_exit(&mut self, member: usize) -> ExitStatus {
        let status = self.process(member).wait_exit();
        self.slots[member].state = State::Down;
        status
    }
}

impl Drop for ProcessCluster {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(dir) = self.keep()
        {
            eprintln!("data and logs are kept in {}", dir.display());
        }
    }
}
