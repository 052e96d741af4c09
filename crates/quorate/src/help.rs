//! The help. `-h` fits a terminal of 80 by 24, and `--help` is complete except for the global options, which
//! `quorate options` lists. clap renders a command's `--help`.

use clap::{Arg, Command};
use quorate_cli::output::columns::paragraph;

const COLUMNS: usize = 80;

/// One line of the terminal stays free for the prompt.
const LINES_MAX: usize = 23;

/// A label that is wider than this gets a line of its own.
const LABEL_COLUMNS_MAX: usize = 30;

/// The top-level commands by topic, in the order of the help, the manual and the completions.
const TOPICS: &[(&str, &str)] = &[
    ("Set up", "demo init server context cert config"),
    ("Keys", "put get del ls history diff revert du txn watch lease lock elect"),
    ("Observe", "status events top ui check endpoint alarm"),
    ("Manage", "apply keyspace member user role auth"),
    ("Maintain", "compaction defrag recover trash move-leader downgrade hashkv debug"),
    ("Copy", "backup snapshot export import migrate make-mirror"),
    ("Proxy", "gateway grpc-proxy"),
    ("Other", "options man version completion"),
];

const USAGE: &str = "Usage: quorate [OPTIONS] <COMMAND>";

const COMMON_OPTIONS: &str = "
  --context <NAME>          A cluster saved with `quorate context`
  --endpoints <ADDRESSES>   Or its members' addresses [default: 127.0.0.1:2379]
  --keyspace <NAME>         Keyspace to use instead of the default one
  -w, --write-out <FORMAT>  simple, json, table, fields or protobuf";

const OVERVIEW_END: &str = "
Try `quorate demo` for a local cluster, or `quorate init -h` for a secure one.
`quorate COMMAND -h` explains a command, and `quorate --help` describes all.";

/// The last line of every `--help`.
pub const GLOBAL_OPTIONS_HINT: &str = "`quorate options` lists the options that every command takes.";

const VARIABLES: &str = "\
Each option can also be set with a variable QUORATE_<NAME> or ETCDCTL_<NAME>, such as QUORATE_ENDPOINTS. The command \
line takes precedence, then QUORATE_, then ETCDCTL_, then the context.";

/// The server has too many options to name them all.
pub const SERVER: &str = "\
Run a cluster member

Usage: quorate server [OPTIONS]

  --config-file <FILE>           YAML file that replaces the other options
  --name <NAME>                  This member's name
  --data-dir <DIR>               Where it keeps its data
  --listen-client-urls <URLS>    Where it serves [default: localhost:2379]
  --advertise-client-urls <URLS> Where clients reach it
  --listen-peer-urls <URLS>      Where it serves peers [default: localhost:2380]
  --join <URLS>                  Peer URLs through which to form a cluster
  --cluster-size <NUMBER>        Number of voters, with --join [default: 3]
  --initial-cluster <MEMBERS>    NAME=URL pairs, instead of --join
  --cert-file, --key-file <FILE> Certificate and key for https client URLs
  --trusted-ca-file <FILE>       Require client certificates from this CA
  --encryption-key-file <FILE>   Encrypt the data with this key
  --backup-url <URL>             Back up continuously to this object store
  --auto-compaction-retention <DURATION>
                                 How much history to keep, such as 1h

`quorate init` writes a secure configuration for each member.
`quorate server --help` lists all options.";

/// Whether the first request for help in a command line is `-h`, or there is none.
pub fn wants_short(arguments: impl IntoIterator<Item = impl AsRef<std::ffi::OsStr>>) -> bool {
    let is_request = |word: &str| matches!(word, "-h" | "--help" | "-help" | "help");
    let mut words = arguments.into_iter().map(|word| word.as_ref().to_string_lossy().into_owned());
    words.find(|word| is_request(word)).is_none_or(|word| word == "-h")
}

