//! Falls back to older requests when another member runs an earlier version of Cairn.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_net::transport::{Transport, TransportError, ask};
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::typed;

use super::records::{Members, MembersAt};
use super::wire::Acquaintance;

/// Replaces an introduction that has failed with `error` because the peer's version does not record its peers. The
/// peer's applied index shows whether it has Raft state. Returns `None` for any other error.
pub(super) async fn acquaintance(
    transport: &dyn Transport,
    error: &TransportError,
    timeout: Duration,
) -> Option<Acquaintance> {
    let TransportError::TooOld { address, .. } = error else { return None };
    let local = ask(transport, *address, timeout, &typed!(AdminRequest::Local)).await.ok()?;
    let members = MembersAt { at: None, members: Members { voters: Vec::new(), nodes: BTreeMap::new() } };
    let (member, has_past) = (local.member, local.applied_index > 0);
    Some(Acquaintance { member, has_past, remembers: false, known: Vec::new(), held: None, members })
}
