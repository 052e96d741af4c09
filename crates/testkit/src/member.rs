//! The ports, directories and standard flags of a member on loopback.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::{Process, free_port};

/// A member of Quorate or etcd that listens on 127.0.0.1 without TLS.
#[derive(Clone, Debug)]
pub struct Member {
    /// The value of `--name`.
    pub name: String,
    /// The value of `--data-dir`.
    pub data_dir: PathBuf,
    /// The port for clients.
    pub client_port: u16,
    /// The port for peers.
    pub peer_port: u16,
}

impl Member {
    /// Reserves ports for a member that keeps its data and its log under `dir`.
    ///
    /// # Errors
    /// If no port is free.
    pub fn new(dir: &Path, name: &str) -> Result<Member> {
        let client_port = free_port()?;
        let peer_port = free_port()?;
        Ok(Member { name: name.to_owned(), data_dir: dir.join(name), client_port, peer_port })
    }

    /// Starts a new cluster of the members `m0`, `m1` and so on, without waiting for them. `server` returns the command
    /// to which a member's flags are added.
    ///
    /// # Errors
    /// If no port is free or a process cannot be started.
    pub fn start_cluster(dir: &Path, size: usize, server: impl Fn() -> Command) -> Result<Vec<(Member, Process)>> {
        let members: Vec<_> = (0..size).map(|index| Member::new(dir, &format!("m{index}"))).collect::<Result<_>>()?;
        let peers: Vec<_> = members.iter().map(|member| format!("{}={}", member.name, member.peer_url())).collect();
        let start = |member: Member| {
            let mut command = server();
            command.args(member.flags()).arg(format!("--initial-cluster={}", peers.join(",")));
            Process::start(command, member.log_path()).map(|process| (member, process))
        };
        members.into_iter().map(start).collect()
    }

    /// The flags that set the name, the data directory and the URLs.
    pub fn flags(&self) -> [String; 6] {
        [
            format!("--name={}", self.name),
            format!("--data-dir={}", self.data_dir.display()),
            format!("--listen-client-urls={}", self.client_url()),
            format!("--advertise-client-urls={}", self.client_url()),
            format!("--listen-peer-urls={}", self.peer_url()),
            format!("--initial-advertise-peer-urls={}", self.peer_url()),
        ]
    }

    /// The URL for clients.
    pub fn client_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.client_port)
    }

    /// The URL for peers.
    pub fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.peer_port)
    }

    /// The log file, next to the data directory.
    pub fn log_path(&self) -> PathBuf {
        self.data_dir.with_extension("log")
    }
}
