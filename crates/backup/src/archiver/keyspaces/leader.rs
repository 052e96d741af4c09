//! One round of uploads for the named keyspaces that this member leads.
//!
//! A new leader continues from the newest head that mentions its keyspace. Its predecessor may have uploaded a few more
//! packs, which then become an unused side branch. Every replica therefore keeps its log from that head's position, and
//! not from the last pack's.

use super::super::clock::now_ms;
use super::super::context::Context;
use super::super::encryption;
use super::super::log::{Encoded, QUIET_MS, UPLOAD_INTERVAL, confirmed_time_ms, correct_time, is_ahead, next_segment};
use super::super::resume::{find_break, own_timeline, was_recovered, was_recovered_since};
use super::super::status::Task;
use super::super::tip::is_foreign;
use super::catalog;
use super::fork::FORK_TIMEOUT;
use super::heads::Reading;
use super::packs::PackWriter;
use super::replicas::{Ledger, Replicas};
use super::stream::{Stream, Tail};
use crate::catalog::timelines;
use crate::error::{BackupError, Result};
use crate::format::{Cause, Home, Mark, MemberHead, Name, Part, TimelineId, Track, encode_rows, seal};
use crate::shared;
use bytes::Bytes;
use futures::future::join_all;
use quorate_core::GroupId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// A pack is uploaded once it has this size, and otherwise at the end of the round.
const PACK_BYTES: usize = 8 << 20;
/// The time between heads, and the same once nothing has been written for [`QUIET_MS`].
const HEAD_INTERVAL: Duration = Duration::from_secs(5);
const QUIET_HEAD_INTERVAL: Duration = Duration::from_secs(30);
/// For how long a head is overwritten instead of replaced, because each name leaves a delete marker in a versioned
/// bucket. Retention and the audit go by the time in the name, so it is also at most a small part of the retention.
const HEAD_NAME_LIFETIME_MAX: Duration = Duration::from_mins(10);
const HEAD_NAMES_PER_RETENTION_MIN: u32 = 16;
/// How long a round waits for a reading of the heads that it has started for a new leader.
const READING_PATIENCE: Duration = Duration::from_millis(500);
/// How often to look for a new timeline, and how often a member with unreleased log reads the heads.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);
/// How long a new leader whose log starts after the head waits for its predecessor's last head before it accepts a gap.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// For how many rounds the archive may lack a timeline before that is an error. A new cluster has yet to begin one.
const TIMELINE_ROUNDS_MAX: u32 = 10;

pub(super) struct Leader<'a> {
    replicas: Arc<Replicas<'a>>,
    /// `None` until the default keyspace has begun a timeline.
    session: Option<Session>,
    /// The timelines that the archive had when this member last looked for its own.
    timelines: Vec<TimelineId>,
    timeline_checked: Option<Instant>,
    rounds_without_timeline: u32,
}

/// What belongs to one timeline.
struct Session {
    timeline: TimelineId,
    /// The default keyspace's latest recovery when the timeline began. `None` if an earlier version began it.
    fork: Option<u64>,
    /// When this member noticed a later one.
    superseded: Option<Instant>,
    packs: PackWriter,
    /// The newest marks of all members, as of `heads_read`.
    known: BTreeMap<GroupId, Mark>,
    heads_read: Option<Instant>,
    reading: Option<Reading>,
    /// Until when only a new leader starts a reading.
    rests_until: Instant,
    /// This member's recent heads in the store, oldest first.
    own_heads: Vec<MemberHead>,
    head_written: Option<Instant>,
    /// The last head that this process has written, and its size, unless a later attempt has failed.
    last_head: Option<(MemberHead, usize)>,
    last_segment: Option<Instant>,
    /// Since when each new leader has waited for its predecessor's last head.
    handovers: BTreeMap<GroupId, Instant>,
    /// The keyspaces with a new track, until the archived catalog is known to list them.
    unlisted: Vec<GroupId>,
}

fn has_passed(interval: Duration, since: Option<Instant>) -> bool {
    since.is_none_or(|since| since.elapsed() >= interval)
}

