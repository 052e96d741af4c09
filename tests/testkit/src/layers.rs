//! Checks that imports between a crate's top-level modules point one way.

use std::fs;
use std::path::{Path, PathBuf};

/// Asserts that each top-level module in `src` imports only from itself and from the names that follow it in `layers`.
///
/// Below the first layer, a re-export of the crate root must be listed too, so that it cannot hide a dependency. Tests
/// may import anything.
///
/// # Panics
/// If an import points upwards, or a module is missing from `layers`.
pub fn assert_layers(src: &str, layers: &[&str]) {
    let mut violations = Vec::new();
    for path in entries(src.as_ref()) {
        let module = path.file_stem().unwrap().to_str().unwrap();
        if matches!(module, "lib" | "deprecated" | "layers") || module == layers[0] {
            continue;
        }
        let rank = layers.iter().position(|layer| *layer == module);
        let allowed = &layers[rank.unwrap_or_else(|| panic!("add `{module}` to the layers"))..];
        for file in source_files(path) {
            let source = fs::read_to_string(&file).unwrap();
            let forbidden = used_names(&source).filter(|used| !allowed.contains(used));
            violations.extend(forbidden.map(|used| format!("{} uses crate::{used}", file.display())));
        }
    }
    assert!(violations.is_empty(), "imports must name a lower layer:\n{}", violations.join("\n"));
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path())
}

fn source_files(path: PathBuf) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path];
    }
    entries(&path).filter(|path| path.file_stem().is_some_and(|stem| stem != "tests")).flat_map(source_files).collect()
}

/// The first segment of each `crate::` path outside comments and the inline test module. A group that continues on the
/// next line yields an empty name, which is never allowed.
fn used_names(source: &str) -> impl Iterator<Item = &str> {
    let code = source.lines().take_while(|line| *line != "mod tests {").filter(|line| !line.trim().starts_with("//"));
    code.flat_map(|line| line.split("crate::").skip(1))
        .flat_map(|path| path.strip_prefix('{').map_or(vec![path], |group| group.split(", ").collect()))
        .filter_map(|path| path.split(|c: char| !c.is_alphanumeric() && c != '_').next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_split_and_comments_are_skipped() {
        let source = "use crate::{Node, raft::a, Error};\n// crate::api\nfn f() { crate::peer::g() }\nuse crate::{\n";
        assert_eq!(used_names(source).collect::<Vec<_>>(), ["Node", "raft", "Error", "peer", ""]);
    }
}
