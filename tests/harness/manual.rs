//! Extracts the commands that tests run from the manual: recipes, which are the `sh` blocks in `docs/` that follow a
//! `<!-- recipe: NAME -->` marker, and transcripts, which are the `console` blocks of a page.

use std::path::{Path, PathBuf};

const MARKER: &str = "<!-- recipe: ";

/// The path and text of every page that contains a recipe.
fn pages() -> Vec<(PathBuf, String)> {
    let mut directories = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")];
    let mut pages = Vec::new();
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).expect("docs/ is readable") {
            let path = entry.expect("docs/ is readable").path();
            if path.is_dir() {
                directories.push(path);
            } else if !path.is_symlink() && path.extension().is_some_and(|extension| extension == "md") {
                let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
                if text.contains(MARKER) {
                    pages.push((path, text));
                }
            }
        }
    }
    pages
}

/// The commands of a recipe, exactly as written.
///
/// # Panics
/// If no recipe has that name.
pub fn recipe(name: &str) -> String {
    let opening = format!("{MARKER}{name} -->\n```sh\n");
    for (_, text) in pages() {
        if let Some((_, rest)) = text.split_once(&opening) {
            return rest.split_once("\n```").expect("the block is closed").0.to_owned();
        }
    }
    panic!("the manual has no recipe named {name}")
}

/// The names of all recipes.
///
/// # Panics
/// If a page with recipes has an `sh` block without a marker, which no test would run.
pub fn recipes() -> Vec<String> {
    let mut all = Vec::new();
    for (path, text) in pages() {
        let marked = text.split(MARKER).skip(1);
        let names: Vec<&str> = marked.filter_map(|rest| Some(rest.split_once(" -->\n```sh\n")?.0)).collect();
        assert_eq!(names.len(), text.matches("```sh\n").count(), "{}: sh block without a marker", path.display());
        all.extend(names.into_iter().map(str::to_owned));
    }
    all
}

/// One command of a transcript, and what the page shows below it.
#[derive(Debug)]
pub struct Step {
    /// The command without its prompt, including any here-document.
    pub command: String,
    /// Its standard output and standard error, without the final line breaks.
    pub output: String,
    /// Whether the command keeps running until the reader presses Ctrl-C.
    pub is_interrupted: bool,
}

/// The commands in a page's `console` blocks, in order. A command follows `$ `, a here-document ends with `END`, and
/// `^C` after the output stands for Ctrl-C.
///
/// # Panics
/// If a block is not closed or does not start with a command.
pub fn transcript(page: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    for rest in page.split("```console\n").skip(1) {
        let (block, _) = rest.split_once("\n```").expect("the block is closed");
        let block = block.strip_prefix("$ ").expect("the block starts with a command");
        for text in block.split("\n$ ") {
            let command_bytes = match text.find("\nEND\n").or_else(|| text.strip_suffix("\nEND").map(str::len)) {
                Some(start) => start + "\nEND".len(),
                None => text.find('\n').unwrap_or(text.len()),
            };
            let (command, shown) = text.split_at(command_bytes);
            steps.push(Step {
                command: command.to_owned(),
                output: shown.trim_end_matches("^C").trim_matches('\n').to_owned(),
                is_interrupted: shown.ends_with("^C"),
            });
        }
    }
    steps
}

/// Replaces each time in the output of `quorate history` with `TIME`.
pub fn mask_times(output: &str) -> String {
    let is_time = |field: &str| field.replace(|c: char| c.is_ascii_digit(), "0") == "0000-00-00T00:00:00Z";
    let mask = |line: &str| match line.rsplit_once('\t') {
        Some((rest, last)) if is_time(last) => format!("{rest}\tTIME"),
        _ => line.to_owned(),
    };
    output.split('\n').map(mask).collect::<Vec<_>>().join("\n")
}
