//! Reports the users whom a loss stops right now, as text and as JSON. The JSON field names are a stable interface:
//! fields may be added but never renamed.

use std::fmt;

use cairn_proto::printable::{Printable, escape_invalid};
use cairn_proto::protocol::stops::{Stop, StoppedMount};
use serde::Serialize;

use crate::cluster_report::text::counted;

/// The maximum number of mounts in the text. The JSON has all of them.
const MAX_SHOWN: usize = 5;

/// A mount on which users are stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StoppedView {
    /// The client's session.
    pub session: u64,
    /// The client's host and mount point.
    pub client: String,
    /// The number of stops.
    pub count: u64,
    /// The first of them.
    pub stops: Vec<StopView>,
}

/// A loss that stops a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StopView {
    /// The user on the client's machine, or null if all users are stopped.
    pub user: Option<u32>,
    /// "lock", "descriptor", "file", "directory" or "mount".
    pub kind: &'static str,
    /// The path from the mount point, or `<inode N>`.
    pub path: String,
    /// The processes that have the file open.
    pub processes: Vec<ProcessView>,
    /// What fails, and why.
    pub effect: &'static str,
    /// How the user ends the stop.
    pub remedy: &'static str,
}

/// A process on the client's machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ProcessView {
    /// The process ID.
    pub pid: u32,
    /// The name of its command, which is empty if it is unknown.
    pub command: String,
}

impl StoppedView {
    /// Converts the leader's record.
    pub fn of(mount: &StoppedMount) -> Self {
        let view = |Stop { kind, user, inode, path, processes }: Stop| StopView {
            user,
            kind: kind.as_str(),
            path: path.map_or(format!("<inode {inode}>"), |path| escape_invalid(&path)),
            processes: processes.into_iter().map(|(pid, command)| ProcessView { pid, command }).collect(),
            effect: kind.effect(),
            remedy: kind.remedy(),
        };
        let StoppedMount { session, client, count, stops } = mount.clone();
        Self { session: session.0, client, count, stops: stops.into_iter().map(view).collect() }
    }
}

/// Writes the stops, or nothing if there are none.
pub(super) fn write(f: &mut dyn fmt::Write, mounts: &[StoppedView]) -> fmt::Result {
    if !mounts.is_empty() {
        writeln!(f, "stopped users")?;
    }
    for mount in mounts.iter().take(MAX_SHOWN) {
        writeln!(f, "  {}", Printable(&mount.client))?;
        for StopView { user, path, processes, effect, remedy, .. } in &mount.stops {
            let user = user.map_or("all users".to_owned(), |user| format!("user {user}"));
            writeln!(f, "    {user}  {}: {effect}", Printable(path))?;
            for ProcessView { pid, command } in processes {
                writeln!(f, "      {}", format!("process {pid} {}", Printable(command)).trim_end())?;
            }
            writeln!(f, "      remedy: {remedy}")?;
        }
        match mount.count.saturating_sub(mount.stops.len() as u64) {
            0 => {}
            more => writeln!(f, "    and {more} more")?,
        }
    }
    match mounts.len().saturating_sub(MAX_SHOWN) {
        0 => Ok(()),
        more => writeln!(f, "  and {}, which --json shows", counted(more as u64, "further mount")),
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::{InodeId, SessionId};
    use cairn_proto::protocol::stops::StopKind;

    use super::*;

    #[test]
    fn the_text_is_bounded_and_names_stay_text() {
        let text = "a\nOK\u{1b}[2J".to_owned();
        let (path, processes) = (Some(text.clone().into_bytes()), vec![(7, text.clone())]);
        let stops = vec![Stop { kind: StopKind::Lock, user: Some(9), inode: InodeId(2), path, processes }];
        let mount = StoppedView::of(&StoppedMount { session: SessionId(1), client: text, count: 3, stops });
        let shown = |count| {
            let mut text = String::new();
            write(&mut text, &vec![mount.clone(); count]).unwrap();
            text
        };
        assert!(shown(1).lines().count() == 6 && !shown(1).contains('\u{1b}'), "{}", shown(1));
        assert!(shown(0).is_empty() && !shown(MAX_SHOWN).contains("further"));
        assert!(shown(MAX_SHOWN + 1).contains("and 1 further mount,"));
    }
}
