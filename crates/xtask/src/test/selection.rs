//! Chooses the test programs that a filter needs, and the arguments that make cargo build only those.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::names::Names;
use crate::cargo::{self, array, packages, text};

/// Cargo gives a dependency only the features that the selected packages ask for, and compiles it again for each set.
/// These packages together ask for all of them. They have no library, and no test program
/// whose name another package uses, so selecting them builds nothing more.
pub const FEATURE_ANCHORS: [&str; 3] = ["quorate", "quorate-benches", "quorate-operator"];

/// The packages whose tests start the `quorate` binary without cargo knowing it. Those of their libraries do not.
const SERVER_USERS: [&str; 3] = ["quorate-benches", "quorate-client", "quorate-tests"];

/// An executable that holds tests.
pub struct Program {
    package: String,
    target: Target,
    names: Names,
}

#[derive(PartialEq)]
enum Target {
    Library,
    Binary(String),
    Integration(String),
}

impl Program {
    /// The test programs of the workspace.
    pub fn all() -> Result<Vec<Self>> {
        let mut programs = Vec::new();
        for package in packages(&cargo::metadata(&["--no-deps"])?) {
            for described in array(&package["targets"]).filter(|target| target["test"] == true) {
                let name = text(&described["name"]).to_owned();
                let target = match text(&described["kind"][0]) {
                    "bin" => Target::Binary(name),
                    "test" => Target::Integration(name),
                    _ => Target::Library,
                };
                let names = Names::read(text(&described["src_path"]).as_ref())?;
                programs.push(Self { package: text(&package["name"]).to_owned(), target, names });
            }
        }
        Ok(programs)
    }

    /// The program's name in nextest's reports.
    fn id(&self) -> String {
        match &self.target {
            Target::Library => self.package.clone(),
            Target::Binary(name) => format!("{}::bin/{name}", self.package),
            Target::Integration(name) => format!("{}::{name}", self.package),
        }
    }

    fn needs_server(&self) -> bool {
        self.target != Target::Library && SERVER_USERS.contains(&self.package.as_str())
    }
}

/// Test programs that one cargo command can build.
#[derive(Debug, PartialEq)]
pub struct Selection {
    /// Cargo's arguments for the packages and the targets.
    pub args: Vec<String>,
    pub needs_server: bool,
}

/// Selects the programs that may have a test whose name contains one of the filters.
///
/// `--lib` applies to every selected package, so the libraries form a selection of their own.
pub fn select(programs: &[Program], filters: &[&str]) -> Vec<Selection> {
    let matching = programs.iter().filter(|program| filters.iter().any(|filter| program.names.may_match(filter)));
    let (libraries, others): (Vec<_>, Vec<_>) = matching.partition(|program| program.target == Target::Library);
    let groups = [libraries, others].into_iter().filter(|group| !group.is_empty());
    groups.map(|group| selection_of(&group)).collect()
}

fn selection_of(programs: &[&Program]) -> Selection {
    let packages = programs.iter().map(|program| program.package.as_str()).chain(FEATURE_ANCHORS);
    let targets = programs.iter().map(|program| match &program.target {
        Target::Library => "--lib".to_owned(),
        Target::Binary(name) => format!("--bin={name}"),
        Target::Integration(name) => format!("--test={name}"),
    });
    let args: BTreeSet<String> = packages.map(|name| format!("--package={name}")).chain(targets).collect();
    Selection { args: args.into_iter().collect(), needs_server: programs.iter().any(|program| program.needs_server()) }
}

/// The filters among nextest's arguments, or `None` if the arguments may select tests in another way.
pub fn filters(args: &[String]) -> Option<Vec<&str>> {
    let mut filters = Vec::new();
    let mut args = args.iter().map(String::as_str);
    while let Some(arg) = args.next() {
        match arg {
            "--nocapture" | "--no-capture" => {}
            "--run-ignored" | "--stress-count" => drop(args.next()),
            _ if arg.starts_with('-') => return None,
            _ => filters.push(arg),
        }
    }
    (!filters.is_empty()).then_some(filters)
}

/// Checks that each test in a JUnit report would be selected by its full name, and by each part of that name.
pub fn check_finds_all(programs: &[Program], junit: &str) -> Result<()> {
    let mut missed = Vec::new();
    for suite in junit.split("<testsuite name=\"").skip(1) {
        // With `--stress-count`, the iteration follows an @.
        let id = suite.split(['"', '@']).next().unwrap_or_default();
        let program = programs.iter().find(|program| program.id() == id);
        for name in suite.split("<testcase name=\"").skip(1).filter_map(|case| case.split('"').next()) {
            let finds = |program: &Program| name.split("::").chain([name]).all(|part| program.names.may_match(part));
            missed.extend((!program.is_some_and(finds)).then(|| format!("{id} {name}")));
        }
    }
    ensure!(
        missed.is_empty(),
        "a filter would not find these tests; see test/names.rs in xtask:\n{}",
        missed.join("\n")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cargo::cargo;
    use crate::step::capture;

    /// The arguments for a filter, without the anchors, and whether it needs the server.
    fn selected(filter: &str) -> Vec<(String, bool)> {
        let selections = select(&Program::all().unwrap(), &[filter]).into_iter().map(|mut selection| {
            selection.args.retain(|arg| !FEATURE_ANCHORS.iter().any(|anchor| *arg == format!("--package={anchor}")));
            (selection.args.join(" "), selection.needs_server)
        });
        selections.collect()
    }

    #[test]
    fn a_filter_selects_only_the_programs_with_such_a_test() {
        assert_eq!(selected("raft::tests::"), [("--lib --package=quorate-node".into(), false)]);
        assert_eq!(selected("old_data::"), [("--package=quorate-tests --test=process".into(), true)]);
        assert_eq!(selected("no test has spaces"), []);
    }

    #[test]
    fn other_ways_to_select_tests_build_everything() {
        let filters_in = |line: &str| {
            let args: Vec<String> = line.split(' ').map(String::from).collect();
            filters(&args).map(|filters| filters.join(","))
        };
        assert_eq!(filters_in("a --run-ignored only b --no-capture").as_deref(), Some("a,b"));
        for line in ["-E test(a)", "a --package quorate", "--no-capture"] {
            assert_eq!(filters_in(line), None, "{line}");
        }
    }

    #[test]
    fn a_test_that_no_filter_finds_is_reported() {
        let report = |name: &str| format!("<testsuite name=\"xtask::bin/xtask\"><testcase name=\"{name}\"/>");
        let programs = Program::all().unwrap();
        check_finds_all(&programs, &report("test::selection::tests::a_test_that_no_filter_finds_is_reported")).unwrap();
        assert!(check_finds_all(&programs, &report("test::selection::tests::absent")).is_err());
    }

    #[test]
    fn the_anchors_give_dependencies_the_features_of_the_workspace() {
        let features = |selection: &[String]| -> BTreeSet<String> {
            let mut tree = cargo();
            tree.args(["tree", "--locked", "--edges=normal,build,dev", "--prefix=none", "--format={p} {f}"]);
            capture(tree.args(selection)).unwrap().lines().map(|line| line.replace(" (*)", "")).collect()
        };
        let workspace = features(&["--workspace".into()]);
        let anchored = features(&FEATURE_ANCHORS.map(|name| format!("--package={name}")));
        let different: Vec<_> = anchored.difference(&workspace).collect();
        assert!(different.is_empty(), "add the missing features to benches/Cargo.toml: {different:#?}");
    }
}
