//! Lists the fields that differ between two objects. Lists are compared by position.

use super::tree::Node;
use super::yaml;
use std::collections::BTreeMap;

const CHANGES_MAX: usize = 1000;

/// Longer field names are cut, because each line repeats its whole path.
const NAME_CHARS_MAX: usize = 100;

/// Bookkeeping that changes along with other fields, and would bury them.
const MANAGED_FIELDS: &str = ".metadata.managedFields";

pub fn between(before: &Node, after: &Node) -> Vec<String> {
    let mut lines = Vec::new();
    compare("", Some(before), Some(after), &mut lines);
    if lines.len() > CHANGES_MAX {
        lines.truncate(CHANGES_MAX);
        lines.push("(more fields differ)".to_owned());
    }
    lines
}

fn compare(path: &str, before: Option<&Node>, after: Option<&Node>, lines: &mut Vec<String>) {
    if lines.len() > CHANGES_MAX || before == after {
        return;
    }
    let shown_path = path.trim_prefix('.');
    match (before, after) {
        _ if path == MANAGED_FIELDS => lines.push(format!("{shown_path}: (changed)")),
        (Some(Node::Map(before)), Some(Node::Map(after))) => {
            let mut fields: BTreeMap<&str, [Option<&Node>; 2]> = BTreeMap::new();
            for (side, entries) in [before, after].into_iter().enumerate() {
                for (name, value) in entries {
                    fields.entry(name).or_default()[side] = Some(value);
                }
            }
            for (name, [before, after]) in fields.into_iter().filter(|(_, [before, after])| before != after) {
                compare(&format!("{path}{}", selector(name)), before, after, lines);
            }
        }
        (Some(Node::List(before)), Some(Node::List(after))) => {
            for index in (0..before.len().max(after.len())).filter(|index| before.get(*index) != after.get(*index)) {
                compare(&format!("{path}[{index}]"), before.get(index), after.get(index), lines);
            }
        }
        _ => {
            let [before, after] = [before, after].map(|node| node.map_or_else(|| "(none)".to_owned(), yaml::one_line));
            lines.push(format!("{shown_path}: {before} -> {after}"));
        }
    }
}

/// `.name`, or `["name"]` for a name that is not a single word.
fn selector(name: &str) -> String {
    let name = match name.char_indices().nth(NAME_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    };
    let is_word = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_word { format!(".{name}") } else { format!("[{}]", yaml::quoted(&name)) }
}
