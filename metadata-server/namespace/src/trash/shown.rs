//! What users see under `.cairn-trash`. The kernel checks the present permissions of the path, so an entry is withheld
//! if these may allow more than at the time of its removal.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::ids::{CommitSequence, InodeId};
use cairn_proto::leftovers::{SHORT_LIFE, between, called_at, database_name, fits, has_temporary_name, life};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind, Query};
use cairn_proto::protocol::trash::{ShownPage, TrashEntry, TrashKey, TrashReply, WITHHELD, withheld};

use super::exclusion::is_full;
use super::reads::Subtree;
use super::{index, queues};
use crate::ancestry::{self, Step};
use crate::fault::{Fault, corrupt};
use crate::keys::{self, KeyFields, Table};
use crate::records::{self, Baseline, Cluster, Inode, Removal, Stamp, TrashedInode};
use crate::storage::{ReadView, StorageError, Visit};
use crate::{queries, read};

/// A file that has lived this long in a directory that still exists may be a document that had just been saved. A lock
/// that was removed longer than this before its directory was no part of that removal.
const MOMENT: Duration = Duration::from_secs(1);

/// Returns since when `.cairn-trash` exists.
fn switched_on(view: &dyn ReadView) -> Result<Option<Stamp>, StorageError> {
    Ok(read::plain::<Cluster>(view, &keys::cluster())?.and_then(|cluster| cluster.trash_shown))
}

/// Returns whether mounts show `.cairn-trash`.
pub fn is_browsable(view: &dyn ReadView) -> Result<bool, StorageError> {
    Ok(switched_on(view)?.is_some())
}

/// Returns the first entry of an inode that may be shown, unless the inode has changed since or may be incomplete.
fn intact_since(
    view: &dyn ReadView,
    id: InodeId,
    (trashed, inode): &(TrashedInode, Inode),
) -> Result<Option<u64>, StorageError> {
    let Some(Baseline::Since(first, version)) = trashed.stamps.map(|stamps| stamps.baseline) else { return Ok(None) };
    let is_intact = version == inode.data_version
        && trashed.complete == Some(version)
        && (trashed.saved.is_some() || read::claimants(view, id)?.is_empty());
    Ok(is_intact.then_some(first))
}

/// Returns an inode as users see it. A directory has one link, which tells `find` that its subdirectories are not
/// counted.
fn as_shown((trashed, inode): (TrashedInode, Inode)) -> Inode {
    Inode { links: u32::try_from(trashed.entries).unwrap_or(u32::MAX), ..inode }
}

/// A state in which the inodes of the trash exist, so that the ordinary queries and checks apply to them.
pub struct WithRemoved<'v>(pub &'v dyn ReadView);

impl ReadView for WithRemoved<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if keys::is_in(Table::Inode, key)
            && let Some(found) = index::record_and_inode(self.0, InodeId(KeyFields::of(key).u64()?))?
        {
            return Ok(Some(records::encode_versioned(CommitSequence(0), &as_shown(found)).into()));
        }
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.0.scan(from, to, visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.0.scan_reverse(from, to, visit)
    }
}

/// Answers a query about an inode that has been listed. Like an open file, it outlasts a change of its ancestors.
pub(super) fn query(view: &dyn ReadView, granted: &mut Subtree<'_>, query: &Query) -> Result<TrashReply, Fault> {
    let (Query::Attributes { inode: id }
    | Query::Parent { inode: id }
    | Query::ReadLink { inode: id }
    | Query::Extents { inode: id, .. }
    | Query::SomeExtents { inode: id, .. }
    | Query::Xattr { inode: id, .. }
    | Query::Xattrs { inode: id }) = *query
    else {
        return Err(FsError::Invalid.into());
    };
    let since = switched_on(view)?.ok_or(FsError::Stale)?;
    let found = index::record_and_inode(view, id)?.ok_or(FsError::Stale)?;
    let is_shown = found.0.stamps.is_some_and(|stamps| !since.follows(stamps.last))
        && intact_since(view, id, &found)?.is_some()
        && granted.owns(id, &found.0, &found.1)?;
    if !is_shown {
        return Err(FsError::Stale.into());
    }
    Ok(TrashReply::Answered(queries::answer(&WithRemoved(view), query)??))
}

