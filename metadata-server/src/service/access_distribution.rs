//! Handles `JoiningRequest::AccessList`, which all other Cairn processes use to keep their access list up to date.

use std::sync::Arc;
use std::time::Duration;

use cairn_net::identity::AccessList;
use cairn_net::transport::PeerIdentity;
use cairn_proto::protocol::access_list::{AccessPage, AccessVersion};
use cairn_proto::protocol::{Role, ServiceError};
use cairn_proto::tunables::tunables;

use crate::errors::forbidden;
use crate::leader::access::access_lists;
use crate::leader::access::key_records;
use crate::leader::access::list_cache::Lists;
use crate::leader::context::Context;
use crate::leader::leadership::CurrentLeader;

/// Returns a page of the access list. Returns None if the caller's copy of the list is still current after waiting for
/// the duration `wait`.
pub(super) async fn page(
    context: &Context,
    current: &CurrentLeader,
    peer: &PeerIdentity,
    (known, from): (AccessVersion, u64),
    wait: Duration,
) -> Result<Option<AccessPage>, ServiceError> {
    let role = peer.role;
    let part = |lists: &Lists| -> Arc<AccessList> {
        if role == Role::Mount { lists.of_servers.clone() } else { lists.whole.clone() }
    };
    if role == Role::Guest {
        return Err(forbidden("only members of the cluster may fetch its access list"));
    }
    let page = |list: &AccessList, is_current| {
        list.page(usize::try_from(from).unwrap_or(usize::MAX), tunables().access_entries_per_message, is_current)
    };
    let mut changes = context.access_lists.lists.subscribe();
    let leader = match current.get() {
        Ok(leader) => leader,
        Err(redirect) => {
            let list = part(&changes.borrow());
            let is_newer = key_records::are_recorded(&list) && list.version().changes > known.changes;
            return if is_newer { Ok(Some(page(&list, false))) } else { Err(redirect) };
        }
    };
    if role == Role::Chunk {
        leader.second_group.note_lineage(&peer.name, known.lineage > context.group.lineage());
    }
    // A client's list is compared only by lineage and digest. The change counter is ignored, because it also counts
    // changes to entries that clients do not receive.
    let differs = |list: &AccessList| match role {
        Role::Mount => (list.version().lineage, list.version().digest) != (known.lineage, known.digest),
        _ => list.version() != known,
    };
    if from == 0 {
        let changed = async { changes.wait_for(|lists| differs(&part(lists))).await.map(drop) };
        tokio::select! {
            _ = tokio::time::timeout(wait, changed) => {}
            () = leader.ended() => return Err(ServiceError::NotLeader { leader: None }),
        }
    }
    let list = part(&access_lists::current(context).await?);
    Ok((from > 0 || differs(&list)).then(|| page(&list, true)))
}
