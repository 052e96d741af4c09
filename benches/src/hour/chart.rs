//! Draws a long run as an SVG chart: one panel for each measurement, with the events as bands behind them.

use std::time::Duration;

use super::record::{Event, Record, Sample};
use crate::figure::rounded;

const LEFT: f64 = 60.0;
const PLOT_WIDTH: f64 = 820.0;
const TOP: f64 = 70.0;
const PANEL_HEIGHT: f64 = 100.0;
const PANEL_GAP: f64 = 36.0;
const LATENCY_POINTS: u32 = 360;
const TIME_LABELS: u32 = 12;
const GIB: f64 = (1_u64 << 30) as f64;

struct Panel {
    title: &'static str,
    points: Vec<(Duration, f64)>,
    is_logarithmic: bool,
}

impl Panel {
    /// The values of the grid lines, from the bottom to the top.
    fn grid(&self) -> Vec<f64> {
        let highest = self.points.iter().map(|(_, value)| *value).fold(0.01, f64::max);
        if self.is_logarithmic {
            return (0..=highest.log10().ceil().max(1.0) as i32).map(|power| 10_f64.powi(power)).collect();
        }
        let unit = 10_f64.powf(highest.log10().floor());
        let top = (highest / unit).ceil() * unit;
        vec![0.0, top / 2.0, top]
    }
}

fn colour(event: Event) -> &'static str {
    match event {
        Event::Compaction => "#d5d5d5",
        Event::Base => "#c9e6c2",
        Event::FullList => "#bfd9f2",
        Event::KilledLeader => "#f2b8b0",
        Event::ReplacedMember => "#f7dfa5",
    }
}

/// Draws `record`.
pub fn svg(record: &Record) -> String {
    let sampled = |title, value: fn(&Sample) -> f64| Panel {
        title,
        points: record.samples.iter().map(|sample| (sample.at, value(sample))).collect(),
        is_logarithmic: false,
    };
    let panels = [
        Panel { title: "Write p99 (ms)", points: record.p99_over_time(LATENCY_POINTS), is_logarithmic: true },
        sampled("Memory of the largest member (GiB)", |sample| sample.memory_bytes as f64 / GIB),
        sampled("Disk of the largest member (GiB)", |sample| sample.disk_bytes as f64 / GIB),
        sampled("Backup lag (s)", |sample| sample.backup_lag.as_secs_f64()),
    ];
    let bottom = TOP + (PANEL_HEIGHT + PANEL_GAP) * panels.len() as f64 - PANEL_GAP;
    let width = LEFT + PLOT_WIDTH + 30.0;
    let height = bottom + 34.0;
    let mut lines = vec![
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="12">"#
        ),
        r#"<rect width="100%" height="100%" fill="white"/>"#.to_owned(),
    ];
    for (event, number) in Event::ALL.into_iter().zip(0..) {
        let x = LEFT + 150.0 * f64::from(number);
        lines.push(format!(r#"<rect x="{x}" y="18" width="14" height="14" fill="{}"/>"#, colour(event)));
        lines.push(format!(r#"<text x="{}" y="30">{}</text>"#, x + 20.0, event.name()));
    }
    for (panel, number) in panels.iter().zip(0..) {
        lines.extend(draw(record, panel, TOP + (PANEL_HEIGHT + PANEL_GAP) * f64::from(number)));
    }
    for time in (0..=TIME_LABELS).map(|number| record.length * number / TIME_LABELS) {
        let minutes = rounded(time.as_secs_f64() / 60.0);
        let x = x_of(record, time);
        lines.push(format!(r#"<text x="{x:.1}" y="{}" text-anchor="middle">{minutes} min</text>"#, bottom + 20.0));
    }
    lines.join("\n") + "\n</svg>\n"
}

fn x_of(record: &Record, time: Duration) -> f64 {
    LEFT + PLOT_WIDTH * time.div_duration_f64(record.length).min(1.0)
}

fn draw(record: &Record, panel: &Panel, top: f64) -> Vec<String> {
    let grid = panel.grid();
    let scale = |value: f64| if panel.is_logarithmic { value.max(1.0).log10() } else { value };
    let y_of = |value| top + PANEL_HEIGHT * (1.0 - scale(value) / scale(grid[grid.len() - 1]));
    let mut lines = vec![format!(r#"<text x="{LEFT}" y="{}" font-weight="bold">{}</text>"#, top - 8.0, panel.title)];
    // The rarer events lie on top of the others.
    for (event, span) in Event::ALL.iter().flat_map(|kind| record.events.iter().filter(move |(event, _)| event == kind))
    {
        let x = x_of(record, span.start);
        let width = (x_of(record, span.end) - x).max(1.0);
        let fill = colour(*event);
        lines.push(format!(r#"<rect x="{x:.1}" y="{top}" width="{width:.1}" height="{PANEL_HEIGHT}" fill="{fill}"/>"#));
    }
    for &value in &grid {
        let y = y_of(value);
        lines.push(format!(r#"<path d="M{LEFT} {y:.1}h{PLOT_WIDTH}" stroke="silver"/>"#));
        lines.push(format!(
            r#"<text x="{}" y="{:.1}" text-anchor="end">{}</text>"#,
            LEFT - 6.0,
            y + 4.0,
            rounded(value)
        ));
    }
    let points: Vec<_> =
        panel.points.iter().map(|(at, value)| format!("{:.1},{:.1}", x_of(record, *at), y_of(*value))).collect();
    lines.push(format!(r#"<polyline points="{}" fill="none" stroke="navy"/>"#, points.join(" ")));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hour::record::tests::example;

    #[test]
    fn each_panel_has_a_line_and_the_events() {
        let svg = svg(&example());
        assert_eq!(svg.matches("<polyline").count(), 4);
        assert_eq!(svg.matches(r#"<rect x="388.0""#).count(), 4, "{svg}");
        assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
    }
}
