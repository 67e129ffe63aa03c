//! Decides whether a client's grant covered a directory at the time of a removal.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::access::Grant;

use super::index;
use crate::ancestry::{self, MAX_DEPTH, Search, Step};
use crate::keys::{self, Counter};
use crate::records::{Granted, Removal, Stamp};
use crate::storage::{ReadView, StorageError};
use crate::{access, read};

/// A client that reads the trash.
#[derive(Clone, Copy, Debug)]
pub struct Viewer {
    /// Its granted directory.
    pub(super) folder: InodeId,
    /// When it got that directory, if this is recorded.
    since: Option<Stamp>,
    /// Up to this ID, it is unknown where the directory of a removal was.
    unknown: u64,
}

impl Viewer {
    /// Root on a client that is not confined to a directory.
    pub const UNCONFINED: Self = Self { folder: InodeId::ROOT, since: None, unknown: 0 };

    /// Returns the client of a session, whose certificate has this grant.
    pub fn of(view: &dyn ReadView, session: SessionId, grant: Grant) -> Result<Self, StorageError> {
        if grant.folder == InodeId::ROOT && grant.has_root() {
            return Ok(Self::UNCONFINED);
        }
        match access::session_owner(view, session)? {
            Some(certificate) => Self::confined(view, &certificate, grant.folder),
            None => Ok(Self { folder: grant.folder, since: None, unknown: u64::MAX }),
        }
    }

    pub(crate) fn confined(view: &dyn ReadView, certificate: &str, folder: InodeId) -> Result<Self, StorageError> {
        let since = read::plain::<Granted>(view, &keys::granted(certificate))?.and_then(|granted| granted.since);
        Ok(Self { folder, since, unknown: read::counter(view, Counter::LastUnstamped, 0)? })
    }

    /// Returns a client that has always had a directory.
    pub(crate) fn within(folder: InodeId) -> Self {
        Self { folder, ..Self::UNCONFINED }
    }
}

/// A directory's parent, and its moves with the parents that it has left.
type Parents = (InodeId, Vec<(Stamp, InodeId)>);

/// What a grant has covered in the past. It remembers the directories that it has read.
pub(super) struct Past<'v> {
    view: &'v dyn ReadView,
    viewer: Viewer,
    parents: BTreeMap<InodeId, Option<Parents>>,
    /// Whether a directory lies in the granted one, and neither it nor any directory in between has ever moved.
    unmoved: BTreeMap<InodeId, bool>,
}

impl<'v> Past<'v> {
    pub(super) fn of(view: &'v dyn ReadView, viewer: Viewer) -> Self {
        Self { view, viewer, parents: BTreeMap::new(), unmoved: BTreeMap::new() }
    }

    /// Returns whether the grant covered a directory when that lost a name.
    pub(super) fn covers(&mut self, directory: InodeId, removal: Removal) -> Result<bool, StorageError> {
        let Self { view, viewer: Viewer { folder, since, unknown }, parents, unmoved } = self;
        if removal.id <= *unknown || since.is_some_and(|since| since.follows(removal)) {
            return Ok(false);
        }
        if *folder == InodeId::ROOT {
            return Ok(true);
        }
        let mut step = |at: InodeId, parent_of: &dyn Fn(&Parents) -> Option<InodeId>| {
            if at == *folder {
                return Ok(Step::Found(()));
            }
            let known = match parents.entry(at) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(parents_of(*view, at)?),
            };
            Ok::<_, StorageError>(known.as_ref().and_then(parent_of).map_or(Step::End, Step::Up))
        };
        let always = |(parent, moves): &Parents| moves.is_empty().then_some(*parent);
        let then = |(parent, moves): &Parents| {
            Some(moves.iter().find(|(stamp, _)| stamp.follows(removal)).map_or(*parent, |(_, former)| *former))
        };
        Ok(ancestry::walk_once(directory, unmoved, |at| step(at, &always))?
            || ancestry::walk(directory, MAX_DEPTH, |at| step(at, &then))? == Search::Found(()))
    }
}

fn parents_of(view: &dyn ReadView, directory: InodeId) -> Result<Option<Parents>, StorageError> {
    let found = index::directory(view, directory)?;
    Ok(found.map(|(inode, _)| (inode.parent, inode.stamps.map(|stamps| stamps.moves).unwrap_or_default())))
}
