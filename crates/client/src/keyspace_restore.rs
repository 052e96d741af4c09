//! Uploads a snapshot file into a new keyspace.

use std::fmt;

use bytes::Bytes;
use quorate_proto::quorate_v1::{KeyspaceRestoreRequest, KeyspaceRestoreResponse, KeyspaceRestoreStart};
use quorate_proto::settings::BUMP_BY_CLOCK;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::error::{Verdict, classify, is_token_error};
use crate::transport::{Effect, Method};
use crate::{Client, Error, KeyspaceOptions};

const METHOD: Method =
    Method { path: "/quorate.v1.Keyspaces/KeyspaceRestore", effect: Effect::Write, needs_leader: true };

/// The data in one request. A server accepts this much whatever its `--max-request-bytes` is.
const CHUNK_BYTES: usize = 256 << 10;

/// The most requests that wait to be sent. Writes wait at this limit.
const QUEUED_MAX: usize = 4;

/// The parameters of [`Client::keyspace_restore`].
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    settings: KeyspaceOptions,
    root_password: Option<String>,
    /// `None` derives the revision from the clock.
    revision_bump: Option<u64>,
    skip_hash_check: bool,
    may_exceed_quota: bool,
    is_migration: bool,
    /// A cluster ID and a revision.
    replaces: Option<(u64, i64)>,
}

impl RestoreOptions {
    /// Returns options with the default settings. The new revision follows from the member's clock, so that it exceeds
    /// every one that clients have seen, and a watcher reads its keys again instead of missing changes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the keyspace's settings. Its quota also limits the size of the file. The zones default to those of the last
    /// keyspace that had the name.
    pub fn settings(mut self, settings: KeyspaceOptions) -> Self {
        self.settings = settings;
        self
    }

    /// Enables authentication with this password for `root`, unless the snapshot has it enabled.
    pub fn root_password(mut self, password: impl Into<String>) -> Self {
        self.root_password = Some(password.into());
        self
    }

    /// Skips this many revisions ahead of the snapshot instead. All earlier revisions count as compacted, except with
    /// 0, which keeps the snapshot's revision and history.
    pub fn bump_revision(mut self, amount: u64) -> Self {
        self.revision_bump = Some(amount);
        self
    }

    /// Accepts a file whose trailing SHA-256 is missing or wrong. Embedded checksums are still verified.
    pub fn skip_hash_check(mut self, skip: bool) -> Self {
        self.skip_hash_check = skip;
        self
    }

    /// Accepts a file of any size, although the keyspace gets the quota in the settings.
    pub fn may_exceed_quota(mut self, allow: bool) -> Self {
        self.may_exceed_quota = allow;
        self
    }

    /// For `quorate migrate`. `replaces` is the cluster ID and the revision of the keyspace that has the name now.
    #[doc(hidden)]
    pub fn migration(self, replaces: Option<(u64, i64)>) -> Self {
        Self { is_migration: true, replaces, revision_bump: Some(0), ..self }
    }
}

