//! Updates access times. Clients serve reads themselves and report the accesses later, in batches.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AccessRule, MutationResult};
use cairn_proto::tunables::tunables;

use super::set_attributes::stamped;
use crate::fault::Fault;
use crate::keys;
use crate::read;
use crate::records::Inode;
use crate::state::State;

pub(super) fn accessed(
    state: &mut State<'_, '_>,
    accesses: &[(InodeId, Timestamp)],
    rule: AccessRule,
) -> Result<MutationResult, Fault> {
    if accesses.len() > tunables().leases_per_message {
        return Err(FsError::Invalid.into());
    }
    for (id, at) in accesses {
        let at = stamped(state, *at)?;
        let Some((written, mut inode)) = read::latest::<Inode>(state.view(), &keys::inode(*id))? else { continue };
        if inode.attributes(*id).access_is_due(at, rule) {
            inode.atime = at;
            state.put_access_time(*id, written, &inode)?;
        }
    }
    Ok(MutationResult::Done)
}
