//! Types for the states that the API sends as text. Only this module knows their spellings.

use crate::quorate_v1::{KeyspaceStatus, ReplicaStatus};

/// How the error begins with which a member refuses clients because its cluster has started empty in place of another.
pub const REPLACES_LOST_CLUSTER: &str = "quorate: this cluster is empty, and its backup holds an earlier one";

/// How a member's error begins if the others serve and lead in its place. The reason follows.
pub const UNFIT: &str = "unfit: ";

/// How a leader's error ends if no write succeeds.
pub const NOT_COMMITTING: &str = "it is the leader, but cannot commit or apply its entries";

macro_rules! spelled {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($variant,)*
            /// A value from a later version.
            Unknown,
        }

        impl $name {
            pub fn parse(text: &str) -> Self {
                match text {
                    $($text => Self::$variant,)*
                    _ => Self::Unknown,
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(match self {
                    $(Self::$variant => $text,)*
                    Self::Unknown => "unknown",
                })
            }
        }
    };
}

spelled! {
    /// The field `state` of a [`KeyspaceStatus`].
    KeyspaceState {
        Creating = "creating",
        Restoring = "restoring",
        Healthy = "healthy",
        Moving = "moving",
        Degraded = "degraded",
        Unavailable = "unavailable",
    }
}

spelled! {
    /// The field `role` of a [`ReplicaStatus`].
    ReplicaRole {
        Leader = "leader",
        Follower = "follower",
        Learner = "learner",
        Starting = "starting",
        Failed = "failed",
        Unreachable = "unreachable",
    }
}

spelled! {
    /// etcd's names of the alarms.
    Alarm {
        NoSpace = "NOSPACE",
        Corrupt = "CORRUPT",
    }
}

spelled! {
    /// The field `holder` of a [`LimitUsage`](crate::quorate_v1::LimitUsage).
    Holder {
        History = "history",
        Keys = "keys",
        Leases = "leases",
        Keyspace = "keyspace",
        Client = "client",
    }
}

#[doc(hidden)]
impl KeyspaceStatus {
    pub fn state(&self) -> KeyspaceState {
        KeyspaceState::parse(&self.state)
    }

    pub fn is_unavailable(&self) -> bool {
        self.state() == KeyspaceState::Unavailable
    }

    /// Whether it has yet to serve for the first time.
    pub fn is_being_set_up(&self) -> bool {
        matches!(self.state(), KeyspaceState::Creating | KeyspaceState::Restoring)
    }

    pub fn leader(&self) -> Option<&ReplicaStatus> {
        self.replicas.iter().find(|replica| replica.role() == ReplicaRole::Leader)
    }

    /// Whether authentication is known to be on.
    pub fn is_locked(&self) -> bool {
        self.is_auth_enabled == Some(true)
    }

    /// Whether authentication is known to be off.
    pub fn is_open(&self) -> bool {
        self.is_auth_enabled == Some(false)
    }

    /// Whether its settings allow authentication to be off while the default keyspace has it on.
    pub fn is_declared_open(&self) -> bool {
        self.settings.as_ref().is_some_and(|settings| settings.open())
    }

    /// `problems` ends with one entry for each alarm.
    pub fn problems_besides_alarms(&self) -> &[String] {
        &self.problems[..self.problems.len().saturating_sub(self.alarms.len())]
    }
}

#[doc(hidden)]
impl ReplicaStatus {
    pub fn role(&self) -> ReplicaRole {
        ReplicaRole::parse(&self.role)
    }

    /// Whether it responds, whatever its role.
    pub fn is_running(&self) -> bool {
        matches!(self.role(), ReplicaRole::Leader | ReplicaRole::Follower | ReplicaRole::Learner)
    }
}

/// Starts every description of a split brain.
pub const SPLIT_BRAIN: &str = "split brain:";

/// Among the `errors` in the health of a voter that cannot acknowledge writes yet, however few entries it lacks.
pub const RECEIVING_SNAPSHOT: &str = "it is catching up from a snapshot";

/// Among the `errors` in the health of a member that still runs, but is about to shut down or to be removed.
pub const SHUTTING_DOWN: &str = "it is shutting down";

/// The only entry of `errors` in the health of a member that responds to its peers, but has not opened the keyspace.
pub const STARTING: &str = "it runs, but has not opened its data yet";

/// An entry of a member's `errors`. etcd's Status call has no other field for these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberError<'a> {
    /// Written as `memberID:7 alarm:NOSPACE`. An absent ID is 0.
    Alarm {
        member_id: u64,
        kind: &'a str,
    },
    SplitBrain,
    Starting,
    ReceivingSnapshot,
    ShuttingDown,
    NoLeader,
    Unfit,
    NotCommitting,
    Other,
}

impl<'a> MemberError<'a> {
    pub fn parse(text: &'a str) -> Self {
        match text {
            STARTING => return Self::Starting,
            RECEIVING_SNAPSHOT => return Self::ReceivingSnapshot,
            SHUTTING_DOWN => return Self::ShuttingDown,
            "etcdserver: no leader" => return Self::NoLeader,
            _ if text.starts_with(SPLIT_BRAIN) => return Self::SplitBrain,
            _ if text.ends_with(NOT_COMMITTING) => return Self::NotCommitting,
            _ if text.starts_with(UNFIT) => return Self::Unfit,
            _ => {}
        }
        let mut words = text.split_whitespace().peekable();
        let member_id = words.next_if_map(|word| word.strip_prefix("memberID:").ok_or(word));
        match words.next().and_then(|word| word.strip_prefix("alarm:")) {
            Some(kind) => Self::Alarm { member_id: member_id.and_then(|id| id.parse().ok()).unwrap_or(0), kind },
            None => Self::Other,
        }
    }
}

/// Whether the error of a call is a member's response, as opposed to a failure to get one.
pub fn is_from_member(error: &str) -> bool {
    error.starts_with("quorate: ") || error.starts_with("etcdserver: ")
}

/// A member's errors apart from its alarms, with which it still votes.
pub fn without_alarms(errors: &[String]) -> Vec<String> {
    errors.iter().filter(|error| !matches!(MemberError::parse(error), MemberError::Alarm { .. })).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_that_only_mentions_an_alarm_is_not_one() {
        for (text, expected) in [
            ("memberID:7  alarm:NOSPACE ", MemberError::Alarm { member_id: 7, kind: "NOSPACE" }),
            ("alarm:CORRUPT", MemberError::Alarm { member_id: 0, kind: "CORRUPT" }),
            ("cannot raise the alarm: disk error", MemberError::Other),
            ("split brain: two timelines", MemberError::SplitBrain),
        ] {
            assert_eq!(MemberError::parse(text), expected);
        }
    }
}
