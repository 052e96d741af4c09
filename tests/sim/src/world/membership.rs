//! Drives member replacement, including lost disks and removed members that restart.

use super::operator::AdminOp;
use super::tenant::DEFAULT;
use super::{RECOVERY, World, describe_state, peer_url};
use crate::oracle::Rule;
use crate::replacement::{Next, Reason, Replacement, Stage};
use quorate_core::MemberId;
use quorate_node::InitialClusterState;
use std::time::Duration;

/// A new member is not counted as a voter for this long, because it may not yet know that it is a learner.
const JOIN_TIME: Duration = Duration::from_secs(5);

impl World {
    /// Whether the cluster keeps a quorum without `machine`: no other member is being replaced or is corrupt, and all
    /// of them vote.
    pub(super) fn can_spare(&self, machine: usize) -> bool {
        self.replacement.is_none()
            && self.keyspaces_can_lose_a_replica()
            && !self.states.iter().any(|state| state.needs_replacement || state.rebuilds)
            && (self.plan.autopilot.is_some() || (0..self.plan.members).all(|it| it == machine || self.votes(it)))
    }

    /// Whether a member is up and votes in a complete configuration, with no membership change in progress.
    pub(super) fn votes(&self, index: usize) -> bool {
        let joins = self.states[index].has_joined && self.now < self.states[index].joined_at + JOIN_TIME;
        let all = format!("quorate_voters {}", self.plan.members);
        !joins
            && self.reports_voter(index)
            && self.has_metric(index, &all)
            && self.has_metric(index, "quorate_voters_changing 0")
    }

    /// A member that was added as a voter is a learner while it catches up. Only its metrics show this.
    fn reports_voter(&self, index: usize) -> bool {
        self.has_metric(index, "etcd_server_is_learner 0")
    }

    /// Whether a member's metrics contain this exact line.
    fn has_metric(&self, index: usize, metric: &str) -> bool {
        self.handles[index].node().is_some_and(|node| node.metrics_text().lines().any(|line| line == metric))
    }

    /// Restarts the machine with an empty disk and its old configuration. It is replaced after `unnoticed`.
    pub(super) fn lose_disk(&mut self, machine: usize, unnoticed: Duration) {
        let Some(old) = self.states[machine].member.filter(|_| self.can_spare(machine)) else { return };
        // A member that has never voted may safely start again under the same id.
        let voted = self.reports_voter(machine);
        self.machines[machine].wipe();
        self.states[machine].reset();
        self.machines[machine].start(self.now);
        let stage = Stage::Unnoticed(self.now + unnoticed);
        self.replacement = Some(Replacement { machine, old, stage, reason: Reason::LostDisk { voted } });
    }

    /// Removes the member while it is down, then restarts it with its old disk.
    pub(super) fn return_removed(&mut self, machine: usize) {
        let Some(old) = self.states[machine].member.filter(|_| self.can_spare(machine)) else { return };
        self.machines[machine].kill();
        let stage = self.remove(machine, old);
        self.replacement = Some(Replacement { machine, old, stage, reason: Reason::RestartAfterRemoval });
    }

    /// Starts replacing a member, unless another replacement is in progress.
    pub(super) fn replace(&mut self, machine: usize) {
        let Some(old) = self.states[machine].member.filter(|_| self.replacement.is_none()) else { return };
        let stage = self.remove(machine, old);
        self.replacement = Some(Replacement { machine, old, stage, reason: Reason::Requested });
    }

    /// Picks another member to receive requests about `machine`, rotating over time.
    pub(super) fn other_member(&self, machine: usize) -> usize {
        let rotation = (self.now.as_millis() / 700) as usize;
        let others: Vec<usize> = (0..self.plan.members).filter(|member| *member != machine).collect();
        others.get(rotation % others.len().max(1)).copied().unwrap_or(0)
    }