impl<'a> Leader<'a> {
    pub(super) fn new(replicas: Arc<Replicas<'a>>) -> Self {
        Self { replicas, session: None, timelines: Vec::new(), timeline_checked: None, rounds_without_timeline: 0 }
    }

    /// Uploads at most one segment for each keyspace. Returns whether that was all, or the error, which it has
    /// reported.
    pub(super) async fn round(&mut self, is_last: bool) -> std::result::Result<bool, String> {
        let streams = self.replicas.streams();
        if streams.is_empty() && self.replicas.ledger.lock().marks.is_empty() {
            return Ok(true);
        }
        for stream in &streams {
            stream.tail.lock().take_if(|tail| was_recovered_since(&stream.context.source, tail.segment));
        }
        let outcome = self.upload(&streams, is_last).await;
        if let Err(error) = &outcome {
            self.replicas.log.log_failure(error);
            let affected = streams.iter().filter(|stream| stream.leads());
            affected.for_each(|stream| stream.context.status.record(Task::Log, Some(error)));
        }
        outcome.map_err(|error| error.to_string())
    }

    async fn upload(&mut self, streams: &[Arc<Stream>], is_last: bool) -> Result<bool> {
        let is_outdated = |session: &mut Session| session.is_outdated(self.replicas.context, streams);
        if self.session.as_mut().is_none_or(is_outdated) || has_passed(REFRESH_INTERVAL, self.timeline_checked) {
            self.find_timeline(streams).await?;
        }
        let replicas = &*self.replicas;
        let Some(session) = &mut self.session else {
            self.rounds_without_timeline += 1;
            if self.rounds_without_timeline <= TIMELINE_ROUNDS_MAX {
                return Ok(true);
            }
            // A directory that is not mounted lists as empty, without an error.
            return Err(BackupError::Missing(format!(
                "{} has no backup of this cluster; check that every member reaches the same store there",
                replicas.context.location.url()
            )));
        };
        if session.awaits_successor(replicas.context) {
            replicas.ledger.lock().may_upload = false;
            let unfinished = || BackupError::Missing("the recovered cluster has yet to begin its timeline".into());
            return if is_last { Err(unfinished()) } else { Ok(true) };
        }
        let is_new =
            |stream: &Stream| stream.leads() && stream.tail().is_none() && !stream.awaits_fork(session.timeline);
        let mut new_leaders: Vec<_> = streams.iter().filter(|stream| is_new(stream)).collect();
        // A failed reading holds up only the keyspaces that wait for it, so its error comes last.
        let informed = session.follow_heads(replicas, streams, &new_leaders, is_last).await;
        new_leaders.retain(|stream| informed.as_ref().is_ok_and(|informed| informed.contains(&stream.keyspace)));
        let checked = encryption::check_bases(replicas.context, session.known.values().flat_map(|mark| &mark.base));
        replicas.ledger.lock().may_upload = checked.is_ok();
        checked?;
        session.resume(replicas, &new_leaders).await;
        session.list_new_tracks(replicas.context, streams).await?;

        let led: Vec<_> = streams.iter().filter(|stream| stream.tail().is_some()).collect();
        let deposed: Vec<_> = led.iter().filter(|stream| !stream.leads()).collect();
        let is_quiet = has_passed(Duration::from_millis(QUIET_MS), session.last_segment);
        let interval = if is_quiet { QUIET_HEAD_INTERVAL } else { HEAD_INTERVAL };
        let is_head_due = !led.is_empty() && (is_last || has_passed(interval, session.head_written));
        let is_complete = session.upload_segments(replicas, &led, is_head_due).await?;
        if is_head_due || !deposed.is_empty() || replicas.ledger.lock().is_urgent {
            session.write_head(replicas, &led).await?;
            // Looks for the head of a copy of this member.
            if session.may_read() && !is_last {
                session.reading = Some(session.start_reading(replicas.context, false));
            }
        }
        deposed.into_iter().for_each(|stream| *stream.tail.lock() = None);
        session.packs.write_index(is_last).await?;
        informed?;
        Ok(is_complete && !(is_last && session.has_waiting_leaders()))
    }

