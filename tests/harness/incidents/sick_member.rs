//! The Markdown tables of the steady calls while one member is sick.

use anyhow::Result;

use super::list::Prominence;
use super::markdown::{self, NOT_RUN, duration, find_row, row};
use super::results::{Measurement, Results};
use super::{Application, CallStats, INCIDENTS, Incident, Kind, Target};

/// A table whose rows are incidents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Table {
    /// The share of failed calls in a few incidents.
    Summary,
    /// All figures of one client on Quorate's default port, with those on etcd in parentheses.
    Details(Application),
}

const SUMMARY_COLUMNS: [(&str, Application, Target); 3] = [
    ("Go client on etcd", Application::Go, Target::Etcd),
    ("Go client on Quorate", Application::Go, Target::Default),
    ("Rust client on Quorate", Application::Rust, Target::Default),
];

type Figure = fn(&Measurement, CallStats) -> String;

const FIGURES: [(&str, Figure); 6] = [
    ("Failed calls", |_, calls| failed_share(calls)),
    ("Lost locks", |measurement, _| measurement.harm.count(Kind::LostLock).to_string()),
    ("Pause of writes", |_, calls| duration(calls.write_pause_ms)),
    ("Slowest call", |_, calls| duration(calls.slowest_ms)),
    ("p99 after 5 s", |_, calls| calls.late_p99_ms.map_or("fails".to_owned(), duration)),
    ("New leader after", |measurement, _| measurement.new_leader_ms.map_or("none".to_owned(), duration)),
];

impl Table {
    /// All tables, in the order of the manual's page.
    pub const ALL: [Table; 3] = [Table::Summary, Table::Details(Application::Go), Table::Details(Application::Rust)];

    /// The name of its generated section.
    pub fn name(self) -> &'static str {
        match self {
            Table::Summary => "summary",
            Table::Details(application) => application.name(),
        }
    }

    /// The table of the saved results. An incident without any keeps its row in `published`, if it has one.
    pub fn render(self, results: &Results, published: &str) -> String {
        let (mut text, prominence) = match self {
            Table::Summary => {
                (markdown::heading("Failed calls", SUMMARY_COLUMNS.map(|(title, ..)| title)), Prominence::Summary)
            }
            Table::Details(_) => (markdown::heading("Fault", FIGURES.map(|(title, _)| title)), Prominence::SickMember),
        };
        for incident in INCIDENTS.iter().filter(|incident| incident.prominence >= prominence) {
            let kept = || Some(find_row(published, incident.title)?.into_iter().map(str::to_owned).collect());
            if let Some(cells) = self.cells(results, incident).or_else(kept) {
                text += &row(incident.title, cells);
            }
        }
        text
    }

    /// Replaces the rows of a page that have results.
    ///
    /// # Errors
    /// If the page has no section for this table.
    pub fn insert_into(self, results: &Results, page: &str) -> Result<String> {
        markdown::regenerate(page, self.name(), |published| self.render(results, published))
    }

    fn cells(self, results: &Results, incident: &Incident) -> Option<Vec<String>> {
        let show = |figure: Figure, application, target| {
            let measurement = results.load(incident, target, application)?;
            Some(figure(&measurement, measurement.harm.calls?))
        };
        match self {
            Table::Summary => {
                let shares = SUMMARY_COLUMNS
                    .map(|(_, application, target)| show(|_, calls| failed_share(calls), application, target));
                let has_results = shares.iter().any(Option::is_some);
                has_results.then(|| shares.map(|share| share.unwrap_or(NOT_RUN.to_owned())).into())
            }
            Table::Details(application) => {
                let cell = |(_, figure)| {
                    let on_etcd = show(figure, application, Target::Etcd).map(|text| format!(" ({text})"));
                    Some(show(figure, application, Target::Default)? + &on_etcd.unwrap_or_default())
                };
                FIGURES.into_iter().map(cell).collect()
            }
        }
    }
}

/// Only a share of zero is shown as `0%`.
pub fn failed_share(calls: CallStats) -> String {
    let percent = 100.0 * calls.failed as f64 / calls.sent as f64;
    if calls.failed > 0 && percent < 10.0 { format!("{percent:.1}%") } else { format!("{percent:.0}%") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incidents::Harm;

    #[test]
    fn the_tables_show_quorate_beside_etcd_and_keep_other_rows() {
        let dir = tempfile::tempdir().unwrap();
        let results = Results(dir.path().to_owned());
        let incident = Incident::find("leader_cut_off").unwrap();
        for (target, failed, late_p99_ms) in [(Target::Etcd, 140, None), (Target::Default, 1, Some(12))] {
            let calls = Some(CallStats { sent: 400, failed, write_pause_ms: 1500, slowest_ms: 5000, late_p99_ms });
            let harm = Harm { calls, ..Harm::default() };
            let measurement = Measurement { server: "v1".into(), harm, new_leader_ms: Some(1400) };
            std::fs::create_dir_all(results.run_dir(incident, target)).unwrap();
            results.save(incident, target, Application::Go, &measurement).unwrap();
        }
        let kept = "| The leader is killed | 1% | 2% | 3% |\n";
        let summary = Table::Summary.render(&results, kept);
        assert!(
            summary.ends_with(&format!("{kept}| The leader loses its peers | 35% | 0.2% | not run |\n")),
            "{summary}"
        );
        let details = Table::Details(Application::Go).render(&results, "");
        let cells = "| 0.2% (35%) | 0 (0) | 1.5 s (1.5 s) | 5.0 s (5.0 s) | 12 ms (fails) | 1.4 s (1.4 s) |\n";
        assert!(details.ends_with(cells), "{details}");
    }
}