fn database_of(log: &TrashEntry) -> Option<Name> {
    Name::new(Bytes::copy_from_slice(database_name(log)?)).ok()
}

/// Returns whether a log has gone with this version of its database, no matter whether it is complete.
fn belongs_to(log: &TrashEntry, database: &TrashEntry) -> bool {
    let is_current = match log.attributes {
        Some(_) => fits(&TrashEntry { may_be_incomplete: false, ..log.clone() }, database),
        None => log.additions == database.additions,
    };
    is_current && between(log.removed, database.removed).max(between(database.removed, log.removed)) <= SHORT_LIFE
}

/// The last version of a name.
struct Version {
    entry: TrashEntry,
    removal: Removal,
}

/// What users get of a version.
enum Verdict {
    Shown(Attributes),
    /// Nobody misses it.
    Omitted,
    /// A copy that lacks it must fail.
    Withheld,
}

/// A directory whose entries are listed.
pub(super) struct Listing<'l, 'v> {
    view: &'l dyn ReadView,
    granted: &'l mut Subtree<'v>,
    directory: InodeId,
    /// How many names the directory has ever gained.
    additions: u64,
    /// The directory's own removal, unless it still exists.
    removed: Option<Removal>,
    /// The stamps of the switch, of the directory and of all its ancestors.
    stamps: Vec<Stamp>,
}

impl<'l, 'v> Listing<'l, 'v> {
    pub(super) fn of(view: &'l dyn ReadView, granted: &'l mut Subtree<'v>, directory: InodeId) -> Result<Self, Fault> {
        let mut stamps = vec![switched_on(view)?.ok_or(FsError::NotSupported)?];
        granted.require(directory)?;
        let (inode, removed) = index::directory(view, directory)?.ok_or(FsError::Stale)?;
        let mut visited = BTreeSet::new();
        ancestry::walk::<()>(directory, usize::MAX, |at| {
            let Some((ancestor, _)) = index::directory(view, at)?.filter(|_| visited.insert(at)) else {
                return Err(corrupt(format!("directory {directory} does not lie below the root")));
            };
            if let Some(own) = ancestor.stamps {
                stamps.extend(own.changed.into_iter().chain(own.moves.last().map(|(stamp, _)| *stamp)));
            }
            Ok(Step::Up(ancestor.parent))
        })?;
        Ok(Self { view, granted, directory, additions: inode.additions(), removed, stamps })
    }

    /// Finds one name. What somebody asks for by name is never taken for a leftover.
    pub(super) fn look_up(&mut self, name: &Name) -> Result<ShownPage, Fault> {
        name.check()?;
        let mut page = ShownPage::default();
        if let Some(version) = self.last_version(name)? {
            match self.judge(&version)? {
                Verdict::Shown(attributes) => page.entries.push((name.clone(), attributes)),
                Verdict::Omitted => {}
                Verdict::Withheld => page.withholds = true,
            }
        } else if let Some(marked) = name.as_bytes().strip_prefix(format!("{WITHHELD}.").as_bytes())
            && let Ok(marked) = Name::new(Bytes::copy_from_slice(marked))
            && let Some(version) = self.last_version(&marked)?
            && matches!(self.judge_in_listing(&version)?, Verdict::Withheld)
        {
            page.entries.extend(self.marker(&version)?);
        }
        Ok(page)
    }

    /// Lists the names that follow `after`. A page ends only at a name that the grant covers, because its position
    /// reveals that name to the client.
    pub(super) fn page(&mut self, mut after: Option<Name>) -> Result<ShownPage, Fault> {
        after.as_ref().map(Name::check).transpose()?;
        let mut page = ShownPage { withholds: self.may_lack_entries()?, ..ShownPage::default() };
        let ((start, end), mut examined) = (keys::trash_entries(self.directory), 0);
        while !is_full(examined, 0) {
            let from = after.map_or_else(|| start.clone(), |name| keys::trash_versions(self.directory, &name).1);
            let Some(TrashKey { name, .. }) = self.granted.first((from, end.clone()))? else { return Ok(page) };
            if let Some(version) = self.last_version(&name)? {
                match self.judge_in_listing(&version)? {
                    Verdict::Shown(attributes) => page.entries.push((name.clone(), attributes)),
                    Verdict::Omitted => {}
                    Verdict::Withheld => {
                        page.withholds = true;
                        page.entries.extend(self.marker(&version)?);
                    }
                }
            }
            (after, examined) = (Some(name), examined + 1);
        }
        Ok(ShownPage { next: after, ..page })
    }

