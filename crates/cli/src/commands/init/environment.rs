//! The file `quorate.env`, from which systemd and a shell must read the same values.

use std::path::Path;

use crate::error::CliError;
use crate::input;

const ENVIRONMENT_BYTES_MAX: usize = 64 << 10;

/// What both readers expect a backslash before, inside double quotes.
const ESCAPED: [char; 4] = ['\\', '"', '$', '`'];

/// Reads `NAME=VALUE` lines, and rewrites them for both readers: in UTF-8, quoted and without `export`.
pub(super) fn read(path: &Path) -> Result<String, CliError> {
    let invalid = |cause: String| CliError::usage(format!("--backup-env: {}: {cause}", path.display()));
    let text = input::text_file(path, ENVIRONMENT_BYTES_MAX).map_err(invalid)?;
    if text.contains('\0') {
        return Err(invalid(input::NOT_TEXT.to_owned()));
    }
    let is_name = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let mut environment = String::new();
    for (index, line) in text.replace("\r\n", "\n").split(['\r', '\n']).map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // The error does not quote the line, which may hold a secret.
        let assignment = line.trim_prefix("export ").split_once('=');
        let assignment = assignment.filter(|(name, _)| is_name(name.trim()));
        let (name, value) = assignment.ok_or_else(|| invalid(format!("line {} is not NAME=VALUE", index + 1)))?;
        // systemd would make such a comment part of the value.
        let unquoted = value.rsplit(['"', '\'']).next().unwrap_or_default();
        if unquoted.contains(" #") || unquoted.contains("\t#") {
            return Err(invalid(format!("line {} ends with a comment; move it to a line of its own", index + 1)));
        }
        let unclosed = || invalid(format!("line {} opens a quote that does not close at its end", index + 1));
        environment += &format!("{}={}\n", name.trim(), quote(&unquote(value.trim()).ok_or_else(unclosed)?));
    }
    if environment.is_empty() { Err(invalid("it sets no variable".to_owned())) } else { Ok(environment) }
}

/// Removes the quotes around a value. Nothing is expanded. Returns `None` if the closing quote is missing.
fn unquote(value: &str) -> Option<String> {
    if let Some(rest) = value.strip_prefix('\'') {
        return Some(rest.strip_suffix('\'')?.replace(r"'\''", "'"));
    }
    let Some(rest) = value.strip_prefix('"') else { return Some(value.to_owned()) };
    let mut characters = rest.strip_suffix('"')?.chars().peekable();
    let mut plain = String::new();
    while let Some(character) = characters.next() {
        plain.push(characters.next_if(|next| character == '\\' && ESCAPED.contains(next)).unwrap_or(character));
    }
    Some(plain)
}

fn quote(value: &str) -> String {
    if value.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+=:,@%".contains(c)) {
        return value.to_owned();
    }
    let escaped = ESCAPED.iter().fold(value.to_owned(), |text, c| text.replace(*c, &format!("\\{c}")));
    format!("\"{escaped}\"")
}
