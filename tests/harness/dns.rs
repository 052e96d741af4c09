//! A name server for tests, and the faults that it can have.
//!
//! Each member has its own, inside its network namespace, so no query leaves that.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::sync::watch;

use crate::tools::wrap_command;

/// Reserved for tests, so no other name server knows it.
const DOMAIN: &str = "cluster.test";
const TYPE_A: u16 = 1;
/// The response code for a failure of the server.
const SERVFAIL: u8 = 2;
/// The response code for a name that does not exist.
pub const NXDOMAIN: u8 = 3;

/// The question in a query.
#[derive(Debug)]
pub struct Question<'a> {
    /// Ends with a dot.
    pub name: String,
    kind: u16,
    /// The header and the question, which a reply repeats.
    head: &'a [u8],
}

impl<'a> Question<'a> {
    /// `None` if the query is malformed.
    pub fn parse(query: &'a [u8]) -> Option<Self> {
        let mut name = String::new();
        let mut offset = 12;
        while let length @ 1.. = usize::from(*query.get(offset)?) {
            name.push_str(std::str::from_utf8(query.get(offset + 1..offset + 1 + length)?).ok()?);
            name.push('.');
            offset += 1 + length;
        }
        let head = query.get(..offset + 5)?;
        Some(Self { name, kind: u16::from_be_bytes([head[offset + 1], head[offset + 2]]), head })
    }

    /// A reply with the response `code`, and the data of `records` of the type that was asked for.
    pub fn reply(&self, code: u8, records: &[Vec<u8>]) -> Vec<u8> {
        let mut reply = self.head.to_vec();
        reply[2..4].copy_from_slice(&[0x81, 0x80 | code]);
        reply[6..8].copy_from_slice(&(records.len() as u16).to_be_bytes());
        reply[8..12].fill(0);
        for data in records {
            // A pointer to the name, the type, the class, a TTL of 60 s and the length.
            reply.extend([0xc00c, self.kind, 1, 0, 60, data.len() as u16].into_iter().flat_map(u16::to_be_bytes));
            reply.extend(data);
        }
        reply
    }
}

/// How a name server answers.
#[derive(Clone, Copy, Debug)]
pub enum Answers {
    /// At once, with the member's address.
    Correct,
    /// After this time.
    Late(Duration),
    /// With an error.
    Failing,
    /// With this address before the member's.
    AlsoWith(Ipv4Addr),
}

/// The name that every [`NameServer`] resolves to `address`.
pub fn name_of(address: &str) -> String {
    format!("ip-{}.{DOMAIN}", address.replace('.', "-"))
}

/// The address that the C library asks first. A namespace must have it on its loopback interface.
///
/// # Errors
/// If a service outside the namespace would resolve the names instead.
pub fn resolver_address() -> Result<IpAddr> {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let is_delegated =
        read("/etc/nsswitch.conf").lines().any(|line| line.starts_with("hosts:") && line.contains("resolve"));
    ensure!(
        !is_delegated && !std::fs::exists("/run/nscd/socket")?,
        "nss-resolve or nscd answers this machine's lookups"
    );
    let settings = read("/etc/resolv.conf");
    let first = settings.lines().find_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
    first.unwrap_or("127.0.0.1").parse().context("the first nameserver of /etc/resolv.conf")
}

/// Wraps `command` to run in a mount namespace of its own, in which `file` is `/etc/resolv.conf`.
pub(crate) fn with_resolv_conf(file: &Path, command: &Command) -> Command {
    let mut outer = Command::new("unshare");
    outer.args(["--mount", "sh", "-c", r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#]).arg(file);
    wrap_command(outer, command)
}

/// Answers for the names from [`name_of`] until it is dropped.
#[derive(Debug)]
pub struct NameServer(watch::Sender<Answers>);

impl NameServer {
    /// Serves `socket` on threads of its own, so that a test that blocks does not stall it.
    ///
    /// # Errors
    /// If the socket is unusable.
    pub fn start(socket: UdpSocket) -> Result<Self> {
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        let socket = Arc::new(socket);
        let (sender, current) = watch::channel(Answers::Correct);
        std::thread::spawn(move || {
            let mut query = [0; 512];
            while current.has_changed().is_ok() {
                let Ok((length, from)) = socket.recv_from(&mut query) else { continue };
                let answers = *current.borrow();
                let socket = Arc::clone(&socket);
                std::thread::spawn(move || {
                    socket.send_to(&answer(&Question::parse(&query[..length])?, answers), from).ok()
                });
            }
        });
        Ok(Self(sender))
    }

    /// Applies to the queries from now on.
    pub fn set(&self, answers: Answers) {
        self.0.send_replace(answers);
    }
}

fn answer(question: &Question<'_>, answers: Answers) -> Vec<u8> {
    let label = question.name.strip_suffix(&format!(".{DOMAIN}.")).and_then(|label| label.strip_prefix("ip-"));
    let Some(address) = label.and_then(|label| label.replace('-', ".").parse::<Ipv4Addr>().ok()) else {
        return question.reply(NXDOMAIN, &[]);
    };
    let mut records = vec![address.octets().to_vec()];
    match answers {
        Answers::Correct => {}
        Answers::Late(delay) => std::thread::sleep(delay),
        Answers::Failing => return question.reply(SERVFAIL, &[]),
        Answers::AlsoWith(other) => records.insert(0, other.octets().to_vec()),
    }
    question.reply(0, if question.kind == TYPE_A { &records } else { &[] })
}
