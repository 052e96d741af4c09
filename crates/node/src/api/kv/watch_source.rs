//! Gets the events of one watch from the local replica, or else by polling another member.
//!
//! It remembers the first revision that it has not delivered, and starts from that whenever it changes its source.

use super::{Event, WatchBatch, WatchError};
use crate::api::forward::{Effect, codec};
use crate::api::local::LocalKeyspace;
use crate::api::{Keyspace, WithHeader, unexpected_reply};
use crate::common::error::Error;
use crate::keyspace::serving::Need;
use crate::keyspace::watch::{WatchCreate, WatchMessage, WatchStream};
use quorate_core::{Caller, Revision};
use quorate_endpoint::Backoff;
use quorate_proto::fleet_v1::CallReply;
use quorate_proto::fleet_v1::call::Kind;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

pub(super) struct WatchSource {
    keyspace: Keyspace,
    /// Its start revision is the first that has not been delivered.
    create: WatchCreate,
    stream: Option<LocalStream>,
    /// At most one poll. As a task, it outlasts a caller that stops waiting, which would otherwise send one each time.
    poll: JoinSet<Result<WithHeader<CallReply>, Error>>,
    last_delivery: Instant,
}

struct LocalStream {
    messages: WatchStream,
    auth_changes: watch::Receiver<()>,
}

impl WatchSource {
    /// Also returns the store's revision.
    pub async fn open(keyspace: &Keyspace, mut create: WatchCreate) -> Result<(Self, Revision), WatchError> {
        let (stream, revision) = match keyspace.local_for(Need::Nothing) {
            Some(local) => {
                local.check_watch(&create)?;
                open_stream(&local, &create).await.map(|(stream, revision)| (Some(stream), revision))?
            }
            None => {
                create.check().map_err(WatchError::Rejected)?;
                let call = Kind::WatchOpen(codec::watch_to_pb(&create));
                (None, keyspace.forward(call, Effect::Idempotent).await?.header.revision)
            }
        };
        if create.start_revision == Revision::ZERO {
            create.start_revision = revision.next();
        }
        let keyspace = keyspace.clone();
        Ok((Self { keyspace, create, stream, poll: JoinSet::new(), last_delivery: Instant::now() }, revision))
    }

    /// Cancel-safe.
    pub async fn next(&mut self) -> Result<WatchBatch, WatchError> {
        loop {
            let batch = if let Some(stream) = &mut self.stream {
                let is_checked = self.keyspace.caller != Caller::System;
                let message = tokio::select! {
                    biased;
                    message = stream.messages.next() => Some(message),
                    Ok(()) = stream.auth_changes.changed(), if is_checked => None,
                    () = wait_until_displaced(&self.keyspace) => {
                        self.leave_replica();
                        continue;
                    }
                };
                // INVARIANT(stream-rights): the message may be from after the caller lost its permission.
                if is_checked {
                    let Some(local) = self.keyspace.running_replica() else {
                        // The next source repeats the message, if the caller may still have it.
                        self.stream = None;
                        continue;
                    };
                    local.check_continued_read(&self.create.range).map_err(Error::from)?;
                }
                let Some(message) = message else { continue };
                self.accept_message(message).await?
            } else if let Some(outcome) = self.poll.join_next().await {
                self.accept_poll(outcome.unwrap_or(Err(Error::Stopped)))?
            } else {
                self.resume().await?;
                None
            };
            if let Some(batch) = batch {
                self.skip_through(batch.revision);
                self.last_delivery = Instant::now();
                return Ok(batch);
            }
        }
    }

    /// The next source starts after all that the local stream has covered, which compaction may be about to discard.
    fn leave_replica(&mut self) {
        for message in self.stream.take().into_iter().flat_map(|mut stream| stream.messages.final_progress()) {
            if let WatchMessage::Progress { revision, .. } = message {
                self.skip_through(revision);
            }
        }
    }

