//! A client that commits late. Its blocks stay unreferenced on the disks for seconds while the cluster keeps running.
//! The client's other messages are not delayed.

use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::fake::FakeTransport;
use cairn_net::transport::{Call, Transport};
use cairn_proto::codec;
use cairn_proto::protocol::Service;
use cairn_proto::protocol::metadata::MetadataRequest;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::commits::has_commits;
use crate::workload::Workload;

/// The fraction of commits that are delayed.
const LATE: f64 = 0.1;
/// The maximum delay.
const MOST_MS: u64 = 6_000;

/// Returns the transport of such a client.
pub(crate) fn slow_commits(inner: Arc<dyn Transport>, workload: Arc<Workload>, seed: u64) -> Arc<dyn Transport> {
    let dice = Mutex::new(StdRng::seed_from_u64(seed));
    FakeTransport::wrapping(inner, move |inner, address, call| {
        let mut dice = dice.lock();
        let delay = (is_commit(&call) && dice.random_bool(LATE)).then(|| dice.random_range(0..MOST_MS));
        let workload = workload.clone();
        async move {
            if let Some(delay) = delay {
                // The delay also ends when the client abandons this attempt.
                let _delay = workload.waits.begin_delay();
                tokio::time::sleep(Duration::from_millis(delay)).await;
            }
            inner.call(address, call).await
        }
    })
}

fn is_commit(call: &Call) -> bool {
    call.service == Service::Metadata
        && matches!(codec::decode(&call.header), Ok(MetadataRequest::Mutate { mutation, .. }) if has_commits(&mutation))
}
