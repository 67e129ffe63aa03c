//! Finds out what the blocks belong to. The metadata shows who holds a block, and the chunk servers show its size. Of
//! a pool with many blocks, only a sample is examined.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, PoolId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::account::{Contents, Held};

use super::layout::Layout;
use crate::leader::context::{Context, read_state};
use crate::leader::planner::sizes;
use crate::namespace::block_holders::{Holder, holder};
use crate::namespace::{block_sample, cluster};

/// The number of blocks of each pool that are examined.
const SAMPLE_SIZE: usize = 2048;
/// How often further disks are asked about the blocks that the earlier ones do not have.
const ROUNDS: usize = 3;

/// The data in each pool that has any.
#[derive(Default)]
pub(super) struct Survey(BTreeMap<PoolId, PoolSurvey>);

#[derive(Debug, PartialEq)]
struct PoolSurvey {
    /// The bytes of each holder without redundancy, or `None` if no chunk server has told a size.
    held: Option<[f64; 4]>,
    /// A lower bound of the bytes that only the trash holds.
    freed_by_expiry: f64,
    is_estimated: bool,
}

impl PoolSurvey {
    /// Sums up blocks, each with its size if that is known. `scale` is the number of blocks that each one represents.
    fn of(blocks: &[(Holder, Option<u64>)], scale: Option<f64>) -> Self {
        let sizes = || blocks.iter().filter_map(|(_, size)| *size);
        let average = sizes().sum::<u64>().checked_div(sizes().count() as u64);
        let held = average.map(|average| {
            let mut held = [0.0; 4];
            for (holder, size) in blocks {
                held[*holder as usize] += size.unwrap_or(average) as f64 * scale.unwrap_or(1.0);
            }
            held
        });
        let trash = || blocks.iter().filter(|(holder, _)| *holder == Holder::Trash).filter_map(|(_, size)| *size);
        let (sum, squares) = (trash().sum::<u64>() as f64, trash().map(|size| (size as f64).powi(2)).sum::<f64>());
        // A sample may overstate the trash, so two standard deviations do not count.
        let freed_by_expiry = scale.map_or(sum, |scale| ((sum - 2.0 * squares.sqrt()) * scale).max(sum));
        Self { held, freed_by_expiry, is_estimated: scale.is_some() || sizes().count() < blocks.len() }
    }
}

impl Survey {
    /// Examines the present state, with the help of the `working` disks.
    pub(super) async fn take(context: &Context, mut working: BTreeSet<DiskId>) -> Result<Self, ServiceError> {
        let (view, table) = (context.group.view(), context.partition_table()?);
        let sample = read_state(move || {
            let mut sample = Vec::new();
            for pool in [PoolId::DEFAULT].into_iter().chain(cluster::pools(&*view)?) {
                let (blocks, scale) = block_sample::take(&*view, pool, SAMPLE_SIZE)?;
                for block in blocks {
                    sample.extend(holder(&*view, &block)?.map(|holder| (block, scale, holder)));
                }
            }
            Ok(sample)
        });
        let (sample, mut stored) = (sample.await?, BTreeMap::<BlockId, u64>::new());
        for _ in 0..ROUNDS {
            let missing = sample.iter().filter(|(block, ..)| !stored.contains_key(block));
            let missing = Vec::from_iter(missing.map(|(block, scale, _)| (*block, *scale)));
            let sources = sizes::sources(&table, &missing, &working);
            working.retain(|disk| sources.iter().all(|(_, source)| source != disk));
            stored.extend(sizes::stored_on(context, &table, sources).await);
        }
        let pools = sample.chunk_by(|a, b| a.0.pool == b.0.pool).map(|pool| {
            let blocks = Vec::from_iter(pool.iter().map(|(block, _, holder)| (*holder, stored.get(block).copied())));
            (pool[0].0.pool, PoolSurvey::of(&blocks, pool[0].1))
        });
        Ok(Self(pools.collect()))
    }

    /// Returns the sizes of all holders, unless those of a pool are unknown.
    pub(super) fn contents(&self, layout: &Layout) -> Option<Contents> {
        let mut all = [Held::default(); 4];
        for (pool, survey) in &self.0 {
            let redundancy: f64 = layout.loads(*pool).sum();
            for (sum, bytes) in all.iter_mut().zip(survey.held?) {
                sum.data_bytes = sum.data_bytes.saturating_add(bytes as u64);
                sum.disk_bytes = sum.disk_bytes.saturating_add((bytes * redundancy) as u64);
            }
        }
        let ([files, snapshots, backups, trash], is_estimated) = (all, self.0.values().any(|pool| pool.is_estimated));
        Some(Contents { files, snapshots, backups, trash, is_estimated })
    }

    /// Returns whether the expiry of the trash is known to delete blocks.
    pub(super) fn expiry_frees_space(&self) -> bool {
        self.0.values().any(|pool| pool.freed_by_expiry > 0.0)
    }

    /// Returns what the expiry of the trash frees on each disk of the layout.
    pub(super) fn freed_by_expiry(&self, layout: &Layout) -> Vec<u64> {
        let mut freed = vec![0_u64; layout.disks.len()];
        for (pool, survey) in &self.0 {
            for (sum, load) in freed.iter_mut().zip(layout.loads(*pool)) {
                *sum = sum.saturating_add((survey.freed_by_expiry * load) as u64);
            }
        }
        freed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_of_unknown_size_is_estimated_but_frees_nothing() {
        let mut blocks = vec![(Holder::Files, Some(10)), (Holder::Backups, Some(20)), (Holder::Trash, Some(60))];
        let exact = PoolSurvey { held: Some([10.0, 0.0, 20.0, 60.0]), freed_by_expiry: 60.0, is_estimated: false };
        assert_eq!(PoolSurvey::of(&blocks, None), exact);
        blocks.push((Holder::Trash, None));
        let estimated = PoolSurvey { held: Some([10.0, 0.0, 20.0, 90.0]), is_estimated: true, ..exact };
        assert_eq!(PoolSurvey::of(&blocks, None), estimated);
        assert_eq!(PoolSurvey::of(&blocks[3..], None), PoolSurvey { held: None, freed_by_expiry: 0.0, ..estimated });
    }

    #[test]
    fn a_sample_frees_only_what_chance_cannot_explain() {
        let freed = |count| PoolSurvey::of(&vec![(Holder::Trash, Some(10)); count], Some(1000.0)).freed_by_expiry;
        assert_eq!([4, 100].map(freed), [40.0, 800_000.0]);
    }
}
