//! Collects the figures of a run, derives ratios and growth, and formats them as a table or as JSON.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{Plan, Scenario};
use crate::figure::{Figure, MIB, rounded};
use crate::report::median;

/// Everything that a run measured.
#[derive(Default)]
pub struct Results {
    rows: Vec<Row>,
    /// One message for each scenario, size and system that did not complete.
    pub failures: Vec<String>,
}

/// One figure at every size and on every system.
struct Row {
    scenario: Scenario,
    name: String,
    unit: &'static str,
    /// The value in each round, by number of keys and index of the system.
    samples: BTreeMap<(u64, usize), Vec<f64>>,
}

impl Row {
    fn value(&self, keys: u64, system: usize) -> Option<f64> {
        median(self.samples.get(&(keys, system))?.clone())
    }

    /// The first system's value divided by its peer's.
    fn ratio(&self, keys: u64) -> Option<f64> {
        divide(self.value(keys, 0)?, self.value(keys, 1)?)
    }

    /// The value at the largest size divided by the value at the smallest.
    fn growth(&self, sizes: &[u64], system: usize) -> Option<f64> {
        let [smallest, .., largest] = *sizes else { return None };
        divide(self.value(largest, system)?, self.value(smallest, system)?)
    }

    /// The slope of memory or disk usage between the two largest sizes, which excludes caches that both sizes fill.
    fn bytes_per_added_key(&self, sizes: &[u64], system: usize) -> Option<f64> {
        let ([.., smaller, larger], MIB) = (sizes, self.unit) else { return None };
        let mib = self.value(*larger, system)? - self.value(*smaller, system)?;
        Some(mib * f64::from(1 << 20) / (larger - smaller) as f64)
    }
}

fn divide(dividend: f64, divisor: f64) -> Option<f64> {
    Some(dividend / divisor).filter(|quotient| quotient.is_finite())
}

impl Results {
    pub(super) fn add(&mut self, scenario: Scenario, keys: u64, system: usize, figures: Vec<Figure>) {
        for Figure { name, unit, value } in figures {
            let index = self.rows.iter().position(|row| row.scenario == scenario && row.name == name);
            let index = index.unwrap_or_else(|| {
                // An earlier size or system may not have reported this figure.
                let index = self.rows.partition_point(|row| row.scenario <= scenario);
                self.rows.insert(index, Row { scenario, name, unit, samples: BTreeMap::new() });
                index
            });
            self.rows[index].samples.entry((keys, system)).or_default().push(value);
        }
    }

    /// Formats one line per figure: at each size the systems' medians and their ratio, and then each system's growth.
    pub fn table(&self, plan: &Plan) -> String {
        let sizes = &plan.sizes;
        let systems = || plan.systems.iter().enumerate();
        let mut lines = vec![Vec::new(); self.rows.len() + 2];
        let mut column = |headings: [&str; 2], cell: &dyn Fn(&Row) -> String| {
            let cells = headings.map(str::to_owned).into_iter().chain(self.rows.iter().map(cell));
            lines.iter_mut().zip(cells).for_each(|(line, cell)| line.push(cell));
        };
        let number = |value: Option<f64>| value.map_or("-".to_owned(), rounded);
        let factor = |value: Option<f64>| value.map_or("-".to_owned(), |value| format!("{value:.2}x"));
        column(["", "scenario"], &|row| row.scenario.name());
        column(["", "figure"], &|row| row.name.clone());
        column(["", "unit"], &|row| row.unit.to_owned());
        for &keys in sizes {
            for (index, system) in systems() {
                let heading = if index == 0 { format!("{keys} keys") } else { String::new() };
                column([&heading, &system.name], &|row| number(row.value(keys, index)));
            }
            if plan.systems.len() > 1 {
                column(["", "ratio"], &|row| factor(row.ratio(keys)));
            }
        }
        if sizes.len() > 1 {
            for (index, system) in systems() {
                column(["growth", &system.name], &|row| factor(row.growth(sizes, index)));
            }
            for (index, system) in systems() {
                column(["B/added key", &system.name], &|row| number(row.bytes_per_added_key(sizes, index)));
            }
        }
        align(&lines, 3)
    }

    /// Returns the table's contents and the value of every round. Arrays have one element per system.
    pub fn json(&self, plan: &Plan) -> Value {
        let sizes = &plan.sizes;
        let options = &plan.options;
        let per_system = |value: &dyn Fn(usize) -> Value| (0..plan.systems.len()).map(value).collect::<Value>();
        let at_size = |row: &Row, keys: u64| {
            json!({
                "keys": keys,
                "values": per_system(&|system| json!(row.value(keys, system))),
                "ratio": row.ratio(keys),
                "rounds": per_system(&|system| json!(row.samples.get(&(keys, system)))),
            })
        };
        let figures = self.rows.iter().map(|row| {
            json!({
                "scenario": row.scenario.name(),
                "name": row.name,
                "unit": row.unit,
                "sizes": sizes.iter().map(|&keys| at_size(row, keys)).collect::<Value>(),
                "growth": per_system(&|system| json!(row.growth(sizes, system))),
                "bytes_per_added_key": per_system(&|system| json!(row.bytes_per_added_key(sizes, system))),
            })
        });
        json!({
            "sizes": sizes,
            "value_bytes": options.value_bytes,
            "measure_s": options.measure.as_secs_f64(),
            "settle_s": options.settle.as_secs_f64(),
            "peer_rtt_s": options.peer_round_trip.as_secs_f64(),
            "soak_s": options.soak.as_secs_f64(),
            "figures": figures.collect::<Value>(),
            "failures": self.failures,
        })
    }
}

/// Pads the cells to the width of their columns. The first `labels` columns are aligned left, and the rest right.
pub fn align(lines: &[Vec<String>], labels: usize) -> String {
    let pad = |(column, cell): (usize, &String)| {
        let width = lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
        if column < labels { format!("{cell:<width$}") } else { format!("{cell:>width$}") }
    };
    lines.iter().map(|line| line.iter().enumerate().map(pad).collect::<Vec<_>>().join("  ") + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_growth_and_slopes_come_from_the_medians() {
        let mut results = Results::default();
        for (keys, system, mib) in [(1024, 0, 2), (1024, 0, 99), (1024, 0, 1), (1024, 1, 8), (3072, 0, 6)] {
            results.add(Scenario::Memory, keys, system, vec![Figure::size("RSS", mib << 20), Figure::count("zero", 0)]);
        }
        let ([rss, zero], sizes) = (&results.rows[..], [1024, 3072]) else { panic!("expected two rows") };
        assert_eq!([rss.ratio(1024), rss.ratio(3072), zero.ratio(1024)], [Some(0.25), None, None]);
        assert_eq!([rss.growth(&sizes, 0), rss.growth(&sizes, 1), rss.growth(&sizes[..1], 0)], [Some(3.0), None, None]);
        assert_eq!([rss, zero].map(|row| row.bytes_per_added_key(&sizes, 0)), [Some(2048.0), None]);
    }
}
