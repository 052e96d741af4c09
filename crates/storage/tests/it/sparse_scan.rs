//! A scan for narrow ranges reads only their records.

use crate::common::{Model, all};
use bytes::Bytes;
use quorate_core::{GroupId, KeyRange, Revision};
use quorate_storage::engine::MemoryEngine;
use quorate_storage::{Store, StoreConfig};
use std::ops::ControlFlow;
use std::sync::Arc;

/// The revisions of the records that a scan from revision 2 visits, and the last revision that it covers.
fn scan(store: &Store, ranges: &[&KeyRange]) -> (Vec<i64>, Revision) {
    let mut visited = Vec::new();
    let view = store.view_at(Revision::INITIAL).unwrap();
    let end = view.scan_ranges(ranges, Revision::new(2), store.revision(), &mut |record| {
        visited.push(record.rev.main.get());
        ControlFlow::Continue(())
    });
    (visited, end.unwrap())
}

#[test]
fn a_scan_for_a_quiet_key_skips_the_other_records() {
    let store = Store::open(Arc::new(MemoryEngine::default()), GroupId::DEFAULT, StoreConfig::default()).unwrap();
    let mut model = Model::default();
    for revision in 2..=200 {
        let key = if revision % 80 == 0 { "quiet".to_owned() } else { format!("pods/{}", revision % 7) };
        model.run(&store, model.write(&[(key.into(), 3, 0)], &[]));
    }
    model.run(&store, model.write(&[], &[Bytes::from("quiet")]));
    let key = KeyRange::Single("quiet".into());
    let prefix = KeyRange::Interval { start: "q".into(), end: "r".into() };
    for ranges in [&[&key][..], &[&prefix], &[&prefix, &key]] {
        assert_eq!(scan(&store, ranges), (vec![80, 160, 201], store.revision()));
    }
    assert_eq!(scan(&store, &[&all()]), ((2..=201).collect(), store.revision()));
}