/// Leaves out the password.
impl fmt::Debug for RestoreOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RestoreOptions").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Client {
    /// Creates a keyspace from an unencrypted snapshot file of Quorate or etcd, with its leases, users and
    /// roles. Returns once a quorum of its replicas holds the data. The client's timeout applies only to the start.
    ///
    /// If the default keyspace has authentication enabled and the snapshot does not, the server generates a password as
    /// for [`keyspace_create`](Client::keyspace_create).
    ///
    /// ```no_run
    /// # async fn example(admin: quorate_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let snapshot = std::fs::read("team-a.db")?;
    /// admin.keyspace_restore("team-a", quorate_client::RestoreOptions::new(), snapshot.as_slice()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`begin_keyspace_restore`](Client::begin_keyspace_restore) and [`KeyspaceUpload::finish`], and
    /// [`Error::InvalidArgument`] if reading fails.
    pub async fn keyspace_restore(
        &self,
        name: &str,
        options: RestoreOptions,
        mut snapshot: impl AsyncRead + Unpin,
    ) -> Result<KeyspaceRestoreResponse, Error> {
        let mut upload = self.begin_keyspace_restore(name, options).await?;
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            match snapshot.read(&mut buffer).await {
                Ok(0) => return upload.finish().await,
                Ok(count) => upload.write(&buffer[..count]).await?,
                Err(error) => return Err(Error::InvalidArgument(format!("cannot read the snapshot: {error}"))),
            }
        }
    }

    /// Like [`keyspace_restore`](Client::keyspace_restore), for a caller that has the snapshot in pieces.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the name is taken, a setting is invalid or the placement cannot be met. Otherwise as for
    /// [`get`](Client::get).
    pub async fn begin_keyspace_restore(&self, name: &str, options: RestoreOptions) -> Result<KeyspaceUpload, Error> {
        if options.root_password.as_deref() == Some("") {
            return Err(Error::InvalidArgument("the root password is empty".into()));
        }
        let mut start = KeyspaceRestoreStart::default();
        start.name = name.to_owned();
        start.settings = Some(options.settings.settings);
        start.revision_bump = options.revision_bump.unwrap_or(BUMP_BY_CLOCK);
        start.skip_hash_check = options.skip_hash_check;
        start.may_exceed_quota = options.may_exceed_quota;
        start.is_migration = options.is_migration;
        if let Some((cluster_id, revision)) = options.replaces {
            start.replaces_cluster_id = cluster_id;
            start.replaces_revision = revision;
        }
        start.root_password = options.root_password.unwrap_or_default();
        let opened = match self.open_upload(start.clone()).await {
            // The transport has discarded the token.
            Err(status) if is_token_error(status.message()) => self.open_upload(start).await,
            opened => opened,
        };
        opened.map_err(|status| without_effect(&status))
    }

    async fn open_upload(&self, start: KeyspaceRestoreStart) -> Result<KeyspaceUpload, Status> {
        let (requests, queue) = mpsc::channel(QUEUED_MAX);
        let mut first = KeyspaceRestoreRequest::default();
        first.start = Some(start);
        // The queue is empty, and its receiver exists.
        let _ = requests.try_send(first);
        let (_, mut responses) = self.transport.bidirectional(METHOD, ReceiverStream::new(queue), self.timeout).await?;
        let accepted = tokio::time::timeout(self.timeout, responses.message()).await;
        let accepted = accepted.map_err(|_| Status::deadline_exceeded("the restore was not accepted in time"))?;
        accepted?.ok_or_else(closed)?;
        Ok(KeyspaceUpload { requests, responses, failure: None })
    }
}

fn closed() -> Status {
    Status::unavailable("the server ended the restore without a result")
}

/// Nothing is created before the last request.
fn without_effect(status: &Status) -> Error {
    if classify(status) == Verdict::Rejected { Error::rejected(status) } else { Error::unavailable(status) }
}

/// A restore that is sending its snapshot. It is canceled if it is dropped, or sends less than 1 MiB in a minute.
#[derive(Debug)]
pub struct KeyspaceUpload {
    requests: mpsc::Sender<KeyspaceRestoreRequest>,
    responses: Streaming<KeyspaceRestoreResponse>,
    /// Set once a write has failed or was canceled, so that the server may lack some of the data.
    failure: Option<Error>,
}

impl KeyspaceUpload {
    /// Adds the next bytes of the file. If this fails or is canceled, all later calls fail.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the file is encrypted or exceeds the quota, or [`Error::Unavailable`] if the stream
    /// fails. No keyspace was created.
    pub async fn write(&mut self, data: &[u8]) -> Result<(), Error> {
        self.failure.clone().map_or(Ok(()), Err)?;
        self.failure = Some(Error::InvalidArgument("an earlier write of this upload was canceled".into()));
        for chunk in data.chunks(CHUNK_BYTES) {
            let mut request = KeyspaceRestoreRequest::default();
            request.data = Bytes::copy_from_slice(chunk);
            self.send(request).await.inspect_err(|error| self.failure = Some(error.clone()))?;
        }
        self.failure = None;
        Ok(())
    }

    async fn send(&mut self, request: KeyspaceRestoreRequest) -> Result<(), Error> {
        tokio::select! {
            biased;
            // The server responds early only to fail.
            response = self.responses.message() => Err(without_effect(&response.err().unwrap_or_else(closed))),
            Ok(()) = self.requests.send(request) => Ok(()),
        }
    }

    /// Ends the file, and waits until a quorum of the keyspace's replicas holds the data.
    ///
    /// # Errors
    /// As for [`write`](Self::write), and [`Error::Rejected`] if the file is corrupt or truncated. After
    /// [`Error::UnknownOutcome`] the keyspace may exist, and serves only once it is complete.
    pub async fn finish(mut self) -> Result<KeyspaceRestoreResponse, Error> {
        self.failure.take().map_or(Ok(()), Err)?;
        let mut last = KeyspaceRestoreRequest::default();
        last.is_last = true;
        self.send(last).await?;
        let Self { requests, mut responses, .. } = self;
        drop(requests);
        let response = responses.message().await.and_then(|response| response.ok_or_else(closed));
        // Reading the trailers lets the server count the call as complete.
        let _ = responses.message().await;
        response.map_err(|status| match classify(&status) {
            Verdict::Rejected => Error::rejected(&status),
            Verdict::NotProcessed | Verdict::Unknown => Error::unknown_outcome(&status),
        })
    }
}
