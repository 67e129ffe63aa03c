//! Asks the owners of a block whether they already have the block, before the client sends the data. This request is
//! called a probe. A probe avoids sending duplicate data. It also avoids a second upload of a block whose replicas only
//! need a newer garbage collection generation. If an owner does not respond quickly, the client sends the block to that
//! owner.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::chunk_client::Shared;
use cairn_net::transport::request as send_request;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, Generation, RequestId};
use cairn_proto::partition_table::{PartitionRow, PartitionTable};
use cairn_proto::protocol::Service;
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::typed;

/// The timeout of a probe. It is short because a probe must not take longer than sending the block would.
const PROBE_TIMEOUT: Duration = Duration::from_millis(50);
/// The timeout of a probe that raises the garbage collection generation of a replica. Such a probe takes longer,
/// because the server must sync its disk.
const RAISE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the owners that have an intact, durable replica whose garbage collection generation is `at_least` or newer.
/// The result includes the generation of each replica.
pub(super) async fn holders(
    shared: &Arc<Shared>,
    request: RequestId,
    table: &PartitionTable,
    row: &PartitionRow,
    block: BlockId,
    at_least: Generation,
) -> BTreeMap<DiskId, Generation> {
    let time_limit = if at_least == Generation(0) { PROBE_TIMEOUT } else { RAISE_TIMEOUT };
    let mut questions = FuturesUnordered::new();
    for disk in row.write_set() {
        let Some(location) = table.disks.get(&disk).filter(|at| !shared.health.is_suspect(at.address)) else {
            continue;
        };
        let held = typed!(ChunkRequest::Held { table: table.epoch, disk, blocks: vec![(block, at_least)] });
        let asked = async move {
            let (transport, address) = (&*shared.transport, location.address);
            let answer = send_request(transport, address, Service::Chunk, request, time_limit, &held.message, vec![]);
            let (reply, _) = answer.await.ok()?;
            held.expected.of(reply).ok()?.first().copied().flatten().map(|generation| (disk, generation))
        };
        questions.push(tokio::time::timeout(time_limit, asked));
    }
    let mut holders = BTreeMap::new();
    while let Some(answer) = questions.next().await {
        match answer.ok().flatten().filter(|(_, generation)| *generation >= at_least) {
            Some((disk, generation)) => drop(holders.insert(disk, generation)),
            // One owner did not confirm that it has the block, so the block is most likely new. The client therefore
            // does not wait for the other owners.
            None if at_least == Generation(0) => break,
            None => {}
        }
    }
    holders
}
