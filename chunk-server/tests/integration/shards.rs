//! Chunk servers store compressed blocks and the shards of a 2+1 code, and do not trust their clients.

use bytes::Bytes;
use cairn_proto::block::BlockId;
use cairn_proto::block_tree::{self, BlockTree};
use cairn_proto::compression::{Encoding, encode};
use cairn_proto::erasure::Shard;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent};
use cairn_proto::ids::{Generation, PoolId, TableEpoch};
use cairn_proto::pools::Code;
use cairn_proto::protocol::chunk::{ChunkReply, ChunkRequest, GetRange, GotRange, PutBlock, PutOutcome, ShardState};
use cairn_proto::protocol::chunk_control::RepairTask;

use crate::support::cluster::{Cluster, Running, put_outcomes, put_request};
use crate::support::{bytes, name_of};

const TABLE: TableEpoch = TableEpoch(3);
const GROUP: u32 = 16 << 10;

/// A block whose first half compresses.
fn data(seed: u64) -> Bytes {
    [&[seed as u8; 100_000][..], &bytes(100_001, seed)].concat().into()
}

fn shards_of(data: &Bytes) -> (BlockId, Vec<BlockId>, Vec<Shard>) {
    let block = BlockId { pool: PoolId::with_code(Code::ALL[0]), ..name_of(data) };
    (block, block.parts().collect(), Shard::all(Code::ALL[0], data, &BlockTree::of(data), true).unwrap())
}

fn flipped(shard: &Shard) -> Shard {
    let mut data = shard.data.to_vec();
    data[5000] ^= 1;
    Shard { data: data.into(), ..shard.clone() }
}

async fn start() -> (Cluster, [Running; 3]) {
    let cluster = Cluster::start().await;
    cluster.leader.0.lock().has_classes = true;
    let servers = [cluster.chunk("chunk1").await, cluster.chunk("chunk2").await, cluster.chunk("chunk3").await];
    (cluster, servers)
}

async fn put(cluster: &Cluster, to: &Running, table: TableEpoch, put: PutBlock, payload: Vec<Bytes>) -> bool {
    let reply = cluster.ask(to, put_request(table, vec![put]), payload).await;
    reply.is_ok_and(|(reply, _)| put_outcomes(reply) == [PutOutcome::Durable])
}

async fn put_shard(cluster: &Cluster, to: &Running, name: BlockId, shard: &Shard) -> bool {
    put(cluster, to, TABLE, PutBlock::of_shard(name, to.disk, shard), vec![shard.groups.clone(), shard.data.clone()])
        .await
}

