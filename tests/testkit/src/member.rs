//! The addresses, files and standard flags of a member.

use std::fmt;
use std::io::Write as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::free_port;

/// Where a member is reached.
#[derive(Clone, Debug)]
pub struct Url {
    /// Such as `https` or `unix`.
    pub scheme: &'static str,
    /// `host:port`, or the path of a socket.
    pub address: String,
}

impl Url {
    /// A port on 127.0.0.1, without TLS.
    pub fn loopback(port: u16) -> Url {
        Url { scheme: "http", address: format!("127.0.0.1:{port}") }
    }

    /// The TCP port.
    ///
    /// # Panics
    /// If the address is a path.
    pub fn port(&self) -> u16 {
        self.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).expect("a TCP address")
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.address)
    }
}

/// A member of Quorate or etcd.
#[derive(Clone, Debug)]
pub struct Member {
    /// The value of `--name`.
    pub name: String,
    /// The value of `--data-dir`.
    pub data_dir: PathBuf,
    /// Where clients reach it.
    pub client: Url,
    /// Where peers reach it.
    pub peer: Url,
    /// The address on which it listens for peers, if `peer` is that of a relay.
    pub relay_target: Option<String>,
    log: PathBuf,
}

impl Member {
    /// Reserves loopback ports for a member that keeps its data and its log under `dir`.
    ///
    /// # Errors
    /// If no port is free.
    pub fn new(dir: &Path, name: &str) -> Result<Member> {
        Ok(Member::at(dir, name, Url::loopback(free_port()?), Url::loopback(free_port()?)))
    }

    /// Like [`new`](Self::new), at the given URLs.
    pub fn at(dir: &Path, name: &str, client: Url, peer: Url) -> Member {
        let log = dir.join(format!("{name}.log"));
        Member { name: name.to_owned(), data_dir: dir.join(name), client, peer, relay_target: None, log }
    }

    /// The flags that set the name, the data directory and the URLs.
    pub fn flags(&self) -> Vec<String> {
        [self.identity_flags(), self.serving_flags()].concat()
    }

    /// Those of the [`flags`](Self::flags) that a restore takes too.
    pub fn identity_flags(&self) -> Vec<String> {
        vec![
            format!("--name={}", self.name),
            format!("--data-dir={}", self.data_dir.display()),
            format!("--initial-advertise-peer-urls={}", self.peer),
        ]
    }

    /// Those of the [`flags`](Self::flags) that only a server takes.
    pub fn serving_flags(&self) -> Vec<String> {
        let peer_address = self.relay_target.as_ref().unwrap_or(&self.peer.address);
        vec![
            format!("--listen-client-urls={}", self.client),
            format!("--advertise-client-urls={}", self.client),
            format!("--listen-peer-urls={}://{peer_address}", self.peer.scheme),
        ]
    }

    /// The URL for clients.
    pub fn client_url(&self) -> String {
        self.client.to_string()
    }

    /// The URL for peers.
    pub fn peer_url(&self) -> String {
        self.peer.to_string()
    }

    /// The page `/metrics` of a client port without TLS.
    ///
    /// # Errors
    /// If the member does not respond.
    pub fn metrics(&self) -> Result<String> {
        let mut socket = TcpStream::connect(&self.client.address)?;
        socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        Ok(std::io::read_to_string(socket)?)
    }

    /// The log file.
    pub fn log_path(&self) -> PathBuf {
        self.log.clone()
    }
}
