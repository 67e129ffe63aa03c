//! Refuses a new directory entry that would hide snapshots or the trash. Clients show them as `.snapshots` and
//! `.cairn-trash`, but a real entry of such a name takes precedence, so its creator could forge them.

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::snapshots::SNAPSHOTS_DIRECTORY;
use cairn_proto::protocol::trash::TRASH_DIRECTORY;

use crate::fault::Fault;
use crate::migrate::rules::Rule;
use crate::records::Restore;
use crate::snapshots::catalog::with_snapshots_above;
use crate::state::State;
use crate::storage::{ReadView, StorageError};
use crate::{access, ancestry, catalog, keys, read};

/// Fails with `NotPermitted` if a session must not add this name to a directory that does not have it yet.
pub(super) fn check(state: &mut State<'_, '_>, session: SessionId, parent: InodeId, name: &Name) -> Result<(), Fault> {
    let hides_snapshots = name.as_bytes() == SNAPSHOTS_DIRECTORY.as_bytes()
        && state.follows(Rule::ProtectedNames)?
        && shows_snapshots(state.view(), parent)?;
    // The client may have acknowledged the name already.
    let hides_trash = name.as_bytes() == TRASH_DIRECTORY.as_bytes()
        && !state.is_in_batch
        && state.cluster()?.is_some_and(|cluster| cluster.trash_shown.is_some());
    if (hides_snapshots || hides_trash) && !is_restoring(state.view(), session, parent)? {
        return Err(FsError::NotPermitted.into());
    }
    Ok(())
}

/// A directory shows its own snapshots. The root of a client or of a bucket also shows those of its ancestors.
fn shows_snapshots(view: &dyn ReadView, directory: InodeId) -> Result<bool, StorageError> {
    let Some(nearest) = with_snapshots_above(view, directory, 1)?.pop() else { return Ok(false) };
    Ok(nearest == directory
        || catalog::bucket_of(view, directory)?.is_some()
        || access::grants(view)?.iter().any(|(_, grant, _)| grant.is_some_and(|grant| grant.folder == directory)))
}

/// A rollback or a transfer must be able to reproduce a snapshot that contains a real entry of this name.
fn is_restoring(view: &dyn ReadView, session: SessionId, directory: InodeId) -> Result<bool, StorageError> {
    let Some(restore) = read::plain::<Restore>(view, &keys::restore(session))? else { return Ok(false) };
    ancestry::lies_within(view, directory, restore.directory)
}
