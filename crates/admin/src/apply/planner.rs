//! Compares a whole cluster with its desired state, and repeats execution until they agree.
//!
//! Every keyspace is read and every guard is checked before the first change. There is no lock, because a run that dies
//! would keep it. Instead, a step that finds the cluster changed ends the round, and the next round plans afresh.

use std::collections::HashSet;
use std::time::Duration;

use quorate_client::Client;
use quorate_proto::etcdserverpb::MemberListRequest;
use quorate_proto::settings::zones;
use tokio::time::sleep;

use super::auth_plan::{AuthPlanner, Caller};
use super::desired::{Keyspace, Scope};
use super::execute::Executor;
use super::keyspace_plan::{self, Surroundings};
use super::lock_order;
use super::observe::{self, Observed};
use super::step::Steps;
use super::{Change, Cluster, DEFAULT_KEYSPACE, Desired, Error, Prune, ROOT};

/// How often a run plans again before it reports the conflict.
const ROUNDS_MAX: u32 = 10;

/// The pause after a conflict is random, up to this much per round so far, so that concurrent runs take turns.
const CONFLICT_PAUSE: Duration = Duration::from_millis(200);

/// The changes that bring a cluster to its desired state.
#[derive(Debug)]
#[non_exhaustive]
pub struct Plan<'a> {
    planner: Planner<'a>,
    steps: Steps<'a>,
}

/// Compares the cluster with `desired`. Changes nothing, but logs in as each user whose password it compares.
///
/// # Errors
/// [`Error::Refused`] if a change is unsafe, [`Error::NoAccess`] if a keyspace accepts none of the credentials, and
/// [`Error::Request`] or [`Error::Unsettled`] if one cannot be read.
pub async fn plan<'a>(cluster: &'a Cluster, desired: &'a Desired, prune: Prune) -> Result<Plan<'a>, Error> {
    if desired.keyspaces.is_some() && cluster.keyspace != DEFAULT_KEYSPACE {
        return Err(Error::Invalid(format!(
            "keyspaces cannot be declared inside keyspace {}; select the default keyspace",
            cluster.keyspace
        )));
    }
    let planner = Planner { cluster, desired, prune };
    let steps = planner.steps().await?;
    Ok(Plan { planner, steps })
}

impl Plan<'_> {
    /// The changes, in the order in which they would be made. Empty if the cluster is in the desired state.
    pub fn changes(&self) -> Vec<Change> {
        self.steps.list.iter().map(|step| step.change.clone()).collect()
    }

    /// What the administrator should know besides, such as what only pruning would delete. One line each.
    pub fn notes(&self) -> &[String] {
        &self.steps.notes
    }

    /// Makes the changes, and returns once a new comparison finds no difference.
    ///
    /// `report` is called once for each change that this run has made. These differ from [`changes`](Self::changes) if
    /// another client changes the cluster meanwhile.
    ///
    /// # Errors
    /// As for [`plan`]. The changes made so far remain, and another run continues from there.
    pub async fn execute(self, mut report: impl FnMut(&Change)) -> Result<(), Error> {
        let Self { planner, mut steps } = self;
        let mut reported = HashSet::new();
        let mut report_once = |change: &Change| {
            if reported.insert(change.clone()) {
                report(change);
            }
        };
        for round in 1..=ROUNDS_MAX {
            if steps.list.is_empty() {
                break;
            }
            let mut executor = Executor::new(planner.cluster, &planner.desired.top);
            let mut uncertain = None;
            for step in &steps.list {
                match executor.run(step).await {
                    Ok(true) => report_once(&step.change),
                    Ok(false) => {}
                    Err(error) if error.is_conflict() && round < ROUNDS_MAX => {
                        uncertain = error.is_unknown_outcome().then(|| step.change.clone());
                        pause(round).await;
                        break;
                    }
                    Err(error) => return Err(error),
                }
            }
            steps = planner.steps().await?;
            if let Some(change) = uncertain.filter(|change| steps.list.iter().all(|step| step.change != *change)) {
                report_once(&change);
            }
        }
        steps.list.first().map_or(Ok(()), |step| {
            Err(Error::Unsettled(format!(
                "the cluster still differs after {ROUNDS_MAX} attempts ({}); is a different file being applied?",
                step.change
            )))
        })
    }
}

async fn pause(round: u32) {
    let share: f64 = rand::random();
    sleep((CONFLICT_PAUSE * round).mul_f64(share)).await;
}

#[derive(Debug)]
struct Planner<'a> {
    cluster: &'a Cluster,
    desired: &'a Desired,
    prune: Prune,
}

