//! Authorizes every request to a chunk server, based on the peer's role and the access list. A request is rejected
//! unless a rule permits it. If a new kind of request is added, this module does not compile until a rule is added too.

use std::sync::Arc;
use std::time::Duration;

use cairn_net::identity::{AccessList, Gate, ShownCertificate};
use cairn_net::transport::PeerIdentity;
use cairn_net::transport::local::Attachment;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::chunk::{ChunkRequest, LocalConnection};
use cairn_proto::protocol::{Role, ServiceError};

/// What the access list must say about a peer.
#[derive(Clone, Copy, Debug)]
enum Need {
    /// The role is enough.
    Nothing,
    /// The peer must be a registered chunk server.
    Registration,
    /// The peer must have a grant of any kind.
    Grant,
    /// The peer must have a grant that is not read-only.
    SpaceReservation,
    /// The peer must be allowed to read and write every file.
    FullGrant,
}

impl Need {
    /// Returns the requirement for a request, or `None` if the role must never send it.
    fn of(role: Role, request: &ChunkRequest) -> Option<Self> {
        let (mount, chunk, metadata) = match request {
            ChunkRequest::Get { .. } | ChunkRequest::GetShard(_) => (Some(Self::Grant), Some(Self::Registration), None),
            // `local_attachment` applies the specific rules for the two local sockets.
            ChunkRequest::AttachLocal(_) => (Some(Self::Grant), None, None),
            ChunkRequest::Put { .. } | ChunkRequest::Stage { .. } | ChunkRequest::StoreStaged { .. } => {
                (Some(Self::SpaceReservation), None, None)
            }
            ChunkRequest::GetStaged { .. } | ChunkRequest::PutShard { .. } => (None, Some(Self::Registration), None),
            ChunkRequest::Held { .. } => (Some(Self::SpaceReservation), Some(Self::Registration), Some(Self::Nothing)),
            // Knowing a block hash is enough to read the block, so a client must not be able to list hashes.
            ChunkRequest::Identify
            | ChunkRequest::Collect { .. }
            | ChunkRequest::Inventory { .. }
            | ChunkRequest::Fetch { .. }
            | ChunkRequest::Convert { .. }
            | ChunkRequest::Compose { .. }
            | ChunkRequest::Encode { .. }
            | ChunkRequest::EncodeIfSmaller { .. }
            | ChunkRequest::LendSpace { .. }
            | ChunkRequest::CheckParity { .. }
            | ChunkRequest::VerifyShard { .. }
            | ChunkRequest::Compression
            | ChunkRequest::DiskPlaces
            | ChunkRequest::Describe => (None, None, Some(Self::Nothing)),
        };
        match role {
            Role::Mount => mount,
            Role::Chunk => chunk,
            Role::Metadata => metadata,
            Role::Admin | Role::Guest => None,
        }
    }

    fn is_met(self, list: &AccessList, name: &str) -> bool {
        let writable = || list.grant_of(name).filter(|grant| !grant.read_only);
        match self {
            Self::Nothing => true,
            Self::Registration => list.is_chunk_server(name),
            Self::Grant => list.grant_of(name).is_some(),
            Self::SpaceReservation => writable().is_some(),
            Self::FullGrant => writable().is_some_and(|grant| grant.folder == InodeId::ROOT && grant.has_root()),
        }
    }
}

/// Refuses a request that the peer may not send. `timeout` is how long the peer waits for the response.
pub(super) async fn check(
    gate: &Gate,
    peer: &PeerIdentity,
    request: &ChunkRequest,
    timeout: Duration,
) -> Result<(), ServiceError> {
    let name = &peer.name;
    let Some(need) = Need::of(peer.role, request) else {
        let reason = format!("{name} has the role {:?}, which is not allowed to make this request", peer.role);
        return Err(ServiceError::Forbidden { reason });
    };
    // The access check (`Gate`) does not reject a request immediately, but first waits for a newer access list that
    // might permit the request. Limit that wait, so that the rejection reaches the peer before the peer's timeout
    // expires.
    if tokio::time::timeout(timeout / 2, gate.permits(|list| need.is_met(list, name))).await == Ok(true) {
        return Ok(());
    }
    let reason = match (need, gate.list().grant_of(name)) {
        (Need::Registration, _) => format!("{name} is not a registered chunk server of this cluster"),
        (_, Some(_)) => {
            format!("the grant of {name} is read-only; an administrator can change it with `cairnctl grant add`")
        }
        (_, None) => format!("{name} has no grant; an administrator can add one with `cairnctl grant add`"),
    };
    Err(ServiceError::Forbidden { reason })
}

/// Authorizes a client's connection over a local socket, and returns the client's identity for that connection
/// (`Attachment`). Returns `None` if the client must use the network.
pub(super) fn local_attachment(
    gate: Arc<Gate>,
    peer: Arc<PeerIdentity>,
    certificate: Arc<ShownCertificate>,
    connection: &LocalConnection,
) -> Option<Attachment> {
    // Access to segment files requires a grant without restrictions. A segment contains the blocks of all users, and a
    // client that runs as root could use /proc to reopen the segment's file descriptor for writing.
    let need = if connection.for_files { Need::FullGrant } else { Need::SpaceReservation };
    let is_permitted =
        move |list: &AccessList| list.admit(&certificate).is_ok() && need.is_met(list, &certificate.key.name);
    is_permitted(&gate.list())
        .then(|| Attachment { peer, withdrawn: Box::pin(async move { gate.until(|list| !is_permitted(list)).await }) })
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::ClusterId;
    use cairn_proto::protocol::access_list::{AccessEntry, RecordPolicy};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_a_wider_grant_and_is_refused_before_its_timeout() {
        let list = |entries| Arc::new(AccessList::new(1, RecordPolicy::Required, entries));
        let peer = PeerIdentity { cluster: ClusterId(1), role: Role::Mount, name: "a".into() };
        let (get, timeout) = (ChunkRequest::Get { ranges: Vec::new() }, Duration::from_secs(2));
        for (delay, is_permitted) in [(timeout / 4, true), (timeout * 3 / 4, false)] {
            let (gate, begun) = (Gate::default(), Instant::now());
            gate.install(list(vec![AccessEntry::Grant("a".into(), None)]));
            let widen = async {
                tokio::time::sleep(delay).await;
                gate.install(list(Vec::new()));
            };
            let checked = async { (check(&gate, &peer, &get, timeout).await, begun.elapsed()) };
            let ((result, took), ()) = tokio::join!(checked, widen);
            assert_eq!(result.is_ok(), is_permitted, "{result:?}");
            assert!(took <= timeout / 2, "{took:?}");
        }
    }
}
