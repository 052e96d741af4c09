//! Checks random histories against etcd's watch guarantees. The [`Checker`] validates each message against the full log
//! as it arrives.

use super::store::{Race, Store};
use super::*;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Validates the messages of one stream.
pub(super) struct Checker {
    store: Arc<Store>,
    requested: VecDeque<WatchCreate>,
    watchers: BTreeMap<i64, Watched>,
    /// Requested cancels. Those for unknown ids never get a response.
    canceling: Vec<i64>,
    /// Cancels of existing watchers, which must get a response.
    must_cancel: BTreeSet<i64>,
    /// Watchers canceled by compaction. Each may get one more response if the client cancels it too.
    compacted: BTreeSet<i64>,
    pub(super) events: usize,
}

struct Watched {
    create: WatchCreate,
    /// The first revision that the watcher wants.
    start: Revision,
    /// Everything up to this revision has been delivered.
    delivered: Revision,
}

impl Watched {
    /// The records up to `revision` that the watcher has yet to receive.
    fn undelivered(&self, store: &Store, revision: Revision) -> Vec<Record> {
        let from = self.start.max(self.delivered.next());
        let wanted = |record: &Record| {
            let filtered = match record.change {
                Change::Put { .. } => self.create.no_put,
                Change::Delete => self.create.no_delete,
            };
            !filtered && self.create.range.contains(&record.key)
        };
        store.log(from, revision).into_iter().filter(wanted).collect()
    }
}

impl Checker {
    pub(super) fn new(store: &Arc<Store>) -> Self {
        Self {
            store: store.clone(),
            requested: VecDeque::new(),
            watchers: BTreeMap::new(),
            canceling: Vec::new(),
            must_cancel: BTreeSet::new(),
            compacted: BTreeSet::new(),
            events: 0,
        }
    }

    pub(super) fn create(&mut self, control: &WatchControl, create: WatchCreate) {
        self.requested.push_back(create.clone());
        control.create(create);
    }

    fn cancel(&mut self, control: &WatchControl, watch_id: i64) {
        self.canceling.push(watch_id);
        if self.watchers.contains_key(&watch_id) {
            self.must_cancel.insert(watch_id);
        }
        control.cancel(watch_id);
    }

    pub(super) fn observe(&mut self, message: WatchMessage) {
        match message {
            WatchMessage::Created { watch_id, revision } => self.check_created(watch_id, revision),
            WatchMessage::Refused { reason, .. } => self.check_rejected(reason),
            WatchMessage::Events { watch_id, revision, events } => self.check_events(watch_id, revision, &events),
            WatchMessage::Progress { watch_id: -1, revision } => {
                assert!(!self.watchers.is_empty());
                self.watchers.values_mut().for_each(|watched| progress(&self.store, watched, revision));
            }
            WatchMessage::Progress { watch_id, revision } => {
                let watched = self.watchers.get_mut(&watch_id).expect("progress is for an existing watcher");
                assert!(watched.create.progress_notify);
                progress(&self.store, watched, revision);
            }
            WatchMessage::Canceled { watch_id, revision, compact_revision } => {
                let watched = self.watchers.remove(&watch_id);
                self.must_cancel.remove(&watch_id);
                if compact_revision == Revision::ZERO {
                    assert!(watched.is_some() || self.compacted.remove(&watch_id), "the canceled watcher exists");
                    let position =
                        self.canceling.iter().position(|id| *id == watch_id).expect("the cancel was requested");
                    self.canceling.remove(position);
                    assert!(revision > Revision::ZERO);
                } else {
                    let watched = watched.expect("the canceled watcher exists");
                    self.compacted.insert(watch_id);
                    assert_eq!(revision, Revision::ZERO);
                    assert!(compact_revision <= self.store.compacted());
                    assert!(
                        watched.start.max(watched.delivered.next()) < compact_revision,
                        "canceled although its history was available"
                    );
                }
            }
        }
    }

    fn check_created(&mut self, watch_id: i64, revision: Revision) {
        let create = self.requested.pop_front().expect("a create request is pending");
        assert!(revision <= self.store.revision());
        if create.watch_id == 0 {
            assert!(watch_id >= 0);
        } else {
            assert_eq!(watch_id, create.watch_id);
        }
        let start = if create.start_revision == Revision::ZERO { revision.next() } else { create.start_revision };
        let watched = Watched { create, start, delivered: Revision::ZERO };
        self.compacted.remove(&watch_id);
        assert!(self.watchers.insert(watch_id, watched).is_none(), "the id is already in use");
    }

