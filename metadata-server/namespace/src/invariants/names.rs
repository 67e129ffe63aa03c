//! Checks the directories. Each directory entry is stored under its name and under its cookie, and the two records must
//! match. Every inode's link count must match its entries, and every directory must be reachable from the root.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::{CommitSequence, InodeId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::NodeKind;

use super::{Findings, each, each_value, each_versioned};
use crate::keys::{self, Counter, Table};
use crate::migrate::name_index;
use crate::migrate::rules::Rule;
use crate::read;
use crate::records::{self, Entry, FIRST_COOKIE, Inode, OrderedEntry, Orphan};
use crate::storage::{ReadView, StorageError};

/// The counts for one inode that are derived from the directory entries.
#[derive(Clone, Copy, Default)]
struct Named {
    names: u32,
    /// The number of entries in the inode, if it is a directory.
    entries: u64,
    subdirectories: u32,
    last_cookie: u64,
}

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    let mut named: BTreeMap<InodeId, Named> = BTreeMap::new();
    let last_sequence = CommitSequence(read::counter(view, Counter::CommitSequence, 0)?);
    let all_are_recorded = Rule::AccessControl.holds_in(view)? && name_index::is_complete(view)?;
    each_value(view, Table::Name, &mut |mut key, value| {
        let is_written = records::sequence_of(value)? <= last_sequence;
        let (inode, parent, cookie) = (InodeId(key.u64()?), InodeId(key.u64()?), key.u64()?);
        key.end()?;
        let ordered = read::latest::<OrderedEntry>(view, &keys::entry_order(parent, cookie))?;
        findings.expect(is_written && ordered.is_some_and(|(_, ordered)| ordered.inode == inode), || {
            format!("inode {inode} records an entry in directory {parent} that does not exist")
        });
        Ok(())
    })?;
    each_versioned::<Entry>(view, Table::Entry, &mut |mut key, sequence, entry| {
        let parent = InodeId(key.u64()?);
        let name = key.rest().to_vec();
        let subject = || format!("entry {:?} of directory {parent}", String::from_utf8_lossy(&name));
        findings.expect(sequence <= last_sequence, || {
            format!("{} has a sequence number beyond the last command", subject())
        });
        findings.expect(Name::new(name.clone()).is_ok(), || format!("{} has an invalid name", subject()));
        findings
            .expect(entry.cookie >= FIRST_COOKIE, || format!("{} has the invalid cookie {}", subject(), entry.cookie));
        let ordered = read::latest::<OrderedEntry>(view, &keys::entry_order(parent, entry.cookie))?;
        let same = ordered.is_some_and(|(_, ordered)| {
            (ordered.inode, ordered.kind, &ordered.name[..]) == (entry.inode, entry.kind, &name[..])
        });
        findings.expect(same, || format!("{} is not indexed by its cookie", subject()));
        let is_recorded = read::raw(view, &keys::name(entry.inode, parent, entry.cookie))?.is_some();
        findings.expect(is_recorded || !all_are_recorded, || format!("{} is not recorded for its inode", subject()));
        match read::inode(view, entry.inode)? {
            None => findings
                .expect(false, || format!("{} refers to inode {}, which does not exist", subject(), entry.inode)),
            Some(inode) => {
                findings.expect(inode.kind == entry.kind, || {
                    format!("{} has a different file type than its inode", subject())
                });
                findings.expect(!inode.is_directory() || inode.parent == parent, || {
                    format!("{} is a directory whose recorded parent is {}", subject(), inode.parent)
                });
            }
        }
        named.entry(entry.inode).or_default().names += 1;
        let directory = named.entry(parent).or_default();
        directory.entries += 1;
        directory.subdirectories += u32::from(entry.kind == NodeKind::Directory);
        directory.last_cookie = directory.last_cookie.max(entry.cookie);
        Ok(())
    })?;
    each_versioned::<OrderedEntry>(view, Table::EntryOrder, &mut |mut key, sequence, ordered| {
        let (parent, cookie) = (InodeId(key.u64()?), key.u64()?);
        key.end()?;
        findings.expect(sequence <= last_sequence, || {
            format!("cookie {cookie} of directory {parent} has a sequence number beyond the last command")
        });
        let entry = read::entry(view, parent, &ordered.name)?;
        findings.expect(entry.is_some_and(|entry| entry.cookie == cookie), || {
            format!("cookie {cookie} of directory {parent} has no entry")
        });
        Ok(())
    })?;
    check_inodes(view, findings, named)
}

