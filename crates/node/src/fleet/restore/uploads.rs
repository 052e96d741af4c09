//! The uploads that this member receives. One that is canceled, fails or goes idle is deleted, as are all at a restart.

use super::staging::{Spool, Staged};
use crate::data_dir::replicas::KEYSPACES_DIR;
use crate::env::blocking;
use crate::fleet::error::KeyspaceError;
use crate::fleet::replicas::Replicas;
use crate::fleet::settings;
use crate::fleet::storage::ReplicaStorage;
use parking_lot::Mutex;
use quorate_proto::fleet_v1::upload::Step;
use quorate_proto::fleet_v1::{self as pb, KeyspaceRecord, UploadBegin, UploadState};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// The folder in [`KEYSPACES_DIR`] that holds the uploads.
const UPLOADS_DIR: &str = "uploads";

/// The most uploads on one member. Further ones are rejected.
const UPLOADS_MAX: usize = 4;

/// An upload is deleted after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

type Table = Mutex<BTreeMap<u64, Arc<Upload>>>;

pub(in crate::fleet) struct Uploads {
    pub(super) dir: PathBuf,
    replicas: Arc<Replicas>,
    storage: Arc<ReplicaStorage>,
    table: Arc<Table>,
}

struct Upload {
    stage: Mutex<Stage>,
    /// Changes with every request.
    activity: watch::Sender<()>,
}

enum Stage {
    Receiving(Box<Spool>),
    Building,
    Built(Staged),
    Failed(KeyspaceError),
}

impl Uploads {
    /// Deletes the uploads that the previous run left.
    pub fn new(replicas: Arc<Replicas>, storage: Arc<ReplicaStorage>) -> Self {
        let env = &storage.env;
        let dir = storage.config.data_dir.join(KEYSPACES_DIR).join(UPLOADS_DIR);
        if env.disk().list(&dir).is_ok_and(|names| !names.is_empty())
            && let Err(error) = blocking(|| env.remove_engine_dir(&dir))
        {
            tracing::warn!(path = %dir.display(), %error, "cannot delete interrupted uploads");
        }
        Self { dir, replicas, storage, table: Arc::default() }
    }

    /// Removes a complete upload, and returns its engine.
    pub(super) fn take(&self, id: u64) -> Option<Staged> {
        let upload = self.table.lock().remove(&id)?;
        match std::mem::replace(&mut *upload.stage.lock(), Stage::Building) {
            Stage::Built(staged) => Some(staged),
            Stage::Receiving(_) | Stage::Building | Stage::Failed(_) => None,
        }
    }

    /// Deletes all uploads.
    pub fn clear(&self) {
        let uploads = std::mem::take(&mut *self.table.lock());
        if !uploads.is_empty() {
            blocking(|| drop(uploads));
        }
    }

    /// Executes one step of an upload. After an error, the upload is deleted.
    pub async fn execute(&self, request: pb::Upload) -> Result<UploadState, KeyspaceError> {
        let pb::Upload { id, step } = request;
        let outcome = match step {
            Some(Step::Begin(request)) => self.begin_upload(id, request).await,
            Some(Step::Data(data)) => self.with_upload(id, |upload| match &mut *upload.stage.lock() {
                Stage::Receiving(spool) => spool.write(&data).map(|()| UploadState::default()),
                Stage::Building | Stage::Built(_) | Stage::Failed(_) => Err(interrupted()),
            }),
            Some(Step::Build(_)) => self.with_upload(id, |upload| self.build(upload)),
            Some(Step::Cancel(_)) | None => Err(interrupted()),
        };
        outcome.inspect_err(|_| remove(&self.table, id))
    }

    fn with_upload<T>(
        &self,
        id: u64,
        step: impl FnOnce(&Arc<Upload>) -> Result<T, KeyspaceError>,
    ) -> Result<T, KeyspaceError> {
        let upload = self.table.lock().get(&id).cloned().ok_or_else(interrupted)?;
        upload.activity.send_replace(());
        blocking(|| step(&upload))
    }

    async fn begin_upload(&self, id: u64, request: UploadBegin) -> Result<UploadState, KeyspaceError> {
        // Also keeps two uploads from passing the limit together.
        let _open = self.replicas.lock_open().await?;
        let record = KeyspaceRecord { settings: request.settings.clone(), ..KeyspaceRecord::default() };
        // The member may have restarted in another zone since it was chosen.
        if !settings::allows_zone(&record, self.storage.config.options.zone.as_deref().unwrap_or_default()) {
            return Err(KeyspaceError::Placement("the chosen member has left the keyspace's zones".into()));
        }
        if self.table.lock().len() >= UPLOADS_MAX {
            return Err(KeyspaceError::Upload(format!("the member is running {UPLOADS_MAX} restores; retry later")));
        }
        tracing::info!(keyspace = request.name, upload = format!("{id:016x}"), "receiving a backup");
        let spool = blocking(|| Spool::create(&self.storage, self.replicas.cluster(), &self.dir, id, request))?;
        let (activity, requests) = watch::channel(());
        let upload = Upload { stage: Mutex::new(Stage::Receiving(Box::new(spool))), activity };
        self.table.lock().insert(id, Arc::new(upload));
        tokio::spawn(remove_when_idle(Arc::downgrade(&self.table), id, requests));
        Ok(UploadState::default())
    }

    /// Starts the build unless it has started, and returns its state.
    fn build(&self, upload: &Arc<Upload>) -> Result<UploadState, KeyspaceError> {
        let mut stage = upload.stage.lock();
        match &*stage {
            Stage::Receiving(_) | Stage::Building => {}
            Stage::Built(staged) => return Ok(UploadState { is_built: true, has_auth: staged.store.auth().enabled() }),
            Stage::Failed(error) => return Err(error.clone()),
        }
        if let Stage::Receiving(spool) = std::mem::replace(&mut *stage, Stage::Building) {
            let upload = Arc::downgrade(upload);
            let build = async move {
                let built = spool.build(|| upload.strong_count() == 0);
                if let Some(upload) = upload.upgrade() {
                    *upload.stage.lock() = built.map_or_else(Stage::Failed, Stage::Built);
                }
            };
            self.storage.env.spawn_dedicated("quorate-restore", Box::pin(build));
        }
        Ok(UploadState::default())
    }
}

/// A build that is running notices the removal, and deletes the files itself.
fn remove(table: &Table, id: u64) {
    let upload = table.lock().remove(&id);
    blocking(|| drop(upload));
}

fn interrupted() -> KeyspaceError {
    let seconds = IDLE_TIMEOUT.as_secs();
    KeyspaceError::Upload(format!("the upload was idle for {seconds} s, or its member restarted; restore again"))
}

/// Ends with the upload.
async fn remove_when_idle(table: Weak<Table>, id: u64, mut requests: watch::Receiver<()>) {
    while let Ok(changed) = tokio::time::timeout(IDLE_TIMEOUT, requests.changed()).await {
        if changed.is_err() {
            return;
        }
    }
    if let Some(table) = table.upgrade() {
        tracing::warn!(upload = format!("{id:016x}"), "upload timed out; deleting it");
        remove(&table, id);
    }
}
