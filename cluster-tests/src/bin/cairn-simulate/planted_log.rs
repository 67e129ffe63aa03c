//! Planted bugs of the operation log: a decorator around a mount's transport that tells the cluster of the mount's own
//! changes as it must not.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_net::transport::{Answer, Call, Transport, TransportError};
use cairn_proto::codec;
use cairn_proto::ids::{InodeId, RequestId, SlotId};
use cairn_proto::protocol::Service;
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, Mutation, MutationResult, Stamp};
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;

use crate::planted::Planted;

/// When a batch comes again.
const AGAIN_AFTER: Duration = Duration::from_millis(300);

/// Numbers of inodes that a mount gets at once if it gets them again.
const FEW: u32 = 8;

/// The transport of a mount with such a bug.
pub(crate) struct PlantedLog {
    transport: Arc<dyn Transport>,
    planted: Planted,
    /// Batches that came again: they have a slot of their own, which a mount with few programs never gets to.
    repeated: Mutex<u64>,
    /// The first number that the mount was given.
    first: Mutex<Option<InodeId>>,
}

impl PlantedLog {
    pub(crate) fn new(transport: Arc<dyn Transport>, planted: Planted) -> Self {
        Self { transport, planted, repeated: Mutex::default(), first: Mutex::default() }
    }

    /// The first numbers once more, few enough to be used up.
    fn given_again(&self, answer: &Answer) -> Option<Answer> {
        let mut reply = codec::decode(&answer.header).ok()?;
        let MetadataReply::Mutated { result: Ok(MutationResult::InodeNumbers { first, count }), .. } = &mut reply
        else {
            return None;
        };
        (*first, *count) = (*self.first.lock().get_or_insert(*first), FEW);
        Some(Answer { header: codec::encode(&reply).ok()?.into(), payload: Vec::new() })
    }

    /// Sends a batch a second time, as if it were another one.
    fn send_again(&self, address: SocketAddr, call: &Call, stamp: Stamp, mutation: &Mutation) {
        let sequence = {
            let mut repeated = self.repeated.lock();
            *repeated += 1;
            *repeated
        };
        let stamp = Stamp { slot: SlotId(tunables().session_slots - 1), sequence, ..stamp };
        let header = encoded(stamp, mutation.clone());
        let again = Call { request: RequestId::random(), header, ..call.clone() };
        let transport = self.transport.clone();
        tokio::spawn(async move {
            tokio::time::sleep(AGAIN_AFTER).await;
            // If it is lost, this batch has come once.
            let _ = transport.call(address, again).await;
        });
    }
}

/// A message with a batch; nothing of it is cached.
fn encoded(stamp: Stamp, mutation: Mutation) -> Bytes {
    let request = MetadataRequest::Mutate { stamp, mutation, covered: Vec::new(), taken_for: Vec::new() };
    codec::encode(&request).expect("it came with as many bytes").into()
}

#[async_trait]
impl Transport for PlantedLog {
    async fn call(&self, address: SocketAddr, mut call: Call) -> Result<Answer, TransportError> {
        let request = match call.service {
            Service::Metadata => codec::decode(&call.header).ok(),
            _ => None,
        };
        let (stamp, mutation) = match request {
            Some(
                MetadataRequest::Mutate { stamp, mutation, .. } | MetadataRequest::MutateFor { stamp, mutation, .. },
            ) => (stamp, mutation),
            _ => return self.transport.call(address, call).await,
        };
        match (self.planted, mutation) {
            (Planted::NamesBeforeCreates, Mutation::Batch { mut operations }) => {
                operations.reverse();
                call.header = encoded(stamp, Mutation::Batch { operations });
                self.transport.call(address, call).await
            }
            (Planted::BatchTwice, mutation @ Mutation::Batch { .. }) => {
                self.send_again(address, &call, stamp, &mutation);
                self.transport.call(address, call).await
            }
            (Planted::NumbersGivenTwice, Mutation::ReserveInodes { .. }) => {
                let answer = self.transport.call(address, call).await?;
                Ok(self.given_again(&answer).unwrap_or(answer))
            }
            _ => self.transport.call(address, call).await,
        }
    }

    fn moving(&self, server: Option<SocketAddr>) -> Duration {
        self.transport.moving(server)
    }
}
