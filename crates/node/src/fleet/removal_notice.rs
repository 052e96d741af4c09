//! Lets load balancers leave a member before it is removed.
//!
//! The drain delay has to pass before the removal, because the peers reject a removed member and it can serve nothing.

use super::Fleet;
use super::survey::Condition;
use crate::common::error::Error;
use crate::common::ids::{KeyspaceId, Recipient};
use crate::peer::fleet_call::{decode, encode};
use quorate_core::MemberId;
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::{Empty, MemberReport, Replica};
use quorate_proto::quorum::{Loss, Vote, Votes};
use std::time::Duration;

const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(250);
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);

/// A notice lapses after this time plus some election timeouts, because the reconciler repeats it once per round.
const LAPSE_MIN: Duration = Duration::from_secs(5);
const LAPSE_ELECTIONS: u32 = 5;

impl Fleet {
    /// Serves [`Self::announce_removal`].
    pub(super) fn note_removal(&self) -> Result<MemberReport, Error> {
        self.cluster().peers().stop_notice.announce_removal(LAPSE_MIN + self.config.election_timeout * LAPSE_ELECTIONS);
        self.reporter.report(Some(KeyspaceId::DEFAULT.get()))
    }

    /// Starts or continues the member's drain delay. Returns whether the removal should still wait, which it does not
    /// for a member that is down or runs 0.4.0.
    pub async fn announce_removal(&self, member: MemberId) -> bool {
        let request = Kind::AnnounceRemoval(Empty {});
        let response = if member.get() == self.me() {
            self.execute(request).await
        } else {
            decode(self.cluster().peers().call(member, Recipient::DEFAULT, encode(request), ANNOUNCE_TIMEOUT).await)
        };
        response.ok().and_then(|response| response.report).is_some_and(|report| report.needs_drain_delay)
    }

    /// Returns once the member's drain delay has passed. A member whose removal the leader will refuse stays ready.
    pub async fn drain_before_removal(&self, member: MemberId) -> Result<(), Error> {
        let report = self.surveyor.fetch_report(member.get(), Some(KeyspaceId::DEFAULT.get())).await;
        if report.is_some_and(|report| report.needs_drain_delay) && self.can_spare(member.get()).await? {
            while self.announce_removal(member).await {
                tokio::time::sleep(ANNOUNCE_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn can_spare(&self, member: u64) -> Result<bool, Error> {
        let survey = self.surveyor.survey(None).await?;
        let votes = survey.members.iter().map(|(id, surveyed)| {
            (*id, Vote::new(!surveyed.member.is_learner, surveyed.is_up() && !surveyed.is_stopping))
        });
        let is_available =
            |replica: &Replica| survey.condition(replica) == Condition::Running && !survey.is_stopping(replica);
        Ok(votes.collect::<Votes<_>>().can_lose(&member, Loss::Removal)
            && self.catalog.current()?.depending_on(member, is_available).is_none())
    }
}
