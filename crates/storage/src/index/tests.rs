//! Compares the index with a map of vectors, and checks its memory use and how much of the tree a read visits.

use super::pages::PageTree;
use super::*;
use bytes::Bytes;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// An index, and a model of it that is never compacted.
struct Fixture {
    index: KeyIndex,
    model: BTreeMap<Bytes, Vec<(Rev, Option<KeyMeta>)>>,
    revision: Revision,
    compacted: Revision,
}

impl Fixture {
    fn new(pages: PageTree) -> Self {
        let index = KeyIndex::new(IndexTree { pages, ..IndexTree::default() });
        Self { index, model: BTreeMap::new(), revision: Revision::INITIAL, compacted: Revision::ZERO }
    }

    fn with_pods(count: u64) -> Self {
        let mut fixture = Self::new(PageTree::default());
        (0..count).for_each(|i| fixture.put([pod(i)], 0));
        fixture
    }

    fn put(&mut self, keys: impl IntoIterator<Item = Bytes>, lease: i64) {
        self.commit(keys, |main, old| Change::Put {
            create_revision: old.map_or(main, |meta| meta.create_revision),
            version: old.map_or(1, |meta| meta.version + 1),
            lease: LeaseId::new(lease),
            value: Bytes::new(),
        });
    }

    fn delete(&mut self, range: &KeyRange) {
        self.commit(self.live(range, NEWEST).into_iter().map(|(key, _)| key), |_, _| Change::Delete);
    }

    fn commit(&mut self, keys: impl IntoIterator<Item = Bytes>, change: impl Fn(Revision, Option<KeyMeta>) -> Change) {
        self.revision = self.revision.next();
        let mut records = Vec::new();
        let mut before = Vec::new();
        for (sub, key) in (0..).zip(keys) {
            let history = self.model.entry(key.clone()).or_default();
            let old = history.last().and_then(|(_, meta)| *meta);
            let rev = Rev::new(self.revision, sub);
            let record = Record { rev, key, change: change(rev.main, old), replaces: None };
            history.push((rev, record.meta()));
            before.push(old);
            records.push(record);
        }
        let mut replaced = Vec::new();
        self.index.apply(&records, |meta| replaced.push(meta));
        assert_eq!(replaced, before);
    }

    fn compact(&mut self, revision: Revision) {
        self.compacted = self.compacted.max(revision);
        self.index.prune(self.model.keys().map(|key| &key[..]), self.compacted);
    }

    fn checkpoint(&self) {
        let mut queue = self.index.take_dirty(self.revision, usize::MAX, true).0.into_sorted(|_| 0);
        let keys: Vec<Box<[u8]>> = std::iter::from_fn(|| queue.pop(|_, key| key.into())).collect();
        let mut rows = Vec::new();
        self.index.visit_row_updates(&keys, self.revision, |_, update| {
            let has_row = update.is_none_or(|update| !update.versions.is_empty());
            rows.push(if has_row { RowContent::Whole } else { RowContent::Absent });
            ControlFlow::Continue(())
        });
        let written: Vec<_> = keys.iter().map(|key| &**key).zip(rows).collect();
        self.index.mark_checkpointed(&written, self.revision, 0);
    }

    fn live(&self, range: &KeyRange, at: Revision) -> Vec<(Bytes, KeyMeta)> {
        let keys = self.model.iter().filter(|(key, _)| range.contains(key));
        keys.filter_map(|(key, history)| Some((key.clone(), history.iter().rfind(|(rev, _)| rev.main <= at)?.1?)))
            .collect()
    }

    /// The versions of `key` that compaction keeps, newest first.
    fn retained(&self, key: &Bytes) -> Vec<Rev> {
        let mut retained = Vec::new();
        for (rev, meta) in self.model[key].iter().rev() {
            if rev.main >= self.compacted || meta.is_some() {
                retained.push(*rev);
            }
            if rev.main <= self.compacted {
                break;
            }
        }
        retained
    }

