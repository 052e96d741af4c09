//! Random walks, for budgets that are too large to exhaust.
//!
//! stateright's own walks end at the first repeated state, and do not shorten a counterexample.

use super::{Step, Timelines};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use stateright::Model;

const STEPS_PER_WALK: usize = 80;

/// With equal weights, the operator would be done before the first write commits.
fn weight((_, step): &(usize, Step)) -> u32 {
    match step {
        Step::Replicate { .. } | Step::Write(_) => 12,
        Step::Watch { .. } | Step::ExpireLease | Step::MoveReplica => 4,
        Step::Campaign { .. } | Step::CopyDisk => 2,
        Step::TimeOut | Step::Restart | Step::CutPower | Step::Operate { .. } => 1,
    }
}

impl Timelines {
    /// Panics with a shortened counterexample if a property fails. The seeds are fixed.
    pub(super) fn assert_holds_on_walks(&self, count: u64) {
        for seed in 0..count {
            let mut random = SmallRng::seed_from_u64(seed);
            let mut path = Vec::new();
            let Some(mut failure) = self.walk(|actions| {
                path.push(*actions.choose_weighted(&mut random, weight).ok()?);
                path.last().copied()
            }) else {
                continue;
            };
            while let Some(shorter) = self.shorten(&path) {
                (path, failure) = shorter;
            }
            panic!("the walk {path:?} fails {failure}");
        }
    }

    fn shorten(&self, path: &[(usize, Step)]) -> Option<(Vec<(usize, Step)>, String)> {
        (0..path.len()).find_map(|omitted| {
            let shorter = [&path[..omitted], &path[omitted + 1..]].concat();
            let mut rest = shorter.iter().copied();
            let failure = self.walk(|actions| rest.find(|action| actions.contains(action)))?;
            Some((shorter, failure))
        })
    }

    /// Describes the first property that fails, if any.
    fn walk(&self, mut choose: impl FnMut(&[(usize, Step)]) -> Option<(usize, Step)>) -> Option<String> {
        let properties = self.properties();
        let mut cluster = self.init_states().pop()?;
        let mut actions = Vec::new();
        self.actions(&cluster, &mut actions);
        for _ in 0..STEPS_PER_WALK {
            let Some(next) = self.next_state(&cluster, choose(&actions)?) else { continue };
            cluster = next;
            if let Some(failed) = properties.iter().find(|property| !(property.condition)(self, &cluster)) {
                return Some(format!("\"{}\"\n{cluster:?}", failed.name));
            }
            actions.clear();
            self.actions(&cluster, &mut actions);
        }
        None
    }
}
