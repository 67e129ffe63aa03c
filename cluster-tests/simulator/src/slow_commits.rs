//! A client that commits late. Its blocks stay unreferenced on the disks for seconds while the cluster keeps running.
//! The client's other messages are not delayed.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cairn_net::transport::{Answer, Call, Transport, TransportError};
use cairn_proto::codec;
use cairn_proto::protocol::Service;
use cairn_proto::protocol::metadata::MetadataRequest;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::commits::has_commits;

/// The fraction of commits that are delayed.
const LATE: f64 = 0.1;
/// The maximum delay.
const MOST_MS: u64 = 6_000;

/// The transport of such a mount.
pub(crate) struct SlowCommits {
    transport: Arc<dyn Transport>,
    dice: Mutex<StdRng>,
}

impl SlowCommits {
    pub(crate) fn new(transport: Arc<dyn Transport>, seed: u64) -> Self {
        Self { transport, dice: Mutex::new(StdRng::seed_from_u64(seed)) }
    }

    fn delay(&self, call: &Call) -> Option<Duration> {
        if call.service != Service::Metadata {
            return None;
        }
        let Ok(MetadataRequest::Mutate { mutation, .. }) = codec::decode(&call.header) else { return None };
        if !has_commits(&mutation) {
            return None;
        }
        let mut dice = self.dice.lock();
        dice.random_bool(LATE).then(|| Duration::from_millis(dice.random_range(0..MOST_MS)))
    }
}

#[async_trait]
impl Transport for SlowCommits {
    async fn call(&self, address: SocketAddr, call: Call) -> Result<Answer, TransportError> {
        if let Some(delay) = self.delay(&call) {
            tokio::time::sleep(delay).await;
        }
        self.transport.call(address, call).await
    }

    fn moving(&self, server: Option<SocketAddr>) -> Duration {
        self.transport.moving(server)
    }
}