    fn check_range(&self, range: &KeyRange, at: Revision) {
        let expected = self.live(range, at);
        for order in [Order::Ascending, Order::Descending] {
            let mut found = Vec::new();
            self.index.live_keys(range, order, at, &mut |key, meta| {
                found.push((Bytes::copy_from_slice(key), meta));
                ControlFlow::Continue(())
            });
            if order == Order::Descending {
                found.reverse();
            }
            assert!(found == expected, "{order:?} scan at {at}: {} keys instead of {}", found.len(), expected.len());
        }
        assert_eq!(self.index.count(range, at), expected.len() as i64, "count at {at}");
        self.check_writes(range, at, self.revision);
        self.check_writes(range, self.compacted, at);
        if let Some(span) = span(range) {
            let tree = self.index.tree.read();
            let (live, last) = tree.pages.count(span, at, 3);
            let last = last.map(Entry::key);
            let covered = expected.iter().filter(|(key, _)| last.as_ref().is_none_or(|last| key <= last));
            assert_eq!(live, covered.count() as i64, "partial count at {at}");
        }
    }

    fn check_writes(&self, range: &KeyRange, after: Revision, until: Revision) {
        let Some((found, end)) = self.index.first_writes(&[range], after, until, usize::MAX) else { return };
        let histories = self.model.iter().filter(|(key, _)| range.contains(key));
        let writes = histories.flat_map(|(_, history)| history).map(|(rev, _)| *rev);
        let mut expected: Vec<_> = writes.filter(|rev| after < rev.main && rev.main <= end).collect();
        expected.sort_unstable();
        assert_eq!(found, expected, "writes after {after}, up to {end}");
    }

    fn check_keys(&self) {
        let mut keys = 0;
        let mut versions = 0;
        for (key, history) in &self.model {
            let retained = self.retained(key);
            assert_eq!(self.index.versions(key, Revision::ZERO, NEWEST, usize::MAX), retained);
            assert_eq!(self.index.get(key, self.revision), history.last().and_then(|(_, meta)| *meta));
            for (rev, _) in history {
                let record = Record { rev: *rev, key: key.clone(), change: Change::Delete, replaces: None };
                assert_eq!(self.index.retains(&record, self.compacted, self.revision), retained.contains(rev));
            }
            keys += usize::from(!retained.is_empty());
            versions += retained.len() as u64;
        }
        let stats = self.index.stats();
        assert_eq!((stats.total_keys, stats.versions), (keys, versions));
        assert_eq!(stats.live_keys, self.live(&all(), NEWEST).len() as u64);
        let mut visited = 0;
        self.index.visit_retained(self.compacted, self.revision, |_| visited += 1);
        assert_eq!(visited, versions);
        self.heap_bytes();
    }

    /// Also checks the tree's structure.
    fn heap_bytes(&self) -> usize {
        self.index.tree.read().pages.check().heap_bytes
    }

    /// Deletes and compacts everything, which must leave an empty tree.
    fn check_teardown(&mut self) {
        self.delete(&all());
        self.compact(self.revision);
        assert_eq!(self.index.stats().bytes, 0, "lone tombstones do not count");
        self.compact(self.revision.next());
        self.checkpoint();
        let stats = self.index.stats();
        assert_eq!((stats.total_keys, stats.versions, stats.dirty_keys), (0, 0, 0));
        assert_eq!(self.heap_bytes(), 0);
    }
}

fn all() -> KeyRange {
    KeyRange::From { start: Bytes::new() }
}

/// A 60-byte key. Consecutive numbers give scattered keys.
fn pod(i: u64) -> Bytes {
    let id = i.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    format!("/registry/pods/namespace-{:03}/deployment-{:03}-{id:016x}", (id >> 20) % 20, (id >> 32) % 100).into()
}

#[derive(Clone, Debug)]
enum Step {
    Put { keys: Vec<Bytes>, lease: i64, times: usize },
    Delete(KeyRange),
    Compact { age: i64 },
    Checkpoint,
    Read { range: KeyRange, age: i64 },
}

/// Keys that are often prefixes of each other, and sometimes longer than a tiny page.
fn key() -> impl Strategy<Value = Bytes> {
    let parts: Vec<&[u8]> = vec![&[0], &[0], b"a", b"b", &[0xff], &[0xff], b"aaaaaaaaa", &[b'a'; 40]];
    prop::collection::vec(prop::sample::select(parts), 0..5).prop_map(|parts| parts.concat().into())
}

