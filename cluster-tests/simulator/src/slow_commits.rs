//! A client that commits late. Its blocks stay unreferenced on the disks for seconds while the cluster keeps running.
//! The client's other messages are not delayed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::fake::FakeTransport;
use cairn_net::transport::{Call, Transport};
use cairn_proto::codec;
use cairn_proto::protocol::Service;
use cairn_proto::protocol::metadata::MetadataRequest;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::Instant;

use crate::commits::has_commits;

/// The fraction of attempts that are delayed.
const LATE: f64 = 0.1;
/// The maximum delay of one commit, over all of its attempts.
const MOST_MS: u64 = 6_000;

/// Returns the transport of such a client.
pub(crate) fn slow_commits(inner: Arc<dyn Transport>, seed: u64) -> Arc<dyn Transport> {
    let dice = Mutex::new(StdRng::seed_from_u64(seed));
    let deadlines = Mutex::new(BTreeMap::new());
    FakeTransport::wrapping(inner, move |inner, address, call| {
        let mut dice = dice.lock();
        let until = commit_of(&call).filter(|_| dice.random_bool(LATE)).map(|commit| {
            let after = |ms| Instant::now() + Duration::from_millis(ms);
            after(dice.random_range(0..MOST_MS)).min(*deadlines.lock().entry(commit).or_insert(after(MOST_MS)))
        });
        async move {
            if let Some(until) = until {
                tokio::time::sleep_until(until).await;
            }
            inner.call(address, call).await
        }
    })
}

/// Returns what all attempts of a commit have in common, or `None` for another call.
fn commit_of(call: &Call) -> Option<impl Ord + use<>> {
    match (call.service == Service::Metadata).then(|| codec::decode(&call.header))? {
        Ok(MetadataRequest::Mutate { stamp, mutation, .. }) if has_commits(&mutation) => {
            Some((stamp.session, stamp.slot, stamp.sequence))
        }
        _ => None,
    }
}
