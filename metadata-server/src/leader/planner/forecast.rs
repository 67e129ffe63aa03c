//! Computes the state in which the background work ends, without and with a change, and compares the two. Work that is
//! already pending counts in both, so a change is refused only if it increases the space that is missing.

use std::collections::{BTreeMap, BTreeSet};

use cairn_admin::cluster_report::{bytes, counted};
use cairn_proto::background_space;
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, PartitionId, PoolId};
use cairn_proto::limits::MAX_BLOCK_BYTES;
use cairn_proto::partition_table::{PartitionRow, PartitionTable};
use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::plan::{FullestDisk, Outcome, Tolerance};
use cairn_proto::storage_class::StorageClass;

use super::proposal::{Proposal, Settings};
use super::sizes::{Contents, Size};
use crate::leader::replication::copy_selection::{can_stand_in, shares};
use crate::leader::replication::headroom::part_bytes;
use crate::placement::{PlacementDisk, settle, tolerated};

/// The space of a disk, as it was last reported.
pub(super) struct Space {
    pub(super) disk: DiskId,
    pub(super) server: String,
    pub(super) capacity_bytes: u64,
    pub(super) free_bytes: u64,
    pub(super) live_bytes: Option<u64>,
}

/// The present state, from which a forecast starts.
pub(super) struct Forecast<'t> {
    pub(super) table: &'t PartitionTable,
    pub(super) partitions: u32,
    pub(super) spaces: Vec<Space>,
    /// The compressed sizes of blocks.
    pub(super) stored: BTreeMap<BlockId, u64>,
}

/// The state after all moves and conversions.
struct End<'f> {
    table: PartitionTable,
    disks: Vec<DiskEnd<'f>>,
    moved_bytes: u64,
    /// The space of converted blocks that snapshots or backups retain.
    retained_bytes: u64,
}

struct DiskEnd<'f> {
    space: &'f Space,
    label: Option<DiskLabel>,
    /// The bytes by which the disk's data grows.
    gain: i128,
    /// The bytes that must stay free.
    floor: u64,
}

impl DiskEnd<'_> {
    fn missing_bytes(&self) -> u64 {
        unsigned(self.gain).saturating_sub(self.space.free_bytes.saturating_sub(self.floor))
    }

    fn used_bytes(&self) -> u64 {
        unsigned(i128::from(self.space.capacity_bytes) - i128::from(self.space.free_bytes) + self.gain)
    }
}

