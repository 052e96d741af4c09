//! Checks that imports point one way: between a crate's layers, and between the modules of one folder.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

use crate::source_paths::{SourcePath, paths_in};

/// Asserts that each top-level module in `src` imports only from itself and from the names that follow it in `layers`.
///
/// Below the first layer, a re-export of the crate root must be listed too, so that it cannot hide a dependency. Tests
/// may import anything.
///
/// # Panics
/// If an import points upwards, or a module is missing from `layers`.
pub fn assert_layers(src: &str, layers: &[&str]) {
    let mut violations = Vec::new();
    for file in source_files(src.into()) {
        let module = module_of(file.strip_prefix(src).unwrap());
        let Some(layer) = module.first().filter(|layer| *layer != "layers" && *layer != layers[0]) else { continue };
        let rank = layers.iter().position(|listed| listed == layer);
        let allowed = &layers[rank.unwrap_or_else(|| panic!("add `{layer}` to the layers"))..];
        for path in read_paths(&file) {
            if let [root, used, ..] = &path.segments[..]
                && root == "crate"
                && !allowed.contains(&used.as_str())
            {
                violations.push(format!("{} uses {}", file.display(), path.segments.join("::")));
            }
        }
    }
    assert!(violations.is_empty(), "imports must name a lower layer:\n{}", violations.join("\n"));
}

/// Asserts that the modules directly in `folder` do not import each other in a cycle. `folder` is relative to `src`,
/// and empty for the crate root.
///
/// A subfolder counts as one module. An import through a re-export in `mod.rs` or `lib.rs` counts as an import from the
/// defining module. The items that the folder's own `mod.rs` defines, and tests, are not checked.
///
/// # Panics
/// If there is a cycle. The message shows the shortest cycle through each module, with an import for each step.
pub fn assert_no_import_cycles(src: &str, folder: &str) {
    let imports = sibling_imports(src.as_ref(), folder.as_ref());
    let cycles: BTreeSet<_> = imports.keys().filter_map(|module| shortest_cycle(&imports, module)).collect();
    let mut report = String::new();
    for cycle in &cycles {
        report += &format!("\n{} -> {}", cycle.join(" -> "), cycle[0]);
        for (from, to) in cycle.iter().zip(cycle.iter().cycle().skip(1)) {
            report += &format!("\n    {}", imports[*from][*to]);
        }
    }
    assert!(cycles.is_empty(), "the modules in src/{folder} import each other in a cycle:{report}");
}

/// For each module, the siblings that it imports from, each with a description of one such import.
type Imports = BTreeMap<String, BTreeMap<String, String>>;

fn sibling_imports(src: &Path, folder: &Path) -> Imports {
    let parent = module_of(folder);
    let mut imports = Imports::new();
    for file in source_files(src.join(folder)) {
        let relative = file.strip_prefix(src).unwrap();
        let module = module_of(relative);
        let Some(importer) = module.get(parent.len()) else { continue };
        for path in read_paths(&file) {
            let Some(target) = resolve(src, &module, &path.segments, parent.len()) else { continue };
            let Some([sibling, ..]) = target.strip_prefix(parent.as_slice()) else { continue };
            if sibling != importer {
                let example = format!("{} uses {}", relative.display(), path.segments.join("::"));
                imports.entry(importer.clone()).or_default().entry(sibling.clone()).or_insert(example);
            }
        }
    }
    imports
}

/// The modules on the shortest way from `start` back to itself, rotated so that equal cycles compare equal.
fn shortest_cycle<'a>(imports: &'a Imports, start: &'a str) -> Option<Vec<&'a str>> {
    let mut seen = BTreeSet::new();
    let mut ways = VecDeque::from([vec![start]]);
    while let Some(mut way) = ways.pop_front() {
        for next in imports.get(*way.last()?).into_iter().flat_map(BTreeMap::keys) {
            if next == start {
                let first = (0..way.len()).min_by_key(|&index| way[index])?;
                way.rotate_left(first);
                return Some(way);
            }
            if seen.insert(next) {
                ways.push_back([way.as_slice(), &[next.as_str()]].concat());
            }
        }
    }
    None
}

