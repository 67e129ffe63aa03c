//! Both ends in one process, on a file as a chunk server would have it.

use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::{LocalBlocks, Record, Shelf, serve};
use crate::block::BlockId;
use crate::block_tree::BlockTree;
use crate::ids::{DiskId, PoolId};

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
        let record = Record { segment: 1, groups_at: AHEAD, bytes_at, bytes: bytes.len() as u32 };
        Self { file, block: BlockId { pool: PoolId(1), hash: tree.hash }, record }
    }
}

impl Shelf for OneBlock {
    fn find(&self, disk: DiskId, block: &BlockId) -> Option<(Record, OwnedFd)> {
        (disk == DISK && *block == self.block).then(|| (self.record, self.file.try_clone().unwrap().into()))
    }
}

fn some_bytes() -> Vec<u8> {
    (0..BYTES).map(|at| (at * 7 / 3) as u8).collect()
}

#[tokio::test(start_paused = true)]
async fn a_block_is_read_from_its_file_and_checked_each_time() {
    let (bytes, server) = (some_bytes(), SocketAddr::from(([127, 0, 0, 1], 1)));
    let shelf = Arc::new(OneBlock::of(&bytes));
    let _serving = serve(server, shelf.clone()).unwrap();
    let blocks = LocalBlocks::default();
    let elsewhere = SocketAddr::from(([127, 0, 0, 1], 2));
    let replicas = [(DiskId(1), elsewhere), (DiskId(2), server), (DISK, server)];
    assert!(blocks.known(&shelf.block).is_none());
    let found = blocks.find(shelf.block, BYTES, &replicas).expect("one of the servers has it");
    assert!(!blocks.may_be_here(elsewhere) && blocks.may_be_here(server));
    assert!(blocks.known(&shelf.block).is_some());
    for (offset, length) in [(0, BYTES), (0, 1), (16_384, 32_768), (16_383, 2), (BYTES - 1, 1), (5, 70_000)] {
        let mut target = vec![0; length as usize];
        assert!(found.read(offset, &mut target, true), "{length} bytes at {offset}");
        assert!(target == bytes[offset as usize..(offset + length) as usize], "{length} bytes at {offset}");
    }
    assert!(!found.read(BYTES - 1, &mut [0; 2], true), "behind the end");

    // Another length than the file system knows, as a server could claim it.
    assert!(!LocalBlocks::default().find(shelf.block, BYTES - 1, &replicas).unwrap().read(0, &mut [0; 9], true));

    shelf.file.write_all_at(&[0; 4], shelf.record.bytes_at + 20_000).unwrap();
    assert!(!found.read(20_000, &mut [0; 100], true), "the bytes are others now");
    assert!(found.read(40_000, &mut [0; 100], true), "and those of other groups are not");
}

#[tokio::test(start_paused = true)]
async fn files_are_closed_after_a_moment() {
    let server = SocketAddr::from(([127, 0, 0, 1], 3));
    let shelf = Arc::new(OneBlock::of(&some_bytes()));
    let _serving = serve(server, shelf.clone()).unwrap();
    let blocks = LocalBlocks::default();
    drop(blocks.find(shelf.block, BYTES, &[(DISK, server)]).unwrap());
    blocks.close_old();
    assert!(blocks.known(&shelf.block).is_some());
    tokio::time::advance(super::client::KEPT).await;
    assert!(blocks.known(&shelf.block).is_none());
    blocks.close_old();
    assert_eq!(blocks.open_files(), 0);
}

#[test]
fn a_server_that_stops_is_another_end_after_its_next_start() {
    let server = SocketAddr::from(([127, 0, 0, 1], 4));
    let shelf = Arc::new(OneBlock::of(&some_bytes()));
    let serving = serve(server, shelf.clone()).unwrap();
    assert!(serve(server, shelf.clone()).is_err(), "one server has an address");
    drop(serving);
    let again = (0..6000).find_map(|_| {
        std::thread::sleep(std::time::Duration::from_millis(10));
        serve(server, shelf.clone()).ok()
    });
    assert!(again.is_some(), "the address is free once the server has stopped");
}
