//! Plain blocks, compressed blocks and shards share segments, although their records are not as long as their blocks.

use bytes::Bytes;
use cairn_chunk::block_store::in_memory::{FaultyDisk, ForgetfulIndex};
use cairn_chunk::block_store::options::Threads;
use cairn_chunk::block_store::{DiskStore, PreparedBlock, StoreOptions};
use cairn_proto::block::BlockId;
use cairn_proto::block_tree::BlockTree;
use cairn_proto::compression::encode;
use cairn_proto::erasure::Shard;
use cairn_proto::ids::{Generation, PoolId};
use cairn_proto::pools::Code;
use cairn_proto::protocol::chunk::PutOutcome;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::support::{bytes, is_found, name_of, open_in_memory, quiet, read, read_whole};

/// Returns the name and the record of a block or of one of its shards, and the data of a whole block.
fn random_record(rng: &mut StdRng) -> ((BlockId, Option<Bytes>), PreparedBlock) {
    let (zeros, noise) = (rng.random_range(0..200_000), 1 << rng.random_range(3..17));
    let data: Bytes = [&bytes(noise, rng.random())[..], &vec![0; zeros]].concat().into();
    if rng.random_bool(0.5) {
        let (encoding, sent) = encode(&data, rng.random_bool(0.8));
        let prepared = PreparedBlock::check(name_of(&data), encoding, data.len() as u32, sent).unwrap();
        return ((name_of(&data), Some(data)), prepared);
    }
    let (code, position) = (Code::ALL[1], rng.random_range(0..6));
    let name = BlockId { pool: PoolId::with_code(code), ..name_of(&data) }.parts().nth(position.into()).unwrap();
    let shard = Shard::one(code, position, &data, &BlockTree::of(&data)).unwrap();
    ((name, None), PreparedBlock::of_shard(name, shard).unwrap())
}

fn assert_intact(store: &DiskStore, kept: &[(BlockId, Option<Bytes>)]) {
    for (name, data) in kept {
        assert!(store.has(name) && store.verify(name), "{name}");
        if let Some(data) = data {
            assert!(is_found(&read_whole(store, data)) && is_found(&read(store, data, data.len() as u32 / 2, 1)));
        }
    }
}

#[tokio::test]
async fn records_survive_the_deletion_of_their_neighbors_a_rewrite_and_the_loss_of_the_index() {
    for seed in 0..6 {
        let (rng, disk, index) = (&mut StdRng::seed_from_u64(seed), FaultyDisk::default(), ForgetfulIndex::default());
        if seed % 2 == 1 {
            disk.keep_space_of_holes();
        }
        let options = StoreOptions { segment_bytes: 500_000, threads: Threads::Callers, ..quiet() };
        let store = open_in_memory(&disk, &index, options);
        let (mut kept, records): (Vec<_>, Vec<_>) = (0..150).map(|_| random_record(rng)).unzip();
        assert!(store.put(records).await.iter().all(|outcome| *outcome == PutOutcome::Durable));
        let (length, saved) = (store.usage().live_bytes, store.saved_bytes());
        // The active segment is longer than its records.
        assert!((length..length + options.segment_bytes).contains(&disk.length()), "seed {seed}");

        let gone: Vec<BlockId> = kept.extract_if(.., |_| rng.random_bool(0.7)).map(|(name, _)| name).collect();
        store.delete(&gone, Generation(2)).unwrap();
        store.reclaim();
        assert_intact(&store, &kept);
        let (live_bytes, still_saved) = (store.usage().live_bytes, store.saved_bytes());
        assert!(live_bytes + store.usage().dead_bytes < length && (1..saved).contains(&still_saved), "seed {seed}");

        drop(store);
        let store = open_in_memory(&disk, &index, options);
        assert_eq!((store.usage().live_bytes, store.saved_bytes()), (live_bytes, still_saved));
        drop(store);
        assert_intact(&open_in_memory(&disk, &ForgetfulIndex::default(), options), &kept);
    }
}