impl Forecast<'_> {
    /// Returns what the change does. The sizes assume that unresponsive servers return, but the data must fit before
    /// their return as well.
    pub(super) fn outcome(&self, mut proposal: Proposal) -> Outcome {
        let mut at_first = self.compare(&proposal);
        let weakening = self.hidden_weakening(&proposal, &at_first.tolerances);
        let silent = proposal.changed.disks.iter().filter(|disk| !disk.gains).count();
        if silent == 0 {
            at_first.notes.extend(weakening);
            return at_first;
        }
        proposal.unchanged.disks.iter_mut().chain(&mut proposal.changed.disks).for_each(|disk| disk.gains = true);
        let mut outcome = self.compare(&proposal);
        outcome.notes.extend(weakening);
        outcome.notes.push(format!(
            "the sizes assume the return of {}, whose present free space is unknown",
            counted(silent as u64, "unavailable disk")
        ));
        Outcome { refusal: at_first.refusal.or(outcome.refusal), tolerances: at_first.tolerances, ..outcome }
    }

    /// Returns a note if the new class is weaker but the tolerances do not show that, as while a server is down.
    fn hidden_weakening(&self, proposal: &Proposal, tolerances: &[Tolerance]) -> Option<String> {
        let (former, class) = proposal.unchanged.class.zip(proposal.changed.class)?;
        let [old, new] = [former, class].map(|class| class.pool.copies(self.table.replicas));
        let is_shown =
            tolerances.iter().filter_map(|one| one.before.zip(one.after)).any(|(before, after)| after.0 < before.0);
        (new < old && !is_shown)
            .then(|| format!("in a healthy cluster, the class {class} tolerates fewer failures than the present one"))
    }

    fn compare(&self, proposal: &Proposal) -> Outcome {
        let (without, with) = (self.end(proposal, &proposal.unchanged), self.end(proposal, &proposal.changed));
        let mut notes = self.notes(proposal, &without, &with);
        let worse = with.worsened(&without, proposal.sampling_error()).filter(|_| !proposal.is_reset);
        let refusal = worse.map(|disk| with.shortage(disk));
        let short = with.disks.iter().find(|disk| refusal.is_none() && disk.missing_bytes() > 0);
        notes.extend(short.map(|disk| format!("some work may wait, because {}", with.shortage(disk))));
        notes.extend(
            proposal.changed.class.and_then(|class| with.too_full_to_convert(class.last_pool(self.table.replicas))),
        );
        let share =
            |disk: &&DiskEnd| (u128::from(disk.used_bytes()) << 32) / u128::from(disk.space.capacity_bytes.max(1));
        let fullest = with.disks.iter().max_by_key(share).map(|disk| FullestDisk {
            disk: disk.space.disk,
            server: disk.space.server.clone(),
            capacity_bytes: disk.space.capacity_bytes,
            used_bytes: disk.used_bytes(),
        });
        let tolerances = self.tolerances(proposal, &with.table);
        Outcome { moved_bytes: with.moved_bytes, fullest, tolerances, notes, refusal }
    }

    fn end(&self, proposal: &Proposal, settings: &Settings) -> End<'_> {
        let table = settle(&settings.disks, self.partitions, self.table, &settings.pools);
        let labels = BTreeMap::from_iter(settings.disks.iter().map(|disk| (disk.disk, disk.label)));
        // A conversion to a pool that lacks a server waits, and frees nothing.
        let is_ready =
            |pool: &PoolId| table.contains(*pool) && owners(&table, *pool).all(|disk| labels.contains_key(disk));
        let ready: Vec<PoolId> = settings.pools.iter().copied().filter(is_ready).collect();
        let ([present, kept, created], retained_bytes, growth) = self.contents(proposal, settings, &ready);
        let current = |_: PartitionId, row: &PartitionRow| row.current.clone();
        let copied = kept.by_disk(&table, |partition, row| {
            row.current.iter().copied().filter(|disk| !self.table.row(partition).current.contains(disk)).collect()
        });
        let mut share_growth = BTreeMap::<DiskId, i128>::new();
        for (pool, bytes) in growth {
            for (disk, share) in shares(if bytes < 0 { self.table } else { &table }, pool) {
                *share_growth.entry(disk).or_default() += bytes * i128::from(share);
            }
        }
        let (kept, created) = (kept.by_disk(&table, current), created.by_disk(&table, current));
        let (least, most) =
            (present.by_disk(self.table, current), present.by_disk(self.table, |_, row| row.write_set()));
        let is_sampled = proposal.blocks.iter().any(|(_, scale)| scale.is_some());
        let mut disks = Vec::new();
        for (space, label) in self.spaces.iter().filter_map(|space| Some((space, *labels.get(&space.disk)?))) {
            let of = |loads: &BTreeMap<DiskId, i128>| loads.get(&space.disk).copied().unwrap_or(0);
            // Only the disk knows how much it has received of the partitions that are moving to it. Anything beyond
            // these is about to be deleted, unless it is the error of a sample.
            let now = space
                .live_bytes
                .map_or(0, i128::from)
                .clamp(of(&least), if is_sampled { of(&most) } else { i128::MAX });
            // A disk lends its floor to a conversion that reduces its share, even if it gains a few blocks by chance.
            let lends = settings.class.is_some() && of(&share_growth) < 0;
            let floor = if lends { 0 } else { background_space::floor(space.capacity_bytes) };
            disks.push(DiskEnd { space, label, gain: of(&kept) + of(&created) - now, floor });
        }
        End { table, disks, moved_bytes: unsigned(copied.values().chain(created.values()).sum()), retained_bytes }
    }

    /// Returns the present data, the part of it that stays in its pools, and the data that conversions create. Also
    /// returns the space of the converted blocks that are retained, and the plain bytes that each pool gains. Only a
    /// block that may borrow space counts as leaving its pool.
    fn contents(
        &self,
        proposal: &Proposal,
        settings: &Settings,
        ready: &[PoolId],
    ) -> ([Contents; 3], u64, BTreeMap<PoolId, i128>) {
        let [mut present, mut kept, mut created] = <[Contents; 3]>::default();
        let (default, mut retained, mut growth) = (self.table.replicas, 0.0, BTreeMap::<PoolId, i128>::new());
        let sized = proposal.blocks.iter().zip(Size::of_all(proposal, &self.stored));
        for ((&(block, scale), size), to) in sized.zip(&settings.destinations) {
            let shards_are_larger = |pool: &PoolId| {
                pool.code().is_some() && size.in_pool(block.pool, default) < size.in_pool(*pool, default)
            };
            let keeps_replicas = |pool: &PoolId| {
                can_stand_in(self.table, block.pool, *pool) && block.pool.code().is_none() && shards_are_larger(pool)
            };
            let pools: Vec<PoolId> =
                to.new_pools.iter().copied().filter(|pool| ready.contains(pool) && !keeps_replicas(pool)).collect();
            let stays = to.stays || pools.len() < to.new_pools.len();
            let plain = (size.plain as f64 * scale.unwrap_or(1.0)) as i128;
            present.add(block, size, scale, self.partitions);
            if stays || to.is_retained {
                kept.add(block, size, scale, self.partitions);
            } else if !pools.iter().any(shards_are_larger) {
                *growth.entry(block.pool).or_default() -= plain;
            }
            if to.is_retained && !stays && !pools.is_empty() {
                retained += size.in_pool(block.pool, default) as f64 * scale.unwrap_or(1.0);
            }
            for pool in pools {
                created.add(BlockId { pool, ..block }, size, scale, self.partitions);
                *growth.entry(pool).or_default() += plain;
            }
        }
        ([present, kept, created], retained as u64, growth)
    }

    /// Returns the tolerated failures of the directory whose class changes, or else of every pool in use.
    fn tolerances(&self, Proposal { unchanged, changed, .. }: &Proposal, after: &PartitionTable) -> Vec<Tolerance> {
        let tolerance = |former, class| Tolerance {
            class,
            before: tolerated_by(former, self.table, &unchanged.disks),
            after: tolerated_by(class, after, &changed.disks),
        };
        match unchanged.class.zip(changed.class) {
            Some((former, class)) => vec![tolerance(former, class)],
            None => changed.used_pools().map(|pool| tolerance(self.class(*pool), self.class(*pool))).collect(),
        }
    }

    fn class(&self, pool: PoolId) -> StorageClass {
        match pool {
            PoolId::DEFAULT => StorageClass::with_replicas(self.table.replicas),
            pool => StorageClass { pool, after_s: 0 },
        }
    }

    fn notes(&self, proposal: &Proposal, without: &End, with: &End) -> Vec<String> {
        let mut notes = Vec::new();
        let both = proposal.unchanged.disks.iter().zip(&proposal.changed.disks);
        let undrained = both.filter(|(old, new)| old.weight == 0 && new.weight > 0).count();
        if undrained > 0 {
            notes.push(format!("this change cancels the drain of {}", counted(undrained as u64, "disk")));
        }
        if proposal.changed.class.is_none() {
            let explain = |pool: &PoolId| {
                let (code, copies) = (pool.code()?, pool.copies(self.table.replicas));
                (copies != self.table.replicas)
                    .then(|| format!("the class {copies} stores the small and recent blocks of the class {code}"))
            };
            notes.extend(BTreeSet::from_iter(proposal.changed.used_pools().filter_map(explain)));
        }
        if let Some(scale) = proposal.blocks.iter().filter_map(|(_, scale)| *scale).reduce(f64::max) {
            let unit = bytes((scale * MAX_BLOCK_BYTES as f64) as u64);
            notes.push(format!("the sizes are estimated from a sample, in which one block stands for up to {unit}"));
        }
        if proposal.changed.class.is_some() && proposal.changed.destinations.iter().any(|to| to.plain_bytes.is_none()) {
            notes.push("data that only snapshots or backups use keeps its class; see `cairnctl class list`".to_owned());
        }
        let is_unmeasured = |all: &[(BlockId, Option<f64>)]| !all.iter().any(|one| self.stored.contains_key(&one.0));
        if proposal.blocks.chunk_by(|a, b| a.0.pool == b.0.pool).any(is_unmeasured) {
            notes.push("the stored size of some data is unknown, so it counts as uncompressed".to_owned());
        }
        if without.moved_bytes > 0 {
            notes.push(format!("without this change, about {} would still move", bytes(without.moved_bytes)));
        }
        if with.retained_bytes > 0 {
            let retained = bytes(with.retained_bytes);
            notes.push(format!("snapshots or metadata backups retain about {retained} that conversions replace"));
        }
        let labels = BTreeMap::from_iter(proposal.changed.disks.iter().map(|disk| (disk.disk, disk.label)));
        for pool in proposal.changed.used_pools() {
            if owners(&with.table, *pool).any(|disk| labels.get(disk).is_some_and(|label| *label != pool.label())) {
                notes.push(format!(
                    "too few servers have a disk with the label {} for the class {}, so it uses other disks too",
                    DiskLabel::word(pool.label()),
                    self.class(*pool)
                ));
            }
        }
        notes
    }
}

