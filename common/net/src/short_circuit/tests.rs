//! Both ends in one process, on a file as a chunk server would have it.

use std::fs::File;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::{BlockLocator, LocalBlocks, Record, Replica, serve};
use crate::transport::local::Connector;
use crate::transport::local::test_network::{Network, address};
use cairn_proto::block::BlockId;
use cairn_proto::block_tree::BlockTree;
use cairn_proto::ids::{DiskId, PoolId};
use cairn_proto::protocol::Role;

const DISK: DiskId = DiskId(3);
const BYTES: u32 = 100_000;
/// What is in the file before the block.
const AHEAD: u64 = 777;

/// A file with one block.
struct OneBlock {
    file: File,
    block: BlockId,
    record: Record,
}

impl OneBlock {
    fn of(bytes: &[u8]) -> Self {
        let tree = BlockTree::of(bytes);
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&[1; AHEAD as usize]).unwrap();
        file.write_all(tree.groups.as_flattened()).unwrap();
        file.write_all(bytes).unwrap();
        let bytes_at = AHEAD + tree.groups.as_flattened().len() as u64;
        let record = Record { segment: 1, groups_at: AHEAD, bytes_at, bytes: bytes.len() as u32, is_compressed: false };
        Self { file, block: BlockId { pool: PoolId(1), hash: tree.hash }, record }
    }
}

impl BlockLocator for OneBlock {
    fn find(&self, disk: DiskId, block: &BlockId) -> Option<(Record, OwnedFd)> {
        (disk == DISK && *block == self.block).then(|| (self.record, self.file.try_clone().unwrap().into()))
    }
}

fn some_bytes() -> Vec<u8> {
    (0..BYTES).map(|at| (at * 7 / 3) as u8).collect()
}

async fn connected(network: &Arc<Network>, replicas: &[Replica]) -> LocalBlocks {
    let blocks = LocalBlocks::new(Connector::unhurried(network.transport()));
    blocks.connect(replicas).await;
    // On this single thread the server needs a turn to start the connection's own thread.
    tokio::task::yield_now().await;
    blocks
}

#[tokio::test]
async fn a_block_is_read_from_its_file_and_checked_each_time() {
    let (bytes, server, elsewhere, network) = (some_bytes(), address(), address(), Arc::new(Network::default()));
    let locator = Arc::new(OneBlock::of(&bytes));
    let _serving = serve(server, network.pending.clone(), locator.clone()).unwrap();
    let replicas = [(DiskId(1), elsewhere), (DiskId(2), server), (DISK, server)];
    let other = connected(&network, &replicas).await;
    let blocks = connected(&network, &replicas[1..]).await;
    tokio::time::pause();
    blocks.connect(&replicas).await;
    assert_eq!(network.counts(), (2, 0), "each client connects once");
    assert!(blocks.known(&locator.block).is_none());
    let found = blocks.find(locator.block, BYTES, &replicas).expect("one of the servers has it");
    assert!(!blocks.may_be_here(elsewhere) && blocks.may_be_here(server));
    assert!(blocks.known(&locator.block).is_some());
    for (offset, length) in [(0, BYTES), (0, 1), (16_384, 32_768), (16_383, 2), (BYTES - 1, 1), (5, 70_000)] {
        let mut target = vec![0; length as usize];
        assert!(found.read(offset, &mut target, true), "{length} bytes at {offset}");
        assert!(target == bytes[offset as usize..(offset + length) as usize], "{length} bytes at {offset}");
    }
    assert!(!found.read(BYTES - 1, &mut [0; 2], true), "behind the end");

    // Another length than the file system knows, as a server could claim it.
    assert!(!other.find(locator.block, BYTES - 1, &replicas).unwrap().read(0, &mut [0; 9], true));

    locator.file.write_all_at(&[0; 4], locator.record.bytes_at + 20_000).unwrap();
    assert!(!found.read(20_000, &mut [0; 100], true), "the bytes are others now");
    assert!(found.read(40_000, &mut [0; 100], true), "and those of other groups are not");
}

#[tokio::test]
async fn files_are_closed_after_a_moment() {
    let (server, network) = (address(), Arc::new(Network::default()));
    let locator = Arc::new(OneBlock::of(&some_bytes()));
    let _serving = serve(server, network.pending.clone(), locator.clone()).unwrap();
    let blocks = connected(&network, &[(DISK, server)]).await;
    tokio::time::pause();
    drop(blocks.find(locator.block, BYTES, &[(DISK, server)]).unwrap());
    blocks.close_old();
    assert!(blocks.known(&locator.block).is_some());
    tokio::time::advance(super::client::KEPT).await;
    assert!(blocks.known(&locator.block).is_none());
    blocks.close_old();
    assert_eq!(blocks.open_files(), 0);
}

#[tokio::test]
async fn a_server_that_stops_is_another_end_after_its_next_start() {
    let (server, network) = (address(), Arc::new(Network::default()));
    let (locator, replicas) = (Arc::new(OneBlock::of(&some_bytes())), [(DISK, server)]);
    let start = || serve(server, network.pending.clone(), locator.clone());
    let serving = start().unwrap();
    assert!(start().is_err(), "one server has an address");
    let blocks = connected(&network, &replicas).await;
    drop(serving);
    tokio::task::yield_now().await;
    let _serving = start().expect("the address is free once the server has stopped");
    assert!(blocks.find(locator.block, BYTES, &replicas).is_none(), "the connection has ended with its server");
    blocks.connect(&replicas).await;
    tokio::task::yield_now().await;
    assert!(blocks.find(locator.block, BYTES, &replicas).is_some());
}

#[tokio::test]
async fn no_file_is_passed_after_either_end_is_revoked() {
    for role in [Role::Mount, Role::Chunk] {
        let (server, network) = (address(), Arc::new(Network::default()));
        let (locator, replicas) = (Arc::new(OneBlock::of(&some_bytes())), [(DISK, server)]);
        let _serving = serve(server, network.pending.clone(), locator.clone()).unwrap();
        let blocks = connected(&network, &replicas).await;
        assert!(blocks.find(locator.block, BYTES, &replicas).is_some());
        blocks.forget(&locator.block);
        network.revoke(role);
        tokio::task::yield_now().await;
        assert!(blocks.find(locator.block, BYTES, &replicas).is_none(), "{role:?}");
        blocks.connect(&replicas).await;
        assert!(!blocks.may_be_here(server), "{role:?}");
    }
}
