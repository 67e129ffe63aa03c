//! Planted bugs of the operation log. A decorator around a client's transport reorders or repeats delegated mutations,
//! makes the client reuse inode numbers, or turns its appends into ordinary writes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_net::transport::fake::{FakeTransport, Outcome};
use cairn_net::transport::{Answer, Call, Transport};
use cairn_proto::codec;
use cairn_proto::ids::{InodeId, RequestId, SlotId};
use cairn_proto::protocol::Service;
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest, Mutation, MutationResult, Placement, Stamp};
use cairn_proto::tunables::tunables;
use parking_lot::Mutex;

use crate::planted::Planted;

/// The delay before a batch is repeated.
const AGAIN_AFTER: Duration = Duration::from_millis(300);

/// The size of a range of inode numbers that is handed out repeatedly.
const FEW: u32 = 8;

/// Returns the transport of a mount with such a bug.
pub(crate) fn planted_log(transport: Arc<dyn Transport>, planted: Planted) -> Arc<dyn Transport> {
    let log = Arc::new(PlantedLog {
        transport: transport.clone(),
        planted,
        repeated: Mutex::default(),
        first: Mutex::default(),
    });
    FakeTransport::wrapping(transport, move |_, address, call| log.clone().call(address, call))
}

struct PlantedLog {
    transport: Arc<dyn Transport>,
    planted: Planted,
    /// The number of repeated batches. They use the last slot, which a client with few programs never reaches.
    repeated: Mutex<u64>,
    /// The first inode number that the client was given.
    first: Mutex<Option<InodeId>>,
}

impl PlantedLog {
    /// Alters a response to hand out the first inode numbers again. The range is small, so the client soon uses it up.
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
        cairn_runtime::task::spawn(async move {
            tokio::time::sleep(AGAIN_AFTER).await;
            // If this call is lost, the batch is simply applied once.
            let _ = transport.call(address, again).await;
        });
    }

    async fn call(self: Arc<Self>, address: SocketAddr, mut call: Call) -> Outcome {
        let request: Option<MetadataRequest> = match call.service {
            Service::Metadata => codec::decode(&call.header).ok(),
            _ => None,
        };
        let (stamp, mutation) = match request {
            Some(mut request) if self.planted == Planted::AppendsAtOffsets => {
                if let MetadataRequest::Mutate { mutation, .. } = &mut request {
                    place_at_offsets(mutation);
                    call.header = codec::encode(&request).expect("it came with as many bytes").into();
                }
                return self.transport.call(address, call).await;
            }
            Some(MetadataRequest::Mutate { stamp, mutation, .. }) => (stamp, mutation),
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
}

fn place_at_offsets(mutation: &mut Mutation) {
    match mutation {
        Mutation::Batch { operations } => operations.iter_mut().for_each(|it| place_at_offsets(&mut it.mutation)),
        Mutation::Flush { placement, .. } if *placement == Placement::Appended => *placement = Placement::Offsets,
        _ => {}
    }
}

/// Encodes a request with a batch that names no cached inodes.
fn encoded(stamp: Stamp, mutation: Mutation) -> Bytes {
    let request = MetadataRequest::Mutate { user: None, stamp, mutation, covered: Vec::new(), taken_for: Vec::new() };
    codec::encode(&request).expect("it came with as many bytes").into()
}
