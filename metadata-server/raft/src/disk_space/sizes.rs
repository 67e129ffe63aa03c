//! The sizes of a database's buffers and files, which follow the free space of its disk. RocksDB allocates space in
//! steps of a write buffer, and a compaction needs the space of its input a second time.

use std::path::Path;

use cairn_meta_namespace::storage::engine::Footprint;
use cairn_proto::limits::{DATABASE_LOG_FILE_BYTES, DATABASE_MANIFEST_BYTES};
use parking_lot::Mutex;
use rocksdb::{DB, Options};

use super::reserved_blocks::free_blocks;

/// The size of a memtable on a disk with enough space. This is roughly the most that a restart has to replay.
const MAX_BUFFER_BYTES: u64 = 64 << 20;
const MIN_BUFFER_BYTES: u64 = 1 << 20;
/// The smallest size at which a compaction begins a new file. A file system may have only one inode for each MiB.
const MIN_TABLE_BYTES: u64 = 2 << 20;
/// Fewer free inodes limit the free space, because each flush needs one.
const FEW_INODES: u64 = 64;
/// The number of buffers that must fit into the free space.
const BUFFERS_IN_FREE_SPACE: u64 = 64;
/// The free space from which the sizes stop growing.
pub(crate) const AMPLE_BYTES: u64 = MAX_BUFFER_BYTES * BUFFERS_IN_FREE_SPACE;
/// The space that RocksDB reserves at a time for its manifest by default.
const MANIFEST_STEP_BYTES: usize = 4 << 20;

/// The two databases of a server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Log,
    State,
}

/// The settings that can change while a database is open.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Settings {
    buffer_bytes: u64,
    compacts: bool,
}

/// The present settings of a database.
pub(crate) struct Sizes {
    kind: Kind,
    settings: Mutex<Settings>,
}

/// Returns the capacity and the usable free bytes of the file system of a path, if the file system reports them.
pub fn measure(path: &Path) -> Option<(u64, u64)> {
    let space = rustix::fs::statvfs(path).ok().filter(|space| space.f_blocks > 0)?;
    let inodes = if space.f_files > 0 { space.f_favail } else { u64::MAX };
    let free_bytes = free_blocks(path, &space).saturating_mul(space.f_frsize);
    Some((space.f_blocks.saturating_mul(space.f_frsize), usable(free_bytes, inodes)))
}

/// Returns the free bytes that the databases can use with this number of free inodes.
fn usable(free_bytes: u64, inodes: u64) -> u64 {
    if inodes < FEW_INODES { free_bytes.min(inodes * MIN_BUFFER_BYTES) } else { free_bytes }
}

/// Returns the size of a write buffer for this free space.
pub(super) fn buffer_bytes(free_bytes: u64) -> u64 {
    1 << (free_bytes / BUFFERS_IN_FREE_SPACE).clamp(MIN_BUFFER_BYTES, MAX_BUFFER_BYTES).ilog2()
}

/// Returns the size that follows `current`. It grows late, so that it does not alternate at a boundary.
fn next_buffer_bytes(current: u64, free_bytes: u64) -> u64 {
    current.clamp(buffer_bytes(free_bytes / 3 * 2), buffer_bytes(free_bytes))
}

/// Returns the space that a database takes.
pub(crate) fn footprint(db: &DB) -> Footprint {
    let bytes = |property: &str| db.property_int_value(property).ok().flatten().unwrap_or(0);
    Footprint {
        stored_bytes: bytes("rocksdb.live-sst-files-size"),
        unflushed_bytes: bytes("rocksdb.cur-size-all-mem-tables"),
    }
}

impl Sizes {
    /// Chooses the sizes for a database that is about to be opened in a directory, which need not exist yet. On a nearly
    /// full disk, compactions wait for the first call of [`Self::fit`], because their size is still unknown.
    pub(crate) fn at(kind: Kind, directory: &Path) -> Self {
        let free_bytes = directory.ancestors().take(2).find_map(measure).map_or(AMPLE_BYTES, |(_, free)| free);
        let buffer_bytes = buffer_bytes(free_bytes);
        Self { kind, settings: Mutex::new(Settings { buffer_bytes, compacts: buffer_bytes > MIN_BUFFER_BYTES }) }
    }

