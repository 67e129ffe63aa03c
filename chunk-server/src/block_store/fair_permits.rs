//! A semaphore that serves waiting peers in turn, however many requests each of them has sent.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::sync::Arc;

use cairn_runtime::weak_map::WeakMap;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The party for which a disk works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Peer {
    /// All servers together, with their repairs and other background work.
    Servers,
    Client(u64),
}

impl Peer {
    /// Returns the peer for one certificate on one machine.
    pub(crate) fn client(name: &str, address: Option<IpAddr>) -> Self {
        let mut hasher = DefaultHasher::new();
        (name, address).hash(&mut hasher);
        Self::Client(hasher.finish())
    }
}

/// The semaphore serves in the order of arrival, and each peer may have only one request in its queue.
pub(crate) struct FairPermits {
    total: usize,
    permits: Arc<Semaphore>,
    /// The locks at which the other requests of each peer wait.
    entrances: WeakMap<Peer, tokio::sync::Mutex<()>>,
}

impl FairPermits {
    pub(super) fn new(total: usize) -> Self {
        Self { total, permits: Arc::new(Semaphore::new(total)), entrances: WeakMap::default() }
    }

    /// Waits for `count` permits, or for all if there are fewer.
    pub(crate) async fn acquire(&self, peer: Peer, count: usize) -> OwnedSemaphorePermit {
        let count = count.min(self.total) as u32;
        if let Ok(permit) = self.permits.clone().try_acquire_many_owned(count) {
            return permit;
        }
        let entrance = self.entrances.get_or_create(peer, Default::default);
        let _first = entrance.lock().await;
        self.permits.clone().acquire_many_owned(count).await.expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::join_all;
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test]
    async fn waiting_peers_take_turns_and_a_canceled_request_leaves_nothing() {
        let (permits, order) = (&FairPermits::new(1), &Mutex::new(Vec::new()));
        let held = permits.acquire(Peer::Servers, 2).await;
        assert!(permits.acquire(Peer::Client(9), 1).now_or_never().is_none());
        let mut all = join_all([1, 1, 1, 1, 2, 2, 3].map(|peer| async move {
            let _permit = permits.acquire(Peer::Client(peer), 1).await;
            order.lock().push(peer);
            tokio::task::yield_now().await;
        }));
        assert!((&mut all).now_or_never().is_none());
        assert_eq!(permits.entrances.key_count(), 3);
        drop(held);
        all.await;
        assert_eq!(*order.lock(), [1, 2, 3, 1, 2, 1, 1]);
    }
}
