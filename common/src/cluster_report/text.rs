//! Words and figures of the report.

use serde::Serialize;

use crate::printable::PrintableJson;

/// Servers, disks or mounts that a sentence names.
const NAMED: usize = 5;

/// A size for people, in powers of 1024.
pub fn bytes(count: u64) -> String {
    let mut value = count as f64;
    for unit in ["B", "KiB", "MiB", "GiB", "TiB"] {
        if value < 1024.0 {
            return format!("{value:.*} {unit}", usize::from(unit != "B"));
        }
        value /= 1024.0;
    }
    format!("{value:.1} PiB")
}

/// Names for a sentence: a few of them, and how many more there are.
pub fn some_of(names: &[String]) -> String {
    let shown = names.iter().take(NAMED).cloned().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMED) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Pretty JSON. Every key is a string and every value a plain one, so encoding does not fail.
pub fn json_text(value: &impl Serialize) -> String {
    let json = serde_json::to_string_pretty(value).unwrap_or_else(|error| format!("{{\"problem\": \"{error}\"}}"));
    PrintableJson(&json).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_readable() {
        assert_eq!([bytes(0), bytes(1023), bytes(1536), bytes(5 << 40)], ["0 B", "1023 B", "1.5 KiB", "5.0 TiB"]);
    }
}
