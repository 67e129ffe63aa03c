//! Prints what a restore has left in the trash, as the commands that bring it back.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use cairn_proto::printable::ShellPath;
use cairn_transfer::trash::{LeftOut, Reason};
use serde::Serialize;

use super::text::text_of;

/// The text shows this many of the removals of other times, because a directory may have had thousands.
const MAX_OTHERS: usize = 20;

/// The reasons in the order in which they are printed.
const REASONS: [Reason; 6] =
    [Reason::OtherTime, Reason::Replaced, Reason::Temporary, Reason::Log, Reason::Young, Reason::Taken];

/// A file or a tree that has stayed in the trash.
#[derive(Serialize)]
pub(super) struct LeftOutView {
    path: String,
    id: u64,
    reason: &'static str,
    /// Whether it may be a part of what was asked for, which makes the exit code 4.
    missing: bool,
    /// The command that brings it back.
    command: String,
}

impl LeftOutView {
    /// `suffix` selects the cluster.
    pub(super) fn of(left: &LeftOut, suffix: &str) -> Self {
        let mut command = format!("cairnctl trash restore {} --id {}", ShellPath(&from_root(&left.path)), left.id);
        if let Some(to) = &left.to {
            command += &format!(" --to {}", ShellPath(&from_root(to)));
        }
        command += suffix;
        Self { path: text_of(&left.path), id: left.id, reason: words(left.reason).0, missing: left.is_missing, command }
    }
}

/// Returns the paths that [`lines`] does not list as taken.
pub(super) fn unlisted(taken: &[String], all: &[LeftOutView]) -> Vec<String> {
    let listed = all.iter().filter(|left| left.reason == words(Reason::Taken).0);
    let listed: HashSet<&String> = listed.map(|left| &left.path).collect();
    taken.iter().filter(|path| !listed.contains(*path)).cloned().collect()
}

/// Returns the form of an absolute path that never leads into a local mount.
fn from_root(path: &Path) -> PathBuf {
    let mut text = std::ffi::OsString::from("/");
    text.push(path);
    text.into()
}

/// Returns the name of a reason in JSON, and its explanation.
fn words(reason: Reason) -> (&'static str, &'static str) {
    match reason {
        Reason::Temporary => ("temporary", "they look like locks or working files, which could block a program"),
        Reason::Log => ("log", "they look like logs of databases, and an outdated or incomplete log destroys commits"),
        Reason::Young => ("young", "they existed for less than a minute, so a program may have removed them"),
        Reason::Replaced => ("replaced", "they were replaced by other versions"),
        Reason::Taken => ("taken", "their names are taken"),
        Reason::OtherTime => ("other_time", "they were removed at another time"),
    }
}

/// Returns a heading for each reason, followed by the commands. What may be missing comes last.
pub(super) fn lines(all: &[LeftOutView]) -> Vec<String> {
    let mut lines = Vec::new();
    for (missing, verdict) in [(false, "left out"), (true, "NOT RESTORED")] {
        for reason in REASONS {
            let (name, explanation) = words(reason);
            let found = Vec::from_iter(all.iter().filter(|left| (left.reason, left.missing) == (name, missing)));
            let limit = if reason == Reason::OtherTime { MAX_OTHERS } else { usize::MAX };
            lines.extend((!found.is_empty()).then(|| format!("{verdict}, because {explanation}; if you need them:")));
            lines.extend(found.iter().take(limit).map(|left| format!("  {}", left.command)));
            if found.len() > limit {
                lines.push(format!("  and {} more; see `cairnctl trash list`, and use --since", found.len() - limit));
            }
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_entry_has_its_command_and_only_other_removals_are_cut_short() {
        let left = |reason, to: Option<&str>| {
            LeftOutView::of(
                &LeftOut { path: "/a b".into(), id: 7, to: to.map(Into::into), reason, is_missing: false },
                "",
            )
        };
        assert_eq!(left(Reason::Replaced, Some("/c")).command, "cairnctl trash restore '//a b' --id 7 --to //c");
        for (reason, count, commands) in [
            (Reason::OtherTime, MAX_OTHERS, MAX_OTHERS),
            (Reason::OtherTime, MAX_OTHERS + 1, MAX_OTHERS),
            (Reason::Young, MAX_OTHERS + 1, MAX_OTHERS + 1),
        ] {
            let text = lines(&Vec::from_iter((0..count).map(|_| left(reason, None)))).join("\n");
            assert_eq!((text.matches("--id 7").count(), text.contains("and 1 more")), (commands, count > commands));
        }
    }
}
