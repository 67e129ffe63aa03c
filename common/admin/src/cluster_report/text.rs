//! Formatting functions for the report.

use bytesize::ByteSize;
use cairn_proto::printable::{Printable, PrintableJson};
use comfy_table::{CellAlignment, Table, presets};
use serde::Serialize;

/// The maximum number of servers, disks or clients that one sentence lists by name.
const NAMED: usize = 5;

/// Formats a size with a binary unit, such as "1.5 KiB".
pub fn bytes(count: u64) -> String {
    ByteSize(count).to_string()
}

/// Returns one line for each row, with the cells escaped and aligned. `right` lists the columns of figures.
pub fn table(rows: impl IntoIterator<Item: IntoIterator<Item: ToString>>, right: &[usize]) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    for row in rows {
        table.add_row(row.into_iter().map(|cell| Printable(&cell.to_string()).to_string()));
    }
    for (index, column) in table.column_iter_mut().enumerate() {
        let alignment = if right.contains(&index) { CellAlignment::Right } else { CellAlignment::Left };
        column.set_padding((0, 2)).set_cell_alignment(alignment);
    }
    table.lines().map(|line| line.trim_end().to_owned()).collect()
}

/// Formats a count with its noun, such as "1 block" or "2 blocks".
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Formats a count with the words that agree with it, such as "1 block is" or "2 blocks are".
pub fn quantity(count: u64, singular: &str, plural: &str) -> String {
    format!("{count} {}", if count == 1 { singular } else { plural })
}

/// Formats a count with its noun and the form of a verb that agrees with it, as in "1 block has" and "2 blocks have".
pub(super) fn counted_with(count: u64, noun: &str, (singular, plural): (&str, &str)) -> String {
    format!("{} {}", counted(count, noun), if count == 1 { singular } else { plural })
}

/// The forms of "to have" for [`counted_with`].
pub(super) const HAS: (&str, &str) = ("has", "have");
/// The forms of "to be" for [`counted_with`].
pub(super) const IS: (&str, &str) = ("is", "are");

/// Formats a waiting time. Times of two minutes or more are rounded to minutes.
pub(super) fn duration(seconds: u64) -> String {
    if seconds < 120 { counted(seconds, "second") } else { counted(seconds.saturating_add(30) / 60, "minute") }
}

/// Formats a time in the largest unit of which it has at least two. Days are used from three days on.
pub(super) fn age(seconds: u64) -> String {
    match seconds {
        0..120 => counted(seconds, "second"),
        120..7200 => counted(seconds / 60, "minute"),
        7200..259_200 => counted(seconds / 3600, "hour"),
        _ => counted(seconds / 86_400, "day"),
    }
}

/// Lists the first few names, followed by the number of names that were omitted.
pub fn some_of(names: &[String]) -> String {
    let shown = names.iter().take(NAMED).cloned().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMED) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Formats a value as indented JSON. Encoding does not fail, because all keys are strings and all values are plain
/// data.
pub fn json_text(value: &impl Serialize) -> String {
    let json = serde_json::to_string_pretty(value).unwrap_or_else(|error| format!("{{\"problem\": \"{error}\"}}"));
    PrintableJson(&json).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_times_are_readable() {
        let expected = ["1 second", "119 seconds", "2 minutes", "8 minutes", "9 minutes"];
        assert_eq!([1, 119, 120, 509, 510].map(duration), expected);
    }

    #[test]
    fn ages_are_readable() {
        let expected = ["119 seconds", "2 minutes", "119 minutes", "2 hours", "71 hours", "3 days"];
        assert_eq!([119, 120, 7199, 7200, 259_199, 259_200].map(age), expected);
    }

    #[test]
    fn sizes_are_readable() {
        assert_eq!([bytes(0), bytes(1023), bytes(1536), bytes(5 << 40)], ["0 B", "1023 B", "1.5 KiB", "5.0 TiB"]);
    }

    #[test]
    fn a_table_has_one_aligned_line_for_each_row_whatever_the_cells_hold() {
        let rows = [["N", "NAME", "NOTE"], ["100", "日本語", "a\n\u{1b}[2J"], ["7", "x", ""]];
        assert_eq!(table(rows, &[0]), ["  N  NAME    NOTE", "100  日本語  a\\n\\u{1b}[2J", "  7  x"]);
        assert!(table([[""; 1]; 0], &[]).is_empty());
    }
}