impl<'a> Planner<'a> {
    /// Plans, and starts again if the cluster changes while it is being read.
    async fn steps(&self) -> Result<Steps<'a>, Error> {
        for round in 1..ROUNDS_MAX {
            match self.compare().await {
                Err(error) if error.is_conflict() => pause(round).await,
                result => return result,
            }
        }
        self.compare().await
    }

    /// The default keyspace comes first, because it decides whether a new keyspace starts with authentication on.
    async fn compare(&self) -> Result<Steps<'a>, Error> {
        let keyspace = &self.cluster.keyspace;
        let top = &self.desired.top;
        let mut steps = Steps::default();
        let was_auth_on = self.compare_scope(keyspace, top, top.auth, &mut steps).await?;
        let is_enabling = lock_order::enabling_step(&steps).is_some();
        let Some(declared) = &self.desired.keyspaces else {
            if is_enabling {
                self.check_unmanaged_keyspaces(&mut steps).await?;
            }
            return Ok(steps);
        };

        let session = self.cluster.log_in(keyspace, top).await?;
        let existing = observe::keyspaces(&session.client).await?;
        let is_new = |name: &String| existing.iter().all(|status| status.name != *name);
        let new_names = declared.iter().map(|keyspace| keyspace.name.clone()).filter(is_new).collect();
        observe::check_new_names(&session.client, new_names).await?;
        let members = session.client.cluster().member_list(MemberListRequest { linearizable: true }).await;
        let current = existing.iter().filter_map(|status| status.settings.as_ref());
        let needs_zones = declared.iter().any(|keyspace| keyspace.settings.leader_zone.is_some())
            || declared.iter().map(|keyspace| &keyspace.settings).chain(current).any(|it| !zones(it).is_empty());
        let surroundings = Surroundings {
            zones: if needs_zones { observe::zones(&session.client).await? } else { None },
            members: members.map_err(Error::during("cannot list the members"))?.members.len(),
            is_auth_on: top.auth.unwrap_or(was_auth_on),
            uses_certificates: if was_auth_on { session.user.is_none() } else { top.root_password().is_none() },
            is_enabling,
            has_root_certificate: self.cluster.certificate_user(keyspace, top)?.as_deref() == Some(ROOT),
        };
        for keyspace in declared {
            match existing.iter().find(|status| status.name == keyspace.name) {
                Some(status) => {
                    keyspace_plan::update(keyspace, status, &surroundings, &mut steps)?;
                    let scope = &keyspace.scope;
                    let is_obstacle = is_enabling && lock_order::is_obstacle(status);
                    let auth = if is_obstacle { lock_order::auth_of_obstacle(scope) } else { scope.auth };
                    self.compare_named(&session.client, keyspace, auth, status.clone(), &mut steps).await?;
                }
                None => {
                    let is_auth_on = keyspace_plan::create(keyspace, &surroundings, &mut steps)?;
                    let Keyspace { name, scope, .. } = keyspace;
                    self.plan_scope(name, scope, scope.auth, &Observed::new_keyspace(is_auth_on), &mut steps)?;
                }
            }
        }
        keyspace_plan::delete(declared, &existing, &self.prune, &surroundings, &mut steps)?;
        lock_order::clear_obstacles_first(&existing, &mut steps)?;
        Ok(steps)
    }

    /// A state without `keyspaces` cannot lock them, so it is refused before its first change if one is open.
    async fn check_unmanaged_keyspaces(&self, steps: &mut Steps<'a>) -> Result<(), Error> {
        let session = self.cluster.log_in(&self.cluster.keyspace, &self.desired.top).await?;
        match observe::keyspaces(&session.client).await {
            // etcd has no keyspaces.
            Err(Error::Request { source, .. }) if source.is_unimplemented() => Ok(()),
            existing => lock_order::clear_obstacles_first(&existing?, steps),
        }
    }

    async fn compare_named(
        &self,
        default: &Client,
        keyspace: &'a Keyspace,
        auth: Option<bool>,
        status: quorate_client::KeyspaceStatus,
        steps: &mut Steps<'a>,
    ) -> Result<(), Error> {
        let Scope { users, roles, .. } = &keyspace.scope;
        // Settings alone can be changed even while the keyspace is unavailable.
        if auth.is_some() || users.is_some() || roles.is_some() {
            observe::wait_until_ready(default, status).await?;
            self.compare_scope(&keyspace.name, &keyspace.scope, auth, steps).await?;
        }
        Ok(())
    }

    /// Plans the inside of an existing keyspace, and returns whether it has authentication on now.
    async fn compare_scope(
        &self,
        keyspace: &str,
        scope: &'a Scope,
        auth: Option<bool>,
        steps: &mut Steps<'a>,
    ) -> Result<bool, Error> {
        let is_auth_on = self.cluster.is_auth_on(keyspace, scope).await?;
        if scope.needs_login(is_auth_on) {
            let session = self.cluster.log_in(keyspace, scope).await?;
            let observed = Observed::read(&session.client, scope, is_auth_on, self.prune.auth).await;
            let observed = observed.map_err(Error::during(format!("cannot read the users of keyspace {keyspace}")))?;
            self.plan_scope(keyspace, scope, auth, &observed, steps)?;
        }
        Ok(is_auth_on)
    }

    fn plan_scope(
        &self,
        keyspace: &str,
        scope: &'a Scope,
        auth: Option<bool>,
        observed: &Observed,
        steps: &mut Steps<'a>,
    ) -> Result<(), Error> {
        let caller = Caller {
            by_password: self.cluster.user_in(keyspace).map(|(name, _)| name.clone()),
            by_certificate: self.cluster.certificate_user(keyspace, scope)?,
        };
        if scope.root_certificate.is_some() && caller.by_certificate.is_none() {
            return Err(Error::Invalid(format!(
                "the root-cert-file of keyspace {keyspace} must come from the cluster's CA, and have a common name \
                 such as root@{keyspace}"
            )));
        }
        AuthPlanner { keyspace, scope, auth, observed, caller: &caller, prune: self.prune.auth, steps }.plan()
    }
}