impl<'f> End<'f> {
    /// If the disks of a label lack more space than `without` the change, returns the one that is most affected. The
    /// share `error` of what the change adds does not count.
    fn worsened(&self, without: &Self, error: f64) -> Option<&DiskEnd<'f>> {
        let growth = |(disk, former): &(&DiskEnd, &DiskEnd)| {
            let margin = (unsigned(disk.gain - former.gain) as f64 * error) as u64;
            i128::from(disk.missing_bytes().saturating_sub(margin)) - i128::from(former.missing_bytes())
        };
        DiskLabel::CHOICES.into_iter().find_map(|label| {
            let pairs = Vec::from_iter(self.disks.iter().zip(&without.disks).filter(|(disk, _)| disk.label == label));
            let is_worse = pairs.iter().map(growth).sum::<i128>() > 0;
            pairs.into_iter().max_by_key(growth).filter(|_| is_worse).map(|(disk, _)| disk)
        })
    }

    /// Returns a note if a disk lends its floor, but the third of its free space that it lends at a time is too little.
    fn too_full_to_convert(&self, pool: PoolId) -> Option<String> {
        let needed = 3 * part_bytes(pool, MAX_BLOCK_BYTES as u64);
        let receivers = BTreeSet::from_iter(owners(&self.table, pool).copied());
        let mut lenders = self.disks.iter().filter(|disk| disk.floor == 0).map(|disk| disk.space);
        let space = lenders.find(|space| space.free_bytes < needed && receivers.contains(&space.disk))?;
        (self.moved_bytes > 0).then(|| {
            format!(
                "the conversion may wait, because disk {} of {} has {} free; delete files until each disk has {} free",
                space.disk,
                space.server,
                bytes(space.free_bytes),
                bytes(needed)
            )
        })
    }

    /// Describes the space that is missing on a disk and on the others with its label, and the remedy.
    fn shortage(&self, DiskEnd { space, label, gain, floor }: &DiskEnd) -> String {
        let short = || self.disks.iter().filter(|disk| disk.label == *label && disk.missing_bytes() > 0);
        let keeps = match *floor {
            0 => String::new(),
            floor => format!(" and keeps {} for applications", bytes(floor)),
        };
        let retainers = match self.retained_bytes {
            0 => "",
            _ => ", or the snapshots and metadata backups that retain the replaced blocks",
        };
        format!(
            "the data does not fit: about {} are missing on {}. Disk {} of {} would gain {}, but has {} free{keeps}; \
             add disks {}, or delete files{retainers}. If space is still being reclaimed, try again later",
            bytes(short().map(DiskEnd::missing_bytes).fold(0, u64::saturating_add)),
            counted(short().count() as u64, "disk"),
            space.disk,
            space.server,
            bytes(unsigned(*gain)),
            bytes(space.free_bytes),
            label.map_or("without a label".to_owned(), |_| format!("with the label {}", DiskLabel::word(*label))),
        )
    }
}

fn owners(table: &PartitionTable, pool: PoolId) -> impl Iterator<Item = &DiskId> {
    pool.parts().flat_map(move |part| table.rows_of(part)).flat_map(|row| &row.current)
}

/// Returns the further failures that all blocks of a class tolerate, including the small and the recent ones.
fn tolerated_by(class: StorageClass, table: &PartitionTable, disks: &[PlacementDisk]) -> Option<(u8, u8)> {
    let disks = &Vec::from_iter(disks.iter().filter(|disk| disk.gains).cloned());
    let first = tolerated(table, class.first_pool(table.replicas), disks)?;
    let last = tolerated(table, class.last_pool(table.replicas), disks)?;
    Some((first.0.min(last.0), first.1.min(last.1)))
}

fn unsigned(count: i128) -> u64 {
    count.clamp(0, u64::MAX.into()) as u64
}