/// The short help of the subcommand at `path` below `root`.
pub fn short(mut root: Command, path: &[&str]) -> String {
    root.build();
    let command = path.iter().try_fold(&root, |command, name| command.find_subcommand(name));
    match (path, command) {
        (["server"], _) => SERVER.to_owned(),
        ([_, ..], Some(command)) => describe(command, &path.join(" ")),
        ([], _) | (_, None) => overview(&root),
    }
}

fn about(command: &Command) -> String {
    command.get_about().map(ToString::to_string).unwrap_or_default()
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// The names of all top-level commands, separated by spaces.
pub fn command_order() -> String {
    TOPICS.iter().map(|(_, names)| *names).collect::<Vec<_>>().join(" ")
}

fn overview(root: &Command) -> String {
    let mut lines = vec![about(root), String::new(), USAGE.to_owned(), String::new()];
    for (topic, names) in TOPICS {
        lines.extend(paragraph(&format!("  {topic:<10}"), &names.replace(' ', ", "), COLUMNS));
    }
    lines.extend([COMMON_OPTIONS, OVERVIEW_END].map(str::to_owned));
    lines.join("\n")
}

/// The output of `quorate --help`.
pub fn commands(root: &Command) -> String {
    let mut lines = vec![about(root), String::new(), USAGE.to_owned()];
    let width = subcommands(root).map(|command| command.get_name().len()).max().unwrap_or(0);
    for (topic, names) in TOPICS {
        lines.push(format!("\n{topic}:"));
        for command in names.split(' ').filter_map(|name| root.find_subcommand(name)) {
            lines.extend(paragraph(&format!("  {:<width$}  ", command.get_name()), &about(command), COLUMNS));
        }
    }
    lines.push(format!("\nCommon options:{COMMON_OPTIONS}\n"));
    lines.extend(root.get_after_help().map(ToString::to_string));
    lines.join("\n")
}

/// The output of `quorate options`.
pub fn global_options(root: &Command) -> String {
    let options = root.get_arguments().filter(|option| option.is_global_set() && !option.is_hide_set());
    let entries: Vec<Entry> = options.map(Entry::of_argument).collect();
    let mut lines = vec!["The following options can be passed to any command:".to_owned()];
    lines.extend(list(&entries, entries.len()));
    lines.push(String::new());
    lines.extend(paragraph("", VARIABLES, COLUMNS));
    lines.join("\n")
}

/// An argument, an option or a subcommand.
struct Entry {
    name: String,
    label: String,
    text: String,
}

impl Entry {
    fn of_argument(argument: &Arg) -> Self {
        let value = argument.get_value_names().and_then(<[_]>::first).map(ToString::to_string);
        let value = value.unwrap_or_else(|| argument.get_id().as_str().to_uppercase());
        let is_switch = argument.is_require_equals_set() || !argument.get_action().takes_values();
        let (name, label) = match argument.get_long() {
            None => (value.clone(), value),
            Some(long) => {
                let short = argument.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
                let value = if is_switch { String::new() } else { format!(" <{value}>") };
                (format!("--{long}"), format!("{short}--{long}{value}"))
            }
        };
        let mut text = argument.get_help().map(ToString::to_string).unwrap_or_default();
        let choices = argument.get_possible_values();
        if !is_switch && !choices.is_empty() && !argument.is_hide_possible_values_set() {
            let shown = choices.iter().filter(|choice| !choice.is_hide_set());
            text += &format!(" [{}]", shown.map(|choice| choice.get_name()).collect::<Vec<_>>().join(", "));
        }
        if let [default] = argument.get_default_values()
            && !default.is_empty()
            && !argument.is_hide_default_value_set()
        {
            text += &format!(" [default: {}]", default.to_string_lossy());
        }
        Self { name, label, text }
    }

    fn of_subcommand(command: &Command) -> Self {
        Self { name: command.get_name().to_owned(), label: command.get_name().to_owned(), text: about(command) }
    }
}

/// Describes as many entries as fit on the screen, in their order, and only names the rest.
fn describe(command: &Command, path: &str) -> String {
    let is_own = |argument: &&Arg| !argument.is_hide_set() && argument.get_id() != "help";
    let (positionals, options): (Vec<&Arg>, Vec<&Arg>) =
        command.get_arguments().filter(is_own).partition(|argument| argument.is_positional());
    let mut entries: Vec<Entry> = subcommands(command).map(Entry::of_subcommand).collect();
    entries.extend(positionals.into_iter().chain(options).map(Entry::of_argument));

    let mut start = paragraph("", &about(command), COLUMNS);
    start.push(String::new());
    let usage = command.clone().render_usage().to_string();
    for (index, line) in usage.trim_start_matches("Usage:").lines().enumerate() {
        start.extend(paragraph(if index == 0 { "Usage: " } else { "       " }, line, COLUMNS));
    }
    let mut end = vec![String::new()];
    end.extend(first_example(command));
    end.extend(paragraph("", &format!("More: `quorate {path} --help` and `quorate options`"), COLUMNS));

    let render = |described: usize| [start.clone(), list(&entries, described), end.clone()].concat();
    let fitting = (0..=entries.len()).rev().map(render).find(|lines| lines.len() <= LINES_MAX);
    fitting.unwrap_or_else(|| render(0)).join("\n")
}

fn list(entries: &[Entry], described: usize) -> Vec<String> {
    let (described, named) = entries.split_at(described);
    let label_widths = described.iter().map(|entry| entry.label.len());
    let width = label_widths.filter(|width| *width <= LABEL_COLUMNS_MAX).max().unwrap_or(0);
    let mut lines = if entries.is_empty() { Vec::new() } else { vec![String::new()] };
    for Entry { label, text, .. } in described {
        let mut label = label.as_str();
        if label.len() > width {
            lines.push(format!("  {label}"));
            label = "";
        }
        lines.extend(paragraph(&format!("  {label:<width$}  "), text, COLUMNS));
    }
    if !named.is_empty() {
        let names: Vec<&str> = named.iter().map(|entry| entry.name.as_str()).collect();
        lines.extend(paragraph("  Also: ", &names.join(" "), COLUMNS));
    }
    lines
}

/// The first example in the complete help that takes one line.
fn first_example(command: &Command) -> Option<String> {
    let text = command.get_after_help()?.to_string();
    let examples =
        text.lines().filter(|line| line.starts_with("  quorate ") && !line.contains("<<") && !line.ends_with('\\'));
    examples.map(|line| format!("Example: {}", line.trim())).find(|line| line.len() <= COLUMNS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli;
    use quorate_cli::output::columns::width;

    #[test]
    fn every_short_help_fits_the_screen_and_names_everything() {
        let root = cli::command();
        let mut pending = vec![(&root, Vec::new())];
        while let Some((command, path)) = pending.pop() {
            let text = short(cli::command(), &path);
            assert!(text.lines().count() <= LINES_MAX && text.lines().all(|line| width(line) <= COLUMNS), "{text}");
            let words: Vec<&str> = text.split([' ', ',', '\n']).collect();
            for subcommand in subcommands(command) {
                assert!(words.contains(&subcommand.get_name()), "{} is missing from:\n{text}", subcommand.get_name());
                pending.push((subcommand, [&path[..], &[subcommand.get_name()]].concat()));
            }
            let shown = command.get_arguments().filter(|option| !path.is_empty() && !option.is_hide_set());
            for long in shown.filter_map(Arg::get_long) {
                assert!(words.contains(&format!("--{long}").as_str()), "--{long} is missing from:\n{text}");
            }
        }
    }

    #[test]
    fn the_fixed_texts_name_options_that_exist() {
        for (text, command) in [(SERVER, quorate_server::command()), (COMMON_OPTIONS, cli::command())] {
            let named = text.split([' ', ',', '\n', '`']).filter_map(|word| word.strip_prefix("--"));
            for name in named.filter(|name| *name != "help") {
                assert!(command.get_arguments().any(|option| option.get_long() == Some(name)), "--{name}");
            }
        }
    }
}
