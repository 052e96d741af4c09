//! The Markdown tables of the results, and the rule for what counts as worse than etcd.

use std::collections::BTreeSet;

use anyhow::Result;
use clap::ValueEnum;

use super::markdown::{self, NOT_RUN, duration, find_row, row};
use super::results::Results;
use super::{Application, Harm, INCIDENTS, Incident, Kind, Target};

const SECTION: &str = "applications";
const MEASURED_WITH: &str = "Measured with ";

/// The part of a pause that a task's own interval and an election's random timeout can explain.
const PAUSE_NOISE_MS: u64 = 3000;

/// Renders saved results.
#[derive(Debug)]
pub struct Report<'a> {
    /// The results.
    pub results: &'a Results,
    /// Whether to show and compare the pauses, which mean little for a debug build or a busy machine.
    pub has_pauses: bool,
}

impl Report<'_> {
    /// A table for each application that has results, and the versions that were measured.
    pub fn tables(&self) -> String {
        self.tables_beside(Published(""))
    }

    /// A cell without a result keeps its published text.
    fn tables_beside(&self, published: Published<'_>) -> String {
        let mut text = String::new();
        let mut servers = BTreeSet::new();
        let targets = Target::value_variants();
        for &application in Application::value_variants() {
            let mut rows = String::new();
            for incident in INCIDENTS {
                let saved = |target| self.results.load(incident, target, application);
                let kept = published.row(incident, application);
                if kept.is_none() && targets.iter().all(|&target| saved(target).is_none()) {
                    continue;
                }
                let mut cells = Vec::new();
                for (column, &target) in targets.iter().enumerate() {
                    let kept = kept.as_ref().map(|cells| cells[column]).filter(|cell| !["", NOT_RUN].contains(cell));
                    match (saved(target), kept) {
                        (None, Some(kept)) => {
                            servers.extend(published.servers());
                            cells.push(kept.to_owned());
                        }
                        (measurement, _) => {
                            servers.extend(measurement.map(|measurement| measurement.server));
                            cells.push(self.cell(incident, target, application));
                        }
                    }
                }
                rows += &row(incident.title, cells);
            }
            if !rows.is_empty() {
                let heading = markdown::heading("Incident", targets.iter().map(|target| target.title()));
                text += &format!("### {}\n\n{heading}{rows}\n", application.title());
            }
        }
        if servers.is_empty() {
            return "There are no results.\n".to_owned();
        }
        text + &format!("{MEASURED_WITH}{}.\n", Vec::from_iter(servers).join("; "))
    }

    /// Replaces the cells of the manual's page that have results.
    ///
    /// # Errors
    /// If the page has no such part.
    pub fn insert_into(&self, page: &str) -> Result<String> {
        markdown::regenerate(page, SECTION, |published| self.tables_beside(Published(published)))
    }

    fn cell(&self, incident: &Incident, target: Target, application: Application) -> String {
        if !incident.targets.contains(&target) {
            return String::new();
        }
        let harm = |target| self.results.load(incident, target, application).map(|measurement| measurement.harm);
        let Some(measured) = harm(target) else { return NOT_RUN.to_owned() };
        let is_worse = if incident.targets.contains(&Target::Etcd) {
            harm(Target::Etcd).is_some_and(|etcd| self.is_worse(&measured, &etcd, application))
        } else {
            Kind::ALL.into_iter().any(|kind| measured.count(kind) > 0)
        };
        if is_worse { format!("**{}**", self.describe(&measured)) } else { self.describe(&measured) }
    }

    /// Whether `harm` exceeds that on etcd by more than chance explains.
    ///
    /// Clients choose their members at random, so one run can hit twice as many as another. Any task can also have a
    /// call in flight when a fault begins.
    fn is_worse(&self, harm: &Harm, etcd: &Harm, application: Application) -> bool {
        let calls_in_flight = application.task_count() as u64 / 3;
        let exceeds = |kind| {
            let noise = if kind == Kind::FailedCall { calls_in_flight } else { 0 };
            harm.count(kind) > 2 * etcd.count(kind) + noise
        };
        Kind::ALL.into_iter().any(exceeds) || self.has_pauses && harm.pause_ms > 2 * etcd.pause_ms + PAUSE_NOISE_MS
    }

    /// The harm in a few words, such as `3 calls, 1 lock`.
    pub fn describe(&self, harm: &Harm) -> String {
        let suffered = Kind::ALL.into_iter().filter(|&kind| harm.count(kind) > 0);
        let parts: Vec<String> = suffered.map(|kind| counted(harm.count(kind), kind)).collect();
        let counts = if parts.is_empty() { "none".to_owned() } else { parts.join(", ") };
        if self.has_pauses && harm.pause_ms > 0 { format!("{counts}; {}", duration(harm.pause_ms)) } else { counts }
    }
}

