//! The connection pool of a transport. Callers that need the same connection share one connection attempt. For a short
//! time after a failed attempt, calls to the same server fail immediately. A dead server therefore delays its callers
//! by microseconds instead of a full timeout.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::lane::Lane;
use super::link::{Link, LinkMaker};
use crate::identity::server_name;
use crate::transport::TransportError;
use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::Role;
use cairn_runtime::telemetry::metric_names as names;

/// Identifies a connection in the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Key {
    pub(super) address: SocketAddr,
    pub(super) role: Role,
    pub(super) lane: Lane,
}

type Attempt = Shared<BoxFuture<'static, Result<Arc<Link>, TransportError>>>;

enum State {
    Connecting(Attempt),
    Ready(Arc<Link>),
    Failed { until: Instant, error: TransportError },
}

/// Connections by key.
pub(super) struct Pool {
    cluster: ClusterId,
    maker: Arc<LinkMaker>,
    states: Mutex<HashMap<Key, State>>,
}

impl Pool {
    pub(super) fn new(cluster: ClusterId, maker: LinkMaker) -> Arc<Self> {
        Arc::new(Self { cluster, maker: Arc::new(maker), states: Mutex::new(HashMap::new()) })
    }

    /// Returns an open connection (`Link`), and connects if the pool has no such connection. The connection attempt
    /// continues even if the caller is cancelled.
    pub(super) async fn link(self: &Arc<Self>, key: Key) -> Result<Arc<Link>, TransportError> {
        let attempt = {
            let mut states = self.states.lock();
            match states.get(&key) {
                Some(State::Ready(link)) if link.is_open() => return Ok(link.clone()),
                Some(State::Failed { until, error }) if Instant::now() < *until => return Err(error.clone()),
                Some(State::Connecting(attempt)) => attempt.clone(),
                Some(State::Ready(link)) if let Some(error) = link.rejection() => {
                    // The server rejected this process after the handshake, and would reject it again.
                    // Treat the rejection as a failed connection attempt, so that calls fail immediately for a short
                    // time.
                    let until = Instant::now() + self.maker.tuning.back_off;
                    states.insert(key, State::Failed { until, error: error.clone() });
                    return Err(error);
                }
                _ => {
                    let attempt = self.clone().attempt(key).boxed().shared();
                    states.insert(key, State::Connecting(attempt.clone()));
                    cairn_runtime::task::spawn(attempt.clone());
                    attempt
                }
            }
        };
        attempt.await
    }

    /// Returns whether a request is in progress on a connection, or waits for it.
    pub(super) fn is_in_use(&self, key: Key) -> bool {
        match self.states.lock().get(&key) {
            Some(State::Ready(link)) => link.is_in_use(),
            Some(State::Connecting(_)) => true,
            Some(State::Failed { .. }) | None => false,
        }
    }

    /// Closes every connection.
    pub(super) fn close(&self) {
        for (_, state) in self.states.lock().drain() {
            if let State::Ready(link) = state {
                link.close();
            }
        }
    }

    async fn attempt(self: Arc<Self>, key: Key) -> Result<Arc<Link>, TransportError> {
        let name = server_name(key.role, self.cluster);
        let result = self.maker.connect(key.address, &name, key.lane).await;
        let outcome = if result.is_ok() { "ok" } else { "failed" };
        metrics::counter!(names::TRANSPORT_CONNECTS, "lane" => key.lane.as_str(), "outcome" => outcome).increment(1);
        let state = match &result {
            Ok(link) => State::Ready(link.clone()),
            Err(error) => {
                tracing::debug!(server = %key.address, lane = key.lane.as_str(), %error, "connect failed");
                State::Failed { until: Instant::now() + self.maker.tuning.back_off, error: error.clone() }
            }
        };
        let mut states = self.states.lock();
        // Server addresses change over time, so remove closed connections and expired failures here.
        states.retain(|_, state| match state {
            State::Connecting(_) => true,
            State::Ready(link) => link.is_open(),
            State::Failed { until, .. } => Instant::now() < *until,
        });
        states.insert(key, state);
        if let Ok(link) = &result {
            cairn_runtime::task::spawn(Self::remove_when_closed(Arc::downgrade(&self), key, link.clone()));
        }
        result
    }

    /// Frees the socket and the buffers of a connection that has ended. A connection that was rejected
    /// stays, because the next call reports the reason.
    async fn remove_when_closed(pool: Weak<Self>, key: Key, link: Arc<Link>) {
        link.closed().await;
        let Some(pool) = pool.upgrade().filter(|_| link.rejection().is_none()) else { return };
        let mut states = pool.states.lock();
        if matches!(states.get(&key), Some(State::Ready(current)) if Arc::ptr_eq(current, &link)) {
            states.remove(&key);
        }
    }
}
