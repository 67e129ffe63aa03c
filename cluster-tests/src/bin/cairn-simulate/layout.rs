//! The simulated cluster: its name and numbers, and which machine is what.

use cairn_proto::block::BlockId;
use cairn_proto::ids::ClusterId;
use cairn_proto::tunables::Tunables;

use crate::network::Node;

/// The cluster of every simulation.
pub(crate) const CLUSTER: ClusterId = ClusterId(0xca1e_0001);
/// Few, so that tables travel fast.
pub(crate) const PARTITIONS: u32 = 16;
/// Copies of a block.
pub(crate) const REPLICAS: u8 = 3;
/// Programs of a client.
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

/// Those that the pool of a block asks for.
pub(crate) fn replicas(block: &BlockId) -> usize {
    block.pool.replicas().unwrap_or(REPLICAS).into()
}

/// So many of them are there before a commit refers to the block.
pub(crate) fn quorum(block: &BlockId) -> usize {
    replicas(block) / 2 + 1
}

/// Which machines there are: metadata servers, chunk servers, clients, in this order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    pub(crate) metadata: usize,
    pub(crate) chunk: usize,
    pub(crate) clients: usize,
    /// The last chunk server is a copy of the first one's machine, and off at first.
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

    /// The machine of which this one has the identity: itself, but for the twin.
    pub(crate) fn identity(self, node: Node) -> Node {
        if Some(node) == self.twin() { self.metadata } else { node }
    }

    /// The machine with another one's identity.
    pub(crate) fn twin(self) -> Option<Node> {
        self.has_twin.then(|| self.servers() - 1)
    }
}