    /// Follows the default keyspace into its newest timeline. Every keyspace starts there with a new base.
    async fn find_timeline(&mut self, streams: &[Arc<Stream>]) -> Result<()> {
        let context = self.replicas.context;
        let timelines = timelines(&context.location).await?;
        if timelines != self.timelines {
            let mut timeline = self.session.as_ref().map(|session| session.timeline);
            // A deposed leader may have created a timeline that it never wrote to.
            let newest = own_timeline(context).await?;
            if let Some(tail) = newest.as_ref().filter(|tail| tail.head.is_some()) {
                timeline = Some(tail.timeline);
            }
            if let Some(timeline) = timeline.filter(|new| self.session.as_ref().is_none_or(|old| old.timeline != *new))
            {
                streams.iter().for_each(|stream| *stream.tail.lock() = None);
                *self.replicas.ledger.lock() = Ledger { timeline: Some(timeline), ..Ledger::default() };
                let fork = newest.and_then(|tail| tail.origin).map(|origin| origin.fork);
                self.session = Some(Session::new(context, timeline, fork));
                self.timeline_checked = None;
            }
            // Otherwise the newest directory is still being filled, or is another cluster's. Look again next time.
            let latest = timelines.iter().rfind(|it| it.cluster == context.node.cluster_id()).copied();
            if timeline.is_some() && timeline == latest {
                self.timelines = timelines;
            }
        }
        if let Some(session) = &self.session {
            let checked = encryption::check_timeline(context, session.timeline).await;
            checked.inspect_err(|_| self.replicas.ledger.lock().may_upload = false)?;
        }
        self.timeline_checked = Some(Instant::now());
        Ok(())
    }
}

impl Session {
    fn new(context: &Context, timeline: TimelineId, fork: Option<u64>) -> Self {
        Self {
            timeline,
            fork,
            superseded: None,
            packs: PackWriter::new(context.location.clone(), timeline),
            known: BTreeMap::new(),
            heads_read: None,
            reading: None,
            rests_until: Instant::now(),
            own_heads: Vec::new(),
            head_written: None,
            last_head: None,
            last_segment: None,
            handovers: BTreeMap::new(),
            unlisted: Vec::new(),
        }
    }

    /// Whether this member knows that the default keyspace has left the timeline, or is about to.
    fn is_outdated(&mut self, context: &Context, streams: &[Arc<Stream>]) -> bool {
        let has_moved = context.expected.lock().as_ref().is_some_and(|expected| expected.timeline > self.timeline);
        has_moved || self.awaits_successor(context) || streams.iter().any(|stream| stream.awaits_fork(self.timeline))
    }

    /// Whether the default keyspace has just been recovered. This timeline must then keep what the recovery left out, and
    /// a recovered keyspace would hide that from a restore.
    fn awaits_successor(&mut self, context: &Context) -> bool {
        let is_superseded = |fork| context.source.ancestry().is_ok_and(|ancestry| ancestry.fork != fork);
        self.fork.is_some_and(is_superseded)
            && self.superseded.get_or_insert_with(Instant::now).elapsed() < FORK_TIMEOUT
    }

    fn may_read(&self) -> bool {
        self.reading.is_none() && self.rests_until <= Instant::now()
    }

    fn has_waiting_leaders(&self) -> bool {
        self.reading.as_ref().is_some_and(|reading| !reading.new_leaders.is_empty())
    }

    fn start_reading(&self, context: &Context, needs_marks: bool) -> Reading {
        let own = (context.node.member_id(), self.own_heads.clone());
        Reading::start(context.location.clone(), self.timeline, own, needs_marks)
    }

