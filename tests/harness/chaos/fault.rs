//! Fault kinds, their possible targets and their system requirements.

use std::path::Path;
use std::str::FromStr;

use anyhow::{Result, bail};

use super::unkind::Obstacle;
use crate::clock::Clock;
use crate::disk::Disk;
use crate::network::Namespaces;
use crate::tools::in_path;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Fault {
    /// SIGKILL.
    Kill,
    /// SIGSTOP, then SIGCONT.
    Pause,
    /// The target runs for a tenth of each second, as under a CPU limit.
    Starve,
    /// The target is partitioned from all other members.
    Isolate,
    /// An asymmetric partition that drops either the target's outgoing or its incoming traffic.
    OneWay,
    /// A single link is cut, so two members are connected only through the others.
    Chain,
    /// A partition into two halves, two halves with a bridge member, or a ring of overlapping majorities.
    Split,
    /// Limited bandwidth.
    SlowLink,
    /// Packet loss.
    LossyLink,
    /// Packet duplication and reordering.
    JumbledLink,
    /// The wall clock jumps.
    ClockJump,
    /// The wall clock runs too fast or too slow.
    ClockDrift,
    /// The disk has no free space.
    DiskFull,
    /// An fsync fails.
    SyncError,
    /// Every fsync is delayed.
    SlowDisk,
    /// Unsynced writes are lost.
    PowerCut,
    /// A learner is added, promoted, and removed again.
    Learner,
    /// A member is removed and rejoins with a new ID. With autopilot, it only loses its disk, and the cluster does the
    /// rest.
    Replace,
    /// Members are restarted gracefully, one at a time.
    RollingRestart,
    /// Defragmentation and a snapshot download, with no other fault.
    Maintenance,
    /// Latency on all links between members.
    DelayedLink,
    /// A client sends thousands of renewals, watch creations and cancellations at once, over delayed peer links.
    Burst,
    /// A client asks for responses and watch events that do not fit in a member's memory.
    Oversized,
    /// The members lose their connections, and something hinders the new ones.
    Unkind(Obstacle),
    /// Clients send far more writes than the cluster can finish, to all keyspaces.
    Overload,
}

/// All kinds, by name.
const NAMES: &[(&str, Fault)] = &[
    ("kill", Fault::Kill),
    ("pause", Fault::Pause),
    ("isolate", Fault::Isolate),
    ("one-way", Fault::OneWay),
    ("chain", Fault::Chain),
    ("split", Fault::Split),
    ("slow-link", Fault::SlowLink),
    ("lossy-link", Fault::LossyLink),
    ("jumbled-link", Fault::JumbledLink),
    ("clock-jump", Fault::ClockJump),
    ("clock-drift", Fault::ClockDrift),
    ("disk-full", Fault::DiskFull),
    ("sync-error", Fault::SyncError),
    ("slow-disk", Fault::SlowDisk),
    ("power-cut", Fault::PowerCut),
    ("learner", Fault::Learner),
    ("replace", Fault::Replace),
    ("rolling-restart", Fault::RollingRestart),
    ("maintenance", Fault::Maintenance),
    ("delayed-link", Fault::DelayedLink),
    ("burst", Fault::Burst),
    ("oversized", Fault::Oversized),
    ("slow-dns", Fault::Unkind(Obstacle::SlowDns)),
    ("failing-dns", Fault::Unkind(Obstacle::FailingDns)),
    ("dead-address", Fault::Unkind(Obstacle::DeadAddress)),
    ("slow-handshake", Fault::Unkind(Obstacle::SlowHandshake)),
    ("firewall", Fault::Unkind(Obstacle::Firewall)),
    ("starve", Fault::Starve),
    ("overload", Fault::Overload),
];

/// A requirement of a fault that this machine does not meet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingRequirement {
    /// A description of the requirement.
    pub needs: String,
    /// Whether the requirement is an installable tool.
    pub is_tool: bool,
}

impl Fault {
    /// Every kind but [`Fault::Oversized`], which comes with a memory limit, and [`Fault::Overload`], which comes with
    /// many keyspaces.
    pub fn all() -> impl Iterator<Item = Fault> {
        NAMES.iter().map(|(_, fault)| *fault).filter(|fault| !matches!(fault, Fault::Oversized | Fault::Overload))
    }

