//! Finds the tests that skipped themselves.
//!
//! A Rust test cannot report a skip at run time. Ours print `skipped: needs ...` and pass, and this module collects
//! those lines from nextest's JUnit report.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};

/// Skipped tests, grouped by what they need.
#[derive(Default)]
pub struct Skips(BTreeMap<String, BTreeSet<String>>);

impl Skips {
    /// Adds the skips in a JUnit report.
    pub fn collect(&mut self, junit: &str) {
        for case in junit.split("<testcase name=\"").skip(1) {
            let name = case.split('"').next().unwrap_or_default();
            for rest in case.split("skipped: needs ").skip(1) {
                let needs = rest.split(['\n', '<']).next().unwrap_or_default();
                self.0.entry(needs.to_owned()).or_default().insert(name.to_owned());
            }
        }
    }

    /// Prints the list.
    ///
    /// # Errors
    /// If a test was skipped under CI.
    pub fn report(&self, is_ci: bool) -> Result<()> {
        if self.0.is_empty() {
            println!("\nNo test was skipped for lack of a tool or privilege.");
        }
        for (needs, tests) in &self.0 {
            println!("\nSkipped for lack of {needs}");
            tests.iter().for_each(|test| println!("    {test}"));
        }
        ensure!(!is_ci || self.0.is_empty(), "CI must not skip tests");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skip_is_listed_and_fails_only_under_ci() {
        let mut skips = Skips::default();
        skips.collect(r#"<testcase name="ran" time="1"><system-out>ok</system-out></testcase>"#);
        assert!(skips.report(true).is_ok());
        skips.collect(
            r#"<testcase name="a"/><testcase name="b"><system-err>skipped: needs root</system-err></testcase>"#,
        );
        assert_eq!(skips.0, BTreeMap::from([("root".into(), BTreeSet::from(["b".into()]))]));
        assert!(skips.report(false).is_ok());
        assert!(skips.report(true).is_err());
    }
}
