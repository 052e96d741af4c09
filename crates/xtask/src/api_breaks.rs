//! Compares the findings of cargo-semver-checks with `accepted_breaks.txt`, the breaks that the changelog lists.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

const ACCEPTED: &str = include_str!("accepted_breaks.txt");

/// Runs the checker for one crate, and fails if it finds a break that is not accepted.
pub fn check(name: &str, checker: &mut Command) -> Result<()> {
    checker.env("CARGO_TERM_COLOR", "never").stderr(Stdio::inherit());
    let output = checker.output().context("cannot run cargo-semver-checks")?;
    let report = String::from_utf8_lossy(&output.stdout);
    let found = breaks(name, &report);
    ensure!(output.status.success() || !found.is_empty(), "cargo-semver-checks: {}\n{report}", output.status);
    let unaccepted: Vec<String> = found.into_iter().filter(|line| !ACCEPTED.lines().any(|it| it == line)).collect();
    if !unaccepted.is_empty() {
        println!("{report}");
    }
    ensure!(
        unaccepted.is_empty(),
        "undo these breaks, or give each a step in the changelog and add it to crates/xtask/src/accepted_breaks.txt:\n{}",
        unaccepted.join("\n")
    );
    Ok(())
}

/// One line for each item that a lint fails: the crate, the lint and the message.
fn breaks(name: &str, report: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for section in report.split("--- failure ").skip(1) {
        let lint = section.split(':').next().unwrap_or_default();
        let items = section.lines().skip_while(|line| !line.starts_with("Failed in:")).skip(1);
        let mut items: Vec<String> = items.take_while(|line| !line.starts_with("---")).map(without_location).collect();
        items.retain(|item| !item.is_empty());
        if items.is_empty() {
            items.push("(its items could not be read)".to_owned());
        }
        found.extend(items.iter().map(|item| format!("{name} {lint}: {item}")));
    }
    found
}

/// Drops the file and the line, which change with unrelated edits.
fn without_location(message: &str) -> String {
    let mut words: Vec<&str> = message.split_whitespace().filter(|word| !word.contains(".rs:")).collect();
    while words.pop_if(|word| ["at", "file", "in", "previously"].contains(word)).is_some() {}
    words.join(" ").trim_end_matches(',').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPORT: &str = "
--- failure inherent_method_missing: pub method removed or renamed ---

Description:
A publicly-visible method or associated fn is no longer available under its prior name.
        ref: https://doc.rust-lang.org/cargo/reference/semver.html#item-remove

Failed in:
  Node::first, previously in file crates/node/src/api/node.rs:24
  Node::second, previously in file crates/node/src/api/node.rs:38

--- failure constructible_struct_adds_field: externally-constructible struct adds field ---

Failed in:
  field Config.third in crates/node/src/common/config.rs:7

--- warning some_lint: only a warning ---

Failed in:
  Node::fourth in crates/node/src/api/node.rs:50
";

    #[test]
    fn each_broken_item_is_one_line_without_its_location() {
        assert_eq!(
            Vec::from_iter(breaks("node", REPORT)),
            [
                "node constructible_struct_adds_field: field Config.third",
                "node inherent_method_missing: Node::first",
                "node inherent_method_missing: Node::second",
            ]
        );
    }

    #[test]
    fn an_unlisted_break_fails_and_so_does_a_checker_that_cannot_check() {
        let run = |script: &str| check("node", Command::new("sh").args(["-c", script, REPORT]));
        assert!(run("true").is_ok());
        assert!(run("exit 1").is_err());
        let error = run(r#"echo "$0"; exit 1"#).unwrap_err().to_string();
        assert!(error.ends_with("\nnode inherent_method_missing: Node::second"), "{error}");
    }
}