    /// The name used by `--faults`.
    pub fn name(self) -> &'static str {
        NAMES.iter().find(|(_, fault)| *fault == self).map_or("?", |(name, _)| name)
    }

    /// Whether the fault needs more than one member.
    pub fn needs_peers(self) -> bool {
        match self {
            Fault::Isolate
            | Fault::OneWay
            | Fault::Chain
            | Fault::Split
            | Fault::SlowLink
            | Fault::LossyLink
            | Fault::JumbledLink
            | Fault::Learner
            | Fault::Replace
            | Fault::DelayedLink
            | Fault::Unkind(_)
            | Fault::RollingRestart => true,
            Fault::Kill
            | Fault::Pause
            | Fault::Starve
            | Fault::ClockJump
            | Fault::ClockDrift
            | Fault::DiskFull
            | Fault::SyncError
            | Fault::SlowDisk
            | Fault::PowerCut
            | Fault::Burst
            | Fault::Oversized
            | Fault::Overload
            | Fault::Maintenance => false,
        }
    }

    /// Whether the fault can target all members at once.
    pub fn can_hit_all(self) -> bool {
        match self {
            Fault::Kill
            | Fault::Pause
            | Fault::Starve
            | Fault::SlowLink
            | Fault::LossyLink
            | Fault::JumbledLink
            | Fault::ClockJump
            | Fault::ClockDrift
            | Fault::DiskFull
            | Fault::SlowDisk
            | Fault::DelayedLink
            | Fault::Overload
            | Fault::PowerCut => true,
            Fault::Unkind(obstacle) => !obstacle.blocks_victim(),
            Fault::Isolate
            | Fault::OneWay
            | Fault::Chain
            | Fault::Split
            | Fault::SyncError
            | Fault::Learner
            | Fault::Replace
            | Fault::RollingRestart
            | Fault::Burst
            | Fault::Oversized
            | Fault::Maintenance => false,
        }
    }

    /// Whether members need a network namespace each.
    pub fn needs_namespaces(self) -> bool {
        matches!(
            self,
            Fault::Isolate
                | Fault::OneWay
                | Fault::Chain
                | Fault::Split
                | Fault::SlowLink
                | Fault::LossyLink
                | Fault::JumbledLink
                | Fault::Unkind(_)
        )
    }

    /// Whether peer traffic must go through relays that can delay it.
    pub fn needs_relays(self) -> bool {
        matches!(self, Fault::DelayedLink | Fault::Burst | Fault::Unkind(_))
    }

    /// Whether members need a name server each.
    pub fn needs_names(self) -> bool {
        matches!(self, Fault::Unkind(Obstacle::SlowDns | Obstacle::FailingDns | Obstacle::DeadAddress))
    }

    /// Whether members need a disk each.
    pub fn needs_disks(self) -> bool {
        matches!(self, Fault::DiskFull | Fault::PowerCut)
    }

    /// Whether members need a clock each.
    pub fn needs_clocks(self) -> bool {
        matches!(self, Fault::ClockJump | Fault::ClockDrift)
    }

    /// Whether a member may exit on its own under this fault.
    pub fn may_end_process(self) -> bool {
        matches!(self, Fault::DiskFull | Fault::SyncError)
    }

    /// Whether every member process survives this fault.
    pub fn keeps_processes_alive(self) -> bool {
        !self.may_end_process()
            && !matches!(self, Fault::Kill | Fault::PowerCut | Fault::Replace | Fault::RollingRestart)
    }

    /// Returns the first unmet requirement, or `None` if this machine supports the fault.
    pub fn missing_requirement(self, scratch: &Path) -> Option<MissingRequirement> {
        let tool = |needs: &str| Some(MissingRequirement { needs: needs.to_owned(), is_tool: true });
        let system = |needs: &str, error: anyhow::Error| {
            Some(MissingRequirement { needs: format!("{needs}: {error:#}"), is_tool: false })
        };
        if self.needs_namespaces()
            && let Err(error) = Namespaces::permitted()
        {
            return system("network namespaces (root, Debian iproute2)", error);
        }
        if self.needs_disks()
            && let Err(error) = Disk::permitted(scratch)
        {
            return system("loop mounts of ext4 (root, Debian e2fsprogs, python3)", error);
        }
        if self.needs_names()
            && let Err(error) = crate::dns::resolver_address()
        {
            return system("lookups that go straight to a name server", error);
        }
        if self.needs_clocks() && Clock::library().is_none() {
            return tool("libfaketime (Debian faketime)");
        }
        if matches!(self, Fault::SyncError | Fault::SlowDisk) && in_path("strace").is_none() {
            return tool("strace (Debian strace)");
        }
        if matches!(self, Fault::SlowLink | Fault::JumbledLink) && in_path("tc").is_none() {
            return tool("tc (Debian iproute2)");
        }
        if matches!(self, Fault::LossyLink | Fault::JumbledLink | Fault::Unkind(Obstacle::Firewall))
            && in_path("nft").is_none()
        {
            return tool("nft (Debian nftables)");
        }
        if matches!(self, Fault::LossyLink | Fault::Unkind(Obstacle::Firewall))
            && let Err(error) = Namespaces::can(Namespaces::add_packet_loss)
        {
            return system("nf_tables in the kernel", error);
        }
        if self == Fault::JumbledLink
            && let Err(error) = Namespaces::can(Namespaces::add_reordering)
        {
            return system("nf_tables with dup, and htb, in the kernel", error);
        }
        None
    }
}

impl FromStr for Fault {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> Result<Fault> {
        match NAMES.iter().find(|(known, _)| *known == name) {
            Some((_, fault)) => Ok(*fault),
            None => {
                let names: Vec<&str> = NAMES.iter().map(|(name, _)| *name).collect();
                bail!("unknown fault {name:?}; expected one of {}", names.join(", "))
            }
        }
    }
}
