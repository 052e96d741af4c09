//! Searches for the smallest plan that still violates the same rule.

use quorate_sim::{Plan, Reduction};
use std::time::{Duration, Instant};

/// Time limit for the search.
const TIME_MAX: Duration = Duration::from_secs(180);

/// Reduces `plan` for as long as `fails` returns `true` for the result.
pub fn shrink(plan: &Plan, fails: impl Fn(&Reduction) -> bool) -> Reduction {
    let begin = Instant::now();
    let mut search = Search {
        smallest: Reduction::default(),
        fails: |reduction: &Reduction| begin.elapsed() < TIME_MAX && fails(reduction),
    };
    search.clients();
    search.members(plan);
    search.faults(plan);
    if search.length(plan) {
        search.faults(plan);
    }
    search.clients();
    search.smallest
}

struct Search<F> {
    smallest: Reduction,
    fails: F,
}

impl<F: Fn(&Reduction) -> bool> Search<F> {
    fn try_reduction(&mut self, reduction: Reduction) -> bool {
        let fails = reduction != self.smallest && (self.fails)(&reduction);
        if fails {
            self.smallest = reduction;
        }
        fails
    }

    fn clients(&mut self) {
        let max = self.smallest.clients_max.unwrap_or(usize::MAX);
        for fewer in [0, 1, 2, 4].into_iter().filter(|fewer| *fewer < max) {
            if self.try_reduction(Reduction { clients_max: Some(fewer), ..self.smallest.clone() }) {
                return;
            }
        }
    }

    fn members(&mut self, plan: &Plan) {
        // Dropping only the learner also counts as a reduction.
        let fewer = [1, 3, 5].into_iter().filter(|members| *members < plan.members + plan.learners);
        for members in fewer.filter(|members| *members <= plan.members) {
            if self.try_reduction(Reduction { members: Some(members), ..self.smallest.clone() }) {
                return;
            }
        }
    }

    /// Tries to remove half of the faults, then a quarter, and so on down to single faults.
    fn faults(&mut self, plan: &Plan) {
        let count = plan.faults.len();
        let mut size = count.div_ceil(2);
        while size > 0 {
            for start in (0..count).step_by(size) {
                let mut without = self.smallest.without.clone();
                without.extend((start..count.min(start + size)).filter(|index| !self.smallest.without.contains(index)));
                without.sort_unstable();
                self.try_reduction(Reduction { without, ..self.smallest.clone() });
            }
            size /= 2;
        }
    }

    /// Bisects the run length. Returns whether a shorter run still fails.
    fn length(&mut self, plan: &Plan) -> bool {
        let mut too_short = 0;
        let mut enough = plan.length.as_millis() as u64;
        let whole = enough;
        while enough - too_short > whole / 20 + 1 {
            let middle = (too_short + enough) / 2;
            if self.try_reduction(Reduction { length_ms: Some(middle), ..self.smallest.clone() }) {
                enough = middle;
            } else {
                too_short = middle;
            }
        }
        enough < whole
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_sim::Mode;

    #[test]
    fn keeps_only_what_the_failure_needs() {
        let plan =
            (1..).map(|seed| Plan::new(seed, Mode::Fast)).find(|plan| plan.members == 5 && plan.faults.len() > 9);
        let plan = plan.unwrap();
        let needed = [2, 7];
        let fails = |reduction: &Reduction| {
            needed.iter().all(|index| !reduction.without.contains(index))
                && reduction.clients_max.is_none_or(|max| max >= 2)
                && reduction.members.is_none_or(|members| members >= 3)
                && reduction.length_ms.is_none_or(|length| length >= 5000)
        };
        let smallest = shrink(&plan, fails);
        let others: Vec<usize> = (0..plan.faults.len()).filter(|index| !needed.contains(index)).collect();
        assert_eq!((smallest.without, smallest.clients_max, smallest.members), (others, Some(2), Some(3)));
        assert!(smallest.length_ms.is_some_and(|length| (5000..6600).contains(&length)), "{:?}", smallest.length_ms);
    }
}
