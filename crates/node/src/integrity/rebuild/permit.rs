//! Rebuild permits. The leader grants one at a time, and only while all other members with data are active, so a
//! rebuild never leaves the cluster more than one member short.

use crate::cluster::membership;
use crate::common::config::Config;
use crate::common::error::Error;
use crate::keyspace::Group;
use parking_lot::Mutex;
use quorate_core::{MemberId, Term};
use std::time::Duration;
use tokio::time::Instant;

/// How long a permit stays reserved while its holder restarts. Once the holder has started to pull, the pull itself
/// excludes other members.
const PERMIT_TTL: Duration = Duration::from_secs(60);

/// How long a new leader waits before granting a permit. By then the holder of a predecessor's permit has stopped and
/// shows as inactive.
const LEADER_TENURE_MIN: Duration = Duration::from_secs(5);

/// Why a member gets no permit.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denial {
    #[error("the leader is not known, or has no quorum")]
    NoLeader,
    #[error("the leader is quarantined")]
    Quarantined,
    #[error("the leader was elected too recently")]
    NewLeader,
    #[error("member {0:x} is inactive; a rebuild would take a second member offline")]
    Inactive(MemberId),
    #[error("member {0:x} is rebuilding; only one member may rebuild at a time")]
    Taken(MemberId),
    #[error(transparent)]
    Membership(#[from] Error),
}

/// Tracks the permit that this member granted as leader.
#[derive(Default)]
pub(crate) struct RebuildPermit {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The term in which this member is leader, and when that was first observed here.
    leading: Option<(Term, Instant)>,
    granted: Option<(MemberId, Instant)>,
}

impl RebuildPermit {
    /// Requests a permit for `member`. A denial may be temporary.
    pub(crate) async fn request(&self, group: &Group, member: MemberId, config: &Config) -> Result<(), Denial> {
        if group.linearize().await.is_err() || !group.role().is_leader {
            return Err(Denial::NoLeader);
        }
        if group.state.quarantine_reason().is_some() {
            return Err(Denial::Quarantined);
        }
        let others = membership::data_members(group)?;
        let is_dependable = membership::dependable(group, config).await;
        if let Some(absent) = others.iter().map(|other| other.id).find(|id| *id != member && !is_dependable(*id)) {
            return Err(Denial::Inactive(absent));
        }
        self.grant(member, group.role().term, Instant::now())
    }

    fn grant(&self, member: MemberId, term: Term, now: Instant) -> Result<(), Denial> {
        let mut state = self.state.lock();
        let since = match state.leading {
            Some((led, since)) if led == term => since,
            Some(_) | None => {
                state.leading = Some((term, now));
                now
            }
        };
        if now - since < LEADER_TENURE_MIN {
            return Err(Denial::NewLeader);
        }
        match state.granted {
            Some((other, at)) if other != member && now - at < PERMIT_TTL => Err(Denial::Taken(other)),
            Some(_) | None => {
                state.granted = Some((member, now));
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_established_leader_grants_one_permit_at_a_time() {
        let permit = RebuildPermit::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(
            permit.grant(MemberId::new(1), Term::new(7), at(0)).is_err(),
            "the previous leader may have granted a permit"
        );
        assert_eq!(permit.grant(MemberId::new(1), Term::new(7), at(6)), Ok(()));
        assert_eq!(permit.grant(MemberId::new(1), Term::new(7), at(7)), Ok(()), "a retry after a lost response");
        assert!(permit.grant(MemberId::new(2), Term::new(7), at(8)).is_err());
        assert!(permit.grant(MemberId::new(2), Term::new(7), at(66)).is_err());
        assert_eq!(permit.grant(MemberId::new(2), Term::new(7), at(67)), Ok(()));
        assert!(permit.grant(MemberId::new(2), Term::new(9), at(68)).is_err(), "a new term restarts the wait");
    }
}
