//! Reads the same window of a coded block from enough of its shards, and restores the data. Clients use this when a data
//! shard is unavailable. Chunk servers use it to rebuild shards and to convert blocks.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::erasure::{Restored, ShardWindow, restore};
use cairn_proto::ids::{DiskId, RequestId};
use cairn_proto::partition_table::PartitionTable;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, GetRange, GotRange};
use cairn_proto::protocol::{Service, ServiceError};
use cairn_runtime::blocking;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::transport::transfer_timeout::TransferTimeout;
use crate::transport::{Transport, TransportError, request};

/// An owner of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardOwner {
    /// The name of the shard.
    pub name: BlockId,
    /// The disk.
    pub disk: DiskId,
    /// The address of the disk's server.
    pub address: SocketAddr,
}

/// Why an owner has not contributed to a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardFault {
    /// The shard is missing, damaged or wrong.
    Bad,
    /// The server has responded, but cannot read the disk.
    NoDisk,
    /// The server does not authorize the reader.
    Forbidden,
    /// The request has failed.
    Failed,
    /// The server was so slow that other servers completed the read.
    Slow,
}

/// The result of a read.
#[derive(Debug, Default)]
pub struct ShardRead {
    /// The data, if it could be restored.
    pub restored: Option<Restored>,
    /// The owners that were asked in vain, each with a description.
    pub faults: Vec<(ShardOwner, ShardFault, String)>,
    /// Whether the data could not be restored even if all owners responded.
    pub is_lost: bool,
    /// The number of bytes received.
    pub received_bytes: u64,
}

/// The settings of a read.
pub struct ShardReader<'a> {
    /// The transport.
    pub transport: &'a dyn Transport,
    /// The table that names the owners.
    pub table: &'a PartitionTable,
    /// The request ID, for tracing.
    pub request: RequestId,
    /// The timeout of a request while no data arrives from its server.
    pub timeout: Duration,
    /// One more owner is asked whenever none has responded for this long.
    pub hedge_after: Duration,
}

type Response = Result<(ShardWindow, usize), (ShardFault, String)>;

