//! Drives a restore from the member that the client calls. The data only passes through this member's memory, unless
//! it is the one chosen for the first replica.

use super::admin::checks::{check_available, check_name_is_new, check_replaceable, check_undeletable, new_record};
use super::error::KeyspaceError;
use super::placement::loads::Loads;
use super::survey::{Condition, Survey};
use super::{Fleet, placement, settings};
use crate::cluster::catalog::Catalog;
use crate::common::ids::Recipient;
use crate::env::blocking;
use crate::peer::{Connection, fleet_call};
use bytes::{Bytes, BytesMut};
use quorate_core::MemberId;
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::upload::Step;
use quorate_proto::fleet_v1::{self as pb, Create, KeyspaceRecord, Replace, SurveyedDelete, UploadBegin, UploadState};
use quorate_proto::settings::zone_list;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// The data in one request. Only one request is in flight.
const CHUNK_BYTES: usize = 1 << 20;

const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// How often the build and the catalog are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How often the replicas are surveyed while they copy the data, and how long they may be unable to.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A restore in progress. Dropping it cancels the upload, unless the keyspace may already be in the catalog.
pub(crate) struct Relay {
    target: Arc<Target>,
    request: UploadBegin,
    buffer: BytesMut,
    /// Whether the target may hold an upload that nothing will use.
    must_cancel: bool,
    /// Whether a step has failed or was abandoned, so that the target may lack some of the data.
    is_broken: bool,
}

/// The upload on the member that gets the first replica.
struct Target {
    fleet: Arc<Fleet>,
    upload_id: u64,
    member: u64,
    member_name: String,
    /// `None` if it is this member.
    connection: Option<Connection>,
}

impl Target {
    async fn send(&self, step: Step) -> Result<UploadState, KeyspaceError> {
        let request = pb::Upload { id: self.upload_id, step: Some(step) };
        let Some(connection) = &self.connection else { return self.fleet.uploads.execute(request).await };
        let response =
            connection.call(Recipient::DEFAULT, fleet_call::encode(Kind::Upload(request)), STEP_TIMEOUT).await;
        let response = fleet_call::decode(response).map_err(|_| unreachable(&self.member_name))?;
        match response.rejection {
            Some(rejection) => Err(KeyspaceError::from_rejection(rejection)),
            None => Ok(response.upload.unwrap_or_default()),
        }
    }

    async fn cancel(&self) {
        // If this does not arrive, the upload times out.
        let _ = self.send(Step::Cancel(pb::Empty {})).await;
    }
}

fn unreachable(member: &str) -> KeyspaceError {
    KeyspaceError::Upload(format!("member {member}, which receives the backup, does not respond; restore again"))
}

/// A keyspace that could be created now.
struct Admitted {
    record: KeyspaceRecord,
    catalog: Arc<Catalog>,
    survey: Survey,
    founders: Vec<u64>,
}

async fn admit(fleet: &Fleet, request: &UploadBegin) -> Result<Admitted, KeyspaceError> {
    fleet.cluster().linearize().await?;
    let catalog = fleet.catalog()?;
    let survey = fleet.surveyor.survey_members().await?;
    let mut given = request.settings.clone().unwrap_or_default();
    fleet.keyspaces.check_members_allow(&given).await?;
    // Only a member of version 0.4.0 leaves the field out, and its clients cannot set it.
    let may_reuse_name = given.reuse_name.unwrap_or(true);
    // A snapshot does not record the zones to which its data was limited.
    let brings_settings = request.undeletes.is_some() || catalog.find(&request.name).is_some();
    if given.zones.is_none() && !brings_settings {
        given.zones = catalog.former_zones(&request.name).map(|zones| zone_list(zones.to_vec()));
    }
    let record = new_record(request.name.clone(), given, request.undeletes.is_some(), &survey)?;
    if request.is_migration && catalog.find(&record.name).is_some() {
        check_replaceable(&record.name, &survey)?;
    } else {
        check_available(&record.name, &catalog, &survey)?;
    }
    if !may_reuse_name {
        check_name_is_new(&record.name, &catalog, &survey)?;
    }
    let founders = placement::founders(&record, &catalog, &survey, &Loads::of(&catalog, &survey));
    request.undeletes.map_or(Ok(()), |id| check_undeletable(&catalog, id))?;
    // An undelete does not wait for a member that the keyspace could have served without.
    if request.undeletes.is_none() || founders.len() <= settings::replicas_wanted(&record) / 2 {
        placement::check(&record, &catalog, &survey)?;
    }
    Ok(Admitted { record, catalog, survey, founders })
}

/// Undeletes a keyspace with an entry of this member's trash as its first replica, and waits until it serves. Returns
/// false if the entry has to be uploaded instead, for example because this member is drained.
pub(crate) async fn undelete_in_place(
    fleet: &Fleet,
    entry_id: &str,
    request: &UploadBegin,
) -> Result<bool, KeyspaceError> {
    let Admitted { record, catalog, survey, .. } = admit(fleet, request).await?;
    if !placement::eligible(&record, &catalog, &survey).any(|member| member == fleet.me()) {
        return Ok(false);
    }
    let Some(upload_id) = blocking(|| fleet.trash.upload_id(entry_id, request.revision_bump))? else {
        return Ok(false);
    };
    let create = Create {
        name: record.name,
        settings: record.settings,
        staged: Some(pb::Staged { upload_id, member_id: fleet.me(), ..pb::Staged::default() }),
        undeletes: request.undeletes,
        ..Create::default()
    };
    fleet.submit(Kind::Create(create)).await?;
    wait_until_ready(fleet, &request.name).await.map(|()| true)
}