    /// Starts a reading of the heads if one is due, and takes in one that has ended. Returns the new leaders that may
    /// continue from the known marks.
    async fn follow_heads(
        &mut self,
        replicas: &Replicas<'_>,
        streams: &[Arc<Stream>],
        new_leaders: &[&Arc<Stream>],
        is_last: bool,
    ) -> Result<BTreeSet<GroupId>> {
        let new_leaders: BTreeSet<_> = new_leaders.iter().map(|stream| stream.keyspace).collect();
        // One that has lost its leadership meanwhile needs a later listing, should it lead again.
        if let Some(reading) = &mut self.reading {
            reading.new_leaders.retain(|keyspace| new_leaders.contains(keyspace));
        }
        let is_urgent = !new_leaders.is_empty() && !self.has_waiting_leaders();
        let holds_log = || streams.iter().any(|stream| stream.tail().is_none() && !self.is_released(stream));
        if is_urgent || self.may_read() && has_passed(REFRESH_INTERVAL, self.heads_read) && holds_log() {
            let mut reading = self.start_reading(replicas.context, true);
            reading.new_leaders = new_leaders;
            self.reading = Some(reading);
        }
        let waits = is_urgent || is_last && self.has_waiting_leaders();
        let patience = if waits { READING_PATIENCE } else { Duration::ZERO };
        let Some(mut reading) = self.reading.take() else { return Ok(BTreeSet::new()) };
        let Some((found, rest)) = reading.finish(patience).await else {
            self.reading = Some(reading);
            return Ok(BTreeSet::new());
        };
        self.rests_until = Instant::now() + rest;
        if let Some(heads) = found? {
            self.learn(replicas, streams, &reading, heads).await?;
        }
        Ok(reading.new_leaders)
    }

    /// Asks for a fork if one of `marks` contradicts the log of a keyspace that this member archives.
    async fn check_marks(&self, streams: &[Arc<Stream>], marks: &[Mark]) -> Result<()> {
        for stream in streams {
            let Some(tail) = stream.tail() else { continue };
            let Some(mark) = marks.iter().find(|mark| mark.track == tail.track) else { continue };
            // A keyspace without a quorum cannot tell, and must not delay the others.
            if matches!(timeout(UPLOAD_INTERVAL, is_foreign(&stream.context, &mark.segment)).await, Ok(Ok(true))) {
                stream.request_fork(self.timeline).await?;
            }
        }
        Ok(())
    }

    /// Whether the heads, as last read, cover all that the replica has applied.
    fn is_released(&self, stream: &Stream) -> bool {
        self.known.get(&stream.keyspace).is_some_and(|mark| mark.segment.next >= stream.context.source.next_index())
    }

    /// Learns how far the other members have come, and lets the followers purge their logs up to there.
    async fn learn(
        &mut self,
        replicas: &Replicas<'_>,
        streams: &[Arc<Stream>],
        reading: &Reading,
        heads: Vec<(MemberHead, Vec<Mark>)>,
    ) -> Result<()> {
        let context = replicas.context;
        let (own, others): (Vec<_>, Vec<_>) =
            heads.into_iter().partition(|(head, _)| head.member == context.node.member_id());
        let unknown: Vec<_> = own.iter().filter(|(head, _)| !reading.familiar.contains(head)).collect();
        for (_, marks) in &unknown {
            self.check_marks(streams, marks).await?;
        }
        let others = shared::newest_marks(others.iter().flat_map(|(_, marks)| marks));
        let mut ledger = replicas.ledger.lock();
        if self.heads_read.is_none() {
            ledger.marks = shared::newest_marks(own.iter().flat_map(|(_, marks)| marks));
        }
        let led: BTreeSet<_> = streams.iter().filter(|it| it.tail().is_some()).map(|it| it.keyspace).collect();
        // Once retention has deleted this member's head, it no longer keeps the bases that the head mentioned.
        let has_expired = own.is_empty() && !self.own_heads.is_empty() && !reading.is_overtaken;
        ledger.marks.retain(|keyspace, mark| {
            let is_newest = others.get(keyspace).is_none_or(|other| other.progress() < mark.progress());
            led.contains(keyspace) || is_newest && !has_expired
        });
        if reading.is_overtaken {
            self.own_heads.extend(unknown.iter().map(|(head, _)| *head));
            self.own_heads.sort();
        } else {
            self.own_heads = own.iter().map(|(head, _)| *head).collect();
        }
        self.known = shared::newest_marks(others.values().chain(own.iter().flat_map(|(_, marks)| marks)));
        self.heads_read = Some(Instant::now());
        for stream in streams.iter().filter(|stream| !led.contains(&stream.keyspace)) {
            if let Some(mark) = self.known.get(&stream.keyspace) {
                release(stream, mark);
            }
        }
        Ok(())
    }