    fn skip_through(&mut self, revision: Revision) {
        self.create.start_revision = self.create.start_revision.max(revision.next());
    }

    async fn resume(&mut self) -> Result<(), WatchError> {
        if let Some(local) = self.keyspace.local_for(Need::Stream)
            && local.check_resumed_watch(&self.create).is_ok()
            && let Ok((stream, _)) = open_stream(&local, &self.create).await
        {
            self.stream = Some(stream);
            return Ok(());
        }
        self.keyspace.holders()?;
        let keyspace = self.keyspace.clone();
        let call = Kind::WatchPoll(codec::watch_to_pb(&self.create));
        self.poll.spawn(async move { keyspace.forward(call, Effect::Idempotent).await });
        Ok(())
    }

    async fn accept_message(&mut self, message: Option<WatchMessage>) -> Result<Option<WatchBatch>, WatchError> {
        match message {
            Some(WatchMessage::Events { revision, events, .. }) => {
                Ok(Some(WatchBatch { revision, events: events.into_iter().map(Event::new).collect() }))
            }
            Some(WatchMessage::Progress { revision, .. }) => {
                self.skip_through(revision);
                Ok(self.create.progress_notify.then_some(WatchBatch { revision, events: Vec::new() }))
            }
            // Only compaction cancels a watcher whose control handle is gone.
            Some(WatchMessage::Canceled { compact_revision, .. }) => Err(WatchError::Compacted(compact_revision)),
            Some(other @ (WatchMessage::Created { .. } | WatchMessage::Refused { .. })) => {
                Err(unexpected_reply(&other).into())
            }
            None => {
                self.stream = None;
                // The replica may not yet show that it has stopped.
                tokio::time::sleep(Backoff::URGENT.longest()).await;
                Ok(None)
            }
        }
    }

    fn accept_poll(&mut self, outcome: Result<WithHeader<CallReply>, Error>) -> Result<Option<WatchBatch>, WatchError> {
        let reply = match outcome {
            // A watch outlasts an outage.
            Err(Error::NoLeader) => return Ok(None),
            outcome => outcome?.body,
        };
        if reply.compacted > 0 {
            return Err(WatchError::Compacted(Revision::new(reply.compacted)));
        }
        let revision = Revision::new(reply.revision);
        // The replica may be behind the one that served the previous poll.
        if revision.next() < self.create.start_revision {
            return Ok(None);
        }
        self.skip_through(revision);
        let interval = self.keyspace.running.group.options.watch.progress_interval;
        let is_progress_due = self.create.progress_notify && self.last_delivery.elapsed() >= interval;
        let events: Vec<Event> = reply.events.into_iter().map(codec::event).collect();
        Ok((is_progress_due || !events.is_empty()).then_some(WatchBatch { revision, events }))
    }
}

async fn wait_until_displaced(keyspace: &Keyspace) {
    match keyspace.running_replica() {
        Some(local) => local.wait_until_displaced(Need::Stream, Instant::now()).await,
        // The stream ends by itself.
        None => std::future::pending().await,
    }
}

async fn open_stream(local: &LocalKeyspace, create: &WatchCreate) -> Result<(LocalStream, Revision), WatchError> {
    local.check_not_lost().await?;
    let mut auth_changes = local.watch_auth();
    // Covers a change since the caller was checked.
    auth_changes.mark_changed();
    let (control, mut messages) = local.watch_stream();
    // The source needs the progress even if its caller does not.
    control.create(WatchCreate { progress_notify: true, ..create.clone() });
    match messages.next().await {
        Some(WatchMessage::Created { revision, .. }) => Ok((LocalStream { messages, auth_changes }, revision)),
        Some(WatchMessage::Refused { reason, .. }) => Err(WatchError::Rejected(reason)),
        Some(other) => Err(unexpected_reply(&other).into()),
        None => Err(Error::Stopped.into()),
    }
}
