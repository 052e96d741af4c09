//! Creates, changes and deletes keyspaces, and drains members.

use std::time::Duration;

use quorate_proto::quorate_v1::{
    KeyspaceCreateRequest, KeyspaceCreateResponse, KeyspaceDeleteRequest, KeyspaceDeleteResponse, KeyspaceListRequest,
    KeyspaceSettings, KeyspaceStatus, KeyspaceUpdateRequest, MemberDrainRequest, MemberDrainResponse, ZoneList,
};

use crate::error::text;
use crate::selection::Selection;
use crate::{Client, Code, Error};

/// How long a server waits for a new keyspace to serve requests.
const CREATION_WAIT: Duration = Duration::from_secs(20);

/// How long a server waits for a keyspace's backups before it deletes it.
const BACKUP_WAIT: Duration = Duration::from_secs(3);

/// The settings of a keyspace. One that is not set takes its default at creation, and is left unchanged by an update.
///
/// ```
/// use quorate_client::KeyspaceOptions;
///
/// let options = KeyspaceOptions::new().replicas(3).zones(["eu-1", "eu-2", "eu-3"]).quota_bytes(2 << 30);
/// ```
#[derive(Debug, Clone, Default, PartialEq)]
pub struct KeyspaceOptions {
    pub(crate) settings: KeyspaceSettings,
}

impl From<KeyspaceSettings> for KeyspaceOptions {
    /// Sets the fields that `settings` has.
    fn from(settings: KeyspaceSettings) -> Self {
        Self { settings }
    }
}

impl From<KeyspaceOptions> for KeyspaceSettings {
    fn from(options: KeyspaceOptions) -> Self {
        options.settings
    }
}

impl KeyspaceOptions {
    /// Returns options that set nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the number of copies, from 1 to 7. Default 3, or one per member until the cluster has three.
    pub fn replicas(mut self, replicas: u32) -> Self {
        self.settings.replicas = Some(replicas);
        self
    }

    /// Stores the data only on members in these zones. An empty list lifts the restriction.
    pub fn zones<S: Into<String>>(mut self, zones: impl IntoIterator<Item = S>) -> Self {
        let mut list = ZoneList::default();
        list.names = zones.into_iter().map(Into::into).collect();
        self.settings.zones = Some(list);
        self
    }

    /// Sets the size at which the NOSPACE alarm is raised. 0 selects each member's `--quota-backend-bytes`.
    pub fn quota_bytes(mut self, bytes: u64) -> Self {
        self.settings.quota_bytes = Some(bytes);
        self
    }

    /// Limits the calls per second that each replica accepts. 0 lifts the limit.
    pub fn requests_per_second(mut self, requests: u32) -> Self {
        self.settings.requests_per_second = Some(requests);
        self
    }

    /// Sets the keyspace's share of a member relative to other busy keyspaces, from 1 to 1,000. Default 1.
    pub fn weight(mut self, weight: u32) -> Self {
        self.settings.weight = Some(weight);
        self
    }

    /// Keeps the leader in this zone while a replica there is healthy. An empty name lifts the preference.
    pub fn leader_zone(mut self, zone: impl Into<String>) -> Self {
        self.settings.leader_zone = Some(zone.into());
        self
    }

    /// Accepts the client certificates of the CAs in `pem`, for this keyspace only. An empty text removes them.
    pub fn client_ca(mut self, pem: impl Into<String>) -> Self {
        self.settings.client_ca = Some(pem.into());
        self
    }

    /// Keeps history for this long, rounded up to whole seconds. Replaces a retention in revisions.
    pub fn retention(mut self, retention: Duration) -> Self {
        self.settings.retention_seconds =
            Some(retention.as_secs().saturating_add((retention.subsec_nanos() > 0).into()));
        self.settings.retention_revisions = None;
        self
    }

    /// Keeps this many revisions of history. Replaces a retention in time.
    pub fn retention_revisions(mut self, revisions: u64) -> Self {
        self.settings.retention_revisions = Some(revisions);
        self.settings.retention_seconds = None;
        self
    }

    /// Makes every attempt to delete the keyspace fail, until an update sets this to `false`.
    pub fn protect(mut self, protect: bool) -> Self {
        self.settings.protect = Some(protect);
        self
    }

    /// Whether a new keyspace may take the name of a deleted one, whose `USER@KEYSPACE` certificates are then valid in
    /// it. By default, a cluster with `--client-cert-auth` allows that only for a restore.
    pub fn reuse_name(mut self, reuse: bool) -> Self {
        self.settings.reuse_name = Some(reuse);
        self
    }

    /// Declares that the keyspace may have authentication off while the default keyspace has it on. Otherwise an open
    /// keyspace makes `AuthEnable` fail there, and a new one gets a root password. It does not turn authentication off.
    pub fn open(mut self, open: bool) -> Self {
        self.settings.open = Some(open);
        self
    }

    /// Backs the keyspace up continuously to this URL. An empty URL stops the backup.
    pub fn backup_url(mut self, url: impl Into<String>) -> Self {
        self.settings.backup_url = Some(url.into());
        self
    }
}

fn deletion(name: &str, purge: bool) -> KeyspaceDeleteRequest {
    let mut request = KeyspaceDeleteRequest::default();
    request.name = name.to_owned();
    request.purge = Some(purge);
    request
}

/// Makes an idempotent call once more if the leader changed during it, as it does soon after a change of the leader zone.
async fn repeat_after_election<T, F>(call: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    match call().await {
        Err(Error::UnknownOutcome { message, .. }) if message == text::LEADER_CHANGED => call().await,
        outcome => outcome,
    }
}

