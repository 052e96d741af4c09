//! Records which members are drained or scaled down, which the reconciler then does, and changes the membership.

use super::checks::check_supported;
use crate::cluster::membership::{self, ChangeOutcome};
use crate::common::error::Error;
use crate::common::settings::Settings;
use crate::fleet::local_catalog::{Edited, LocalCatalog};
use crate::fleet::settings::invalid;
use crate::fleet::status::drain_progress;
use crate::fleet::survey::{Survey, Surveyor};
use crate::keyspace::Group;
use quorate_core::MemberId;
use quorate_proto::peer::member_change::Change;
use quorate_proto::quorate_v1::ScaleDownResponse;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Learners are promoted to keep this many voters, if the cluster had as many.
const VOTERS_KEPT: usize = 3;

pub(crate) struct MemberAdmin {
    pub config: Arc<Settings>,
    pub cluster: Arc<Group>,
    pub catalog: Arc<LocalCatalog>,
    pub surveyor: Arc<Surveyor>,
}

impl MemberAdmin {
    pub async fn drain(&self, member: u64, is_draining: bool) -> Edited {
        let survey =
            if self.catalog.current()?.is_unused() { self.surveyor.survey_members().await? } else { Survey::default() };
        self.catalog
            .edit(|edit| {
                membership::find(&self.cluster, MemberId::new(member))?;
                if is_draining {
                    check_supported(edit.base, &survey)?;
                }
                edit.mark_requested();
                edit.set_draining(member, is_draining, |id| membership::find(&self.cluster, MemberId::new(id)).is_ok());
                Ok(())
            })
            .await
    }

    /// Replaces the list of leaving members. Those that have been removed already are ignored. Leader only.
    pub async fn scale_down(&self, mut leaving: Vec<u64>) -> Edited {
        let survey =
            if self.catalog.current()?.is_unused() { self.surveyor.survey_members().await? } else { Survey::default() };
        self.catalog
            .edit(|edit| {
                let members = membership::raft_members(&self.cluster)?;
                let is_member = |id: &u64| members.iter().any(|member| member.id == MemberId::new(*id));
                if !leaving.iter().all(|id| is_member(id) || membership::is_known(&self.cluster, MemberId::new(*id))) {
                    return Err(Error::MemberNotFound.into());
                }
                let mut listed = BTreeSet::new();
                leaving.retain(|id| is_member(id) && listed.insert(*id));
                let before: Vec<u64> = edit.base.leaving().iter().copied().filter(is_member).collect();
                if leaving == before {
                    return Ok(());
                }
                check_supported(edit.base, &survey)?;
                let mut staying = members.iter().filter(|member| !leaving.contains(&member.id.get()));
                if !staying.any(|member| member.voter || !edit.base.is_drained_by_operator(member.id.get())) {
                    return invalid("no member that can vote would remain");
                }
                let voters = members.iter().filter(|member| member.voter).count();
                // The earlier scale-down may have promoted learners without having removed their predecessors yet.
                let voters_kept = if before.is_empty() { voters.min(VOTERS_KEPT) } else { edit.base.voters_kept() };
                edit.mark_requested();
                edit.set_leaving(leaving, voters_kept);
                Ok(())
            })
            .await
    }

    /// What remains to be done to remove `leaving`.
    pub async fn scale_down_progress(&self, leaving: &[u64]) -> Result<ScaleDownResponse, Error> {
        let survey = self.surveyor.survey(None).await?;
        let mut progress = ScaleDownResponse::default();
        progress.member_ids = leaving.iter().copied().filter(|id| survey.members.contains_key(id)).collect();
        let drain = drain_progress(&*self.catalog.current()?, &survey, &progress.member_ids);
        progress.keyspaces = drain.keyspaces;
        progress.problems = drain.problems;
        let staying = || survey.members.iter().filter(|(id, _)| !leaving.contains(id)).map(|(_, member)| member);
        let has_voter = staying().any(|it| !it.member.is_learner);
        let future_voters = || staying().filter(|it| !has_voter || !it.member.is_learner);
        let up = future_voters().filter(|it| it.is_up()).count();
        if !progress.member_ids.is_empty() && up <= future_voters().count() / 2 {
            progress
                .problems
                .push(format!("only {up} of the members that remain to vote are up, which is not a quorum"));
        }
        Ok(progress)
    }

    /// Changes the cluster's membership. A removal is checked against a new survey. Leader only.
    pub async fn change_membership(&self, change: Change) -> Result<ChangeOutcome, Error> {
        if matches!(change, Change::Remove(_)) && self.catalog.current()?.keyspaces().len() > 0 {
            self.surveyor.survey(None).await?;
        }
        membership::change(&self.cluster, &self.config, change).await
    }
}
