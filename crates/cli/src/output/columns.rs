//! Lays text out within a number of terminal columns. Control characters are replaced.

use unicode_width::UnicodeWidthChar as _;

use super::printable;

/// The width of reports such as `quorate status`.
pub(crate) const REPORT_WIDTH: usize = 100;

const GAP: &str = "  ";

/// Terminals disagree about joined and combining characters, so each counts as at least one column.
fn char_width(character: char) -> usize {
    character.width().unwrap_or(1).max(1)
}

/// The most columns that `text` can take.
pub fn width(text: &str) -> usize {
    text.chars().map(char_width).sum()
}

/// The first characters that fit into `columns`.
fn take_columns(characters: impl Iterator<Item = char>, columns: usize) -> Vec<char> {
    let mut used = 0;
    let fits = |character: &char| {
        used += char_width(*character);
        used <= columns
    };
    characters.take_while(fits).collect()
}

/// Cuts the middle out of text that is too wide. Generated names often differ only at the end.
fn shorten(text: &str, columns: usize) -> String {
    if width(text) <= columns {
        return text.to_owned();
    }
    let start = take_columns(text.chars(), columns / 2);
    let end = take_columns(text.chars().rev(), columns.saturating_sub(columns / 2 + 1));
    start.into_iter().chain(['…']).chain(end.into_iter().rev()).collect()
}

/// Aligns rows under their titles, and narrows the widest columns until the table fits.
pub(crate) fn table<const N: usize>(
    titles: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
    columns: usize,
) -> Vec<String> {
    let mut cells = vec![titles.map(str::to_owned)];
    cells.extend(rows.map(|row| row.map(|cell| printable(&cell))));
    let widest = |column: usize| cells.iter().map(|row| width(&row[column])).max().unwrap_or(0).min(columns);
    let mut widths: [usize; N] = std::array::from_fn(widest);
    let available = columns.saturating_sub(GAP.len() * N.saturating_sub(1));
    while widths.iter().sum::<usize>() > available
        && let Some(largest) = widths.iter_mut().max()
    {
        *largest -= 1;
    }
    let pad = |(cell, columns): (&String, usize)| {
        let cell = shorten(cell, columns);
        format!("{cell}{}", " ".repeat(columns.saturating_sub(width(&cell))))
    };
    let line = |row: &[String; N]| row.iter().zip(widths).map(pad).collect::<Vec<_>>().join(GAP).trim_end().to_owned();
    cells.iter().map(line).collect()
}

/// Wraps `text` to the right of `label`, which must leave room for it. A word is split only if no line can hold it.
pub fn paragraph(label: &str, text: &str, columns: usize) -> Vec<String> {
    let room = columns.saturating_sub(width(label)).max(2);
    let mut lines = vec![String::new()];
    for word in text.split_whitespace().map(printable) {
        let mut rest = word.as_str();
        while !rest.is_empty() {
            let piece: String = take_columns(rest.chars(), room).into_iter().collect();
            rest = &rest[piece.len()..];
            match lines.last_mut() {
                Some(line) if line.is_empty() => *line = piece,
                Some(line) if width(line) + 1 + width(&piece) <= room => *line = format!("{line} {piece}"),
                Some(_) | None => lines.push(piece),
            }
        }
    }
    let indent = " ".repeat(width(label));
    let prefixes = std::iter::once(label).chain(std::iter::repeat(indent.as_str()));
    prefixes.zip(lines).map(|(prefix, line)| format!("{prefix}{line}").trim_end().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_shortens_only_its_widest_cells() {
        let rows =
            [["node-with-a-long-name-1", "up"], ["数据库数据库数据库", "a\nb"]].map(|row| row.map(str::to_owned));
        let lines = table(["NAME", "STATE"], rows.into_iter(), 18);
        assert_eq!(lines, ["NAME         STATE", "node-…ame-1  up", "数据…据库    a\u{fffd}b"]);
    }

    #[test]
    fn a_paragraph_keeps_every_word() {
        assert_eq!(paragraph("A: ", "one two\nabcdefghij k", 10), ["A: one two", "   abcdefg", "   hij k"]);
    }
}