/// Keyspace management. These calls need a client of the default keyspace, with the root role if authentication is
/// enabled.
impl Client {
    /// Creates a keyspace and waits until it serves requests, for up to 20 s longer than the client's timeout.
    ///
    /// With `root_password`, the keyspace starts with authentication enabled and a user `root`. Without one, the server
    /// generates a password if the default keyspace has authentication enabled, and returns it only in this response.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the name is taken, a setting is invalid or the placement cannot be met. Otherwise as for
    /// [`put`](Client::put).
    pub async fn keyspace_create(
        &self,
        name: &str,
        options: KeyspaceOptions,
        root_password: Option<&str>,
    ) -> Result<KeyspaceCreateResponse, Error> {
        if root_password == Some("") {
            return Err(Error::InvalidArgument("the root password is empty".into()));
        }
        let mut request = KeyspaceCreateRequest::default();
        request.name = name.to_owned();
        request.settings = Some(options.settings);
        request.root_password = root_password.unwrap_or_default().to_owned();
        self.with_timeout(self.timeout + CREATION_WAIT).keyspaces().keyspace_create(request).await
    }

    /// Changes the settings that `options` sets. Replicas move afterwards, in the background.
    ///
    /// If the keyspace has authentication on and the default keyspace does not, this and a deletion need a client that has
    /// selected the keyspace, and has its root role.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the keyspace does not exist or a setting is invalid. Otherwise as for
    /// [`put`](Client::put).
    pub async fn keyspace_update(&self, name: &str, options: KeyspaceOptions) -> Result<KeyspaceStatus, Error> {
        let mut request = KeyspaceUpdateRequest::default();
        request.name = name.to_owned();
        let wants_open = options.settings.open();
        request.settings = Some(options.settings);
        let keyspaces = self.keyspaces();
        let updated = repeat_after_election(|| keyspaces.keyspace_update(request.clone())).await?;
        let keyspace = updated.keyspace.unwrap_or_default();
        // During a rolling upgrade, the call may reach a member that drops the setting.
        if wants_open && !keyspace.settings.as_ref().is_some_and(KeyspaceSettings::open) {
            let message = "the keyspace has its other settings, but is not declared open; upgrade all members first";
            return Err(Error::Rejected { code: Code::FailedPrecondition, message: message.into() });
        }
        Ok(keyspace)
    }

    /// Moves a keyspace to the trash, from where [`keyspace_undelete`](Client::keyspace_undelete) brings it back.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the keyspace does not exist or is protected. Otherwise as for [`put`](Client::put).
    pub async fn keyspace_delete(&self, name: &str) -> Result<(), Error> {
        self.keyspace_delete_with(deletion(name, false)).await.map(drop)
    }

    /// As [`keyspace_delete`](Client::keyspace_delete), with a choice of options. Tells how long the data is kept, and
    /// whether its backup is complete.
    ///
    /// # Errors
    /// As for [`keyspace_delete`](Client::keyspace_delete).
    pub async fn keyspace_delete_with(&self, request: KeyspaceDeleteRequest) -> Result<KeyspaceDeleteResponse, Error> {
        self.with_timeout(self.timeout + BACKUP_WAIT).keyspaces().keyspace_delete(request).await
    }

    /// Deletes a keyspace and erases its data at once. If no keyspace has this name, erases the deleted ones that had
    /// it. Backups are not erased.
    ///
    /// # Errors
    /// As for [`keyspace_delete`](Client::keyspace_delete).
    pub async fn keyspace_purge(&self, name: &str) -> Result<KeyspaceDeleteResponse, Error> {
        self.keyspace_delete_with(deletion(name, true)).await
    }

    /// Returns the settings and state of every keyspace, `default` first. Works without a leader.
    ///
    /// # Errors
    /// As for [`get`](Client::get).
    pub async fn keyspace_list(&self) -> Result<Vec<KeyspaceStatus>, Error> {
        Ok(self.keyspaces().keyspace_list(KeyspaceListRequest::default()).await?.keyspaces)
    }

    /// Returns the settings and state of one keyspace. Works without a leader.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the name is invalid, and [`Error::Rejected`] if the keyspace does not exist.
    /// Otherwise as for [`get`](Client::get).
    pub async fn keyspace_status(&self, name: &str) -> Result<KeyspaceStatus, Error> {
        // An empty name would list all keyspaces.
        Selection::new(name)?;
        let mut request = KeyspaceListRequest::default();
        request.name = name.to_owned();
        Ok(self.keyspaces().keyspace_list(request).await?.keyspaces.pop().unwrap_or_default())
    }

    /// Starts moving all named keyspaces off a member, and returns those that remain. Repeat the call until none does.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the member does not exist. Otherwise as for [`get`](Client::get).
    pub async fn member_drain(&self, id: u64) -> Result<MemberDrainResponse, Error> {
        let mut request = MemberDrainRequest::default();
        request.member_id = id;
        self.keyspaces().member_drain(request).await
    }

    /// Lets a draining or drained member receive replicas again.
    ///
    /// # Errors
    /// As for [`member_drain`](Client::member_drain).
    pub async fn member_cancel_drain(&self, id: u64) -> Result<(), Error> {
        let mut request = MemberDrainRequest::default();
        request.member_id = id;
        request.cancel = true;
        self.keyspaces().member_drain(request).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use tonic::Status;

    #[tokio::test]
    async fn only_an_election_repeats_a_call_and_only_once() {
        for (message, expected_calls) in [(text::LEADER_CHANGED, 2), ("etcdserver: request timed out", 1)] {
            let calls = Cell::new(0);
            let call = || async {
                calls.update(|calls| calls + 1);
                Err::<(), _>(Error::unknown_outcome(&Status::unavailable(message)))
            };
            assert!(repeat_after_election(call).await.unwrap_err().is_unknown_outcome());
            assert_eq!(calls.get(), expected_calls, "{message}");
        }
    }
}
