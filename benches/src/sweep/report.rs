//! Formats the sweep's results, worst gap first.

use super::meter::Cost;
use super::row::Peer;
use crate::figure::rounded;
use crate::scenarios::align;

/// The most that ten times the job may cost, relative to the usual one.
const GROWTH_LIMIT: f64 = 15.0;

/// The costs at one size.
pub struct Pair {
    pub ours: Cost,
    pub peer: Option<Cost>,
}

impl Pair {
    fn ratio(&self, of: fn(&Cost) -> f64) -> Option<f64> {
        self.peer.map(|peer| of(&self.ours) / of(&peer))
    }
}

/// The result of one row with one kind of values.
pub struct Line {
    pub name: String,
    pub peer: Peer,
    /// At the usual size, and then at ten times that if it was measured.
    pub sizes: Vec<Pair>,
}

fn cpu_ms(cost: &Cost) -> f64 {
    cost.cpu.as_secs_f64() * 1e3
}

fn time_ms(cost: &Cost) -> f64 {
    cost.time.as_secs_f64() * 1e3
}

impl Line {
    fn growth(&self, side: fn(&Pair) -> Option<Cost>, of: fn(&Cost) -> f64) -> Option<f64> {
        let [usual, large] = &self.sizes[..] else { return None };
        Some(of(&side(large)?) / of(&side(usual)?))
    }

    /// The largest CPU ratio or growth, as a multiple of its limit. Above 1, the row misses a target.
    fn gap(&self) -> Option<f64> {
        let limit = if self.peer == Peer::Redb { 2.5 } else { 1.25 };
        let ratios = self.sizes.iter().filter_map(|pair| pair.ratio(cpu_ms)).map(|ratio| ratio / limit);
        let growth = self.growth(|pair| Some(pair.ours), cpu_ms).map(|growth| growth / GROWTH_LIMIT);
        ratios.chain(growth).reduce(f64::max)
    }

    fn cells(&self) -> Vec<String> {
        let largest = self.sizes.last();
        let numbers = [
            self.gap(),
            largest.map(|pair| cpu_ms(&pair.ours)),
            largest.and_then(|pair| pair.ratio(cpu_ms)),
            self.sizes.first().and_then(|pair| pair.ratio(cpu_ms)),
            self.growth(|pair| Some(pair.ours), cpu_ms),
            self.growth(|pair| pair.peer, cpu_ms),
            largest.map(|pair| time_ms(&pair.ours)),
            largest.and_then(|pair| pair.ratio(time_ms)),
            self.growth(|pair| Some(pair.ours), time_ms),
            largest.and_then(|pair| pair.ratio(|cost| cost.peak_bytes as f64)),
        ];
        let numbers = numbers.map(|number| number.map_or_else(|| "-".to_owned(), rounded));
        [self.name.clone()].into_iter().chain(numbers).collect()
    }
}

/// Costs and ratios are those at the largest size, except in the column for the usual size.
pub fn table(mut lines: Vec<Line>) -> String {
    const HEADINGS: [[&str; 11]; 2] = [
        ["", "", "CPU", "CPU", "at usual", "CPU", "peer's", "time", "time", "time", "memory"],
        ["row", "gap", "ms", "ratio", "size", "growth", "growth", "ms", "ratio", "growth", "ratio"],
    ];
    lines.sort_by(|a, b| b.gap().unwrap_or(0.0).total_cmp(&a.gap().unwrap_or(0.0)));
    let headings = HEADINGS.map(|words| words.map(str::to_owned).to_vec());
    let cells: Vec<_> = headings.into_iter().chain(lines.iter().map(Line::cells)).collect();
    align(&cells, 1)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn line(name: &str, peer: Peer, ours_ms: [u64; 2], peer_ms: [u64; 2]) -> Line {
        let cost = |ms| Cost { cpu: Duration::from_millis(ms), time: Duration::from_millis(ms), peak_bytes: 1 };
        let pair =
            |size: usize| Pair { ours: cost(ours_ms[size]), peer: (peer != Peer::None).then(|| cost(peer_ms[size])) };
        Line { name: name.to_owned(), peer, sizes: vec![pair(0), pair(1)] }
    }

    #[test]
    fn rows_are_ordered_by_their_worst_ratio_or_growth() {
        let text = table(vec![
            line("fine", Peer::Etcd, [1, 10], [2, 20]),
            line("sled", Peer::Redb, [3, 30], [1, 10]),
            line("quadratic", Peer::None, [1, 30], [0, 0]),
            line("slow-when-small", Peer::Etcd, [5, 10], [1, 10]),
        ]);
        let gaps: Vec<_> =
            text.lines().skip(2).map(|line| line.split_whitespace().take(2).collect::<Vec<_>>()).collect();
        assert_eq!(gaps, [["slow-when-small", "4"], ["quadratic", "2"], ["sled", "1.20"], ["fine", "0.667"]]);
    }
}
