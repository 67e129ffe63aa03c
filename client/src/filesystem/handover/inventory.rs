//! Lists what applications have open, and what they would lose with the session.

use std::sync::Arc;

use crate::filesystem::Filesystem;
use crate::handover::{Changes, Entry, Journal, OpenTables, Remains};

/// Returns the open files and directories, in the order of their handle numbers.
pub(crate) fn open_tables(core: &Filesystem) -> OpenTables {
    let (files, directories) = (core.handles.table(), core.directories.table());
    let mut tables = OpenTables {
        handles: files.all().iter().map(|(number, handle)| handle.save(*number)).collect(),
        next_handle: files.next_number(),
        directories: directories.all().iter().map(|(number, directory)| directory.save(*number)).collect(),
        next_directory: directories.next_number(),
    };
    tables.handles.sort_unstable_by_key(|handle| handle.number);
    tables.directories.sort_unstable_by_key(|directory| directory.number);
    tables
}

/// Returns what would remain if the session ended now, except for the snapshots and the buffered changes.
pub(crate) fn remains(core: &Filesystem) -> Remains {
    let changes = core.shared.files.all().into_iter().map(|file| (file.inode, file.lock().changes()));
    Remains {
        session: core.shared.backend.metadata().key(),
        changes: changes.filter(|(_, changes)| *changes != Changes::default()).collect(),
        tables: open_tables(core),
        locked: core.shared.locks.files(),
        progress: core.delegations.replay_progress(),
        losses: core.shared.files.losses.all(),
        barriers: core.shared.files.losses.barriers.all(),
        sent_mutations: core.shared.backend.metadata().sent_mutations(),
        cached_until: core.shared.backend.metadata().abandoned_leases_end(),
        ..Remains::default()
    }
}

/// Makes the journal describe this `Filesystem` from now on. The `Filesystem` must not be serving requests.
pub(crate) fn keep_journal(core: &Filesystem, journal: &Arc<Journal>) {
    let entries = || {
        let Remains { tables, changes, locked, losses, barriers, .. } = remains(core);
        let mut entries: Vec<Entry> = losses.into_iter().map(Entry::Lost).collect();
        entries.extend(barriers.into_iter().map(Entry::Barrier));
        entries.extend(tables.handles.into_iter().map(Entry::Handle));
        entries.extend(tables.directories.iter().map(|open| Entry::Directory(open.number, open.inode)));
        entries.extend(changes.into_iter().map(|(inode, changes)| Entry::Changes(inode, changes)));
        entries.extend(locked.into_iter().map(Entry::Locked));
        entries
    };
    let key = core.shared.backend.metadata().key();
    core.shared.journal.attach_session(journal, key, entries, || core.unstored.keep_all());
    core.shared.files.all().iter().for_each(|file| core.shared.files.note_changes(file));
}
