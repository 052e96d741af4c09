//! Compares the checker with a general linearizability search (Wing and Gong's, with Lowe's cache, from `todc-utils`).
//! Both must give the same verdict on thousands of small histories, valid or with one injected fault.

use quorate_checker::history::{Entry, Op, Outcome, Seen};
use quorate_checker::register::check;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use todc_utils::{Action, History, Specification, WGLChecker};

/// Each key's last write (value, revision), and the highest revision reported so far.
type State = (BTreeMap<String, (String, i64)>, i64);

/// Returns the state after `entry`, or `None` if `entry` cannot be linearized next.
fn step(entry: &Entry, observed_at: Option<i64>, (keys, newest): &State) -> Option<State> {
    let (key, write) = match &entry.op {
        Op::Put { key, value } | Op::Cas { key, value, .. } => (key, Some(value)),
        Op::Get { key, .. } => (key, None),
    };
    let now = keys.get(key);
    let modified = now.map_or(0, |(_, revision)| *revision);
    if let Op::Cas { expected, .. } = entry.op {
        let wrote = !matches!(entry.outcome, Outcome::Read { .. });
        if (modified == expected) != wrote {
            return None;
        }
    }
    let at = match &entry.outcome {
        Outcome::Wrote { revision } => *revision,
        Outcome::Unknown => observed_at?,
        Outcome::Read { revision, seen } => {
            let found = seen.as_ref().map(|seen| (seen.value.clone(), seen.mod_revision));
            // Other clients may have written other keys, so any revision that is not lower is valid.
            return (found.as_ref() == now && *revision >= *newest).then(|| (keys.clone(), *revision));
        }
    };
    let mut keys = keys.clone();
    keys.insert(key.clone(), (write?.clone(), at));
    (at > *newest).then_some((keys, at))
}

/// The sequential specification for the search. An operation is a history entry plus, for a write with an unknown
/// outcome, the revision at which it was observed.
struct Store;

impl Specification for Store {
    type State = State;
    type Operation = (Entry, Option<i64>);

    fn init() -> State {
        State::default()
    }

    fn apply((entry, observed_at): &Self::Operation, state: &State) -> (bool, State) {
        step(entry, *observed_at, state).map_or_else(|| (false, state.clone()), |next| (true, next))
    }
}

/// Whether the calls have a valid sequential order in which each takes effect between its start and end.
fn is_linearizable(entries: &[Entry]) -> bool {
    // A write with an unknown outcome counts only if a read observed it, at the revision that the read reports.
    let seen_at = |value: &str| {
        entries.iter().find_map(|entry| match &entry.outcome {
            Outcome::Read { seen: Some(seen), .. } if seen.value == value => Some(seen.mod_revision),
            Outcome::Read { .. } | Outcome::Wrote { .. } | Outcome::Unknown => None,
        })
    };
    let calls = entries.iter().filter_map(|entry| match (&entry.op, &entry.outcome) {
        (Op::Put { value, .. } | Op::Cas { value, .. }, Outcome::Unknown) => Some((entry, Some(seen_at(value)?))),
        (Op::Get { .. }, Outcome::Unknown) => None,
        (_, Outcome::Wrote { .. } | Outcome::Read { .. }) => Some((entry, None)),
    });
    // (time, is_end, process, action). At equal times, starts sort before ends.
    let mut events = Vec::new();
    for (process, (entry, observed_at)) in calls.enumerate() {
        let end = if entry.outcome == Outcome::Unknown { Duration::MAX } else { entry.end };
        let operation = (entry.clone(), observed_at);
        events.push((entry.start, false, process, Action::Call(operation.clone())));
        events.push((end, true, process, Action::Response(operation)));
    }
    events.sort_by_key(|(at, is_end, process, _)| (*at, *is_end, *process));
    let actions: Vec<_> = events.into_iter().map(|(_, _, process, action)| (process, action)).collect();
    actions.is_empty() || WGLChecker::<Store>::is_linearizable(History::from_actions(actions))
}

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound
    }
}

