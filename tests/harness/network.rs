//! Cluster networks: loopback, or one network namespace per member for fault injection.
//!
//! The namespaces share a bridge in the test's namespace, so the test reaches every member even during a partition.
//! Cutting a link points the sender's neighbour entry at an unused MAC address, which silently drops packets in one
//! direction.

use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsFd;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, bail};
use quorate_testkit::free_address;
use quorate_testkit::relay::{Delay, Relay};

use crate::dns::{self, NameServer};
use crate::tools::wrap_command;

const UNUSED_MAC: &str = "02:00:00:00:00:ff";

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
const RELAYED_PEER_PORT: u16 = 2381;
const FIRST_EXTRA_PORT: u16 = 2391;

/// Which kind of network a cluster gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkKind {
    /// 127.0.0.1, a port for each listener.
    Loopback,
    /// A network namespace for each member.
    Namespaces,
}

/// The network of one cluster.
#[derive(Debug)]
pub enum Network {
    /// Needs no setup and supports no faults.
    Loopback,
    /// Namespaces and their bridge; removed when dropped.
    Namespaces(Namespaces),
}

impl Network {
    /// Sets up a network without members.
    ///
    /// # Errors
    /// When namespaces are not permitted here.
    pub fn new(kind: NetworkKind) -> Result<Network> {
        match kind {
            NetworkKind::Loopback => Ok(Network::Loopback),
            NetworkKind::Namespaces => Ok(Network::Namespaces(Namespaces::new()?)),
        }
    }

    /// Adds member `index` and returns its client and peer addresses as `host:port`.
    ///
    /// # Errors
    /// When there is no free port, or the namespace cannot be made.
    pub fn add(&mut self, index: usize) -> Result<(String, String)> {
        match self {
            Network::Loopback => Ok((free_address(), free_address())),
            Network::Namespaces(namespaces) => {
                namespaces.add(index)?;
                let address = namespaces.address(index);
                Ok((format!("{address}:{CLIENT_PORT}"), format!("{address}:{PEER_PORT}")))
            }
        }
    }

    /// Returns `count` more addresses for member `index` to listen on. Call it once per member.
    pub fn extra_addresses(&self, index: usize, count: usize) -> Vec<String> {
        let address = |port| match self {
            Network::Loopback => free_address(),
            Network::Namespaces(namespaces) => format!("{}:{port}", namespaces.address(index)),
        };
        (FIRST_EXTRA_PORT..).take(count).map(address).collect()
    }

    /// Starts a relay on the advertised `peer` address of member `index`, which must then listen on the relay's target.
    ///
    /// # Errors
    /// When there is no free port, or the namespace cannot be entered.
    pub fn relay(&self, index: usize, peer: &str, delay: Delay) -> Result<Relay> {
        let Network::Namespaces(namespaces) = self else {
            return Relay::start(peer, free_address(), delay);
        };
        // The relay runs inside the member's namespace, so that cuts and packet loss still apply to peer traffic.
        namespaces.within(index, || Relay::start(peer, format!("127.0.0.1:{RELAYED_PEER_PORT}"), delay))
    }

    /// Wraps `command` to run in the network of member `index`.
    pub fn inside(&self, index: usize, command: Command) -> Command {
        match self {
            Network::Loopback => command,
            Network::Namespaces(namespaces) => {
                // `ip netns exec` would also create a mount namespace, which keeps a disk mounted after a power cut.
                let mut outer = Command::new("nsenter");
                outer.arg(format!("--net=/run/netns/{}", namespaces.name(index)));
                wrap_command(outer, &command)
            }
        }
    }

    /// # Panics
    /// On loopback, which has no namespaces.
    pub fn namespaces(&self) -> &Namespaces {
        match self {
            Network::Namespaces(namespaces) => namespaces,
            Network::Loopback => panic!("the test needs `NetworkKind::Namespaces`"),
        }
    }
}