    fn check_rejected(&mut self, reason: &str) {
        let create = self.requested.pop_front().expect("a create request is pending");
        let expected = if create.start_revision < Revision::ZERO {
            "etcdserver: mvcc: required revision has been compacted"
        } else if create.range.is_empty() {
            "mvcc: watcher range is empty"
        } else {
            assert!(self.watchers.contains_key(&create.watch_id));
            "mvcc: duplicate watch ID provided on the WatchStream"
        };
        assert_eq!(reason, expected);
    }

    fn check_events(&mut self, watch_id: i64, revision: Revision, events: &[WatchEvent]) {
        let watched = self.watchers.get_mut(&watch_id).expect("events are for an existing watcher");
        let records: Vec<Record> = events.iter().map(|event| event.record.clone()).collect();
        assert!(!records.is_empty());
        assert!(records.last().is_some_and(|record| record.rev.main <= revision));
        // This checks ordered, unique, reliable and atomic at once: the message holds exactly the undelivered records.
        assert_eq!(records, watched.undelivered(&self.store, revision));
        watched.delivered = revision;
        self.events += records.len();
        for event in events {
            check_prev_kv(&self.store, watched.create.prev_kv, event);
        }
    }

    /// Asserts that every event and response has been delivered.
    pub(super) fn finish(&self) {
        assert!(self.requested.is_empty());
        for (watch_id, watched) in &self.watchers {
            assert_eq!(watched.undelivered(&self.store, self.store.revision()), Vec::new(), "watcher {watch_id}");
        }
        assert!(self.must_cancel.is_empty());
    }

    /// Whether a progress request must get a response once all events are delivered.
    pub(super) fn progress_is_due(&self) -> bool {
        let revision = self.store.revision();
        !self.watchers.is_empty() && self.watchers.values().all(|watched| watched.create.start_revision <= revision)
    }
}

fn progress(store: &Store, watched: &mut Watched, revision: Revision) {
    assert!(revision >= watched.create.start_revision, "progress before the start");
    assert!(revision >= watched.delivered, "progress goes back");
    assert_eq!(watched.undelivered(store, revision), Vec::new(), "progress runs ahead");
    watched.delivered = revision;
}

fn check_prev_kv(store: &Store, wanted: bool, event: &WatchEvent) {
    let before = event.record.replaces.filter(|_| wanted).and_then(|rev| store.logged(rev)?.key_value());
    if event.prev_kv.is_some() || event.record.rev.main > store.compacted() {
        assert_eq!(event.prev_kv, before);
    }
}

#[derive(Clone, Debug)]
enum Action {
    Txn(String),
    Publish,
    Jump,
    Compact(i64),
    Race(Race),
    Create(usize, WatchCreate, i64),
    Cancel(usize, i64),
    Progress(usize),
    Read(usize, usize),
    Advance(u64),
    Reopen(usize),
}

fn txn() -> impl Strategy<Value = String> {
    let op = prop_oneof![
        3 => (0..5u8, 0..9u8).prop_map(|(key, value)| format!("{}={value}", char::from(b'a' + key))),
        1 => (0..5u8).prop_map(|key| format!("-{}", char::from(b'a' + key))),
    ];
    proptest::collection::vec(op, 1..5).prop_map(|mut ops| {
        // A key changes at most once per revision.
        let mut keys = BTreeSet::new();
        ops.retain(|op| keys.insert(op.trim_start_matches('-').chars().next()));
        ops.join(" ")
    })
}

fn watch_create() -> impl Strategy<Value = WatchCreate> {
    let range = prop_oneof![
        Just("a"),
        Just("b"),
        Just("e"),
        Just("a..c"),
        Just("b..d"),
        Just("a.."),
        Just("c.."),
        Just("c..b"),
    ];
    let flags = any::<(bool, bool, bool)>();
    (range, prop_oneof![4 => Just(0), 1 => 1..4i64], flags, 0..12u8).prop_map(|(range, id, flags, filter)| {
        let (progress_notify, prev_kv, _) = flags;
        let no_put = filter == 0;
        let no_delete = filter == 1;
        WatchCreate { watch_id: id, progress_notify, prev_kv, no_put, no_delete, ..create(range, 0) }
    })
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        8 => txn().prop_map(Action::Txn),
        6 => Just(Action::Publish),
        1 => Just(Action::Jump),
        1 => (0..8i64).prop_map(Action::Compact),
        3 => txn().prop_map(|ops| Action::Race(Race::Txn(ops))),
        1 => (0..6i64).prop_map(|below| Action::Race(Race::Compact(below))),
        5 => (0..2usize, watch_create(), -3..12i64).prop_map(|(index, create, age)| Action::Create(index, create, age)),
        1 => (0..2usize, 0..4i64).prop_map(|(stream, id)| Action::Cancel(stream, id)),
        2 => (0..2usize).prop_map(Action::Progress),
        8 => (0..2usize, 1..6usize).prop_map(|(stream, count)| Action::Read(stream, count)),
        1 => (1..12u64).prop_map(Action::Advance),
        1 => (0..2usize).prop_map(Action::Reopen),
    ]
}

