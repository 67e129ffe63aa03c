//! Remembers the peers that were refused because they speak another protocol, so that an administrator sees them. A
//! running program keeps trying to connect, so its entry ends soon after it has stopped.

use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::time::Duration;

use cairn_proto::protocol::refused_servers::RefusedPeer;
use cairn_proto::protocol::{Protocol, Role};
use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a peer is listed after its last attempt.
const MEMORY: Duration = Duration::from_secs(60);
/// The maximum number of peers with a certificate that are remembered.
const MAX_NAMED: usize = 20_000;
/// The maximum number of these that are listed. The list must fit into a message.
const MAX_LISTED: usize = 100;
/// The maximum number of peers without a certificate. They are kept apart, so that they cannot displace the others.
const MAX_UNNAMED: usize = 10;

/// The last attempt of each peer, by its address and the role and name in its certificate.
type Attempts = Mutex<LruCache<(IpAddr, Option<(Role, String)>), (Protocol, Instant)>>;

/// The refused peers of one process.
#[derive(Debug)]
pub(crate) struct RefusedPeers {
    named: Attempts,
    unnamed: Attempts,
}

impl Default for RefusedPeers {
    fn default() -> Self {
        let attempts = |limit| Mutex::new(LruCache::sparse(NonZeroUsize::new(limit).expect("the limit is positive")));
        Self { named: attempts(MAX_NAMED), unnamed: attempts(MAX_UNNAMED) }
    }
}

impl RefusedPeers {
    /// Records an attempt. Returns whether it should be logged, because the peer has a certificate and is not listed yet.
    pub(crate) fn note(&self, address: IpAddr, certificate: Option<(Role, String)>, protocol: Protocol) -> bool {
        let is_named = certificate.is_some();
        let attempts = if is_named { &self.named } else { &self.unnamed };
        let previous = attempts.lock().put((address.to_canonical(), certificate), (protocol, Instant::now()));
        is_named && previous.is_none_or(|(_, at)| at.elapsed() >= MEMORY)
    }

    /// Forgets a server that has connected with the right protocol. Clients and administrators stay listed, because
    /// several programs may share their certificates.
    pub(crate) fn forget(&self, role: Role, name: &str) {
        if matches!(role, Role::Metadata | Role::Chunk) {
            let server = Some((role, name.to_owned()));
            self.named.lock().retain(|(_, certificate), _| *certificate != server);
        }
    }

    /// Returns the recent peers, those with a certificate first.
    pub(crate) fn list(&self) -> Vec<RefusedPeer> {
        let mut peers = Vec::new();
        for attempts in [&self.named, &self.unnamed] {
            let attempts = attempts.lock();
            let recent = attempts.iter().take(MAX_LISTED).filter(|(_, (_, at))| at.elapsed() < MEMORY);
            peers.extend(recent.map(|((address, certificate), (protocol, at))| RefusedPeer {
                address: *address,
                certificate: certificate.clone(),
                protocol: *protocol,
                silent_ms: at.elapsed().as_millis() as u64,
            }));
        }
        peers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(refused: &RefusedPeers, host: u8, role: Option<Role>) -> bool {
        refused.note([127, 0, 0, host].into(), role.map(|role| (role, "a".to_owned())), Protocol(6))
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_is_logged_once_and_listed_until_it_stops_trying_or_is_an_upgraded_server() {
        let refused = RefusedPeers::default();
        for role in [Role::Chunk, Role::Mount] {
            assert_eq!([(); 2].map(|()| note(&refused, 1, Some(role))), [true, false]);
            refused.forget(role, "a");
        }
        tokio::time::advance(MEMORY / 2).await;
        let listed = Vec::from_iter(refused.list().into_iter().map(|peer| (peer.certificate, peer.silent_ms)));
        assert_eq!(listed, [(Some((Role::Mount, "a".to_owned())), 30_000)]);
        tokio::time::advance(MEMORY / 2).await;
        assert!(refused.list().is_empty());
        assert!(note(&refused, 1, Some(Role::Mount)), "it is back");
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_is_logged_again_only_after_too_many_others() {
        for (others, is_logged_again) in [(MAX_NAMED - 1, false), (MAX_NAMED, true)] {
            let refused = RefusedPeers::default();
            note(&refused, 1, Some(Role::Mount));
            for number in 0..others {
                refused.note([127, 0, 0, 2].into(), Some((Role::Mount, number.to_string())), Protocol(6));
            }
            assert_eq!(note(&refused, 1, Some(Role::Mount)), is_logged_again, "{others}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn peers_without_a_certificate_are_never_logged_and_displace_nobody() {
        let refused = RefusedPeers::default();
        assert!((0..=u8::MAX).all(|host| note(&refused, host, Some(Role::Mount))));
        assert!((0..=u8::MAX).all(|host| !note(&refused, host, None)));
        let named = refused.list().iter().filter(|peer| peer.certificate.is_some()).count();
        assert_eq!((named, refused.list().len()), (MAX_LISTED, MAX_LISTED + MAX_UNNAMED));
    }
}