fn key_range() -> impl Strategy<Value = KeyRange> {
    prop_oneof![
        key().prop_map(KeyRange::Single),
        key().prop_map(|start| KeyRange::From { start }),
        (key(), key()).prop_map(|(start, end)| KeyRange::Interval { start, end }),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let lease = prop::sample::select(vec![0, 0, 1, -1, i64::MAX, i64::MIN]);
    let times = prop::sample::select(vec![1, 1, 1, 2, 5]);
    prop_oneof![
        5 => (prop::collection::vec(key(), 0..16), lease, times)
            .prop_map(|(keys, lease, times)| Step::Put { keys, lease, times }),
        3 => key_range().prop_map(Step::Delete),
        2 => (0..6_i64).prop_map(|age| Step::Compact { age }),
        1 => Just(Step::Checkpoint),
        5 => (key_range(), 0..12_i64).prop_map(|(range, age)| Step::Read { range, age }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 2, ..ProptestConfig::default() })]

    #[test]
    fn matches_the_model(
        len_max in prop::sample::select(vec![4, 5, 8]),
        first in prop::sample::select(vec![1, 120, i64::MAX - 1000]),
        steps in prop::collection::vec(step(), 0..60),
    ) {
        let mut fixture = Fixture { revision: Revision::new(first), ..Fixture::new(PageTree::with_tiny_pages(len_max)) };
        for step in steps {
            let ago = |age: i64| Revision::new(fixture.revision.get() - age).max(fixture.compacted);
            match step {
                Step::Put { keys, lease, times } => (0..times).for_each(|_| fixture.put(keys.clone(), lease)),
                Step::Delete(range) => fixture.delete(&range),
                Step::Compact { age } => {
                    fixture.compact(ago(age));
                    fixture.check_keys();
                }
                Step::Checkpoint => fixture.checkpoint(),
                Step::Read { range, age } => fixture.check_range(&range, ago(age)),
            }
        }
        fixture.check_keys();
        fixture.check_range(&all(), fixture.compacted);
        fixture.check_teardown();
    }

    #[test]
    fn any_version_survives_packing(fields in any::<[i64; 4]>(), sub: u32, is_put: bool, copies in 1..7_usize) {
        let [main, create, version, lease] = fields;
        let version = Version { main, create, version, lease, sub, kind: if is_put { Kind::Put } else { Kind::Delete } };
        let mut pages = PageTree::default();
        pages.update(b"key", |history| (0..copies).for_each(|_| history.push(version)));
        assert_eq!(pages.get(b"key").unwrap().versions().to_vec(), vec![version; copies]);
    }
}

#[test]
fn huge_keys_mix_with_small_ones() {
    let huge = |prefix: &[u8], byte: u8, tail: u8| Bytes::from([prefix, &vec![byte; 1_100_000], &[tail]].concat());
    let mut fixture = Fixture::with_pods(200);
    fixture.put((0..8).map(|tail| huge(b"", 0xff, tail)), 0);
    fixture.put([huge(b"", 0, 0), huge(&pod(7), 1, 0), huge(&pod(7), 2, 0), Bytes::new(), vec![0xff; 9].into()], 0);
    let before = fixture.revision;
    fixture.delete(&KeyRange::Interval { start: huge(b"", 0xff, 2), end: huge(b"", 0xff, 5) });
    for at in [before, fixture.revision] {
        fixture.check_range(&all(), at);
        fixture.check_range(&KeyRange::From { start: huge(b"", 0xff, 1) }, at);
    }
    fixture.check_keys();
    assert!(fixture.heap_bytes() <= fixture.index.stats().bytes as usize);
    fixture.checkpoint();
    fixture.check_teardown();
}

#[test]
fn a_long_history_grows_in_place_and_shrinks_when_compacted() {
    let mut fixture = Fixture::with_pods(10);
    let mut bytes = fixture.heap_bytes();
    let mut growths = 0;
    for _ in 0..20_000 {
        fixture.put([pod(3)], 0);
        let now = fixture.heap_bytes();
        growths += usize::from(std::mem::replace(&mut bytes, now) != now);
    }
    assert!(growths < 20, "the history was reallocated {growths} times");
    fixture.check_range(&all(), Revision::new(12_345));
    fixture.compact(fixture.revision);
    assert!(fixture.heap_bytes() < 1000);
}

#[test]
fn memory_is_below_the_estimate_and_follows_the_number_of_keys() {
    let mut fixture = Fixture::with_pods(10_000);
    fixture.checkpoint();
    let full = fixture.heap_bytes();
    assert!(full < 60 * 10_000 && full < fixture.index.stats().bytes as usize, "{full} bytes");
    // Every leaf keeps a few keys, so only merging frees its overhead.
    fixture.commit((0..10_000).filter(|i| i % 20 != 0).map(pod), |_, _| Change::Delete);
    fixture.compact(fixture.revision.next());
    fixture.checkpoint();
    let shape = fixture.index.tree.read().pages.check();
    assert!(shape.leaves < 30 && shape.heap_bytes < full / 12, "{shape:?}");
}