fn options() -> impl Strategy<Value = WatchOptions> {
    (1..6usize, 1..5usize, prop_oneof![Just(1usize), Just(300), Just(1 << 20)], 1..8usize, 1..40usize).prop_map(
        |(events, revisions, bytes, hub_events, fan_out_events)| WatchOptions {
            progress_interval: Duration::from_secs(5),
            queue_events_max: events,
            hub_queue_bytes_max: hub_events * 2 * size_of::<Record>(),
            fan_out_events_max: fan_out_events,
            message_revisions_max: revisions,
            message_bytes_max: bytes,
            ..WatchOptions::default()
        },
    )
}

struct Stream {
    control: WatchControl,
    stream: WatchStream,
    checker: Checker,
}

impl Stream {
    fn open(hub: &WatchHub, store: &Arc<Store>) -> Self {
        let (control, stream) = hub.stream();
        Self { control, stream, checker: Checker::new(store) }
    }

    async fn read(&mut self, count: usize) -> usize {
        for received in 0..count {
            // Like the server, take a ready message first and wait only if there is none.
            let ready = self.stream.next_ready();
            let message = if ready.is_some() { ready } else { try_next(&mut self.stream).await };
            let Some(message) = message else { return received };
            self.checker.observe(message);
        }
        count
    }
}

async fn run(options: WatchOptions, actions: Vec<Action>) {
    let (store, hub) = store_and_hub(options);
    let mut streams = [Stream::open(&hub, &store), Stream::open(&hub, &store)];
    for action in actions {
        match action {
            Action::Txn(ops) => store.txn(&ops),
            Action::Publish => store.publish(),
            Action::Jump => {
                hub.advance(store.revision());
                store.skip_published();
            }
            Action::Compact(below) => store.compact(store.revision().get() - below),
            Action::Race(race) => store.race(race),
            Action::Create(index, create, age) => {
                // Start now, in the past, in the future, or occasionally at a negative revision.
                let start_revision = match age {
                    0 | 1 => Revision::ZERO,
                    age => Revision::new(store.revision().get() - age + 1),
                };
                let Stream { control, checker, .. } = &mut streams[index];
                checker.create(control, WatchCreate { start_revision, ..create });
            }
            Action::Cancel(index, id) => {
                let Stream { control, checker, .. } = &mut streams[index];
                checker.cancel(control, id);
            }
            Action::Progress(index) => streams[index].control.request_progress(),
            Action::Read(index, count) => {
                streams[index].read(count).await;
            }
            Action::Advance(seconds) => advance(Duration::from_secs(seconds)).await,
            Action::Reopen(index) => streams[index] = Stream::open(&hub, &store),
        }
    }

    store.publish();
    // Reading triggers the remaining races, which publish more, even if the reader itself receives nothing.
    loop {
        let revision = store.revision();
        let received = streams[0].read(usize::MAX).await + streams[1].read(usize::MAX).await;
        if received == 0 && store.revision() == revision {
            break;
        }
    }
    for stream in &mut streams {
        stream.checker.finish();
        stream.control.request_progress();
        let response = try_next(&mut stream.stream).await;
        let expected = stream.checker.progress_is_due();
        let revision = store.revision();
        assert_eq!(response, expected.then_some(WatchMessage::Progress { watch_id: -1, revision }));
    }
    drop(streams);
    let metrics = hub.metrics();
    assert_eq!([metrics.watchers(), metrics.streams(), metrics.slow_watchers(), metrics.pending_bytes()], [0; 4]);
}

#[tokio::test(start_paused = true)]
async fn a_write_during_a_filtered_catch_up_reaches_the_other_stream() {
    let actions = vec![
        Action::Txn("a=0".into()),
        Action::Publish,
        Action::Create(0, create("a", 0), 0),
        Action::Read(0, 1),
        Action::Create(1, WatchCreate { no_put: true, ..create("a", 0) }, 2),
        Action::Read(1, 1),
        Action::Race(Race::Txn("a=1".into())),
    ];
    run(WatchOptions::default(), actions).await;
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn watches_keep_their_guarantees(
        options in options(),
        actions in proptest::collection::vec(action(), 1..120),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime");
        runtime.block_on(run(options, actions));
    }
}