/// Generates a linearizable history. The calls take effect in list order.
fn valid_history(random: &mut Random) -> Vec<Entry> {
    let mut keys: BTreeMap<String, Seen> = BTreeMap::new();
    let mut revision = 1;
    let mut entries = Vec::new();
    // Keys whose last write has an unknown outcome. A client could not know their mod revision for a compare-and-set.
    let mut unknown_keys = BTreeSet::new();
    for number in 0..3 + random.below(7) {
        let key = format!("k{}", random.below(2));
        let present = keys.get(&key).cloned();
        let modified = present.as_ref().map_or(0, |seen| seen.mod_revision);
        let value = format!("v{number}");
        let op = match random.below(4) {
            0 => Op::Put { key: key.clone(), value: value.clone() },
            1 if !unknown_keys.contains(&key) => {
                Op::Cas { key: key.clone(), expected: modified - random.below(2) as i64, value: value.clone() }
            }
            _ => Op::Get { key: key.clone(), serializable: false },
        };
        let writes = match &op {
            Op::Put { .. } => true,
            Op::Cas { expected, .. } => *expected == modified,
            Op::Get { .. } => false,
        };
        let mut outcome = Outcome::Read { revision, seen: present.clone() };
        if writes {
            revision += 1;
            let create_revision = present.as_ref().map_or(revision, |seen| seen.create_revision);
            let version = present.map_or(1, |seen| seen.version + 1);
            keys.insert(key.clone(), Seen { value, create_revision, mod_revision: revision, version });
            outcome = Outcome::Wrote { revision };
        }
        if random.below(5) == 0 {
            outcome = Outcome::Unknown;
        }
        match (&outcome, writes) {
            (Outcome::Unknown, true) => drop(unknown_keys.insert(key)),
            (Outcome::Unknown, false) => {}
            (Outcome::Wrote { .. } | Outcome::Read { .. }, _) => drop(unknown_keys.remove(&key)),
        }
        // The call takes effect at `at`. Random start and end times around it make calls overlap.
        let at = number * 10;
        let start = Duration::from_millis(at.saturating_sub(random.below(25)));
        entries.push(Entry { start, end: Duration::from_millis(at + 1 + random.below(25)), op, outcome });
    }
    entries
}

/// Alters one response at random.
fn inject_fault(entries: &mut [Entry], random: &mut Random) {
    let index = random.below(entries.len() as u64) as usize;
    let other = entries[random.below(entries.len() as u64) as usize].outcome.clone();
    match (&mut entries[index].outcome, random.below(3)) {
        (Outcome::Wrote { revision } | Outcome::Read { revision, .. }, 0) => *revision += 1,
        (Outcome::Wrote { revision } | Outcome::Read { revision, .. }, 1) => *revision -= 1,
        (Outcome::Read { seen, .. }, _) => {
            if let Outcome::Read { seen: found, .. } = other {
                *seen = found;
            }
        }
        (Outcome::Wrote { .. } | Outcome::Unknown, _) => {}
    }
}

#[test]
fn both_accept_valid_histories() {
    let mut random = Random(1);
    for _ in 0..2000 {
        let history = valid_history(&mut random);
        assert_eq!(check(&history), [""; 0], "{history:#?}");
        assert!(is_linearizable(&history), "{history:#?}");
    }
}

#[test]
fn both_agree_on_faulty_histories() {
    let mut random = Random(2);
    let mut wrong = 0;
    for _ in 0..6000 {
        let mut history = valid_history(&mut random);
        inject_fault(&mut history, &mut random);
        let found = check(&history);
        let searched = is_linearizable(&history);
        assert_eq!(found.is_empty(), searched, "{found:#?}\n{history:#?}");
        wrong += usize::from(!searched);
    }
    assert!(wrong > 1000, "only {wrong} histories became non-linearizable");
}
