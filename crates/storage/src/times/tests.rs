use super::*;
use crate::engine::MemoryEngine;
use crate::{Batch, Engine};
use proptest::prelude::*;
use quorate_core::GroupId;

const HOUR_MS: u64 = 3_600_000;

fn revision(number: usize) -> Revision {
    Revision::new(number as i64)
}

/// One write at each time, beginning with revision 1.
fn map(times_ms: impl IntoIterator<Item = u64>) -> RevisionTimes {
    let mut times = RevisionTimes::default();
    for (before, time_ms) in times_ms.into_iter().enumerate() {
        times.record(revision(before), revision(before + 1), time_ms);
    }
    times
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn lookups_are_right_to_the_second_and_never_include_a_later_write(
        pauses in prop::collection::vec(prop_oneof![0..3u64, 0..300u64, 0..3000u64], 1..900),
    ) {
        let written: Vec<u64> = pauses.iter().scan(HOUR_MS, |now, pause| { *now += pause; Some(*now) }).collect();
        let current = revision(written.len());
        let times = RevisionTimes::decode(&map(written.clone()).encode(), current);
        let all: Vec<_> = (1..=written.len()).map(revision).collect();
        let seconds = times.times_of(&all, 0).into_iter().map(|time| time.unwrap() / 1000);
        prop_assert!(seconds.eq(written.iter().map(|time| time / 1000)));

        let exact = |target: u64| revision(written.partition_point(|time| *time < target));
        for (age, target) in written.iter().rev().map(|time| time + 1).enumerate().step_by(7) {
            let found = times.revision_at(target, current, 0).unwrap();
            let earliest = if age < EXACT_SPANS { target } else { target / 1000 * 1000 };
            prop_assert!((exact(earliest)..=exact(target)).contains(&found));
        }
        prop_assert_eq!(times.revision_at(written[0] - 1, current, 0), None);
    }
}

#[test]
fn a_clock_jump_reorders_nothing_and_hides_only_the_times_around_it() {
    // The hours of five writes, the hours shown for them, and the revisions at 10:30, 11:30 and so on. 0 is unknown.
    for (hours, shown, found) in [
        ([10, 11, 12, 13, 14], [10, 11, 12, 13, 14], [1, 2, 3, 4, 5]),
        ([10, 11, 700, 13, 14], [10, 11, 0, 13, 14], [1, 0, 0, 4, 5]),
        ([10, 11, 1, 13, 14], [10, 11, 11, 13, 14], [1, 0, 0, 4, 5]),
        ([10, 12, 13, 11, 14], [10, 12, 13, 13, 14], [1, 0, 0, 0, 5]),
    ] {
        let times = map(hours.map(|hour| hour * HOUR_MS));
        let now_ms = 15 * HOUR_MS;
        let times_ms = times.times_of(&[1, 2, 3, 4, 5].map(revision), now_ms);
        assert_eq!(times_ms.iter().map(|time| time.unwrap_or(0) / HOUR_MS).collect::<Vec<_>>(), shown, "{hours:?}");
        let at = |hour| times.revision_at(hour * HOUR_MS + HOUR_MS / 2, revision(5), now_ms).map_or(0, Revision::get);
        assert_eq!([10, 11, 12, 13, 14].map(at), found, "{hours:?}");
    }
}

#[test]
fn revisions_that_this_replica_did_not_apply_have_no_time() {
    let mut times = map([1000]);
    assert_eq!(times.revision_at(2000, revision(9), 0), None);
    times.record(revision(9), revision(9), 3000);
    times.record(revision(9), revision(10), 5000);
    assert_eq!(times.times_of(&[1, 9, 10].map(revision), 0), [Some(1000), None, Some(5000)]);
    assert_eq!([2000, 4000].map(|time| times.revision_at(time, revision(10), 0)), [None, Some(revision(9))]);
}

#[test]
fn the_rows_are_bounded_and_read_back() {
    let engine = MemoryEngine::default();
    let load = |current| StoredTimes::load(&engine, GroupId::DEFAULT, revision(current)).unwrap();
    let (mut stored, mut times) = load(0);
    for second in 1..=200_000 {
        times.record(revision(second - 1), revision(second), second as u64 * 1000);
        if second % 500 == 0 {
            let mut batch = Batch::default();
            stored = stored.update(&times, GroupId::DEFAULT, &mut batch);
            engine.write(&batch).unwrap();
        }
    }
    assert!(times.sealed.len() == CHUNKS_MAX && times.encode().len() < 1 << 20);
    assert_eq!(load(200_000).1, times);
    let (stored, earlier) = load(190_000);
    assert_eq!(earlier.times_of(&[1, 190_000, 190_001].map(revision), 0), [None, Some(190_000_000), None]);

    times.clear();
    times.record(revision(200_000), revision(200_000), 300_000_000);
    let mut batch = Batch::default();
    let stored = stored.update(&times, GroupId::DEFAULT, &mut batch);
    engine.write(&batch).unwrap();
    let at = |time_ms| load(200_000).1.revision_at(time_ms, revision(200_000), 0);
    assert_eq!([199_000_000, 300_000_001].map(at), [None, Some(revision(200_000))]);

    let mut batch = Batch::default();
    stored.replace(&map([7]), GroupId::DEFAULT, &mut batch);
    engine.write(&batch).unwrap();
    assert_eq!(load(200_000).1, map([7]));
}

/// Stored rows must stay readable.
#[test]
fn the_encoding_is_stable() {
    assert_eq!(map([300, 305]).encode()[..], [9, 0, 0, 0, 0, 1, 0xac, 2, 0, 0, 1, 5, 0]);
}