    /// Finds the tail of each keyspace that this member has begun to lead. One that fails is tried in the next round.
    async fn resume(&mut self, replicas: &Replicas<'_>, streams: &[&Arc<Stream>]) {
        // The others are still waiting for a reading.
        if streams.is_empty() && self.has_waiting_leaders() {
            return;
        }
        let mut waiting = std::mem::take(&mut self.handovers);
        let mut ready = Vec::new();
        for stream in streams {
            let mark = self.known.get(&stream.keyspace);
            let since = waiting.remove(&stream.keyspace).unwrap_or_else(Instant::now);
            let Context { source, .. } = &stream.context;
            let has_gap =
                |mark: &Mark| mark.segment.next < source.first_index() && !was_recovered(source, &mark.segment);
            if mark.is_some_and(has_gap) && since.elapsed() < HANDOVER_TIMEOUT {
                self.handovers.insert(stream.keyspace, since);
            } else {
                ready.push(resume(stream, self.timeline, mark));
            }
        }
        for (stream, outcome) in join_all(ready).await {
            match outcome {
                Ok(_) if stream.awaits_fork(self.timeline) => {}
                Ok((tail, mark)) => {
                    if mark.is_none() && !self.unlisted.contains(&stream.keyspace) {
                        self.unlisted.push(stream.keyspace);
                    }
                    *stream.tail.lock() = Some(tail);
                    replicas.ledger.lock().marks.extend(mark.map(|mark| (stream.keyspace, mark)));
                }
                Err(error) => fail(replicas, stream, error),
            }
        }
    }

    /// Abandons the new tracks whose keyspaces cannot be listed, because readers take data without a listing for a
    /// sign that a version of the catalog was lost.
    async fn list_new_tracks(&mut self, context: &Context, streams: &[Arc<Stream>]) -> Result<()> {
        if self.unlisted.is_empty() {
            return Ok(());
        }
        let deleted = catalog::ensure_listed(context, self.timeline, &self.unlisted).await?;
        for stream in streams.iter().filter(|stream| deleted.contains(&stream.keyspace)) {
            *stream.tail.lock() = None;
        }
        self.unlisted.clear();
        Ok(())
    }

    /// Returns whether every keyspace has caught up. With `confirms_idle`, also extends the windows of idle keyspaces.
    async fn upload_segments(
        &mut self,
        replicas: &Replicas<'_>,
        led: &[&Arc<Stream>],
        confirms_idle: bool,
    ) -> Result<bool> {
        let is_archived = |stream: &Stream| {
            let segment = stream.tail().and_then(|tail| tail.segment);
            segment.filter(|segment| segment.next >= stream.context.source.next_index())
        };
        let due: Vec<&Stream> = led
            .iter()
            .map(|it| &***it)
            .filter(|it| confirms_idle || is_archived(it).is_none_or(|last| is_ahead(&last, now_ms())))
            .collect();
        let mut times = Vec::new();
        for stream in &due {
            times.push(confirmed_time_ms(&stream.context));
        }
        let mut pack = Vec::new();
        let mut pack_bytes = 0;
        let mut is_complete = true;
        for (stream, confirmed_ms) in due.into_iter().zip(join_all(times).await) {
            let Some(tail) = stream.tail() else { continue };
            if let Some(segment) = is_archived(stream) {
                commit(replicas, stream, Part { track: tail.track, segment, confirmed_ms, bytes: 0 });
                correct_time(&stream.context, &segment, confirmed_ms)
                    .await
                    .unwrap_or_else(|it| fail(replicas, stream, it));
                continue;
            }
            match encode_part(stream, Home::Shared(self.timeline, tail.track), tail, confirmed_ms).await {
                Ok(Some((part, Encoded { bytes, is_newest, .. }))) => {
                    is_complete &= is_newest;
                    pack_bytes += bytes.len();
                    pack.push((stream, (part, bytes)));
                }
                Ok(None) => {}
                Err(error) => fail(replicas, stream, error),
            }
            if pack_bytes >= PACK_BYTES {
                self.put_pack(replicas, std::mem::take(&mut pack)).await?;
                pack_bytes = 0;
            }
        }
        self.put_pack(replicas, pack).await?;
        Ok(is_complete)
    }

