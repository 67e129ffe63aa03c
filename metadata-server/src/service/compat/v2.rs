//! Supports the clients and servers of version 0.2.0, which use the protocol `cairn/2`.

use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::chunk_control::ChunkControlReply;
use cairn_proto::protocol::metadata::MetadataReply;
use cairn_proto::protocol::{FsError, ServiceError};

use crate::leader::context::{Context, broken};
use crate::namespace::access;

/// Builds the response to `Rights`, the predecessor of `Grant`.
pub(in crate::service) fn rights_reply(grant: Grant) -> MetadataReply {
    MetadataReply::Rights { read_only: grant.read_only }
}

/// Builds the response to `Revocations`, the predecessor of the access list.
pub(in crate::service) fn revocations_reply(context: &Context) -> Result<ChunkControlReply, ServiceError> {
    let view = context.group.view();
    let count = access::revocation_count(&*view).map_err(broken)?;
    let revoked = access::revocations(&*view).map_err(broken)?;
    let revoked = revoked.into_iter().map(|(revocation, _)| revocation).collect();
    Ok(ChunkControlReply::Revocations { count, revoked })
}

/// Replaces the error for a full quota, which an older client cannot decode, with the error for a full disk.
pub(in crate::service) fn translate_quota_error(reply: &mut MetadataReply) {
    if let MetadataReply::Mutated { result: Err(error @ FsError::QuotaExceeded), .. } = reply {
        *error = FsError::NoSpace;
    }
}