async fn stored_shard(cluster: &Cluster, from: &Running, block: BlockId) -> Option<Shard> {
    let get = ChunkRequest::GetShard(GetRange { block, disk: from.disk, offset: 0, length: u32::MAX });
    let (ChunkReply::Got(got), mut payload) = cluster.ask(from, get, Vec::new()).await.unwrap() else { panic!() };
    let part = got[0].take(&mut payload)?;
    Some(Shard { block_bytes: part.block_bytes, groups: part.proof, encoding: part.encoding, data: part.data })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_is_stored_compressed_and_is_read_by_the_group() {
    let (cluster, server) = Cluster::with_server().await;
    let (plain, table) = (data(1), TableEpoch(1));
    let (encoding, sent) = encode(&plain, true);
    let description = PutBlock { encoding, stored_bytes: sent.len() as u32, ..server.put_block(&plain) };
    let longer = PutBlock { logical_bytes: description.logical_bytes + 1, ..description.clone() };
    assert!(encoding == Encoding::Lz4 && !put(&cluster, &server, table, longer, vec![sent.clone()]).await);
    assert!(put(&cluster, &server, table, description, vec![sent]).await);
    for (offset, length) in [(GROUP, GROUP), (0, u32::MAX), (5 * GROUP, 3 * GROUP)] {
        let (got, mut payload) = cluster.get(&server, name_of(&plain), offset, length).await;
        assert!(matches!(got, GotRange::Compressed { .. }));
        let (part, hash) = (got.take(&mut payload).unwrap(), name_of(&plain).hash);
        assert!(part.offset == offset && part.plain_bytes == length.min(plain.len() as u32));
        block_tree::verify(&hash, plain.len() as u32, offset, &part.plain().unwrap(), &part.proof).unwrap();
    }
    server.server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_can_neither_store_wrong_data_shards_nor_replace_parity() {
    let ((cluster, servers), plain) = (start().await, data(1));
    let (block, names, shards) = shards_of(&plain);
    for name in [block, names[1]] {
        let whole = PutBlock { block: name, ..servers[1].put_block(&plain) };
        assert!(!put(&cluster, &servers[1], TABLE, whole, vec![plain.clone()]).await);
    }
    for wrong in [flipped(&shards[1]), shards[0].clone(), Shard { block_bytes: 200_000, ..shards[1].clone() }] {
        assert!(!put_shard(&cluster, &servers[1], names[1], &wrong).await);
    }
    assert!(!put_shard(&cluster, &servers[0], names[1], &shards[1]).await, "the disk has another position");
    for position in [0, 1, 2, 2] {
        assert!(put_shard(&cluster, &servers[position], names[position], &shards[position]).await);
    }
    let wrong = flipped(&shards[2]);
    assert!(!put_shard(&cluster, &servers[2], names[2], &wrong).await);
    let shard = PutBlock::of_shard(names[2], servers[2].disk, &wrong);
    let replace = ChunkRequest::PutShard { table: TABLE, shard, at_least: Generation(0) };
    assert!(cluster.ask(&servers[2], replace, vec![wrong.groups, wrong.data]).await.is_err());
    assert_eq!(stored_shard(&cluster, &servers[2], names[2]).await.as_ref(), Some(&shards[2]));
    for server in servers {
        server.server.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_parity_is_not_reported_as_right() {
    let ((cluster, servers), (_, names, shards)) = (start().await, shards_of(&data(1)));
    for (at, state) in [ShardState::Intact, ShardState::Intact, ShardState::Missing].into_iter().enumerate() {
        assert!(state == ShardState::Missing || put_shard(&cluster, &servers[at], names[at], &shards[at]).await);
        let verify = ChunkRequest::VerifyShard { shard: names[at], disk: servers[at].disk };
        assert_eq!(cluster.command(&servers[at], verify).await.unwrap(), ChunkReply::ShardVerified(state));
    }
    let check = ChunkRequest::CheckParity { table: TABLE, shard: names[2], disk: servers[2].disk, repair: false };
    assert!(cluster.command(&servers[2], check).await.is_err());
    for server in servers {
        server.server.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_parity_is_never_used_and_is_replaced_by_a_check_a_repair_or_a_conversion() {
    let (cluster, servers) = start().await;
    for way in 0..3 {
        let plain = data(way);
        let (block, names, shards) = shards_of(&plain);
        assert!(put_shard(&cluster, &servers[2], names[2], &flipped(&shards[2])).await);
        assert!(put_shard(&cluster, &servers[1], names[1], &shards[1]).await);
        let (block_in_replicas, disk) = (name_of(&plain), servers[0].disk);
        let decode = ChunkRequest::Convert {
            table: TABLE,
            block: block_in_replicas,
            disk,
            at_least: Generation(0),
            from: block.pool,
        };
        assert!(cluster.command(&servers[0], decode.clone()).await.is_err());
        assert!(put_shard(&cluster, &servers[0], names[0], &shards[0]).await);
        let check = |repair| ChunkRequest::CheckParity { table: TABLE, shard: names[2], disk: servers[2].disk, repair };
        assert_eq!(
            cluster.command(&servers[2], check(way == 0)).await.unwrap(),
            ChunkReply::ParityChecked { is_wrong: true }
        );
        if way == 1 {
            cluster.leader.0.lock().tasks.push(RepairTask {
                block: names[2],
                disk: servers[2].disk,
                sources: Vec::new(),
            });
            cluster.wait_for("the repair", |leader| leader.tasks.is_empty()).await;
        } else if way == 2 {
            cluster.command(&servers[0], decode).await.unwrap();
            let encode = ChunkRequest::Encode { table: TABLE, block, at_least: Generation(0), from: PoolId::DEFAULT };
            assert_eq!(cluster.command(&servers[0], encode).await.unwrap(), ChunkReply::Encoded);
        }
        assert_eq!(stored_shard(&cluster, &servers[2], names[2]).await.as_ref(), Some(&shards[2]), "{way}");
        assert_eq!(
            cluster.command(&servers[2], check(false)).await.unwrap(),
            ChunkReply::ParityChecked { is_wrong: false }
        );
    }
    for server in servers {
        server.server.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_composes_from_shards_only_if_the_extent_states_the_true_length() {
    let ((cluster, servers), plain) = (start().await, data(1));
    let (block, names, shards) = shards_of(&plain);
    for position in 1..3 {
        assert!(put_shard(&cluster, &servers[position], names[position], &shards[position]).await);
    }
    let length = plain.len() as u32;
    for block_length in [length - GROUP, length - 1, length, length + 1, 2 * length] {
        let content = ExtentContent::Block(BlockReference { block, block_offset: 90_000, block_length });
        let pieces = vec![Extent { offset: 0, length: 30_000, content }];
        let compose = ChunkRequest::Compose { table: TABLE, pool: PoolId::DEFAULT, pieces, at_least: Generation(0) };
        match cluster.command(&servers[0], compose).await {
            Ok(ChunkReply::Composed { block, .. }) => {
                assert_eq!((block_length, block), (length, name_of(&plain.slice(90_000..120_000))));
            }
            other => assert!(block_length != length && format!("{other:?}").contains("an extent says"), "{other:?}"),
        }
    }
    for server in servers {
        server.server.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_shard_is_rebuilt_and_a_conversion_fails_unless_every_shard_is_stored() {
    let ((cluster, [first, second, third]), plain) = (start().await, data(1));
    let (block, names, shards) = shards_of(&plain);
    assert!(
        put_shard(&cluster, &second, names[1], &shards[1]).await
            && put_shard(&cluster, &third, names[2], &shards[2]).await
    );
    cluster.put(&first, TABLE.0, std::slice::from_ref(&plain)).await;
    cluster.leader.0.lock().tasks.push(RepairTask { block: names[0], disk: first.disk, sources: Vec::new() });
    cluster.wait_for("the repair", |leader| leader.tasks.is_empty()).await;
    assert_eq!(stored_shard(&cluster, &first, names[0]).await.as_ref(), Some(&shards[0]));
    third.server.stop().await;
    let encode = ChunkRequest::Encode { table: TABLE, block, at_least: Generation(0), from: PoolId::DEFAULT };
    assert!(cluster.command(&first, encode).await.is_err());
    first.server.stop().await;
    second.server.stop().await;
}
