//! The constants of the simulated cluster, and the role of each machine.

use cairn_proto::block::BlockId;
use cairn_proto::ids::ClusterId;
use cairn_proto::tunables::Tunables;

use crate::network::Node;

/// The cluster ID of every simulation.
pub(crate) const CLUSTER: ClusterId = ClusterId(0xca1e_0001);
/// There are few partitions, so that partition tables are small.
pub(crate) const PARTITIONS: u32 = 16;
/// The default replication factor.
pub(crate) const REPLICAS: u8 = 3;
/// The number of workers on each client.
pub(crate) const WORKERS: u32 = 2;

/// The small limits of a seed. The checker compares whole cells, so blocks and inline extents end where cells do, and a
/// write of four cells is at most three extents.
pub(crate) fn small_limits(seed: u64, cell_bytes: usize) -> Tunables {
    let mut limits = Tunables::small(seed);
    if cell_bytes <= Tunables::PRODUCTION.inline_bytes {
        limits.inline_bytes = limits.inline_bytes.next_multiple_of(cell_bytes);
        limits.extent_page_inline_bytes = limits.extent_page_inline_bytes.max(limits.inline_bytes);
    }
    if limits.block_bytes < Tunables::PRODUCTION.block_bytes {
        limits.block_bytes = limits.block_bytes.next_multiple_of(2 * cell_bytes as u64);
    }
    limits
}

/// Returns the replication factor of a block's pool. A shard has one replica.
pub(crate) fn replicas(block: &BlockId) -> usize {
    block.pool.copies(REPLICAS).into()
}

/// Returns the number of replicas of a block or a shard that must exist before a commit references the block.
pub(crate) fn quorum(block: &BlockId) -> usize {
    replicas(block) / 2 + 1
}

/// The machines of a run. They are numbered in this order: metadata servers, chunk servers, clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    pub(crate) metadata: usize,
    pub(crate) chunk: usize,
    pub(crate) clients: usize,
    /// Whether the last chunk server is a clone of the first one's machine. The clone is initially off.
    pub(crate) has_twin: bool,
}

impl Layout {
    pub(crate) fn machines(self) -> usize {
        self.metadata + self.chunk + self.clients
    }

    pub(crate) fn servers(self) -> usize {
        self.metadata + self.chunk
    }

    pub(crate) fn first_client(self) -> usize {
        self.servers()
    }

    /// Returns the machine whose identity this one has. Only the twin has another machine's identity.
    pub(crate) fn identity(self, node: Node) -> Node {
        if Some(node) == self.twin() { self.metadata } else { node }
    }

    /// Returns the cloned machine, if there is one.
    pub(crate) fn twin(self) -> Option<Node> {
        self.has_twin.then(|| self.servers() - 1)
    }
}