    /// Returns whether the contents of a removed directory have bypassed the trash, or may have begun to expire.
    fn may_lack_entries(&self) -> Result<bool, StorageError> {
        let (Some(removed), Some((trashed, inode))) =
            (self.removed, index::record_and_inode(self.view, self.directory)?)
        else {
            return Ok(false);
        };
        let expired = index::totals(self.view)?.expired.filter(|expired| *expired >= inode.btime);
        Ok(trashed.was_excluded || expired.is_some_and(|expired| between(expired, removed.stored) <= SHORT_LIFE))
    }

    fn last_version(&mut self, name: &Name) -> Result<Option<Version>, StorageError> {
        let Some((key, stored)) = index::last_version(self.view, self.directory, name)? else { return Ok(None) };
        let removal = stored.removal(key.id);
        Ok(self.granted.describe(key, &stored)?.map(|entry| Version { entry, removal }))
    }

    fn judge(&self, version: &Version) -> Result<Verdict, StorageError> {
        if matches!(version.entry.kind, NodeKind::CharDevice | NodeKind::BlockDevice) {
            return Ok(Verdict::Omitted);
        }
        Ok(match self.attributes(version)? {
            Some(attributes) => Verdict::Shown(attributes),
            None if self.was_being_written(version)? && self.was_short_lived(version)? => Verdict::Omitted,
            None => Verdict::Withheld,
        })
    }

    fn judge_in_listing(&mut self, version: &Version) -> Result<Verdict, Fault> {
        if !self.is_leftover(&version.entry)? {
            return Ok(self.judge(version)?);
        }
        let is_missed = self.is_missed(&version.entry)? && !self.was_short_lived(version)?;
        Ok(if is_missed { Verdict::Withheld } else { Verdict::Omitted })
    }

    fn was_being_written(&self, version: &Version) -> Result<bool, StorageError> {
        let stamps = index::trashed(self.view, version.entry.inode)?.and_then(|trashed| trashed.stamps);
        Ok(stamps.is_some_and(|stamps| stamps.baseline == Baseline::Unsettled))
    }

    /// Returns whether a version has come and gone as a working file does, whatever its name. In a removed directory, it
    /// must have been gone for longer than it had existed, because `rm -r` also takes files that are new.
    fn was_short_lived(&self, Version { entry, removal }: &Version) -> Result<bool, StorageError> {
        let Some(known) = entry.attributes.filter(|_| database_of(entry).is_none()) else { return Ok(false) };
        let gone = self.removed.map_or(SHORT_LIFE, |removed| between(removal.called, removed.called));
        Ok(gone > MOMENT
            && between(known.btime, removal.called) < gone.min(SHORT_LIFE)
            && (entry.replaced || !self.was_saved(&entry.key)?))
    }

    /// Returns the file that tells users the name of a withheld version. There is none if that name may have been
    /// private, or if the file's own name is taken or too long.
    fn marker(&self, Version { entry, removal }: &Version) -> Result<Option<(Name, Attributes)>, StorageError> {
        let name = Name::new([WITHHELD.as_bytes(), b".", entry.key.name.as_bytes()].concat());
        let Some(name) = name.ok().filter(|_| !self.precedes_stamp(*removal)) else { return Ok(None) };
        Ok(index::last_version(self.view, self.directory, &name)?.is_none().then(|| (name, withheld())))
    }

    fn precedes_stamp(&self, removal: Removal) -> bool {
        self.stamps.iter().any(|stamp| stamp.follows(removal))
    }

