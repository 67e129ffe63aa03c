//! A chunk server builds a block from ranges of blocks that it or another server stores.

use bytes::Bytes;
use cairn_net::transport::TransportError;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent};
use cairn_proto::ids::{Generation, PoolId, TableEpoch};
use cairn_proto::limits::MAX_BLOCK_BYTES;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, PutOutcome};

use crate::support::cluster::Cluster;
use crate::support::{bytes, name_of};

fn piece(offset: u64, of: &Bytes, block_offset: u32, length: u64) -> Extent {
    let reference = BlockReference { block: name_of(of), block_offset, block_length: of.len() as u32 };
    Extent { offset, length, content: ExtentContent::Block(reference) }
}

fn compose(table: u64, pieces: Vec<Extent>) -> ChunkRequest {
    ChunkRequest::Compose { table: TableEpoch(table), pool: PoolId::DEFAULT, pieces, at_least: Generation(7) }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_is_built_from_any_owner_and_stored_only_by_an_owner() {
    let cluster = Cluster::start().await;
    let (one, two) = (cluster.chunk("chunk1").await, cluster.chunk("chunk2").await);
    let (large, small) = (bytes(200_000, 1), bytes(300, 2));
    cluster.put(&one, 2, std::slice::from_ref(&large)).await;
    cluster.put(&two, 2, &[large.clone(), small.clone()]).await;
    let pieces = vec![
        piece(0, &large, 199_990, 10),
        Extent { offset: 10, length: 2, content: ExtentContent::Inline("ab".into()) },
        piece(12, &small, 5, 100),
        piece(112, &large, 16_000, 40_000),
        piece(40_112, &large, 17_000, 8),
    ];
    let data = [&large[199_990..], b"ab", &small[5..105], &large[16_000..56_000], &large[17_000..17_008]].concat();
    let (block, stored) = (name_of(&data), Some((one.disk, PutOutcome::Durable, Generation(7))));
    let reply = cluster.command(&one, compose(2, pieces.clone())).await.unwrap();
    assert_eq!(reply, ChunkReply::Composed { block, stored });
    assert_eq!(cluster.get(&one, block, 0, u32::MAX).await.1, data);

    let unreadable = cluster.command(&one, compose(2, vec![piece(0, &bytes(9, 3), 0, 9)])).await;
    assert!(matches!(unreadable, Err(TransportError::Refused { error: ServiceError::Unavailable { .. }, .. })));

    {
        let mut leader = cluster.leader.0.lock();
        (leader.owner, leader.epoch) = (Some(two.disk), 3);
    }
    assert_eq!(cluster.command(&one, compose(3, pieces)).await.unwrap(), ChunkReply::Composed { block, stored: None });
    one.server.stop().await;
    two.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pieces_must_form_one_block() {
    let (cluster, server) = Cluster::with_server().await;
    let (full, most) = (bytes(MAX_BLOCK_BYTES, 1), MAX_BLOCK_BYTES as u64);
    cluster.put(&server, 1, std::slice::from_ref(&full)).await;
    let whole = cluster.command(&server, compose(1, vec![piece(0, &full, 0, most)])).await;
    assert!(matches!(whole, Ok(ChunkReply::Composed { block, .. }) if block == name_of(&full)), "{whole:?}");
    for pieces in [
        vec![],
        vec![piece(0, &full, 0, 0)],
        vec![piece(1, &full, 0, 1)],
        vec![piece(0, &full, 1, most)],
        vec![piece(0, &full, u32::MAX, 2)],
        vec![piece(0, &full, 0, most), piece(most, &full, 0, 1)],
        vec![Extent { offset: 0, length: 3, content: ExtentContent::Inline("ab".into()) }],
        vec![Extent { offset: 0, length: 3, content: ExtentContent::Unwritten }],
    ] {
        let reply = cluster.command(&server, compose(1, pieces.clone())).await;
        let is_invalid = matches!(reply, Err(TransportError::Refused { error: ServiceError::Invalid { .. }, .. }));
        assert!(is_invalid, "{pieces:?}: {reply:?}");
    }
    server.server.stop().await;
}