impl ShardReader<'_> {
    /// Reads `length` bytes from `offset` in each shard. Data shards are preferred, because they need no decoding. The
    /// owners that `is_suspect` selects are asked last.
    pub async fn read(
        &self,
        block: BlockId,
        window: (u32, u32),
        is_suspect: impl Fn(&ShardOwner) -> bool,
    ) -> ShardRead {
        let needed = block.pool.code().map_or(0, |code| usize::from(code.data()));
        let mut owners = self.owners(block, is_suspect).into_iter();
        let (mut read, mut wanted) = (ShardRead::default(), needed);
        let (mut windows, mut suppliers) = (Vec::<ShardWindow>::new(), Vec::<ShardOwner>::new());
        // Each owner that has not responded yet, and whether another owner was asked because of that.
        let (mut pending, mut responses) = (Vec::<(ShardOwner, bool)>::new(), FuturesUnordered::new());
        while read.restored.is_none() {
            while windows.len() + pending.len() < wanted
                && let Some(owner) = owners.find(|owner| suppliers.iter().all(|known| known.name != owner.name))
            {
                pending.push((owner, false));
                responses.push(async move { (owner, self.ask(owner, window).await) });
            }
            let (owner, response) = match tokio::time::timeout(self.hedge_after, responses.next()).await {
                Ok(Some(response)) => response,
                Ok(None) => break,
                Err(_) => {
                    pending.iter_mut().for_each(|(_, is_late)| *is_late = true);
                    wanted += 1;
                    continue;
                }
            };
            pending.retain(|(other, _)| *other != owner);
            match response {
                Ok(_) if suppliers.iter().any(|known| known.name == owner.name) => {}
                Ok((received, bytes)) => {
                    read.received_bytes += bytes as u64;
                    windows.push(received);
                    suppliers.push(owner);
                    if windows.len() >= needed {
                        let all = windows.clone();
                        read.restored = blocking::run(move || restore(&block.hash, &all)).await.ok().flatten();
                        wanted = wanted.max(windows.len() + 1);
                    }
                }
                Err((fault, reason)) => read.faults.push((owner, fault, self.describe(owner, &reason))),
            }
        }
        let late = pending.into_iter().filter(|(_, is_late)| *is_late);
        read.faults.extend(late.map(|(owner, _)| (owner, ShardFault::Slow, self.describe(owner, "it is slow"))));
        self.judge(read, needed, windows.iter().map(|window| window.position).zip(suppliers).collect())
    }

    /// Adds the suppliers of wrong parity to the faults, and determines whether another attempt could succeed.
    fn judge(&self, mut read: ShardRead, needed: usize, suppliers: Vec<(u8, ShardOwner)>) -> ShardRead {
        let unsure = read.faults.iter().filter(|(_, fault, _)| *fault != ShardFault::Bad).map(|(owner, ..)| owner);
        let possible: BTreeSet<BlockId> =
            unsure.chain(suppliers.iter().map(|(_, owner)| owner)).map(|owner| owner.name).collect();
        read.is_lost = read.restored.is_none() && (possible.len() < needed || possible.len() == suppliers.len());
        for (position, owner) in suppliers {
            if read.restored.as_ref().is_some_and(|restored| restored.suspects.contains(&position)) {
                read.faults.push((owner, ShardFault::Bad, self.describe(owner, "the parity is wrong")));
            }
        }
        read
    }

    /// Returns the owners in the order in which they should be asked.
    fn owners(&self, block: BlockId, is_suspect: impl Fn(&ShardOwner) -> bool) -> Vec<ShardOwner> {
        let locate = |(name, disk)| Some(ShardOwner { name, disk, address: self.table.disks.get(&disk)?.address });
        let mut owners: Vec<ShardOwner> = self.table.owners(block).filter_map(locate).collect();
        let is_current =
            |owner: &ShardOwner| self.table.row_of(&owner.name).is_some_and(|row| row.current.contains(&owner.disk));
        owners.sort_by_cached_key(|owner| (is_suspect(owner), !is_current(owner)));
        owners
    }

    async fn ask(&self, ShardOwner { name, disk, address }: ShardOwner, (offset, length): (u32, u32)) -> Response {
        let message = ChunkRequest::GetShard(GetRange { block: name, disk, offset, length });
        let sent = request(self.transport, address, Service::Chunk, self.request, self.timeout, &message, Vec::new());
        let (got, mut payload) =
            match TransferTimeout::new(self.transport, Some(address), self.timeout).wait(sent).await {
                Some(Ok((ChunkReply::Got(got), payload))) if got.len() == 1 => (got[0], payload),
                Some(Ok(_)) => return Err((ShardFault::Failed, "the response does not match the request".to_owned())),
                Some(Err(TransportError::Refused { error: ServiceError::Forbidden { reason }, .. })) => {
                    return Err((ShardFault::Forbidden, reason));
                }
                Some(Err(error)) => return Err((ShardFault::Failed, error.to_string())),
                None => return Err((ShardFault::Failed, format!("no response within {:?}", self.timeout))),
            };
        let bytes = payload.len();
        let part = got.take(&mut payload).ok_or_else(|| match got {
            GotRange::NoDisk => (ShardFault::NoDisk, "the disk is not available".to_owned()),
            GotRange::Missing => (ShardFault::Bad, "the shard is missing".to_owned()),
            _ => (ShardFault::Bad, "the shard is damaged".to_owned()),
        })?;
        match blocking::run(move || ShardWindow::check(&name, (offset, length), &part)).await {
            Ok(Some(window)) => Ok((window, bytes)),
            Ok(None) => Err((ShardFault::Bad, "the shard does not match the block hash".to_owned())),
            Err(error) => Err((ShardFault::Failed, error.to_string())),
        }
    }

    fn describe(&self, owner: ShardOwner, reason: &str) -> String {
        let server = self.table.disks.get(&owner.disk).map_or("", |location| &location.name);
        format!("{server} (disk {}): {reason}", owner.disk)
    }
}
