//! Queues the revisions between the source's watch and the replay, so that the watch keeps ahead of the source's
//! compactions while the target is seeded, slow or down.
//!
//! What exceeds one chunk goes to unnamed temporary files, under a key that exists only in memory.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use prost::Message as _;
use quorate_client::{Event, EventKind};
use quorate_crypto::{Decryptor, Encryptor, Keyring};
use quorate_proto::mvccpb::{self, event::EventType};
use tokio::sync::{Notify, watch};

use super::snapshot_file::temporary_keyring;
use super::state::Revision;

const CHUNK_BYTES: usize = 32 << 20;
/// At this limit, the watch waits, and the source's history has to hold the rest.
const FILES_MAX: usize = 256;
/// The memory of an event, apart from its key and value.
const EVENT_BYTES: usize = size_of::<Event>();

const CONTEXT: &[u8] = b"migration spool";

pub struct Spool {
    /// The first revision to queue, once that is known.
    start: watch::Sender<Option<i64>>,
    queue: Mutex<Queue>,
    chunk_bytes: usize,
    keyring: Keyring,
    pushed: Notify,
    taken: Notify,
}

#[derive(Default)]
struct Queue {
    /// Older than `newest`.
    files: VecDeque<File>,
    newest: Vec<Revision>,
    newest_bytes: usize,
}

impl Spool {
    pub fn new() -> Self {
        Self {
            start: watch::Sender::new(None),
            queue: Mutex::default(),
            chunk_bytes: CHUNK_BYTES,
            keyring: temporary_keyring(),
            pushed: Notify::new(),
            taken: Notify::new(),
        }
    }

    /// Asks for the revisions after this one, unless the spool has started.
    pub fn start_after(&self, revision: i64) {
        self.start.send_modify(|start| *start = start.or(Some(revision + 1)));
    }

    /// Waits until the spool is started, and returns its first revision.
    pub async fn started(&self) -> i64 {
        let start = self.start.subscribe().wait_for(Option::is_some).await.map(|start| *start);
        start.ok().flatten().expect("this holds the sender, and has waited for a value")
    }

    pub async fn push(&self, revisions: Vec<Revision>) -> io::Result<()> {
        while self.queue.lock().files.len() >= FILES_MAX {
            self.taken.notified().await;
        }
        let mut queue = self.queue.lock();
        queue.newest_bytes += revisions.iter().map(|it| it.bytes() + it.events.len() * EVENT_BYTES).sum::<usize>();
        queue.newest.extend(revisions);
        if queue.newest_bytes >= self.chunk_bytes {
            let file = self.write(std::mem::take(&mut queue.newest))?;
            queue.files.push_back(file);
            queue.newest_bytes = 0;
        }
        self.pushed.notify_one();
        Ok(())
    }

    /// Waits for revisions, and returns up to a chunk of the oldest. Cancel-safe.
    pub async fn take(&self) -> io::Result<Vec<Revision>> {
        loop {
            let revisions = self.take_oldest()?;
            if !revisions.is_empty() {
                self.taken.notify_one();
                return Ok(revisions);
            }
            self.pushed.notified().await;
        }
    }

    fn take_oldest(&self) -> io::Result<Vec<Revision>> {
        let mut queue = self.queue.lock();
        if let Some(file) = queue.files.pop_front() {
            return self.read(file);
        }
        queue.newest_bytes = 0;
        Ok(std::mem::take(&mut queue.newest))
    }

    fn write(&self, revisions: Vec<Revision>) -> io::Result<File> {
        let mut encryptor = Encryptor::new(&self.keyring, CONTEXT).map_err(io::Error::other)?;
        let mut sealed = Vec::new();
        for Event { kind, kv, .. } in revisions.into_iter().flat_map(|revision| revision.events) {
            let kind = if kind == EventKind::Put { EventType::Put } else { EventType::Delete };
            let event = mvccpb::Event { r#type: kind.into(), kv: Some(kv), prev_kv: None };
            encryptor.update(&event.encode_length_delimited_to_vec(), &mut sealed).map_err(io::Error::other)?;
        }
        encryptor.finish(&mut sealed).map_err(io::Error::other)?;
        let mut file = tempfile::tempfile()?;
        file.write_all(&sealed)?;
        Ok(file)
    }

    fn read(&self, mut file: File) -> io::Result<Vec<Revision>> {
        let mut sealed = Vec::new();
        file.rewind()?;
        file.read_to_end(&mut sealed)?;
        let mut decryptor = Decryptor::new(Some(&self.keyring), CONTEXT);
        let mut plaintext = Vec::new();
        decryptor.update(&sealed, &mut plaintext).map_err(io::Error::other)?;
        decryptor.finish(&mut plaintext).map_err(io::Error::other)?;
        let mut encoded = Bytes::from(plaintext);
        let mut revisions: Vec<Revision> = Vec::new();
        while encoded.has_remaining() {
            let event = mvccpb::Event::decode_length_delimited(&mut encoded).map_err(io::Error::other)?;
            let kind = if event.r#type() == EventType::Put { EventKind::Put } else { EventKind::Delete };
            let event = Event { kind, kv: event.kv.unwrap_or_default(), prev_kv: None };
            match revisions.last_mut() {
                Some(revision) if revision.number == event.kv.mod_revision => revision.events.push(event),
                Some(_) | None => revisions.push(Revision { number: event.kv.mod_revision, events: vec![event] }),
            }
        }
        Ok(revisions)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use quorate_client::KeyValue;

    use super::*;

    fn revision(number: i64) -> Revision {
        let kv = |key: &'static str| KeyValue { key: key.into(), mod_revision: number, ..KeyValue::default() };
        let put = KeyValue { value: "confidential".into(), lease: 7, ..kv("put") };
        let events = [(EventKind::Put, put), (EventKind::Delete, kv("deleted"))];
        Revision { number, events: events.map(|(kind, kv)| Event { kind, kv, prev_kv: None }).into() }
    }

    #[tokio::test]
    async fn revisions_return_in_order_through_encrypted_files_up_to_a_limit() {
        let spool = Spool { chunk_bytes: 5 * EVENT_BYTES, ..Spool::new() };
        let mut pushed = 0;
        while let Some(outcome) = spool.push(vec![revision(pushed)]).now_or_never() {
            outcome.unwrap();
            pushed += 1;
        }
        assert_eq!(pushed, 3 * FILES_MAX as i64);
        let mut stored = Vec::new();
        let mut file = spool.queue.lock().files[0].try_clone().unwrap();
        file.rewind().and_then(|()| file.read_to_end(&mut stored)).unwrap();
        assert!(!stored.is_empty() && !String::from_utf8_lossy(&stored).contains("confidential"));

        let mut taken = spool.take().await.unwrap();
        spool.push(vec![revision(pushed)]).await.unwrap();
        while let Some(revisions) = spool.take().now_or_never() {
            taken.extend(revisions.unwrap());
        }
        let parts = |revision: Revision| (revision.number, revision.events);
        assert!(taken.into_iter().map(parts).eq((0..=pushed).map(revision).map(parts)));
    }
}
