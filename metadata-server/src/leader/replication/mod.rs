//! Keeps every block on the disks that own it: the chunk server registry, rebalancing, backfill, repair and conversion.

pub(crate) mod availability;
pub(crate) mod backfill;
pub(crate) mod block_conversion;
pub(crate) mod chunk_server_registry;
pub(crate) mod conversion;
pub(crate) mod conversion_progress;
mod copies;
pub(crate) mod copy_selection;
pub(crate) mod drain;
pub(crate) mod early_repair;
pub(crate) mod headroom;
pub(crate) mod obstacle;
pub(crate) mod pace;
pub(crate) mod placement;
pub(crate) mod pool_use;
pub(crate) mod rebalance;
pub(crate) mod redundancy;
pub(crate) mod repair;
pub(crate) mod repair_tasks;
pub(crate) mod replica_count;
pub(crate) mod replica_probe;
pub(crate) mod slow_disks;
pub(crate) mod table_answers;
pub(crate) mod table_cache;
pub(crate) mod tally;
#[cfg(test)]
mod tests;
