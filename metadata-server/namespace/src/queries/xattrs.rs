//! Reads the extended attributes of an inode. The lookup is skipped if the inode has no extended attributes. This case
//! is frequent, because Linux requests `security.capability` before every write.

use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::inode_flags::is_hidden_xattr;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::QueryResult;

use crate::fault::Fault;
use crate::keys::{self, KeyFields};
use crate::ops::check_xattr_name;
use crate::read::{self, Direction};
use crate::records::Opaque;
use crate::storage::ReadView;

pub(super) fn value(view: &dyn ReadView, id: InodeId, name: &[u8]) -> Result<QueryResult, Fault> {
    Ok(QueryResult::Bytes(find(view, id, name)?.ok_or(FsError::NoAttribute)?))
}

pub(super) fn find(view: &dyn ReadView, id: InodeId, name: &[u8]) -> Result<Option<Bytes>, Fault> {
    check_xattr_name(name)?;
    if read::requested_inode(view, id)?.xattr_list_bytes == 0 {
        return Ok(None);
    }
    Ok(read::latest(view, &keys::xattr(id, name))?.map(|(_, Opaque(value))| value))
}

pub(super) fn names(view: &dyn ReadView, id: InodeId) -> Result<QueryResult, Fault> {
    let mut names = Vec::new();
    if read::requested_inode(view, id)?.xattr_list_bytes > 0 {
        read::scan(view, keys::xattrs(id), Direction::Forward, &mut |key, _| {
            let mut fields = KeyFields::of(key);
            fields.u64()?;
            names.extend(Some(fields.rest()).filter(|name| !is_hidden_xattr(name)).map(Bytes::copy_from_slice));
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(QueryResult::Names(names))
}
