//! Recognizes what programs remove in the course of their work, such as locks and the logs of databases. Their return
//! would block a program or damage a database. A restore and `.cairn-trash` share these rules.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::clock::Timestamp;
use crate::protocol::metadata::NodeKind;
use crate::protocol::trash::TrashEntry;

/// An entry is young if it existed for less than this time.
pub const SHORT_LIFE: Duration = Duration::from_secs(60);
/// SQLite appends these to the name of a database.
pub const LOG_SUFFIXES: [&str; 3] = ["-wal", "-shm", "-journal"];

/// The names of locks, of the working files of editors, and of the state of an unfinished Git command, in lower case.
const SUFFIXES: &str = ".lock -lock _lock .lck .pid .sock .wal .tmp .swp .swo .swx .swpx ~";
const PREFIXES: &str = ".# .~lock. ~$ .goutputstream- .tmp- tmp_obj_ tmp_pack_ tmp_idx_ tmp_rev_";
const NAMES: &str = "lock lockfile 4913 auto_merge cherry_pick_head merge_head merge_mode merge_msg rebase_head \
    revert_head squash_msg rebase-apply rebase-merge";
/// These files list the dependencies of a project, and lock nothing.
const MANIFESTS: &str = "bun.lock cargo.lock chart.lock composer.lock deno.lock flake.lock gemfile.lock mix.lock \
    pdm.lock pipfile.lock pixi.lock podfile.lock poetry.lock pubspec.lock renv.lock uv.lock yarn.lock";

/// Returns the time that has passed, or zero if the clock has stepped back.
pub fn between(earlier: Timestamp, later: Timestamp) -> Duration {
    later.to_system().duration_since(earlier.to_system()).unwrap_or_default()
}

/// Returns how long the inode had existed. An unreadable one does not count as young.
pub fn life(entry: &TrashEntry) -> Duration {
    entry.attributes.map_or(SHORT_LIFE, |known| between(known.btime, entry.removed))
}

/// Returns the time of the removal as the program saw it, or a later time. A client can delay sending a removal.
pub fn called_at(entry: &TrashEntry) -> Timestamp {
    let file = entry.attributes.filter(|_| entry.kind != NodeKind::Directory);
    file.map_or(entry.removed, |known| known.ctime.min(entry.removed))
}

/// Returns whether the name is that of a lock or of a program's working file.
pub fn has_temporary_name(entry: &TrashEntry) -> bool {
    is_temporary(&String::from_utf8_lossy(entry.key.name.as_bytes()).to_ascii_lowercase())
}

fn is_temporary(name: &str) -> bool {
    let is_among = |names: &str| names.split(' ').any(|known| known == name);
    let has_suffix = SUFFIXES.split(' ').any(|suffix| name.ends_with(suffix));
    let has_prefix = PREFIXES.split(' ').any(|prefix| name.starts_with(prefix));
    (has_suffix || has_prefix || is_among(NAMES)) && !is_among(MANIFESTS)
}

/// Returns the name of the database if the entry has the name of its log.
pub fn database_name(entry: &TrashEntry) -> Option<&[u8]> {
    let name = entry.key.name.as_bytes();
    let database = LOG_SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix.as_bytes()))?;
    (entry.kind == NodeKind::File && !database.is_empty()).then_some(database)
}

/// Returns the path of the database if the entry at `path` has the name of its log.
pub fn database_of(path: &Path, entry: &TrashEntry) -> Option<PathBuf> {
    database_name(entry).map(|database| path.with_file_name(OsStr::from_bytes(database)))
}

/// Returns whether a log is complete, and describes this version of its database.
pub fn fits(log: &TrashEntry, database: &TrashEntry) -> bool {
    let (Some(of_log), Some(of_database)) = (log.attributes, database.attributes) else { return false };
    // SQLite commits by removing its journal, whose return would undo that. The journal of a crash has been idle.
    let is_spent = log.key.name.as_bytes().ends_with(b"-journal")
        && between(of_log.mtime.max(of_database.mtime), log.removed) < SHORT_LIFE;
    // If the directory gained no name in between, both files had their names at the same time.
    (log.key.parent, log.additions) == (database.key.parent, database.additions)
        && database.kind == NodeKind::File
        && of_database.mtime <= called_at(log)
        && !log.may_be_incomplete
        && !is_spent
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_and_working_files_are_told_from_documents() {
        for name in ["index.lock", "lock", "gc.pid", ".a.txt.swp", "key~", ".#a", "~$a.docx", "rebase_head", "4913"] {
            assert!(is_temporary(name), "{name}");
        }
        for name in ["cargo.lock", "poetry.lock", "clock", "lock.rs", "head", "notes.txt", "rapid"] {
            assert!(!is_temporary(name), "{name}");
        }
    }
}