/// Turns a path written in `module` into one from the crate root, or `None` if it leads elsewhere. Follows the
/// re-exports of modules that are at most `depth` below the root.
fn resolve(src: &Path, module: &[String], path: &[String], depth: usize) -> Option<Vec<String>> {
    let absolute = match path[0].as_str() {
        "crate" => path[1..].to_vec(),
        "self" => [module, &path[1..]].concat(),
        "super" => {
            let levels = path.iter().take_while(|segment| *segment == "super").count();
            [&module[..module.len().checked_sub(levels)?], &path[levels..]].concat()
        }
        _ => {
            file_of(src, &[module, &path[..1]].concat())?;
            [module, path].concat()
        }
    };
    let mut prefixes = 0..absolute.len().min(depth + 1);
    let Some(item) = prefixes.find(|&index| file_of(src, &absolute[..=index]).is_none()) else { return Some(absolute) };
    let exporter = &absolute[..item];
    let mut exports = read_paths(&file_of(src, exporter)?).into_iter();
    match exports.find(|export| export.imported_as.as_ref() == Some(&absolute[item])) {
        Some(export) => resolve(src, exporter, &export.segments, depth),
        None => Some(absolute),
    }
}

/// The module that a file or folder holds, given its path below `src`.
fn module_of(path: &Path) -> Vec<String> {
    let path = path.with_extension("");
    let names = path.iter().map(|name| name.to_str().unwrap().to_owned());
    names.filter(|name| !matches!(name.as_str(), "mod" | "lib")).collect()
}

fn file_of(src: &Path, module: &[String]) -> Option<PathBuf> {
    let path = src.join(module.join("/"));
    [path.join("lib.rs"), path.join("mod.rs"), path.with_extension("rs")].into_iter().find(|file| file.is_file())
}

fn read_paths(file: &Path) -> Vec<SourcePath> {
    paths_in(&fs::read_to_string(file).unwrap())
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path())
}

fn source_files(path: PathBuf) -> Vec<PathBuf> {
    if !path.is_dir() {
        return Vec::from_iter(path.extension().is_some_and(|extension| extension == "rs").then_some(path));
    }
    entries(&path).filter(|path| path.file_stem().is_some_and(|stem| stem != "tests")).flat_map(source_files).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks `folder` of a crate in which `jobs/a.rs` imports from `jobs/b/`, and `file` contains `source`.
    fn check(folder: &str, file: &str, source: &str) {
        let src = tempfile::tempdir().unwrap();
        fs::create_dir_all(src.path().join("jobs/b")).unwrap();
        let files = [
            ("lib.rs", "mod jobs;\nmod other;\npub use jobs::Renamed;"),
            ("other.rs", "use crate::Renamed;"),
            ("jobs/mod.rs", "mod a;\nmod b;\npub use a::{A as Renamed};\nuse anyhow::anyhow;"),
            ("jobs/a.rs", "use super::{anyhow, b::B};"),
            ("jobs/b/mod.rs", "mod inner;"),
            (file, source),
        ];
        for (file, source) in files {
            fs::write(src.path().join(file), source).unwrap();
        }
        assert_no_import_cycles(src.path().to_str().unwrap(), folder);
    }

    #[test]
    #[should_panic(expected = "low.rs uses crate::high::B")]
    fn an_import_from_a_higher_layer_fails() {
        let src = tempfile::tempdir().unwrap();
        fs::write(src.path().join("low.rs"), "use crate::{low::A, high::B};").unwrap();
        assert_layers(src.path().to_str().unwrap(), &["high", "low"]);
    }

    #[test]
    fn imports_that_point_one_way_pass() {
        check("jobs", "jobs/b/inner.rs", "use super::B;\nuse crate::other::a;");
        check("jobs", "jobs/b/tests.rs", "use crate::jobs::a::A;");
        check("", "jobs/b/inner.rs", "use crate::Renamed;");
    }

    #[test]
    #[should_panic(expected = "a -> b -> a\n    jobs/a.rs uses super::b::B\n    jobs/b/inner.rs uses super::super::a")]
    fn a_cycle_is_printed_with_its_imports() {
        check("jobs", "jobs/b/inner.rs", "fn f() { super::super::a::g() }");
    }

    #[test]
    #[should_panic(expected = "a -> b -> a")]
    fn re_exports_do_not_hide_a_cycle() {
        check("jobs", "jobs/b/inner.rs", "use crate::Renamed;");
    }

    #[test]
    #[should_panic(expected = "jobs -> other -> jobs")]
    fn the_crate_root_is_a_folder_too() {
        check("", "jobs/b/inner.rs", "use crate::other::Other;");
    }
}