    async fn put_pack(&mut self, replicas: &Replicas<'_>, pack: Vec<(&Stream, (Part, Bytes))>) -> Result<()> {
        if pack.is_empty() {
            return Ok(());
        }
        let (streams, parts): (Vec<_>, Vec<_>) = pack.into_iter().unzip();
        self.packs.put(&parts).await?;
        self.last_segment = Some(Instant::now());
        streams.into_iter().zip(parts).for_each(|(stream, (part, _))| commit(replicas, stream, part));
        Ok(())
    }

    async fn write_head(&mut self, replicas: &Replicas<'_>, led: &[&Arc<Stream>]) -> Result<()> {
        let context = replicas.context;
        self.retire_marks(replicas).await?;
        let marks = {
            let mut ledger = replicas.ledger.lock();
            ledger.is_urgent = false;
            ledger.marks.clone()
        };
        // With a time that is never 0, the size of the head rarely changes.
        let rows = marks.values().map(|mark| Mark { confirmed_ms: mark.part().head().time_ms, ..mark.clone() });
        let outcome = self.put_head(context, &encode_rows(rows)).await;
        let head = outcome.inspect_err(|_| replicas.ledger.lock().is_urgent = true)?;
        if let Some(reading) = &mut self.reading {
            reading.familiar.push(head);
            reading.is_overtaken = true;
        }
        self.head_written = Some(Instant::now());
        for stream in led {
            if let Some(mark) =
                marks.get(&stream.keyspace).filter(|it| stream.tail().is_some_and(|tail| tail.track == it.track))
            {
                release(stream, mark);
            }
        }
        self.own_heads.retain(|older| *older != head);
        if context.location.discard(self.own_heads.iter().map(|head| head.path(self.timeline)).collect()).await {
            self.own_heads.clear();
        }
        self.own_heads.push(head);
        self.own_heads.drain(..self.own_heads.len().saturating_sub(shared::HEADS_PER_MEMBER));
        Ok(())
    }

    /// Overwrites this member's head if that is safe and the store allows it, and otherwise uploads a new one.
    async fn put_head(&mut self, context: &Context, table: &str) -> Result<MemberHead> {
        let Context { location, options, .. } = context;
        let lifetime = match options.retention {
            Duration::ZERO => HEAD_NAME_LIFETIME_MAX,
            retention => HEAD_NAME_LIFETIME_MAX.min(retention / HEAD_NAMES_PER_RETENTION_MIN),
        };
        // Taken, because a request that has failed may still arrive, and would then undo later ones.
        if let Some((head, bytes)) = self.last_head.take()
            && location.may_keep_versions()
            && self.own_heads == [head]
            && Duration::from_millis(now_ms().abs_diff(head.time_ms)) < lifetime
        {
            let name = head.path(self.timeline);
            let object = seal(&name, None, [table])?;
            // A reader asks for as many bytes as its listing has shown.
            if object.len() == bytes && location.overwrite(&name, object.into()).await {
                self.last_head = Some((head, bytes));
                return Ok(head);
            }
        }
        let sequence = self.own_heads.last().map_or(0, |head| head.sequence + 1);
        let head = MemberHead { member: context.node.member_id(), sequence, time_ms: now_ms() };
        let name = head.path(self.timeline);
        let object = seal(&name, None, [table])?;
        let bytes = object.len();
        location.put(&name, object.into()).await?;
        self.last_head = Some((head, bytes));
        Ok(head)
    }

