//! Reads the names of tests from their sources, so that a filter can select a test program before anything is built.
//!
//! This relies on rustfmt's layout. It may find a test that does not exist, which only costs a build, but must miss
//! none. Every run of a suite therefore compares it with the tests that really ran.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The tests of one program.
#[derive(Debug, Default)]
pub struct Names {
    /// Full names, such as `recovery::plan::tests::a_tie`.
    written: Vec<String>,
    /// For each word in a macro's call, the word's path, which may be that of a test or of a module of tests.
    generated: Vec<String>,
}

impl Names {
    /// Reads a crate, given its `lib.rs` or `main.rs`.
    pub fn read(root: &Path) -> Result<Self> {
        let mut names = Self::default();
        names.read_file(root, root.parent().context("no parent directory")?, "")?;
        Ok(names)
    }

    /// Whether `filter` may be part of a test's name.
    pub fn may_match(&self, filter: &str) -> bool {
        let continues =
            |path: &String| filter.match_indices("::").any(|(end, _)| end > 0 && path.ends_with(&filter[..end]));
        self.written.iter().chain(&self.generated).any(|name| name.contains(filter))
            || self.generated.iter().any(continues)
    }

    /// Reads the module `prefix`, whose submodules have their files in `folder`.
    fn read_file(&mut self, file: &Path, folder: &Path, prefix: &str) -> Result<()> {
        let source = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        let is_below_tests = file.iter().any(|part| part == "tests");
        let mut inline_modules: Vec<&str> = Vec::new();
        let mut folders = vec![folder.to_owned()];
        let mut explicit_path = None;
        let mut is_test = false;
        let mut in_macro = false;
        for line in source.lines().filter(|line| !line.is_empty()) {
            let code = line.trim_start();
            let depth = (line.len() - code.len()) / 4;
            if code == "}" && depth + 1 == inline_modules.len() {
                inline_modules.pop();
                folders.pop();
                continue;
            }
            let path_of = |name: &str| format!("{prefix}{}", [&inline_modules[..], &[name]].concat().join("::"));
            let is_item = depth == inline_modules.len();
            if is_item {
                let is_about_tests = code.contains("test") || path_of("").contains("test") || is_below_tests;
                in_macro = is_macro_call(code) && is_about_tests;
            }
            if in_macro {
                self.generated.extend(words(code).map(path_of));
            } else if !is_item {
                continue;
            } else if code.starts_with("#[test") || code.starts_with("#[tokio::test") {
                is_test = true;
            } else if let Some(rest) = code.strip_prefix("#[path = \"") {
                explicit_path = rest.strip_suffix("\"]");
            } else if let Some(name) = declared(code, "fn").filter(|_| is_test) {
                self.written.push(path_of(name));
                is_test = false;
            } else if let Some(name) = declared(code, "mod") {
                let own_folder = folders[depth].join(name);
                let explicit_path = explicit_path.take().map(|path| file.with_file_name(path));
                if code.ends_with('{') {
                    inline_modules.push(name);
                    folders.push(explicit_path.unwrap_or(own_folder));
                } else if code.ends_with(';') {
                    let own_file = explicit_path.unwrap_or_else(|| file_of(&own_folder));
                    let own_folder =
                        if own_file.ends_with("mod.rs") { own_file.with_file_name("") } else { own_folder };
                    self.read_file(&own_file, &own_folder, &format!("{}::", path_of(name)))?;
                }
            }
        }
        Ok(())
    }
}

/// The file of the module whose submodules would be in `folder`.
fn file_of(folder: &Path) -> PathBuf {
    Some(folder.join("mod.rs")).filter(|file| file.is_file()).unwrap_or_else(|| folder.with_extension("rs"))
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// The name that a line declares with `keyword`.
fn declared<'a>(code: &'a str, keyword: &str) -> Option<&'a str> {
    let mut words = words(code).skip_while(|word| matches!(*word, "pub" | "crate" | "super" | "async"));
    (code.starts_with(char::is_alphabetic) && words.next()? == keyword).then(|| words.next())?
}

fn is_macro_call(code: &str) -> bool {
    code.split_once('!').is_some_and(|(path, _)| path.chars().all(|c| c.is_alphanumeric() || "_:".contains(c)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files;

    #[test]
    fn a_filter_matches_the_tests_of_files_inline_modules_and_macros() {
        let sources = [
            ("lib.rs", "//! mod comment;\npub(crate) mod a;\n#[path = \"other.rs\"]\nmod b;\nfn helper() {}\n"),
            (
                "a/mod.rs",
                "mod slow {\n    mod c;\n\n    #[test]\n    #[ignore]\n    fn one() {\n    }\n}\n#[test]\nfn two() {}\n",
            ),
            ("a/slow/c.rs", "#[tokio::test(start_paused = true)]\nasync fn three() {}\n"),
            ("other.rs", "engine_tests! {\n    four: redb sled;\n}\nfn five() {\n    println!(\"six\");\n}\n"),
        ];
        let dir = tempfile::tempdir().unwrap();
        for (name, source) in sources {
            files::write(&dir.path().join(name), source, 0o644).unwrap();
        }
        let names = Names::read(&dir.path().join("lib.rs")).unwrap();
        assert_eq!(names.written, ["a::slow::c::three", "a::slow::one", "a::two"]);
        for filter in ["a::", "low::on", "three", "b::four::sled", "our::re", "four::", "sled"] {
            assert!(names.may_match(filter), "{filter}");
        }
        for filter in ["helper", "slow::two", "five", "six", "a::four"] {
            assert!(!names.may_match(filter), "{filter}");
        }
    }
}
