use crate::{BucketPlan, Database, Plan, PlanMismatch, ReadError, Source, Writer};
use proptest::prelude::*;
use std::assert_matches;
use std::collections::BTreeMap;
use std::io;

type Elements = BTreeMap<Vec<u8>, Vec<u8>>;
type Buckets = BTreeMap<Vec<u8>, Elements>;

struct Memory(Vec<u8>);

impl Source for Memory {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.len() as u64)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let rest = self.0.get(offset as usize..).unwrap_or_default();
        let length = rest.len().min(buffer.len());
        buffer[..length].copy_from_slice(&rest[..length]);
        Ok(length)
    }
}

fn plan(buckets: &Buckets) -> Plan {
    let bucket = |elements: &Elements| {
        let mut plan = BucketPlan::default();
        elements.iter().for_each(|(key, value)| plan.add(key, value.len()));
        plan
    };
    let mut plan = Plan::default();
    buckets.iter().for_each(|(name, elements)| plan.add(name, bucket(elements)));
    plan
}

fn written(buckets: &Buckets) -> Vec<u8> {
    written_as(plan(buckets), buckets)
}

fn written_as(plan: Plan, buckets: &Buckets) -> Vec<u8> {
    let size = plan.file_bytes();
    let mut out = Vec::new();
    let mut writer = Writer::new(plan, &mut out);
    for elements in buckets.values() {
        for (key, value) in elements {
            writer.add(key, value, &mut out).unwrap();
        }
        writer.end_bucket(&mut out).unwrap();
    }
    writer.finish(&mut out).unwrap();
    assert_eq!(out.len() as u64, size);
    out
}

fn read(bytes: Vec<u8>) -> Result<Buckets, ReadError> {
    let database = Database::open(Memory(bytes))?;
    let mut buckets = Buckets::new();
    for bucket in database.buckets()? {
        let mut elements = Elements::new();
        let mut cursor = bucket.cursor();
        while let Some((_, leaf)) = cursor.next_leaf(&database)? {
            elements.extend(leaf.into_iter().map(|(key, value)| (key.to_vec(), value.to_vec())));
        }
        buckets.insert(bucket.name().to_vec(), elements);
    }
    Ok(buckets)
}

fn some_buckets() -> Buckets {
    let many = (0..200_000u64).map(|number| (number.to_be_bytes().to_vec(), b"value".to_vec())).collect();
    let large = [(b"a".to_vec(), vec![7; 300_000]), (b"b".to_vec(), vec![8; 10])].into();
    [(b"empty".to_vec(), Elements::new()), (b"large".to_vec(), large), (b"many".to_vec(), many)].into()
}

#[test]
fn written_files_round_trip() {
    for buckets in [Buckets::new(), some_buckets()] {
        assert_eq!(read(written(&buckets)).unwrap(), buckets);
    }
}

#[test]
fn elements_may_be_smaller_than_their_planned_bounds() {
    let buckets = some_buckets();
    let mut plan = Plan::default();
    for (name, elements) in &buckets {
        let mut bucket = BucketPlan::default();
        for (key, value) in elements {
            bucket.add_at_most(&[key, &b"planned"[..]].concat(), value.len() * 2);
        }
        plan.add(name, bucket);
    }
    let bytes = written_as(plan, &buckets);
    // A branch with a planned key would hide the first element of its leaf from a search.
    assert!(!bytes.windows(7).any(|window| window == b"planned"));
    assert_eq!(read(bytes).unwrap(), buckets);
}

#[test]
fn unplanned_elements_are_rejected() {
    let buckets: Buckets = [(b"b".to_vec(), [(b"k".to_vec(), b"v".to_vec())].into())].into();
    let with = |key: &[u8], value: &[u8]| {
        let mut out = Vec::new();
        Writer::new(plan(&buckets), &mut out).add(key, value, &mut out)
    };
    assert_eq!(with(b"k", b"v"), Ok(()));
    assert_eq!(with(b"k", b"vv"), Err(PlanMismatch));
    assert_eq!(with(b"l", b"v"), Err(PlanMismatch));
    let mut out = Vec::new();
    let mut writer = Writer::new(plan(&buckets), &mut out);
    assert_eq!(writer.end_bucket(&mut out), Err(PlanMismatch));
    assert_eq!(Writer::new(plan(&buckets), &mut out).finish(&mut out), Err(PlanMismatch));
}