impl Relay {
    /// Checks that the keyspace could be created, and starts an upload to a member that may hold it.
    pub async fn begin(fleet: Arc<Fleet>, mut request: UploadBegin) -> Result<Self, KeyspaceError> {
        let Admitted { record, survey, founders, .. } = admit(&fleet, &request).await?;
        // This member saves a hop.
        let member = founders.iter().find(|id| **id == fleet.me()).or(founders.first());
        let member = *member.ok_or_else(|| KeyspaceError::Placement("no member can hold the keyspace".into()))?;
        let member_name = survey.name(member);
        let mut connection = None;
        if member != fleet.me() {
            let connected = fleet.cluster().peers().connect_for_snapshot(MemberId::new(member), STEP_TIMEOUT).await;
            connection = Some(connected.map_err(|_| unreachable(&member_name))?);
        }
        request.settings = record.settings;
        let upload_id = fleet.env().random_u64();
        let target = Arc::new(Target { fleet, upload_id, member, member_name, connection });
        let mut relay = Self { target, request, buffer: BytesMut::new(), must_cancel: true, is_broken: false };
        relay.send(Step::Begin(relay.request.clone())).await?;
        Ok(relay)
    }

    async fn send(&mut self, step: Step) -> Result<UploadState, KeyspaceError> {
        self.check_intact()?;
        self.is_broken = true;
        let state = self.target.send(step).await?;
        self.is_broken = false;
        Ok(state)
    }

    fn check_intact(&self) -> Result<(), KeyspaceError> {
        if self.is_broken { settings::invalid("an earlier write of this upload did not complete") } else { Ok(()) }
    }

    pub async fn write(&mut self, mut data: &[u8]) -> Result<(), KeyspaceError> {
        self.check_intact()?;
        while !data.is_empty() {
            let (head, rest) = data.split_at(data.len().min(CHUNK_BYTES - self.buffer.len()));
            self.buffer.extend_from_slice(head);
            data = rest;
            if self.buffer.len() == CHUNK_BYTES {
                self.flush().await?;
            }
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), KeyspaceError> {
        let data = self.buffer.split().freeze();
        self.send(Step::Data(data)).await.map(drop)
    }

    /// Ends the file, and waits until the engine is built. Returns whether the backup has authentication on.
    pub async fn build(&mut self) -> Result<bool, KeyspaceError> {
        if !self.buffer.is_empty() {
            self.flush().await?;
        }
        loop {
            match self.send(Step::Build(pb::Empty {})).await? {
                UploadState { is_built: true, has_auth } => return Ok(has_auth),
                UploadState { is_built: false, .. } => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Creates the keyspace, and waits until it serves. Returns whether the backup has authentication on, in which case
    /// the password is not used. `replaces` deletes the keyspace that has the name, in the same log entry.
    pub async fn finish(
        mut self,
        root_password_hash: Bytes,
        replaces: Option<SurveyedDelete>,
    ) -> Result<bool, KeyspaceError> {
        let has_auth = self.build().await?;
        let Target { fleet, upload_id, member, .. } = &*self.target;
        let create = Create {
            name: self.request.name.clone(),
            settings: self.request.settings.clone(),
            root_password_hash: if has_auth { Bytes::new() } else { root_password_hash },
            staged: Some(pb::Staged { upload_id: *upload_id, member_id: *member, has_auth }),
            undeletes: self.request.undeletes,
        };
        let request = match replaces {
            Some(delete) => Kind::Replace(Box::new(Replace { delete: Some(delete), create: Some(create) })),
            None => Kind::Create(create),
        };
        self.must_cancel = false;
        if let Err(error) = fleet.submit(request).await {
            // After a general failure the record may still commit, and then needs the upload.
            if !matches!(error, KeyspaceError::Node(_)) {
                self.target.cancel().await;
            }
            return Err(error);
        }
        wait_until_ready(fleet, &self.request.name).await.map(|()| has_auth)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        if self.must_cancel
            && let Ok(runtime) = Handle::try_current()
        {
            let target = self.target.clone();
            runtime.spawn(async move { target.cancel().await });
        }
    }
}

/// Copying takes as long as the data needs, so this fails only while the replicas cannot make progress.
async fn wait_until_ready(fleet: &Fleet, name: &str) -> Result<(), KeyspaceError> {
    let deleted = || KeyspaceError::Upload(format!("keyspace {name:?} was deleted during its restore"));
    let id = fleet.catalog()?.find(name).ok_or_else(deleted)?.id;
    let mut last_survey = Instant::now();
    let mut last_progress = Instant::now();
    loop {
        let record = fleet.catalog()?.get(id).cloned().ok_or_else(deleted)?;
        if record.is_ready {
            return Ok(());
        }
        if let Some(failure) = fleet.cluster().state.failure() {
            return Err(failure.into());
        }
        if Instant::now() >= last_survey + SURVEY_INTERVAL {
            let is_progressing =
                can_progress(&record, &fleet.surveyor.survey(Some(id)).await?) && fleet.cluster().has_leader();
            last_survey = Instant::now();
            if is_progressing {
                last_progress = last_survey;
            } else if last_survey >= last_progress + STALL_TIMEOUT {
                let problems = fleet.statuses.list(Some(name)).await?.into_iter().flat_map(|status| status.problems);
                return Err(KeyspaceError::RestoreStalled { name: name.to_owned(), problems: problems.collect() });
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn can_progress(record: &KeyspaceRecord, survey: &Survey) -> bool {
    let count = |condition| record.replicas.iter().filter(|replica| survey.condition(replica) == condition).count();
    let starting = count(Condition::Starting);
    let running = count(Condition::Running);
    starting == record.replicas.len()
        || survey.leader(record).is_some() && starting + running > settings::replicas_wanted(record) / 2
}
