//! Runs a cluster on loopback and reads its resource usage from `/proc`.
//!
//! Only etcd's command-line flags are used, so the same code starts either system.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_testkit::relay::{Delay, Relay};
use quorate_testkit::{Process, ProcessCluster, free_address};

use crate::cpu_clock;
use crate::tls::{self, Credentials};

/// The number of members in a cluster, unless a scenario needs only one.
pub const MEMBERS: usize = 3;

/// How to start a member of one system.
#[derive(Clone, Debug)]
pub struct System {
    /// The name shown in reports.
    pub name: String,
    /// The server's binary.
    pub binary: PathBuf,
    /// Arguments placed before the etcd flags: a subcommand, or flags specific to this system.
    pub args: Vec<String>,
}

impl System {
    /// Describes the system in `binary`. If its file name starts with `quorate`, the `server` subcommand is added.
    pub fn new(binary: &Path, extra_args: &[String]) -> System {
        let name = binary.file_stem().map_or_else(String::new, |stem| stem.to_string_lossy().into_owned());
        let mut args = Vec::new();
        if name.starts_with("quorate") {
            args.push("server".to_owned());
        }
        args.extend_from_slice(extra_args);
        // Members run in their own directories. A bare name is looked up in PATH instead.
        let absolute = std::path::absolute(binary).ok().filter(|_| binary.components().count() > 1);
        System { name, binary: absolute.unwrap_or_else(|| binary.to_owned()), args }
    }

    /// Raises etcd's default quota of 2 GiB. Quorate's is the size of the disk.
    pub fn with_large_quota(mut self) -> System {
        if !self.is_quorate() {
            self.args.insert(0, format!("--quota-backend-bytes={}", 64_u64 << 30));
        }
        self
    }

    /// Whether this is Quorate rather than etcd.
    pub fn is_quorate(&self) -> bool {
        self.name.starts_with("quorate")
    }

    /// Returns the first line of the binary's `--version` output, or an empty string.
    pub fn version(&self) -> String {
        let output = Command::new(&self.binary).arg("--version").stdin(Stdio::null()).output();
        let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
        text.lines().next().unwrap_or_default().to_owned()
    }

    /// The command to which a member's flags are added.
    pub fn command(&self, flags: &[String]) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(&self.args).args(["--initial-cluster-token", "bench", "--log-level", "error"]).args(flags);
        command
    }
}

/// Cumulative user and system CPU time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CpuTime(Duration);

impl CpuTime {
    /// Returns the CPU time of the calling process.
    pub fn of_this_process() -> Result<CpuTime> {
        CpuTime::of([std::process::id()])
    }

    fn of(pids: impl IntoIterator<Item = u32>) -> Result<CpuTime> {
        pids.into_iter().map(cpu_clock::of_process).sum::<Result<_>>().map(CpuTime)
    }

    /// Time used since `earlier`.
    pub fn since(self, earlier: CpuTime) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// How clients and members connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// Plain TCP.
    Plain,
    /// TLS for clients, and mutual TLS between members.
    Tls,
    /// Plain TCP, with a relay that adds this round-trip time between members.
    Delayed(Duration),
}

/// A running cluster. Dropping it kills the members; their data stays in the directory.
pub struct Cluster {
    pub(crate) members: ProcessCluster,
    client_ports: Vec<u16>,
    _relays: Vec<Relay>,
    system: System,
    flags: Vec<String>,
    /// What clients need to connect, if the cluster uses TLS.
    pub credentials: Option<Credentials>,
}

impl Cluster {
    /// Starts [`MEMBERS`] members with their data and logs under `dir`. Does not wait for them to become ready.
    ///
    /// # Errors
    /// If the directory cannot be created or the binary cannot be started.
    pub fn start(system: &System, dir: &Path) -> Result<Cluster> {
        Cluster::start_with(system, dir, MEMBERS, Network::Plain)
    }

    /// Like [`Cluster::start`], with `size` members on `network`.
    pub fn start_with(system: &System, dir: &Path, size: usize, network: Network) -> Result<Cluster> {
        std::fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
        let (credentials, flags) = if network == Network::Tls {
            tls::generate(dir).map(|(credentials, flags)| (Some(credentials), flags))?
        } else {
            (None, Vec::new())
        };
        let scheme = if credentials.is_some() { "https" } else { "http" };
        let mut relays = Vec::new();
        let mut members = ProcessCluster::in_dir(dir);
        for _ in 0..size {
            let member = members.add_on_loopback()?;
            member.client.scheme = scheme;
            member.peer.scheme = scheme;
            if let Network::Delayed(round_trip) = network {
                let (relay, address) = delay(member.peer.address.clone(), round_trip)?;
                member.relay_target = Some(relay.target().to_owned());
                member.peer.address = address;
                relays.push(relay);
            }
        }
        members.bootstrap(|| system.command(&flags))?;
        let client_ports = members.members().map(|member| member.client.port()).collect();
        Ok(Cluster { members, client_ports, _relays: relays, system: system.clone(), flags, credentials })
    }

