//! Any choice of enough shards restores a block, and nothing wrong is ever returned.

use bytes::Bytes;

use super::*;
use crate::block::{BlockHash, BlockId};
use crate::block_part::BlockPart;
use crate::block_tree::{BlockTree, covering_groups};
use crate::compression::{Encoding, decode};
use crate::ids::PoolId;
use crate::limits::VERIFY_GROUP_BYTES;
use crate::pools::Code;

const GROUP: u32 = VERIFY_GROUP_BYTES as u32;
const WHOLE: (u32, u32) = (0, u32::MAX);

struct Coded {
    block: Bytes,
    id: BlockId,
    shards: Vec<Shard>,
}

impl Coded {
    /// The first third of the block compresses.
    fn new(code: Code, length: u32) -> Self {
        let mut block = vec![0; length as usize];
        blake3::Hasher::new().finalize_xof().fill(&mut block[length as usize / 3..]);
        let (tree, block) = (BlockTree::of(&block), Bytes::from(block));
        let shards = Shard::all(code, &block, &tree, true).unwrap();
        assert!(
            (0..).zip(&shards).all(|(position, shard)| Shard::one(code, position, &block, &tree).unwrap() == *shard)
        );
        Self { block, id: BlockId { pool: PoolId::with_code(code), hash: tree.hash }, shards }
    }

    fn name(&self, position: usize) -> BlockId {
        self.id.parts().nth(position).unwrap()
    }

    fn window(&self, position: usize, wanted: (u32, u32)) -> Option<ShardWindow> {
        let Shard { block_bytes, groups, encoding, data } = self.shards[position].clone();
        let stripe = Stripe { code: self.id.pool.code().unwrap(), block_bytes };
        let plain = decode(encoding, &data, stripe.shard_bytes(position as u8)).unwrap();
        let range = covering_groups(plain.len() as u32, wanted.0, wanted.1).unwrap_or(0..0);
        let (data, plain_bytes) = (plain.slice(range.start as usize..range.end as usize), range.len() as u32);
        let part =
            BlockPart { block_bytes, offset: range.start, plain_bytes, encoding: Encoding::Plain, data, proof: groups };
        ShardWindow::check(&self.name(position), wanted, &part)
    }

    fn restore(&self, positions: impl IntoIterator<Item = usize>, wanted: (u32, u32)) -> Option<Restored> {
        let windows: Vec<_> = positions.into_iter().map(|position| self.window(position, wanted).unwrap()).collect();
        restore(&self.id.hash, &windows)
    }

    fn flip(&mut self, position: usize) {
        let mut data = self.shards[position].data.to_vec();
        data[9] ^= 1;
        self.shards[position].data = data.into();
    }
}

#[test]
fn every_choice_of_lost_shards_is_restored_up_to_the_parity_and_none_beyond() {
    for (code, length) in Code::ALL.into_iter().flat_map(|code| [1, GROUP + 1, 17 * GROUP - 5].map(|n| (code, n))) {
        let (coded, width) = (Coded::new(code, length), usize::from(code.width()));
        assert!((0..width).all(|position| coded.shards[position].is_valid(&coded.name(position))));
        for lost in (0..1_u32 << width).filter(|lost| lost.count_ones() <= u32::from(code.parity()) + 1) {
            let restored = coded.restore((0..width).filter(|position| (lost >> position) & 1 == 0), WHOLE);
            let expected = (lost.count_ones() <= code.parity().into()).then(|| coded.block.clone());
            assert!(restored.and_then(|restored| restored.range(0..length)) == expected, "{code}, {length}, {lost:b}");
        }
    }
}

#[test]
fn each_group_is_restored_from_one_group_of_the_other_shards() {
    let (code, length) = (Code::ALL[1], 18 * GROUP + 100);
    let (coded, stripe) = (Coded::new(code, length), Stripe { code, block_bytes: length });
    for start in (0..length).step_by(VERIFY_GROUP_BYTES) {
        let (position, range) = stripe.split(start..start + GROUP).next().unwrap();
        let wanted = (start - stripe.data_range(position).start, GROUP);
        let restored = coded.restore((0..6).filter(|other| *other != usize::from(position)), wanted).unwrap();
        assert!(restored.range(range.clone()).unwrap() == coded.block[range.start as usize..range.end as usize]);
        assert!(restored.is_decoded && restored.range(0..length).is_none());
    }
}

#[test]
fn wrong_parity_is_avoided_or_fails_but_is_never_returned() {
    let mut coded = Coded::new(Code::ALL[1], 16 * GROUP);
    assert!(Shard::survive_losses(&coded.id, &coded.shards));
    coded.flip(4);
    assert!(!Shard::survive_losses(&coded.id, &coded.shards));
    assert!(coded.shards[4].is_valid(&coded.name(4)), "parity cannot be verified alone");
    assert!(coded.restore(1..5, WHOLE).is_none());
    let restored = coded.restore(1..6, WHOLE).unwrap();
    assert!(restored.range(0..16 * GROUP).unwrap() == coded.block && restored.suspects.iter().eq(&[4]));
}

#[test]
fn a_shard_is_valid_only_with_its_own_data_name_and_length() {
    let mut coded = Coded::new(Code::ALL[1], 16 * GROUP - 9);
    assert_eq!(coded.shards[0].encoding, Encoding::Lz4);
    let last = coded.shards[3].clone();
    assert!(!last.is_valid(&coded.name(2)) && !last.is_valid(&coded.id));
    assert!(!last.is_valid(&BlockId { hash: BlockHash([0; 32]), ..coded.name(3) }));
    assert!(!Shard { data: coded.block.clone(), ..last.clone() }.is_valid(&coded.name(3)));
    let shorter = Shard { block_bytes: last.block_bytes - 1, data: last.data.slice(..last.data.len() - 1), ..last };
    assert!(!shorter.is_valid(&coded.name(3)));
    coded.flip(3);
    assert!(!coded.shards[3].is_valid(&coded.name(3)) && coded.window(3, WHOLE).is_none());
}

#[test]
fn a_shard_with_a_wrong_block_length_does_not_spoil_the_others() {
    let mut coded = Coded::new(Code::ALL[1], 16 * GROUP - 9);
    coded.shards[0].block_bytes -= 1;
    let restored = coded.restore(0..5, WHOLE).unwrap();
    assert!(restored.range(0..restored.stripe.block_bytes).unwrap() == coded.block);
}

/// Parity is stored, so a new version of the library must compute the same bytes.
#[test]
fn parity_is_permanent() {
    let hashes = Code::ALL.map(|code| {
        let shards = Coded::new(code, 17 * GROUP - 5).shards;
        let parity: Vec<u8> = shards[code.data().into()..].iter().flat_map(|shard| shard.data.to_vec()).collect();
        format!("{:?}", BlockHash::of(&parity))[..16].to_owned()
    });
    assert_eq!(hashes, ["f624b0b46cbc8840", "ea23d965821e363f", "87cca248f434fb7a"]);
}