    /// Returns the options with which the configuration of the database begins.
    pub(crate) fn options(&self) -> Result<Options, rocksdb::Error> {
        let settings = *self.settings.lock();
        let pairs = self.pairs(settings).into_iter().map(|(name, value)| format!("{name}={value}"));
        let mut options = Options::default().get_options_from_string(Vec::from_iter(pairs).join(";"))?;
        let divisor = (MAX_BUFFER_BYTES / settings.buffer_bytes) as usize;
        options.set_max_log_file_size(DATABASE_LOG_FILE_BYTES / divisor);
        // The manifest grows with every flush and is read at every start.
        options.set_max_manifest_file_size(DATABASE_MANIFEST_BYTES / divisor);
        options.set_manifest_preallocation_size(MANIFEST_STEP_BYTES / divisor);
        Ok(options)
    }

    /// Adapts an open database to the free space, and starts or stops its automatic compactions.
    pub(crate) fn fit(&self, db: &DB, free_bytes: u64, compacts: bool) {
        let mut settings = self.settings.lock();
        let wanted = Settings { buffer_bytes: next_buffer_bytes(settings.buffer_bytes, free_bytes), compacts };
        if wanted == *settings {
            return;
        }
        let pairs = self.pairs(wanted);
        match db.set_options(&Vec::from_iter(pairs.iter().map(|(name, value)| (*name, value.as_str())))) {
            Ok(()) => *settings = wanted,
            Err(error) => tracing::debug!(%error, "cannot adapt a database to the free space yet"),
        }
    }

    fn pairs(&self, Settings { buffer_bytes, compacts }: Settings) -> Vec<(&'static str, String)> {
        let mut sizes =
            vec![("write_buffer_size", buffer_bytes), ("arena_block_size", (buffer_bytes / 8).min(1 << 20))];
        if self.kind == Kind::State {
            // The level into which flushed files are merged is small, because each flush contains keys of every kind,
            // so every merge rewrites the whole level. The size of the table files doubles with each deeper level.
            let table_bytes = (buffer_bytes / 8).max(MIN_TABLE_BYTES);
            let compaction_bytes = (buffer_bytes / 8 * 25).max(4 * table_bytes);
            sizes.push(("max_bytes_for_level_base", buffer_bytes / 2));
            sizes.extend([("target_file_size_base", table_bytes), ("max_compaction_bytes", compaction_bytes)]);
        }
        let sizes = sizes.into_iter().map(|(name, bytes)| (name, bytes.to_string()));
        sizes.chain([("disable_auto_compactions", (!compacts).to_string())]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_shrink_at_once_and_grow_late() {
        assert_eq!([0, 127, 128, 4095, 4096, 10 << 20].map(|mib| buffer_bytes(mib << 20) >> 20), [1, 1, 2, 32, 64, 64]);
        let next = |free_mib: u64| next_buffer_bytes(4 << 20, free_mib << 20) >> 20;
        assert_eq!([255, 256, 767, 769].map(next), [2, 4, 4, 8]);
    }

    #[test]
    fn the_last_inodes_limit_the_free_space() {
        assert_eq!(
            [(900, 64), (900, 63), (5, 63), (900, 0)].map(|(mib, inodes)| usable(mib << 20, inodes) >> 20),
            [900, 63, 5, 0]
        );
    }

    #[test]
    fn an_open_database_accepts_the_sizes() {
        for kind in [Kind::Log, Kind::State] {
            let directory = tempfile::tempdir().unwrap();
            let sizes = Sizes::at(kind, directory.path());
            let mut options = sizes.options().unwrap();
            options.create_if_missing(true);
            let db = DB::open(&options, directory.path()).unwrap();
            for (free_bytes, buffer_bytes, compacts) in
                [(0, MIN_BUFFER_BYTES, false), (u64::MAX, MAX_BUFFER_BYTES, true)]
            {
                sizes.fit(&db, free_bytes, compacts);
                assert!(*sizes.settings.lock() == Settings { buffer_bytes, compacts });
            }
        }
    }
}