    /// Returns `None` if the entry is withheld.
    fn attributes(&self, Version { entry, removal }: &Version) -> Result<Option<Attributes>, StorageError> {
        if entry.attributes.is_none() || self.precedes_stamp(*removal) {
            return Ok(None);
        }
        let Some(found) = index::record_and_inode(self.view, entry.inode)? else { return Ok(None) };
        let is_intact = intact_since(self.view, entry.inode, &found)?.is_some_and(|first| first <= removal.id);
        Ok(is_intact.then(|| as_shown(found).attributes(entry.inode)))
    }

    /// Returns whether an entry seems to be the working file of a program, which a copy of the listing must lack.
    fn is_leftover(&mut self, entry: &TrashEntry) -> Result<bool, Fault> {
        if let Some(database) = database_of(entry) {
            return Ok(!self.returns_with(entry, &database)?);
        }
        let precedes_addition = entry.additions != self.additions;
        if has_temporary_name(entry) {
            let went_with_tree = self.removed.is_some_and(|removed| between(entry.removed, removed.stored) <= MOMENT);
            // A `cp` creates a directory before it lists the original, so only a directory with entries is another one.
            return Ok(!went_with_tree
                || precedes_addition
                || life(entry) < SHORT_LIFE
                || self.meets(|view, live| Ok(read::named_inode(view, live)?.size > 0))?);
        }
        if entry.replaced {
            return Ok(self.removed.is_some());
        }
        let (Some(attributes), true) = (entry.attributes, precedes_addition) else { return Ok(false) };
        let limit = if self.removed.is_some() { SHORT_LIFE } else { MOMENT };
        let is_young = entry.kind != NodeKind::Directory && between(attributes.btime, called_at(entry)) < limit;
        Ok(is_young && !self.was_saved(&entry.key)?)
    }

    /// Returns whether a log is listed beside its database. If it is incomplete, it is then withheld.
    fn returns_with(&mut self, log: &TrashEntry, name: &Name) -> Result<bool, Fault> {
        let Some(database) = self.last_version(name)? else { return Ok(false) };
        Ok(belongs_to(log, &database.entry)
            && !self.meets(|view, live| Ok(read::entry(view, live, name.as_bytes())?.is_some()))?
            && self.attributes(&database)?.is_some()
            && !self.is_leftover(&database.entry)?)
    }

    /// Returns whether `cp -an .cairn-trash/. .` would merge the listing into an existing directory that passes a test.
    /// In doubt, it does.
    fn meets(&self, test: impl Fn(&dyn ReadView, InodeId) -> Result<bool, StorageError>) -> Result<bool, StorageError> {
        let (mut at, mut names) = (self.directory, Vec::new());
        while let Some((inode, Some(removal))) = index::directory(self.view, at)? {
            let Some((_, key)) = queues::bisect(self.view, removal.id)? else { return Ok(true) };
            names.push(key.name);
            at = inode.parent;
        }
        for name in names.iter().rev() {
            let Some(live) = read::entry(self.view, at, name.as_bytes())? else { return Ok(false) };
            at = live.inode;
        }
        test(self.view, at)
    }

    /// Returns whether a copy of the listing may be incomplete without a leftover.
    fn is_missed(&mut self, entry: &TrashEntry) -> Result<bool, StorageError> {
        let has_data = entry.kind == NodeKind::Directory || entry.attributes.is_none_or(|known| known.size > 0);
        let is_recent = has_data && !entry.replaced && entry.additions == self.additions;
        let Some(name) = database_of(entry) else { return Ok(is_recent && self.removed.is_some()) };
        Ok(match self.last_version(&name)? {
            Some(Version { entry: database, .. }) => {
                let has_outlasted = entry.additions == database.additions && entry.key.id > database.key.id;
                has_data && (has_outlasted || belongs_to(entry, &database))
            }
            // Without any sign of a database, it may be a document.
            None => is_recent && read::entry(self.view, self.directory, name.as_bytes())?.is_none(),
        })
    }

    /// Returns whether a rename had given the name to this inode. Such a document is older than its inode.
    fn was_saved(&self, key: &TrashKey) -> Result<bool, StorageError> {
        let earlier = (keys::trash_versions(key.parent, &key.name).0, keys::trash_entry(key));
        Ok(index::last(self.view, earlier)?.is_some_and(|(_, previous)| previous.replaced))
    }
}
