//! Supports the multipart uploads of S3 gateways: indexes the directories that contain them, and lets an object share
//! the blocks of its parts without counting twice towards a quota. See `docs/design/s3-uploads.md`.

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::publication::UPLOADS_DIRECTORY;

use crate::migrate::rules::Rule;
use crate::records::{Inode, Marker};
use crate::state::State;
use crate::storage::{ReadView, StorageError};
use crate::usage::charges::UNCHARGED;
use crate::usage::rows;
use crate::usage::walks::Walks;
use crate::{access, keys, read};

/// Updates the index for a directory entry that is added or removed.
pub(super) fn entry_changed(
    state: &mut State<'_, '_>,
    parent: InodeId,
    name: &[u8],
    is_added: bool,
) -> Result<(), StorageError> {
    if name == UPLOADS_DIRECTORY.as_bytes() && state.follows(Rule::ProtectedNames)? {
        match is_added {
            true => state.put(keys::upload_holder(parent), &Marker),
            false => state.delete(keys::upload_holder(parent)),
        }
    }
    Ok(())
}

/// Stops charging an unnamed file into which a gateway copies a part, if the part counts towards the same quotas. The
/// file is charged again when it gets a name, and must then pass the quotas like any other.
pub(super) fn before_copy(
    state: &mut State<'_, '_>,
    session: SessionId,
    part: InodeId,
    id: InodeId,
) -> Result<(), StorageError> {
    let view = state.view();
    if !rows::has_strict_quotas(view)? {
        return Ok(());
    }
    let Some(file) = read::inode(view, id)?.filter(|file| file.links == 0) else { return Ok(()) };
    let Some(payer) = file.charged_to.filter(|payer| *payer != UNCHARGED) else { return Ok(()) };
    let Some(upload) = upload_of(view, part)? else { return Ok(()) };
    let mut walks = Walks::default();
    if is_gateway(view, session)? && walks.above(view, upload)?.includes(&walks.above(view, payer)?) {
        state.put_inode(id, &Inode { charged_to: Some(UNCHARGED), ..file })?;
    }
    Ok(())
}

/// Returns the upload in which a file has its only name.
fn upload_of(view: &dyn ReadView, part: InodeId) -> Result<Option<InodeId>, StorageError> {
    let parent = |directory| Ok::<_, StorageError>(read::inode(view, directory)?.map(|inode| inode.parent));
    let part = read::inode(view, part)?.filter(|part| part.links == 1);
    let Some(upload) = part.and_then(|part| part.charged_to) else { return Ok(None) };
    let Some(uploads) = parent(upload)? else { return Ok(None) };
    let Some(holder) = parent(uploads)? else { return Ok(None) };
    let entry = read::entry(view, holder, UPLOADS_DIRECTORY.as_bytes())?;
    Ok(entry.filter(|entry| entry.inode == uploads).map(|_| upload))
}

fn is_gateway(view: &dyn ReadView, session: SessionId) -> Result<bool, StorageError> {
    let Some(certificate) = access::session_owner(view, session)? else { return Ok(false) };
    Ok(access::gateway_grant(view, &certificate)?.is_some())
}