/// Network namespaces on one bridge.
#[derive(Debug)]
pub struct Namespaces {
    /// Part of every name, so that concurrent runs do not collide.
    tag: String,
    /// The third byte of all addresses.
    subnet: u8,
    members: Vec<usize>,
}

impl Namespaces {
    /// Checks that this process may create namespaces.
    ///
    /// # Errors
    /// With the operating system's error.
    pub fn permitted() -> Result<()> {
        let name = format!("qt{}probe", rustix::thread::gettid().as_raw_nonzero());
        ip(&["netns", "add", &name])?;
        ip(&["netns", "del", &name])
    }

    /// Checks that the kernel supports `fault`, such as [`add_packet_loss`](Self::add_packet_loss).
    ///
    /// # Errors
    /// With the operating system's error.
    pub fn can(fault: fn(&Namespaces, usize) -> Result<()>) -> Result<()> {
        let mut probe = Namespaces::new()?;
        probe.add(0)?;
        fault(&probe, 0)
    }

    fn new() -> Result<Namespaces> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let pid = std::process::id();
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        // Interface names have 15 characters at most.
        let tag = format!("q{:x}{count:x}", pid & 0xfffff);
        let namespaces = Namespaces { tag, subnet: reserve_subnet(pid.wrapping_add(count))?, members: Vec::new() };
        ip(&["addr", "add", &format!("{}/24", namespaces.bridge_address()), "dev", &namespaces.bridge()])?;
        ip(&["link", "set", &namespaces.bridge(), "up"])?;
        Ok(namespaces)
    }

    fn bridge(&self) -> String {
        bridge_of(self.subnet)
    }

    fn bridge_address(&self) -> String {
        format!("10.213.{}.254", self.subnet)
    }

    fn name(&self, index: usize) -> String {
        format!("{}n{index}", self.tag)
    }

    fn veth(&self, index: usize) -> String {
        format!("{}v{index}", self.tag)
    }

    pub(crate) fn address(&self, index: usize) -> String {
        format!("10.213.{}.{}", self.subnet, index + 1)
    }

    fn add(&mut self, index: usize) -> Result<()> {
        let name = self.name(index);
        let outer = self.veth(index);
        let address = self.address(index);
        ip(&["netns", "add", &name])?;
        self.members.push(index);
        ip(&["link", "add", &outer, "type", "veth", "peer", "name", "eth0", "netns", &name])?;
        ip(&["link", "set", &outer, "master", &self.bridge(), "up"])?;
        ip(&["-n", &name, "link", "set", "lo", "up"])?;
        ip(&["-n", &name, "link", "set", "eth0", "up"])?;
        ip(&["-n", &name, "addr", "add", &format!("{address}/24"), "dev", "eth0"])
    }

    /// Runs `open` in a member's namespace, where the sockets that it opens stay.
    fn within<T: Send>(&self, member: usize, open: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let namespace = std::fs::File::open(format!("/run/netns/{}", self.name(member)))?;
        let enter = || {
            rustix::thread::move_into_link_name_space(namespace.as_fd(), None)?;
            open()
        };
        std::thread::scope(|scope| scope.spawn(enter).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Starts the name server that the member's lookups go to.
    ///
    /// # Errors
    /// When the system command fails, or this machine resolves names in another way.
    pub fn start_name_server(&self, member: usize) -> Result<NameServer> {
        let address = dns::resolver_address()?;
        if !address.is_loopback() {
            ip(&["-n", &self.name(member), "addr", "add", &address.to_string(), "dev", "lo"])?;
        }
        NameServer::start(self.within(member, || Ok(UdpSocket::bind((address, 53))?))?)
    }

    /// Returns an address that silently drops the member's packets, until [`heal`](Self::heal).
    ///
    /// # Errors
    /// When the system command fails.
    pub fn dead_address(&self, member: usize) -> Result<Ipv4Addr> {
        const DEAD: &str = "10.214.0.3";
        // The C library sorts addresses by their distance from a local one, and this one must stay first.
        ip(&["-n", &self.name(member), "addr", "replace", "10.214.0.2/24", "dev", "eth0"])?;
        self.drop_packets(member, DEAD)?;
        Ok(DEAD.parse()?)
    }

    /// Drops the packets for a member's peer port. Its own connections to the others still work.
    ///
    /// # Errors
    /// When the system command fails.
    pub fn add_firewall(&self, member: usize) -> Result<()> {
        let rules = format!(
            "add table inet wall
             add chain inet wall in {{ type filter hook input priority 0; }}
             add rule inet wall in iifname eth0 tcp dport {PEER_PORT} drop"
        );
        self.nft(member, &rules)
    }

    /// Undoes [`add_firewall`](Self::add_firewall).
    ///
    /// # Errors
    /// When the system command fails.
    pub fn remove_firewall(&self, member: usize) -> Result<()> {
        self.nft(member, "delete table inet wall")
    }

    /// Drops the packets between a member and its peers that match `condition`, in both directions. That is in
    /// nftables' syntax, such as `meta length > 1400`.
    ///
    /// # Errors
    /// When the system command fails.
    pub fn add_peer_filter(&self, member: usize, condition: &str) -> Result<()> {
        let own = self.address(member);
        for &receiver in &self.members {
            let senders =
                if receiver == member { format!("!= {{ {own}, {} }}", self.bridge_address()) } else { own.clone() };
            let rules = format!(
                "add table ip peers
                 add chain ip peers in {{ type filter hook input priority 0; }}
                 add rule ip peers in iifname eth0 ip saddr {senders} {condition} drop"
            );
            self.nft(receiver, &rules)?;
        }
        Ok(())
    }

    /// Undoes [`add_peer_filter`](Self::add_peer_filter).
    ///
    /// # Errors
    /// When the system command fails.
    pub fn remove_peer_filter(&self) -> Result<()> {
        self.members.iter().try_for_each(|&member| self.nft(member, "delete table ip peers"))
    }

    /// Drops all packets from member `from` to member `to`.
    ///
    /// # Errors
    /// When the system command fails.
    pub fn cut(&self, from: usize, to: usize) -> Result<()> {
        self.drop_packets(from, &self.address(to))
    }

    /// Drops all packets from a member to the clients in the test's own namespace, until [`heal`](Self::heal).
    ///
    /// # Errors
    /// When the system command fails.
    pub fn cut_from_clients(&self, member: usize) -> Result<()> {
        self.drop_packets(member, &self.bridge_address())
    }

    fn drop_packets(&self, from: usize, to: &str) -> Result<()> {
        ip(&["-n", &self.name(from), "neigh", "replace", to, "lladdr", UNUSED_MAC, "dev", "eth0", "nud", "permanent"])
    }

    /// Cuts both directions between every member of `left` and every member of `right`.
    ///
    /// # Errors
    /// When the system command fails.
    pub fn split(&self, left: &[usize], right: &[usize]) -> Result<()> {
        for &a in left {
            for &b in right {
                self.cut(a, b)?;
                self.cut(b, a)?;
            }
        }
        Ok(())
    }

    /// Installs a qdisc on a member's outgoing traffic. `qdisc` uses `tc` syntax, such as `tbf rate 1mbit ..`.
    ///
    /// # Errors
    /// When the kernel does not support the qdisc.
    pub fn shape(&self, member: usize, qdisc: &str) -> Result<()> {
        let name = self.name(member);
        let mut args = vec!["-n", &name, "qdisc", "replace", "dev", "eth0", "root"];
        args.extend(qdisc.split_whitespace());
        run("tc", &args)
    }

    /// Undoes [`shape`](Self::shape).
    ///
    /// # Errors
    /// When the system command fails.
    pub fn unshape(&self, member: usize) -> Result<()> {
        run("tc", &["-n", &self.name(member), "qdisc", "del", "dev", "eth0", "root"])
    }

    /// Drops 10% of a member's packets in each direction.
    ///
    /// # Errors
    /// When the system command fails.
    pub fn add_packet_loss(&self, member: usize) -> Result<()> {
        self.nft(
            member,
            "add table inet loss
             add chain inet loss in { type filter hook input priority 0; }
             add chain inet loss out { type filter hook output priority 0; }
             add rule inet loss in iifname eth0 numgen random mod 10 0 drop
             add rule inet loss out oifname eth0 numgen random mod 10 0 drop",
        )
    }

    /// Undoes [`add_packet_loss`](Self::add_packet_loss).
    ///
    /// # Errors
    /// When the system command fails.
    pub fn remove_packet_loss(&self, member: usize) -> Result<()> {
        self.nft(member, "delete table inet loss")
    }

    /// Duplicates 10% of a member's outgoing packets and delays 10%, so that later packets overtake them.
    ///
    /// # Errors
    /// When the system command fails.
    pub fn add_reordering(&self, member: usize) -> Result<()> {
        self.shape(member, "handle 1: htb")?;
        let slow_class = format!(
            "-n {} class add dev eth0 parent 1: classid 1:2 htb rate 100kbit burst 1 cburst 1",
            self.name(member)
        );
        run("tc", &slow_class.split(' ').collect::<Vec<_>>())?;
        self.nft(
            member,
            "add table ip jumble
             add chain ip jumble out { type filter hook output priority 0; }
             add rule ip jumble out oifname eth0 numgen random mod 10 0 dup to ip daddr
             add rule ip jumble out oifname eth0 numgen random mod 10 0 meta priority set 1:2",
        )
    }

    /// Undoes [`add_reordering`](Self::add_reordering).
    ///
    /// # Errors
    /// When the system command fails.
    pub fn remove_reordering(&self, member: usize) -> Result<()> {
        self.nft(member, "delete table ip jumble")?;
        self.unshape(member)
    }

    fn nft(&self, member: usize, rules: &str) -> Result<()> {
        run("nsenter", &[&format!("--net=/run/netns/{}", self.name(member)), "nft", rules])
    }

    /// Restores every link that was [`cut`](Self::cut).
    ///
    /// # Errors
    /// When the system command fails.
    pub fn heal(&self) -> Result<()> {
        for &member in &self.members {
            ip(&["-n", &self.name(member), "neigh", "flush", "dev", "eth0", "nud", "permanent"])?;
        }
        Ok(())
    }
}

fn bridge_of(subnet: u8) -> String {
    format!("quorate{subnet}")
}

/// Creates the bridge of the first free subnet, starting at `first`. The bridge name acts as a lock: if two runs shared
/// a subnet, the clients of one would reach the members of the other.
fn reserve_subnet(first: u32) -> Result<u8> {
    const SUBNETS: u32 = 250;
    for subnet in (0..SUBNETS).map(|step| (first.wrapping_add(step) % SUBNETS) as u8) {
        match ip(&["link", "add", &bridge_of(subnet), "type", "bridge"]) {
            Err(error) if format!("{error:#}").contains("File exists") => {}
            result => return result.map(|()| subnet),
        }
    }
    bail!("no free subnet; remove the bridges left by earlier runs (ip link del quorate0, ...)")
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for &member in &self.members {
            // The kernel deletes namespaces asynchronously, and the outer veth would linger until then.
            let _ = ip(&["link", "del", &self.veth(member)]);
            let _ = ip(&["netns", "del", &self.name(member)]);
        }
        let _ = ip(&["link", "del", &self.bridge()]);
    }
}

fn ip(args: &[&str]) -> Result<()> {
    run("ip", args)
}

fn run(program: &str, args: &[&str]) -> Result<()> {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    if !output.status.success() {
        bail!("{program} {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