/// The generated part of the manual's page.
#[derive(Clone, Copy)]
struct Published<'a>(&'a str);

impl<'a> Published<'a> {
    fn row(self, incident: &Incident, application: Application) -> Option<Vec<&'a str>> {
        let table = self.0.split("### ").find(|table| table.lines().next() == Some(application.title()))?;
        find_row(table, incident.title)
    }

    fn servers(self) -> impl Iterator<Item = String> {
        let list = self.0.lines().find_map(|line| line.strip_circumfix(MEASURED_WITH, '.'));
        list.into_iter().flat_map(|list| list.split("; ")).map(str::to_owned)
    }
}

fn counted(count: u64, kind: Kind) -> String {
    let (one, several) = match kind {
        Kind::FailedCall => ("call", "calls"),
        Kind::LostLock => ("lock", "locks"),
        Kind::EndedWatch => ("watch", "watches"),
        Kind::Relist => ("relist", "relists"),
        Kind::Demotion => ("demotion", "demotions"),
        Kind::StuckTask => ("stuck", "stuck"),
    };
    format!("{count} {}", if count == 1 { one } else { several })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incidents::results::Measurement;

    #[test]
    fn the_table_marks_what_is_worse_than_etcd_and_what_was_not_run() {
        let dir = tempfile::tempdir().unwrap();
        let results = Results(dir.path().to_owned());
        for (name, target, kind, count) in [
            ("leader_killed", Target::Etcd, Kind::FailedCall, 3),
            ("leader_killed", Target::Default, Kind::FailedCall, 5),
            ("leader_killed", Target::Keyspace, Kind::LostLock, 1),
            ("keyspace_moves", Target::Keyspace, Kind::FailedCall, 1),
            ("keyspace_moves", Target::NoReplica, Kind::FailedCall, 0),
        ] {
            let incident = Incident::find(name).unwrap();
            std::fs::create_dir_all(results.run_dir(incident, target)).unwrap();
            let harm = Harm { counts: [(kind, count)].into(), pause_ms: 1200, calls: None };
            results
                .save(
                    incident,
                    target,
                    Application::Go,
                    &Measurement { server: "v1".into(), harm, new_leader_ms: None },
                )
                .unwrap();
        }
        let tables = Report { results: &results, has_pauses: false }.tables();
        assert!(tables.contains("| The leader is killed | 3 calls | 5 calls | **1 lock** | not run |\n"), "{tables}");
        assert!(tables.contains("| The keyspace moves |  |  | **1 call** | none |\n"), "{tables}");
        assert!(Report { results: &results, has_pauses: true }.tables().contains("| 3 calls; 1.2 s |"));
    }

    #[test]
    fn publishing_keeps_the_rows_that_were_not_run_again() {
        let mut page = markdown::empty_section(SECTION);
        for (name, server, calls) in
            [("leader_killed", "v1", 3), ("keyspace_moves", "v1", 0), ("keyspace_moves", "v2", 1)]
        {
            let dir = tempfile::tempdir().unwrap();
            let results = Results(dir.path().to_owned());
            let incident = Incident::find(name).unwrap();
            std::fs::create_dir_all(results.run_dir(incident, Target::Keyspace)).unwrap();
            let harm = Harm { counts: [(Kind::FailedCall, calls)].into(), pause_ms: 0, calls: None };
            results
                .save(
                    incident,
                    Target::Keyspace,
                    Application::Go,
                    &Measurement { server: server.into(), harm, new_leader_ms: None },
                )
                .unwrap();
            page = Report { results: &results, has_pauses: false }.insert_into(&page).unwrap();
        }
        let expected = "|---|\n\
                        | The leader is killed | not run | not run | 3 calls | not run |\n\
                        | The keyspace moves |  |  | **1 call** | not run |\n\n\
                        Measured with v1; v2.\n";
        assert!(page.contains(expected), "{page}");
    }
}