    /// Like [`Cluster::start`], for a `quorate` binary with TLS, encryption and a continuous backup.
    pub fn start_protected(binary: &Path, dir: &Path) -> Result<Cluster> {
        std::fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
        let key = dir.join("master.key");
        std::fs::write(&key, rand::random::<[u8; 32]>())?;
        let flags = [
            format!("--encryption-key-file={}", key.display()),
            format!("--backup-url=file://{}/archive", dir.display()),
        ];
        Cluster::start_with(&System::new(binary, &flags), dir, MEMBERS, Network::Tls)
    }

    /// Starts a member that is down, and that has been added to the cluster anew.
    pub fn join(&mut self, member: usize) -> Result<()> {
        let mut command = self.system.command(&self.flags);
        command.args(self.members.member(member).flags()).arg(self.members.initial_cluster_flag(0..self.members.len()));
        command.arg("--initial-cluster-state=existing");
        self.members.run(member, command)
    }

    fn processes(&self) -> impl Iterator<Item = &Process> {
        (0..self.members.len()).map(|member| self.members.process(member))
    }

    /// Kills every member with SIGKILL and starts it again. Does not wait for the members to become ready.
    pub fn restart(&mut self) {
        (0..self.members.len()).for_each(|member| self.members.run_again(member));
    }

    /// The members' data directories.
    pub fn data_dirs(&self) -> Vec<PathBuf> {
        self.members.members().map(|member| member.data_dir.clone()).collect()
    }

    /// Ports of the members' client listeners on 127.0.0.1.
    pub fn client_ports(&self) -> &[u16] {
        &self.client_ports
    }

    /// The members' process IDs.
    pub fn pids(&self) -> impl Iterator<Item = u32> {
        self.processes().map(Process::id)
    }

    /// Checks that all members are still running.
    ///
    /// # Errors
    /// If a member has exited.
    pub fn check_alive(&self) -> Result<()> {
        self.processes().try_for_each(Process::check_running)
    }

    /// Returns the total CPU time of all members.
    pub fn cpu_time(&self) -> Result<CpuTime> {
        CpuTime::of(self.pids())
    }

    /// Resident memory of one member, in bytes.
    ///
    /// # Errors
    /// If the member has exited.
    pub fn rss_bytes(&self, member: usize) -> Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.members.pid(member)))?;
        Ok(status_kib(&status, "VmRSS:").context("/proc/PID/status has no VmRSS")? * 1024)
    }

    /// Peak resident memory of the largest member so far, in bytes.
    pub fn peak_rss_bytes(&self) -> Result<u64> {
        self.processes().try_fold(0, |peak, member| Ok(peak_rss_bytes(member)?.max(peak)))
    }
}

/// Peak resident memory of a running process, in bytes.
pub fn peak_rss_bytes(process: &Process) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id()))?;
    Ok(status_kib(&status, "VmHWM:").context("/proc/PID/status has no VmHWM")? * 1024)
}

/// Starts a relay to `target` that adds about `round_trip`, and returns it with its own address.
pub fn delay(target: String, round_trip: Duration) -> Result<(Relay, String)> {
    let address = free_address();
    let one_way = Delay::default();
    // The relay's timer fires about a millisecond late. With a delay of zero, it would use no timer at all.
    let shortest = round_trip.min(Duration::from_micros(100));
    one_way.set((round_trip / 2).saturating_sub(Duration::from_millis(1)).max(shortest));
    Ok((Relay::start(&address, target, one_way)?, address))
}

/// Parses the value in KiB of one line of `/proc/PID/status`.
pub(crate) fn status_kib(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_in_kib() {
        let status = "Name:\ta\nVmHWM:\t   2048 kB\nVmRSS:\t 1 kB\n";
        assert_eq!((status_kib(status, "VmHWM:"), status_kib(status, "VmRSS:")), (Some(2048), Some(1)));
        assert_eq!(status_kib("Name:\ta\n", "VmRSS:"), None);
    }

    #[test]
    fn the_quorate_binary_gets_the_server_subcommand() {
        assert_eq!(System::new(Path::new("/x/quorate"), &[]).args, ["server"]);
        assert_eq!(System::new(Path::new("/x/etcd"), &["--pre-vote".to_owned()]).args, ["--pre-vote"]);
    }
}