fn check_inodes(
    view: &dyn ReadView,
    findings: &mut Findings,
    mut named: BTreeMap<InodeId, Named>,
) -> Result<(), StorageError> {
    let last_sequence = CommitSequence(read::counter(view, Counter::CommitSequence, 0)?);
    let last_inode = read::counter(view, Counter::LastInode, 0)?;
    let mut count = 0;
    let mut under_root = BTreeSet::from([InodeId::ROOT]);
    each_versioned::<Inode>(view, Table::Inode, &mut |mut key, sequence, inode| {
        let id = InodeId(key.u64()?);
        key.end()?;
        count += 1;
        findings
            .expect(sequence <= last_sequence, || format!("inode {id} has a sequence number beyond the last command"));
        findings.expect(id.0 <= last_inode, || format!("inode number {id} was never allocated"));
        let listed = named.remove(&id).unwrap_or_default();
        if inode.is_directory() {
            let names = u32::from(id != InodeId::ROOT);
            findings.expect(listed.names == names, || {
                format!("directory {id} is referenced by {} directory entries", listed.names)
            });
            findings.expect(inode.links == 2 + listed.subdirectories, || {
                format!(
                    "directory {id} has a link count of {} but {} subdirectories",
                    inode.links, listed.subdirectories
                )
            });
            findings.expect(inode.size == listed.entries, || {
                format!("directory {id} has size {} but {} entries", inode.size, listed.entries)
            });
            findings.expect(listed.last_cookie < inode.next_cookie, || {
                format!("directory {id} would reuse cookie {}", inode.next_cookie)
            });
            let lies = lies_under(view, id, &mut under_root)?;
            findings.expect(lies, || format!("directory {id} is not a descendant of the root"));
            return Ok(());
        }
        findings.expect(inode.links == listed.names, || {
            format!("inode {id} has a link count of {} but {} directory entries", inode.links, listed.names)
        });
        findings.expect(listed.entries == 0, || format!("inode {id} has entries but is not a directory"));
        let orphan = read::plain::<Orphan>(view, &keys::orphan(id))?.is_some();
        findings.expect(orphan == (inode.links == 0), || {
            format!(
                "inode {id} has a link count of {}, which does not match its orphan record (present: {orphan})",
                inode.links
            )
        });
        if orphan {
            let open = read::any(view, keys::opens(id))?;
            findings.expect(open, || format!("orphan {id} is not open in any session"));
        }
        Ok(())
    })?;
    for id in named.keys() {
        findings
            .expect(false, || format!("inode {id} does not exist, but directory entries refer to it or belong to it"));
    }
    each::<Orphan>(view, Table::Orphan, &mut |mut key, _| {
        let id = InodeId(key.u64()?);
        key.end()?;
        let there = read::inode(view, id)?.is_some();
        findings.expect(there, || format!("orphan {id} does not exist"));
        Ok(())
    })?;
    let counted = read::counter(view, Counter::Inodes, 0)?;
    findings.expect(counted == count, || format!("{count} inodes exist, but the counter is {counted}"));
    Ok(())
}

/// Returns whether the chain of a directory's parents leads to the root.
fn lies_under(view: &dyn ReadView, id: InodeId, under_root: &mut BTreeSet<InodeId>) -> Result<bool, StorageError> {
    let mut path = BTreeSet::new();
    let mut at = id;
    while !under_root.contains(&at) {
        // A directory that is already on this path indicates a cycle.
        if !path.insert(at) {
            return Ok(false);
        }
        match read::inode(view, at)? {
            Some(inode) if inode.is_directory() => at = inode.parent,
            _ => return Ok(false),
        }
    }
    under_root.append(&mut path);
    Ok(true)
}
