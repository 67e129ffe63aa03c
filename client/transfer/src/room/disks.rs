//! Refuses a transfer whose data plainly exceeds the free space of the destination's cluster.

use std::collections::HashSet;

use cairn_proto::block::BlockHash;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::Query;
use cairn_proto::tunables::tunables;
use cairn_proto::typed;

use super::incoming::Incoming;
use crate::change::{Action, Change, Content, Each};
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::producer::Data;

/// Examines the data only if its upper bound `bytes` does not fit. Equal blocks are stored once, and what the directory
/// holds already may have arrived in an interrupted attempt.
pub(super) async fn check(directory: &Directory, incoming: &mut Incoming<'_>, bytes: u64) -> Result<()> {
    // The free space is that of the class of `/`, and the directory may have a class with more.
    if bytes == 0 || directory.client.has_storage_classes() {
        return Ok(());
    }
    let client = &directory.client;
    let space = client.query(None, typed!(Query::Statfs)).await?;
    // A cluster without enough working disks has no capacity, and writes wait there.
    if bytes <= space.free_bytes || space.total_bytes == 0 {
        return Ok(());
    }
    // A quota on the client's root hides the free space of the disks, unless that is even smaller.
    if client.usage(InodeId::ROOT).await?.tightest.bytes.is_some_and(|limit| limit.free() <= space.free_bytes) {
        return Ok(());
    }
    let (mut blocks, mut needed) = (HashSet::new(), 0_u64);
    let count = |change: Change| {
        let Action::Write { length, content, .. } = change.action else { return Ok(()) };
        let is_new = match content {
            Content::Unread(hash) => hash.is_none_or(|hash| blocks.insert(hash)),
            Content::Bytes(bytes) => bytes.len() > tunables().inline_bytes && blocks.insert(BlockHash::of(&bytes)),
            _ => false,
        };
        needed = needed.saturating_add(if is_new { length } else { 0 });
        Ok(())
    };
    incoming.push_to(Data::Unread, &mut Each(count)).await?;
    let needed = needed.saturating_sub(client.usage(directory.inode).await?.used.unwrap_or_default().bytes);
    if needed <= space.free_bytes {
        return Ok(());
    }
    let reason = format!(
        "the transfer needs at least {needed} bytes, but the destination's cluster has room for only {}, so nothing \
         was changed; add disks, or delete what `cairnctl df` shows to take the space",
        space.free_bytes
    );
    Err(Error::NoRoom { reason })
}
