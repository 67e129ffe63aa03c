//! The patterns of the paths that a feed leaves out. They are read like the lines of a `.gitignore`.

use std::collections::BTreeSet;
use std::str::FromStr;

use glob::{Pattern, PatternError};

/// A pattern that hides the paths which it matches, and everything below them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exclusion {
    /// The pattern as it was written.
    pub text: String,
    /// One part for each name of a path. `None` stands for any number of names.
    parts: Vec<Option<Pattern>>,
    only_directories: bool,
}

impl FromStr for Exclusion {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut names = Vec::from_iter(text.split('/').filter(|name| !matches!(*name, "" | ".")));
        if names.is_empty() || names.contains(&"..") {
            return Err("expected a name or a path below the watched directory, such as out, *.o or src/gen".to_owned());
        }
        if text.starts_with('!') {
            return Err("a pattern cannot be negated; write **/!NAME for a name that begins with !".to_owned());
        }
        if !text.trim_end_matches('/').contains('/') {
            names.insert(0, "**");
        }
        if names.last() == Some(&"**") {
            names.push("*");
        }
        let part = |name: &str| (name != "**").then(|| Pattern::new(name)).transpose();
        let parts: Result<_, PatternError> = names.into_iter().map(part).collect();
        Ok(Self {
            text: text.to_owned(),
            parts: parts.map_err(|error| error.msg.to_owned())?,
            only_directories: text.ends_with('/'),
        })
    }
}

impl Exclusion {
    /// Returns whether the pattern matches a path or one of its ancestors.
    pub(super) fn hides(&self, path: &[u8], is_directory: bool) -> bool {
        let (mut matched, mut names) = (self.start(), names_of(path).peekable());
        while let Some(name) = names.next() {
            matched = self.step(&matched, name);
            if matched.contains(&self.parts.len()) && (is_directory || !self.only_directories || names.peek().is_some())
            {
                return true;
            }
        }
        false
    }

    /// Returns whether the pattern certainly hides the same entries below two directories.
    pub(super) fn is_alike_below(&self, one: &[u8], other: &[u8]) -> bool {
        let after = |path: &[u8]| names_of(path).fold(self.start(), |matched, name| self.step(&matched, name));
        after(one) == after(other)
    }

    fn start(&self) -> BTreeSet<usize> {
        self.with_skips([0])
    }

    /// Returns the numbers of leading parts that can match a path, given those for its parent.
    fn step(&self, matched: &BTreeSet<usize>, name: &[u8]) -> BTreeSet<usize> {
        let name = String::from_utf8_lossy(name);
        self.with_skips(matched.iter().filter_map(|count| match self.parts.get(*count)? {
            Some(pattern) => pattern.matches(&name).then_some(count + 1),
            None => Some(*count),
        }))
    }

    /// Adds the numbers that result if `**` matches no further name.
    fn with_skips(&self, counts: impl IntoIterator<Item = usize>) -> BTreeSet<usize> {
        let skips = |count: usize| self.parts[count..].iter().take_while(|part| part.is_none()).count();
        counts.into_iter().flat_map(|count| count..=count + skips(count)).collect()
    }
}

/// The top, whose path is `.`, has no name.
fn names_of(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(|name| *name != b".")
}
