//! Finds the paths that Rust source names, such as `super::a::B`, without parsing the rest of it.

use std::iter::Peekable;

/// One path. A group such as `a::{B, C}` yields one for each member.
pub(crate) struct SourcePath {
    /// Never empty.
    pub segments: Vec<String>,
    /// The name that a `use` declaration gives it.
    pub imported_as: Option<String>,
}

/// The paths with a `::` in `source`, outside comment lines and the inline test module.
pub(crate) fn paths_in(source: &str) -> Vec<SourcePath> {
    let code = source.lines().take_while(|line| *line != "mod tests {").filter(|line| !line.trim().starts_with("//"));
    let mut tokens = code.flat_map(tokens_of).peekable();
    let mut paths = Vec::new();
    let mut in_use = false;
    while let Some(token) = tokens.next() {
        if token.starts_with(is_in_name) && tokens.peek() == Some(&"::") {
            read_tree(vec![token.to_owned()], in_use, &mut tokens, &mut paths);
        }
        in_use = token == "use";
    }
    paths
}

/// Reads the rest of the path or group that begins with `segments`.
fn read_tree<'a>(
    mut segments: Vec<String>,
    in_use: bool,
    tokens: &mut Peekable<impl Iterator<Item = &'a str>>,
    paths: &mut Vec<SourcePath>,
) {
    while tokens.next_if_eq(&"::").is_some() {
        if tokens.next_if_eq(&"{").is_some() {
            while let Some(member) = tokens.next().filter(|token| *token != "}") {
                match member {
                    "," => {}
                    "self" => read_tree(segments.clone(), in_use, tokens, paths),
                    _ => read_tree([segments.as_slice(), &[member.to_owned()]].concat(), in_use, tokens, paths),
                }
            }
            return;
        }
        segments.extend(tokens.next().map(str::to_owned));
    }
    let alias = tokens.next_if_eq(&"as").and_then(|_| tokens.next_if(|_| in_use));
    let imported_as = alias.map(str::to_owned).or_else(|| segments.last().cloned()).filter(|_| in_use);
    paths.push(SourcePath { segments, imported_as });
}

/// Splits a line into names, `::` and single characters.
fn tokens_of(mut line: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        line = line.trim_start();
        let length = match line.chars().next()? {
            _ if line.starts_with("::") => 2,
            first if is_in_name(first) => line.find(|c| !is_in_name(c)).unwrap_or(line.len()),
            first => first.len_utf8(),
        };
        let (token, rest) = line.split_at(length);
        line = rest;
        Some(token)
    })
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_split_and_comments_are_skipped() {
        let source = "use crate::{\n    Node,\n    raft::{self, a as b},\n};\n// crate::api\nfn f() { super::g() }\n";
        let paths = paths_in(source);
        let written: Vec<_> = paths.iter().map(|path| path.segments.join("::")).collect();
        assert_eq!(written, ["crate::Node", "crate::raft", "crate::raft::a", "super::g"]);
        let names: Vec<_> = paths.iter().map(|path| path.imported_as.as_deref()).collect();
        assert_eq!(names, [Some("Node"), Some("raft"), Some("b"), None]);
    }
}