#[test]
fn truncated_files_are_rejected() {
    let bytes = written(&some_buckets());
    for length in [0, 100, 4096, 8192, bytes.len() - 1] {
        let error = read(bytes[..length].to_vec()).unwrap_err();
        assert_matches!(error, ReadError::Damaged { .. }, "{length}: {error}");
    }
}

fn any_elements() -> impl Strategy<Value = Elements> {
    let bytes = || proptest::collection::vec(any::<u8>(), 0..40);
    proptest::collection::btree_map(bytes(), bytes(), 0..20)
}

/// Plans a bucket of elements with these key and value lengths, and checks what bbolt requires of a tree.
fn assert_valid_tree(lengths: impl IntoIterator<Item = (usize, usize)>) {
    let mut bucket = BucketPlan::default();
    for (index, (key_bytes, value_bytes)) in lengths.into_iter().enumerate() {
        let mut key = vec![0; key_bytes];
        key[..4].copy_from_slice(&(index as u32).to_be_bytes());
        bucket.add(&key, value_bytes);
    }
    let mut plan = Plan::default();
    plan.add(b"key", bucket);
    let bucket = &plan.buckets[0];
    let mut below = &bucket.leaves;
    for level in &bucket.branches {
        let mut child = 0;
        for branch in level {
            assert!((2..0xffff).contains(&branch.elements), "a branch has {} children", branch.elements);
            assert_eq!(branch.first, below[child].first);
            child += branch.elements;
        }
        assert_eq!(child, below.len(), "every page has one parent");
        below = level;
    }
    assert_eq!(below.iter().map(|page| page.id).collect::<Vec<_>>(), [bucket.root]);
    let mut next = crate::plan::FIRST_PAGE;
    for page in bucket.leaves.iter().chain(bucket.branches.iter().flatten()) {
        assert_eq!(page.id, next, "pages neither overlap nor leave gaps");
        next += page.pages();
    }
    assert_eq!(plan.root().id, next);
}

#[test]
fn one_leaf_more_than_a_branch_holds_gets_a_sibling() {
    for values in [1985, 1986, 1987, 3971] {
        assert_valid_tree(vec![(17, 33_000); values]);
    }
}

#[test]
fn keys_too_long_to_share_a_branch_still_form_a_tree() {
    (0..10).for_each(|keys| assert_valid_tree(vec![(32_768, 0); keys]));
}

proptest! {
    /// Long keys make branches narrow, so that few elements give deep trees.
    #[test]
    fn every_plan_is_a_valid_tree(
        lengths in proptest::collection::vec((prop_oneof![4..40usize, 4..=32_768usize], 0..100_000usize), 0..200),
    ) {
        assert_valid_tree(lengths);
    }

    #[test]
    fn random_buckets_round_trip(buckets in proptest::collection::btree_map("[a-z]{1,6}", any_elements(), 0..6)) {
        let buckets: Buckets = buckets.into_iter().map(|(name, elements)| (name.into_bytes(), elements)).collect();
        prop_assert_eq!(read(written(&buckets)).unwrap(), buckets);
    }

    /// The reader must neither panic nor loop forever.
    #[test]
    fn corrupt_files_do_not_panic_or_hang(
        elements in any_elements(),
        flips in proptest::collection::vec((any::<prop::sample::Index>(), 1u8..), 1..8),
    ) {
        let mut bytes = written(&[(b"b".to_vec(), elements)].into());
        for (at, flip) in flips {
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
        }
        let _ = read(bytes);
    }
}
