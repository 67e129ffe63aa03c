//! A cache of block data on the client's disk (`docs/design/disk-cache.md`). Every hit is verified against the block
//! hash, and no failure of the disk fails a read.
//!
//! A program calls [`prepare`], and sets `MountSettings::disk_cache` to `Some(DiskCache::new(settings))`. The
//! `Connector` derives the scope of each session. [`Warming`](crate::filesystem::warming) then fills the cache.
//!
//! A call of `warm` fails if its own data is not in the cache at its end, but it may evict what earlier calls have
//! stored. A command must therefore check all its files with `cached_share` before it reports success.

mod cache;
mod directory;
mod disk;
mod entry;
mod health;
mod ledger;
mod local_disk;
#[cfg(any(test, feature = "in-memory"))]
mod memory_disk;
mod store;
#[cfg(test)]
mod tests;
mod threads;
mod types;

pub use cache::DiskCache;
pub(crate) use cache::{BlockRange, Origin};
pub use directory::{DirectoryError, Usage, clear, prepare};
#[cfg(any(test, feature = "in-memory"))]
pub use memory_disk::{DiskState, MemoryDisk};
pub(crate) use threads::spawn_apart;
pub use types::{CacheError, CacheStatus, CachedShare, DiskCacheSettings, SHARE_BYTES, Scope, WARM_BYTES, Warmed};
