//! Checks, before anything is changed, that the client's grant allows all changes to a destination.

use std::collections::HashSet;

use cairn_proto::protocol::access::Grant;

use crate::change::{Action, Change, Each};
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::producer::{Data, produce};
use crate::room::Incoming;

pub(crate) fn require_writable(destination: &Directory) -> Result<()> {
    if destination.client.grant().read_only { Err(Error::ReadOnly) } else { Ok(()) }
}

/// Fails if a file would get an owner or a group that the grant does not include. A send file does not tell the former
/// owners, so only its new files are checked.
pub(crate) async fn require_owners(destination: &Directory, changes: Incoming<'_>) -> Result<()> {
    let grant = destination.client.grant();
    if grant.users == Grant::ALL.users {
        return Ok(());
    }
    let (mut created, mut kept) = (HashSet::new(), Vec::new());
    let mut sink = Each(|Change { inode, action }| {
        match action {
            Action::Create { .. } => {
                created.insert(inode);
            }
            Action::Finish(new) if created.remove(&inode) => require_ids(&grant, [new.uid, new.gid])?,
            Action::Finish(new) if require_ids(&grant, [new.uid, new.gid]).is_err() => {
                kept.push((inode, [new.uid, new.gid]));
            }
            _ => {}
        }
        Ok(())
    });
    let (old, new) = match changes {
        Incoming::Trees { old, new } => (old, new),
        Incoming::File { changes, .. } => return changes.list(&mut sink).await,
    };
    produce(old, new, Data::Omitted, &mut sink).await?;
    let Some(old) = old else {
        let top = new.attributes(new.top).await?;
        return require_ids(&grant, [top.uid, top.gid]);
    };
    for (inode, ids) in kept {
        let before = old.attributes(inode).await?;
        let pairs = ids.into_iter().zip([before.uid, before.gid]);
        require_ids(&grant, pairs.filter(|(new, old)| new != old).map(|(new, _)| new))?;
    }
    Ok(())
}

pub(crate) fn require_ids(grant: &Grant, ids: impl IntoIterator<Item = u32>) -> Result<()> {
    ids.into_iter().find(|id| !grant.speaks_for(*id)).map_or(Ok(()), |id| Err(Error::ForeignOwner { id }))
}
