//! Reads what a program needs to serve a small file as an object, so that it sends one query instead of several.

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::QueryResult;
use cairn_proto::protocol::publication::CONTENTS_XATTRS_MAX;

use super::{extents, xattrs};
use crate::fault::Fault;
use crate::storage::ReadView;

pub(super) fn contents(view: &dyn ReadView, id: InodeId, names: &[Bytes]) -> Result<QueryResult, Fault> {
    if names.len() > CONTENTS_XATTRS_MAX {
        return Err(FsError::Invalid.into());
    }
    let QueryResult::Extents { extents, complete_to, data_version, .. } =
        extents::extents(view, id, (0, u64::MAX), 1, 0)?
    else {
        unreachable!("a query for extents returns extents");
    };
    let values = names.iter().map(|name| xattrs::find(view, id, name)).collect::<Result<_, _>>()?;
    Ok(QueryResult::Contents { values, extents: (complete_to == u64::MAX).then_some(extents), data_version })
}
