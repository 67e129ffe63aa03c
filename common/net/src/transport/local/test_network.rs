//! Replaces QUIC in the unit tests of local sockets: it attaches connections and counts all other requests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering};

use super::{Attachment, PendingConnections};
use crate::identity::{AccessList, Gate, ShownCertificate};
use crate::transport::fake::FakeTransport;
use crate::transport::{AdmittedServer, Answer, Call, PeerIdentity};
use cairn_proto::codec;
use cairn_proto::ids::{ClusterId, KeyId};
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access_list::{AccessEntry, NamedKey, RecordPolicy};
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest};
use cairn_proto::protocol::revocation::Revocation;

/// The name of the client and of the server.
pub(crate) const NAME: &str = "machine";

#[derive(Default)]
pub(crate) struct Network {
    pub(crate) pending: Arc<PendingConnections>,
    gate: Arc<Gate>,
    attached: AtomicUsize,
    others: AtomicUsize,
}

fn certificate(role: Role) -> ShownCertificate {
    let key = NamedKey { role, name: NAME.into(), key: KeyId(1) };
    ShownCertificate { cluster: ClusterId(1), key, valid_from_s: 0, is_delegated: false }
}

impl Network {
    /// Returns the number of attached connections and the number of other requests.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.attached.load(Ordering::Relaxed), self.others.load(Ordering::Relaxed))
    }

    /// Revokes the certificate of the client (`Role::Mount`) or of the server (`Role::Chunk`).
    pub(crate) fn revoke(&self, role: Role) {
        let revocation = AccessEntry::Revocation(Revocation { role, name: NAME.into(), valid_from_s: 0 });
        self.gate.install(Arc::new(AccessList::new(1, RecordPolicy::Required, vec![revocation])));
    }

    /// Returns a transport that sends its requests to this network.
    pub(crate) fn transport(self: &Arc<Self>) -> Arc<FakeTransport> {
        let network = self.clone();
        let transport = FakeTransport::new(move |_, call| std::future::ready(Ok(network.answer(call))));
        let certificate = Arc::new(certificate(Role::Chunk));
        *transport.admitted.lock() = Some(AdmittedServer { gate: self.gate.clone(), certificate });
        transport
    }

    fn answer(&self, call: Call) -> Answer {
        let Ok(ChunkRequest::AttachLocal(connection)) = codec::decode(&call.header) else {
            self.others.fetch_add(1, Ordering::Relaxed);
            return Answer { header: call.header, payload: Vec::new() };
        };
        let gate = self.gate.clone();
        let attachment = Attachment {
            peer: Arc::new(PeerIdentity { cluster: ClusterId(1), role: Role::Mount, name: NAME.into() }),
            withdrawn: Box::pin(async move { gate.revoked(&certificate(Role::Mount)).await }),
        };
        let is_attached = self.gate.list().entries().is_empty() && self.pending.attach(&connection, attachment);
        self.attached.fetch_add(usize::from(is_attached), Ordering::Relaxed);
        Answer::message(&ChunkReply::Attached(is_attached)).unwrap()
    }
}

/// Returns a unique address. The sockets of all tests share one namespace, including tests in other processes.
pub(crate) fn address() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    let [_, top, high, low] = std::process::id().to_be_bytes();
    SocketAddr::from(([127, 128 | top, high, low], NEXT.fetch_add(1, Ordering::Relaxed)))
}
