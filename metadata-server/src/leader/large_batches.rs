//! Limits the work on large batches before they are proposed. On a busy leader, they wait for longer than their clients
//! wait for one attempt. Checking and replicating every attempt would leave no processor time for other requests.

use cairn_proto::ids::RequestId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, Mutation, Stamp};
use cairn_proto::tunables::tunables;
use cairn_runtime::weak_map::WeakMap;
use tokio::sync::{OnceCell, Semaphore};

/// Returns the stamp of a batch that is more than a sixteenth full.
pub(crate) fn stamp_of(message: &MetadataRequest) -> Option<Stamp> {
    match message {
        MetadataRequest::Mutate { stamp, mutation: Mutation::Batch { operations }, .. } => {
            (operations.len() > tunables().operations_per_batch / 16).then_some(*stamp)
        }
        _ => None,
    }
}

/// The certificate, the request ID, and the numbers of the stamp.
type Key = (String, RequestId, [u64; 4]);

pub(crate) struct LargeBatches {
    /// The permits for checking a batch against a limited grant, which takes about as long as applying it.
    pub(crate) checks: Semaphore,
    in_progress: WeakMap<Key, OnceCell<MetadataReply>>,
}

impl LargeBatches {
    /// Allows one check for every two threads of the caller's runtime.
    pub(crate) fn for_this_runtime() -> Self {
        let checks = tokio::runtime::Handle::current().metrics().num_workers().div_ceil(2);
        Self { checks: Semaphore::new(checks), in_progress: WeakMap::default() }
    }

    /// Returns the response to an earlier attempt that is still in progress. Runs `serve` if there is no such attempt,
    /// or if it fails.
    pub(crate) async fn serve_once(
        &self,
        (certificate, request, stamp): (&str, RequestId, Stamp),
        serve: impl Future<Output = Result<MetadataReply, ServiceError>>,
    ) -> Result<MetadataReply, ServiceError> {
        let numbers = [stamp.session.0, stamp.epoch.0.into(), stamp.slot.0.into(), stamp.sequence];
        let reply = self.in_progress.get_or_create((certificate.to_owned(), request, numbers), OnceCell::new);
        reply.get_or_try_init(|| serve).await.cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::namespace::test_kit::builders::{ROOT, STAMP, batch, unlink};

    #[test]
    fn a_batch_is_large_above_64_operations() {
        for (count, expected) in [(64, None), (65, Some(STAMP))] {
            let mutation = batch(Default::default(), vec![unlink(ROOT, "a"); count]);
            let message = MetadataRequest::Mutate {
                user: None,
                stamp: STAMP,
                mutation,
                covered: Vec::new(),
                taken_for: Vec::new(),
            };
            assert_eq!(stamp_of(&message), expected);
        }
    }

    #[tokio::test]
    async fn only_concurrent_attempts_of_one_request_share_a_success() {
        let (batches, first) = (LargeBatches::for_this_runtime(), ("a", RequestId(1), STAMP));
        for (second, succeeds, expected) in [
            (first, true, 1),
            (first, false, 2),
            (("b", RequestId(1), STAMP), true, 2),
            (("a", RequestId(2), STAMP), true, 2),
            (("a", RequestId(1), Stamp { sequence: 2, ..STAMP }), true, 2),
        ] {
            let runs = Cell::new(0);
            let serve = async || {
                runs.set(runs.get() + 1);
                tokio::task::yield_now().await;
                if succeeds { Ok(MetadataReply::Busy) } else { Err(ServiceError::BadSequence) }
            };
            let (one, two) = tokio::join!(batches.serve_once(first, serve()), batches.serve_once(second, serve()));
            assert_eq!((one.is_ok(), two.is_ok(), runs.get()), (succeeds, succeeds, expected));
        }
    }
}