#[test]
fn the_estimate_is_close_for_keys_without_a_common_prefix() {
    let mut fixture = Fixture::new(PageTree::default());
    (0..5000).for_each(|i| fixture.put([pod(i).iter().rev().copied().collect()], 0));
    let actual = fixture.heap_bytes();
    let estimate = fixture.index.stats().bytes as usize;
    assert!((estimate * 4 / 5..=estimate).contains(&actual), "{actual} bytes, estimated at {estimate}");
}

#[test]
fn reads_examine_only_the_leaves_that_matter() {
    let mut fixture = Fixture::with_pods(10_000);
    let loaded = fixture.revision;
    fixture.put((0..10_000).map(pod), 0);
    (10_000..10_040).for_each(|i| fixture.put([pod(i)], 0));
    let range = KeyRange::Interval { start: "/registry/".into(), end: "/registry0".into() };
    let span = span(&range).unwrap();
    // The two edges and the few leaves that gained more than one key. Entering every changed leaf exceeds this.
    assert!(matches!(fixture.index.tree.read().pages.count(span, loaded, 1000), (10_000, None)));

    fixture.delete(&KeyRange::Interval { start: Bytes::new(), end: "/registry/pods/namespace-019".into() });
    let mut examined = 0;
    fixture.index.tree.read().pages.scan(span, Order::Ascending, Wanted::LiveAt(fixture.revision), |entry| {
        examined += 1;
        if entry.meta(NEWEST).is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    assert!((1..=64).contains(&examined), "the scan examined {examined} keys");
    // These need several chunks: at revision 100 most keys do not exist yet, and at `loaded` most are deleted later.
    for at in [Revision::new(100), loaded, fixture.revision] {
        fixture.check_range(&range, at);
    }
}

#[test]
fn a_run_of_tombstones_ends_at_a_put_and_leaves_every_key_dirty() {
    let mut fixture = Fixture::with_pods(1000);
    fixture.checkpoint();
    let keys: Vec<_> = fixture.model.keys().cloned().collect();
    fixture.commit(keys, |_, old| match old {
        Some(KeyMeta { create_revision, .. }) if create_revision.get() % 10 == 0 => {
            Change::Put { create_revision, version: 2, lease: LeaseId::NONE, value: Bytes::new() }
        }
        Some(_) | None => Change::Delete,
    });
    let stats = fixture.index.stats();
    assert_eq!((stats.live_keys, stats.dirty_keys), (100, 1000));
    fixture.check_keys();
    fixture.check_teardown();
}

#[test]
fn a_search_for_writes_skips_the_keys_that_were_written_at_other_times() {
    let mut fixture = Fixture::new(PageTree::default());
    (0..20_000).for_each(|i| fixture.put([Bytes::from(format!("{i:05}"))], 0));
    let everything = KeyRange::From { start: Bytes::new() };
    let (writes, _) = fixture.index.first_writes(&[&everything], Revision::new(19_900), NEWEST, 500).unwrap();
    assert_eq!(writes.len(), 101);
    assert_eq!(fixture.index.first_writes(&[&everything], Revision::ZERO, NEWEST, 500), None);
}

#[test]
fn a_search_for_many_writes_returns_the_earliest_revisions_whole() {
    let mut fixture = Fixture::new(PageTree::default());
    let keys = ["a", "b", "c"].map(Bytes::from);
    (0..3000).for_each(|_| fixture.put(keys.clone(), 0));
    let everything = KeyRange::From { start: Bytes::new() };
    let (_, end) = fixture.index.first_writes(&[&everything], Revision::INITIAL, NEWEST, 10).unwrap();
    assert!(Revision::new(100) < end && end < fixture.revision, "{end}");
    fixture.check_writes(&everything, Revision::INITIAL, NEWEST);
}

#[test]
fn a_reader_gets_the_lock_between_the_parts_of_a_long_change() {
    let index = Fixture::with_pods(1).index;
    let (started, start) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        let index = &index;
        let reader = scope.spawn(move || start.recv().map(|()| index.has_dirty(NEWEST)));
        let mut waits = 0;
        index.change_in_parts(&[(); 2000], 1, |_, _| {
            if !reader.is_finished() {
                let _ = started.send(());
                std::thread::sleep(std::time::Duration::from_millis(5));
                waits += 1;
            }
        });
        assert!(waits < 2000, "the reader waited for the whole change");
    });
}
