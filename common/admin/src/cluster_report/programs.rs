//! Reports the software versions of servers and clients, as text and as JSON. The JSON field names are a stable
//! interface: fields may be added but never renamed.

use std::collections::BTreeMap;
use std::fmt;

use cairn_proto::printable::Printable;
use cairn_proto::protocol::programs::{Member, Program};
use serde::Serialize;

use crate::cluster_report::text::some_of;

/// The text for an unknown version. Servers that are down report no version. After a leader election, clients
/// take about a second to report their version.
const UNKNOWN: &str = "not reported";

/// The software version of a server or client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct ProgramView {
    /// The version of Cairn that the program belongs to.
    pub release: String,
    /// The protocol that the program speaks.
    pub wire: String,
    /// The highest feature level that the program supports, or null if the program is not a metadata server.
    pub feature_level: Option<u32>,
}

/// All software versions in use, each with the names of the members that run it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Programs(BTreeMap<Option<ProgramView>, Vec<String>>);

impl ProgramView {
    pub fn of(program: &Program) -> Self {
        let text = |text: &str| Printable(text).to_string();
        Self { release: text(&program.release), wire: text(&program.wire), feature_level: program.feature_level }
    }
}

impl Programs {
    pub fn of(members: &[Member]) -> Self {
        let mut programs: BTreeMap<_, Vec<String>> = BTreeMap::new();
        let mut members: Vec<&Member> = members.iter().collect();
        members.sort_by_key(|member| (member.role, &member.name));
        for member in members {
            let name = Printable(&member.name).to_string();
            programs.entry(member.program.as_ref().map(ProgramView::of)).or_default().push(name);
        }
        Self(programs)
    }

    /// Returns the names of all members.
    pub(super) fn names_mut(&mut self) -> impl Iterator<Item = &mut String> {
        self.0.values_mut().flatten()
    }

    /// Groups the members by release, and describes each group. Returns an empty list if all members run the same one.
    pub fn different(&self) -> Vec<String> {
        let mut kinds: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
        for (program, names) in self.0.iter().rev() {
            let Some(program) = program else { continue };
            kinds.entry((&program.release, &program.wire)).or_default().extend(names.iter().cloned());
        }
        if kinds.len() < 2 {
            return Vec::new();
        }
        kinds
            .into_iter()
            .map(|((release, wire), names)| format!("{release} with {wire} on {}", some_of(&names)))
            .collect()
    }
}

impl fmt::Display for ProgramView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}", self.release, self.wire)?;
        match self.feature_level {
            Some(level) => write!(f, ", feature levels up to {level}"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Programs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (program, names)) in self.0.iter().rev().enumerate() {
            let title = if index == 0 { "programs" } else { "" };
            let program = program.as_ref().map_or_else(|| UNKNOWN.to_owned(), ToString::to_string);
            writeln!(f, "{title:10}{program}: {}", some_of(names))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::Role;

    use super::*;

    fn member(name: &str, program: Option<Program>) -> Member {
        let role = if name.starts_with("meta") { Role::Metadata } else { Role::Chunk };
        Member { role, name: name.into(), session: None, program, room: None }
    }

    #[test]
    fn who_runs_what_is_said_once() {
        let old = Some(Program { release: "0.7.0".into(), wire: "cairn/7".into(), feature_level: None });
        let new = |level| Some(Program { release: "0.7.1".into(), wire: "cairn/7".into(), feature_level: level });
        let same = [member("meta1", new(Some(10))), member("chunk1", new(None))];
        assert!(Programs::of(&same).different().is_empty());
        let members = [&same[..], &[member("chunk2", old), member("chunk3", None)]].concat();
        let programs = Programs::of(&members);
        assert_eq!(programs.different(), ["0.7.0 with cairn/7 on chunk2", "0.7.1 with cairn/7 on meta1, chunk1"]);
        let text = "programs  0.7.1, cairn/7, feature levels up to 10: meta1\n          0.7.1, cairn/7: chunk1\n          \
                    0.7.0, cairn/7: chunk2\n          not reported: chunk3\n";
        assert_eq!(programs.to_string(), text);
    }
}
