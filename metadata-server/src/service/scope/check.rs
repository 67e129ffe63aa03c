//! Checks a request's access to an inode against the client's grant, using the current state.

use cairn_proto::grant_rules::{InodeFacts, Need, protects_entries};
use cairn_proto::ids::{InodeId, SessionId, SnapshotId};
use cairn_proto::name::Name;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::metadata::Attributes;

use crate::leader::access::locations::Locations;
use crate::namespace::snapshots::SnapshotView;
use crate::namespace::{self, access};
use crate::storage::{ReadView, StorageError};

/// An inode number that is never assigned. If a request refers to an inode that does not exist, the check writes this
/// number into the request instead. The request then fails as it does for any removed inode. Without the replacement, a
/// new inode could receive the original number after the check, and the request could access that inode unchecked.
pub(super) const NO_INODE: InodeId = InodeId(0);

/// The reason why a request is not admitted.
pub(super) enum Refusal {
    /// The grant does not allow the request, for the given reason.
    Forbidden(String),
    /// The state could not be read.
    Storage(StorageError),
}

impl From<StorageError> for Refusal {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

/// The check of one request, or of one operation in a batch.
pub(super) struct Check<'c> {
    pub(super) view: &'c dyn ReadView,
    locations: &'c Locations,
    pub(super) grant: Grant,
    pub(super) session: SessionId,
    /// An inode whose number is larger than this is treated as if it did not exist.
    pub(super) last_inode: InodeId,
    /// If true, the numbers of nonexistent inodes are replaced by [`NO_INODE`] in the request. If false, they are
    /// collected in `absent`.
    pub(super) hides_absent: bool,
    pub(super) absent: Vec<InodeId>,
    /// The operations of a batch that are not allowed.
    pub(super) denied: Vec<u32>,
}

impl<'c> Check<'c> {
    pub(super) fn new(view: &'c dyn ReadView, locations: &'c Locations, grant: Grant, session: SessionId) -> Self {
        let (absent, denied) = (Vec::new(), Vec::new());
        Self { view, locations, grant, session, last_inode: InodeId(u64::MAX), hides_absent: false, absent, denied }
    }

    pub(super) fn is_unlimited(&self) -> bool {
        self.grant == Grant::ALL
    }

    /// Rejects the request unless the condition holds. The error message is "this certificate" followed by `otherwise`.
    pub(super) fn ensure(&self, condition: bool, otherwise: &str) -> Result<(), Refusal> {
        if condition { Ok(()) } else { Err(Refusal::Forbidden(format!("this certificate {otherwise}"))) }
    }

    pub(super) fn ensure_writable(&self) -> Result<(), Refusal> {
        self.ensure(!self.grant.read_only, "allows only read access")
    }

    /// Rejects the request if the inode exists and the grant does not allow the access that `need` describes. Returns
    /// the inode's attributes if the inode exists and the grant is restricted, because further checks may then need the
    /// attributes.
    pub(super) fn require(&mut self, inode: &mut InodeId, need: Need) -> Result<Option<Attributes>, Refusal> {
        if self.is_unlimited() {
            if !namespace::exists(self.view, *inode)? {
                self.absent.push(*inode);
            }
            return Ok(None);
        }
        match self.facts(*inode)? {
            Some(facts) if facts.allow(&self.grant, need) => return Ok(Some(facts.attributes)),
            Some(_) => {
                return Err(Refusal::Forbidden(format!(
                    "this certificate does not authorize this operation on inode {inode}"
                )));
            }
            None if self.hides_absent => *inode = NO_INODE,
            None => self.absent.push(*inode),
        }
        Ok(None)
    }

    /// Requires the permission to read a file in a snapshot. A file that the client cannot see there is replaced by
    /// [`NO_INODE`]. This also applies to an unrestricted grant, because a snapshot is incomplete outside its directory.
    pub(super) fn require_in_snapshot(&self, snapshot: SnapshotId, file: &mut InodeId) -> Result<(), Refusal> {
        match SnapshotView::open(self.view, snapshot)?.map(|view| view.with_cache(&self.locations.in_snapshots)) {
            Some(view) if view.is_visible(*file, self.grant.folder)? => {
                let anywhere = Grant { folder: InodeId::ROOT, ..self.grant };
                Check::new(&view, self.locations, anywhere, self.session).require(file, Need::Read).map(drop)
            }
            _ => {
                *file = NO_INODE;
                Ok(())
            }
        }
    }

    pub(super) fn require_all(&mut self, mut inodes: impl Iterator<Item = InodeId>, need: Need) -> Result<(), Refusal> {
        if self.is_unlimited() {
            return Ok(());
        }
        inodes.try_for_each(|mut inode| self.require(&mut inode, need).map(drop))
    }

    /// Requires the permission to remove or replace a directory entry.
    pub(super) fn require_removal(&mut self, parent: &mut InodeId, name: &Name) -> Result<(), Refusal> {
        let directory = self.require(parent, Need::ChangeEntries)?;
        if directory.is_some_and(|directory| protects_entries(&self.grant, &directory)) {
            self.require_all(access::named_by(self.view, *parent, name)?.into_iter(), Need::Own)?;
        }
        Ok(())
    }

    /// Removes the forbidden items from a request that lists several independent inodes. Rejecting the whole request
    /// would be wrong: if one inode was moved or removed, the request must still succeed for the other inodes.
    pub(super) fn retain<T>(
        &self,
        items: &mut Vec<T>,
        inode_of: impl Fn(&T) -> InodeId,
        need: Need,
    ) -> Result<(), Refusal> {
        if self.is_unlimited() {
            return Ok(());
        }
        for item in std::mem::take(items) {
            if self.facts(inode_of(&item))?.is_some_and(|facts| facts.allow(&self.grant, need)) {
                items.push(item);
            }
        }
        Ok(())
    }

    /// Returns the properties of an inode that the grant rules need, or `None` if the inode does not exist for this
    /// session.
    fn facts(&self, inode: InodeId) -> Result<Option<InodeFacts>, StorageError> {
        let Some(mut facts) = access::facts(self.view, self.session, inode)?.filter(|_| inode <= self.last_inode)
        else {
            return Ok(None);
        };
        if facts.attributes.links == 0 && self.grant.folder != InodeId::ROOT {
            // An unlinked file is in no directory. The file exists only for the sessions that have it open.
            return Ok(facts.is_open().then_some(facts));
        }
        facts.is_outside = !self.locations.lies_within(self.view, inode, self.grant.folder)?;
        Ok(Some(facts))
    }
}