    /// Advances the current replacement by one step.
    pub(super) fn advance_replacement(&mut self) {
        let Some(mut replacement) = self.replacement.take() else { return };
        let machine = replacement.machine;
        let url = peer_url(machine);
        replacement.stage = match replacement.next(&url, self.now) {
            Next::Wait => self.check_removed_member_stopped(machine, replacement.stage),
            // The earlier removal may still be in flight. Only a retry settles the outcome.
            Next::Remove => self.remove(machine, replacement.old),
            Next::ListMembers => {
                let members = self.fetch(DEFAULT, self.other_member(machine), |node| async move {
                    node.members(true).await.map(|response| response.body).unwrap_or_default()
                });
                match replacement.stage {
                    Stage::Adding(_) | Stage::ConfirmingAddition(_) => Stage::ConfirmingAddition(members),
                    Stage::Unnoticed(_) | Stage::Removing(_) | Stage::ConfirmingRemoval(_) | Stage::Returned { .. } => {
                        Stage::ConfirmingRemoval(members)
                    }
                }
            }
            Next::Return => {
                self.log(format!("m{machine} was removed; restarting it with its old disk"));
                if !self.machines[machine].is_up() {
                    self.machines[machine].start(self.now);
                }
                Stage::Returned { since: self.now, stopped: false }
            }
            Next::Wipe => {
                self.log(format!("m{machine} was removed; wiping its disk"));
                self.machines[machine].wipe();
                self.states[machine].reset();
                self.machines[machine].config_mut().initial_cluster_state = InitialClusterState::Existing;
                self.add(machine)
            }
            Next::Add => self.add(machine),
            Next::Start => {
                self.log(format!("m{machine} starts as a new member"));
                self.states[machine].has_joined = true;
                self.states[machine].joined_at = self.now;
                return self.machines[machine].start(self.now);
            }
        };
        self.replacement = Some(replacement);
    }

    /// A removed member must learn of its removal from the first peer it reaches, at the latest once faults heal.
    fn check_removed_member_stopped(&mut self, machine: usize, stage: Stage) -> Stage {
        let Stage::Returned { since, stopped: false } = stage else { return stage };
        if self.healed.is_none_or(|healed| self.now < healed.max(since) + RECOVERY) {
            return stage;
        }
        let how = describe_state(&self.handles[machine]);
        let text = format!("removed member m{machine} is still running {RECOVERY:?} after its restart: {how}");
        self.violation(Rule::Membership, text);
        Stage::Returned { since, stopped: true }
    }

    /// Returns whether the exit message `text` shows that a restarted member learned of its removal, and records that.
    pub(super) fn record_removal_exit(&mut self, index: usize, text: &str) -> bool {
        if !self.has_returned(index) || !text.contains("removed") {
            return false;
        }
        if let Some(Replacement { stage: Stage::Returned { stopped, .. }, .. }) = &mut self.replacement {
            *stopped = true;
        }
        true
    }

    fn remove(&self, machine: usize, old: MemberId) -> Stage {
        Stage::Removing(self.submit_admin(self.other_member(machine), AdminOp::Remove(old)))
    }

    fn add(&self, machine: usize) -> Stage {
        let urls = vec![peer_url(machine)];
        Stage::Adding(self.submit_admin(self.other_member(machine), AdminOp::Add { urls, learner: false }))
    }

    fn stage(&self, machine: usize) -> Option<&Stage> {
        self.replacement
            .as_ref()
            .filter(|replacement| replacement.machine == machine)
            .map(|replacement| &replacement.stage)
    }

    /// Whether a machine is off because its new member has not been added yet.
    pub(super) fn waits_to_join(&self, machine: usize) -> bool {
        matches!(self.stage(machine), Some(Stage::Adding(_) | Stage::ConfirmingAddition(_)))
    }

    /// Whether a machine's member may have been removed, in which case it may exit.
    pub(super) fn is_leaving(&self, machine: usize) -> bool {
        matches!(self.stage(machine), Some(Stage::Unnoticed(_) | Stage::Removing(_) | Stage::ConfirmingRemoval(_)))
    }

    /// Whether a former voter has lost its disk and is running under its old name.
    pub(super) fn must_not_participate(&self, machine: usize) -> bool {
        let lost =
            self.replacement.as_ref().is_some_and(|replacement| replacement.reason == Reason::LostDisk { voted: true });
        lost && self.is_leaving(machine)
    }

    /// Whether a machine was restarted after its member was removed.
    pub(super) fn has_returned(&self, machine: usize) -> bool {
        matches!(self.stage(machine), Some(Stage::Returned { .. }))
    }
}