    /// Moves the marks of deleted keyspaces from the head into a pack, where they expire with the keyspace's segments.
    async fn retire_marks(&mut self, replicas: &Replicas<'_>) -> Result<()> {
        let catalog = replicas.context.source.catalog()?;
        let covered: BTreeSet<_> = catalog.iter().filter(|entry| entry.is_covered).map(|entry| entry.id).collect();
        let retired: Vec<_> = {
            let ledger = replicas.ledger.lock();
            let marks = ledger.marks.iter().filter(|(keyspace, _)| !covered.contains(keyspace));
            marks.map(|(_, mark)| (mark.part(), Bytes::new())).collect()
        };
        if !retired.is_empty() {
            self.packs.put(&retired).await?;
            replicas.ledger.lock().marks.retain(|keyspace, _| covered.contains(keyspace));
        }
        Ok(())
    }
}

/// Keeps the mark's last entry, by which the next leader recognizes the history.
fn release(stream: &Stream, mark: &Mark) {
    stream.context.source.release_before(mark.segment.next - 1);
}

fn fail(replicas: &Replicas<'_>, stream: &Stream, error: BackupError) {
    stream.context.status.record(Task::Log, Some(&error));
    replicas.log.log_failure(&error.in_keyspace(stream.name()));
}

/// Continues from `mark` if the keyspace has the same history, and otherwise starts a new track.
async fn resume<'s>(
    stream: &'s Stream,
    timeline: TimelineId,
    mark: Option<&Mark>,
) -> (&'s Stream, Result<(Tail, Option<Mark>)>) {
    let find = async {
        if let Some(mark) = mark {
            let cause = timeout(UPLOAD_INTERVAL * 2, find_break(&stream.context, &mark.segment)).await;
            let Some(cause) = cause.map_err(|_| quorate_node::Error::Timeout)?? else {
                return Ok((Tail { track: mark.track, segment: Some(mark.segment) }, Some(mark.clone())));
            };
            if cause == Cause::Diverged {
                stream.request_fork(timeline).await?;
            }
            tracing::warn!(keyspace = stream.name(), "the keyspace does not continue its backup; starting a new base");
        }
        let previous = mark.map(|mark| mark.track.timeline);
        let timeline = TimelineId::new(stream.context.node.cluster_id(), now_ms(), previous);
        Ok((Tail { track: Track { keyspace: stream.keyspace, timeline }, segment: None }, None))
    };
    (stream, find.await)
}

/// Returns `None` if a purge came first.
async fn encode_part(
    stream: &Stream,
    home: Home,
    mut tail: Tail,
    confirmed_ms: u64,
) -> Result<Option<(Part, Encoded)>> {
    let encoded = next_segment(&stream.context, home, &mut tail.segment, confirmed_ms).await;
    *stream.tail.lock() = Some(tail);
    Ok(encoded?.map(|encoded| {
        let bytes = encoded.bytes.len() as u64;
        (Part { track: tail.track, segment: encoded.segment, confirmed_ms: 0, bytes }, encoded)
    }))
}

/// Records that `part` is in the archive.
fn commit(replicas: &Replicas<'_>, stream: &Stream, part: Part) {
    let Part { track, segment, confirmed_ms, bytes } = part;
    let previous = stream.tail.lock().replace(Tail { track, segment: Some(segment) });
    let mut ledger = replicas.ledger.lock();
    match ledger.marks.get_mut(&stream.keyspace).filter(|_| previous.is_some_and(|tail| tail.segment.is_some())) {
        Some(mark) => {
            // The time is 0 without a quorum.
            if mark.segment != segment || confirmed_ms > 0 {
                mark.confirmed_ms = confirmed_ms;
            }
            mark.segment = segment;
        }
        None => {
            let mark = Mark { track, segment, confirmed_ms, run_first: segment.first, base: None };
            ledger.marks.insert(stream.keyspace, mark);
            ledger.is_urgent = true;
        }
    }
    let status = &stream.context.status;
    status.uploaded(bytes as usize);
    status.archived(segment.next, segment.time_ms.max(confirmed_ms));
    status.record(Task::Log, None);
}
