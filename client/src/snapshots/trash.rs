//! Finds and lists the names in `.cairn-trash` and in the removed directories below it (`docs/design/trash.md`). The
//! leader decides what they show. This module adds the file `WITHHELD`, and positions for a kernel's listings.

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Attributes;
use cairn_proto::protocol::trash::{ShownPage, TRASH_DIRECTORY, TrashRequest, WITHHELD, withheld};
use cairn_proto::typed;

use super::reader::SnapshotReader;
use crate::cluster::ClientError;

type Result<T> = std::result::Result<T, ClientError>;

/// The position of a listing between two pages.
#[derive(Clone, Debug, Default)]
pub(super) struct Position {
    after: Option<Name>,
    /// The number of names on the earlier pages.
    listed: u64,
    withholds: bool,
}

/// A name with its cookie and its attributes.
pub(super) type Shown = (u64, Name, Attributes);

/// A removed file with the name of the marker is withheld too.
fn is_marker(name: &Name) -> bool {
    name.as_bytes() == WITHHELD.as_bytes()
}

fn withholds(page: &ShownPage) -> bool {
    page.withholds || page.entries.iter().any(|(name, _)| is_marker(name))
}

/// Returns the cookie of the name with this number, counted from 1. A listing that has lost its page counts the names
/// again, and the hash tells it whether they have shifted.
fn cookie(number: u64, name: &Name) -> u64 {
    let hash = name.as_bytes().iter().fold(0_u16, |hash, byte| hash.wrapping_mul(251).wrapping_add((*byte).into()));
    (number << 16) | u64::from(hash)
}

impl SnapshotReader {
    /// Returns `None` if the cluster does not let users browse its trash.
    async fn try_shown(
        &self,
        request: RequestId,
        directory: InodeId,
        (name, after): (Option<Name>, Option<Name>),
    ) -> Result<Option<ShownPage>> {
        // The kernel may have honored a `chmod` of which the leader does not know yet.
        (self.store_log)().await?;
        self.backend.metadata().browse(request, typed!(TrashRequest::Shown { directory, name, after })).await
    }

    /// Returns whether a live directory has a `.cairn-trash`.
    pub(super) async fn shows_trash(&self, request: RequestId, directory: InodeId) -> Result<bool> {
        Ok(self.try_shown(request, directory, (Some(Name::new(TRASH_DIRECTORY)?), None)).await?.is_some())
    }

    /// Returns the attributes of the newest version of a removed name.
    pub(super) async fn lookup_removed(&self, request: RequestId, parent: InodeId, name: Name) -> Result<Attributes> {
        if !is_marker(&name) {
            let mut page = self.try_shown(request, parent, (Some(name), None)).await?.ok_or(FsError::Stale)?;
            return Ok(page.entries.pop().ok_or(FsError::NotFound)?.1);
        }
        let mut after = None;
        loop {
            let page = self.try_shown(request, parent, (None, after)).await?.ok_or(FsError::Stale)?;
            if withholds(&page) {
                return Ok(withheld());
            }
            after = Some(page.next.ok_or(FsError::NotFound)?);
        }
    }

    /// Returns a page of removed names, which may be empty, and the position of the next page if there is one.
    pub(super) async fn removed_entries(
        &self,
        request: RequestId,
        directory: InodeId,
        from: Position,
    ) -> Result<(Vec<Shown>, Option<Position>)> {
        let page = self.try_shown(request, directory, (None, from.after)).await?.ok_or(FsError::Stale)?;
        let withholds = from.withholds || withholds(&page);
        let mut names = page.entries;
        names.retain(|(name, _)| !is_marker(name));
        if withholds && page.next.is_none() {
            names.push((Name::new(WITHHELD)?, withheld()));
        }
        let listed = from.listed + names.len() as u64;
        let numbered = (from.listed + 1..).zip(names);
        let rows = numbered.map(|(number, (name, attributes))| (cookie(number, &name), name, attributes)).collect();
        Ok((rows, page.next.map(|next| Position { after: Some(next), listed, withholds })))
    }
}
