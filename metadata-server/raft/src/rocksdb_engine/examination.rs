//! Verifies a state or a snapshot without changing any file.

use std::io;
use std::path::Path;

use cairn_meta_namespace::storage::engine::{MARK_KEY, Mark};
use cairn_runtime::page_cache;
use rocksdb::{Cache, ReadOptions};

use crate::damage::{self, of_database};
use crate::disk_space::sizes::{self, Kind, Sizes};
use crate::log::torn_tail::check_manifest;

/// A database of up to this size is read completely, which takes a few seconds. In a larger one, a damaged block of a
/// table file is found when it is read.
pub(crate) const READ_WHOLE_BYTES: u64 = 256 << 20;
const CACHE_BYTES: usize = 8 << 20;

/// Returns the mark of the database in a directory. Reads all records if they take at most `read_whole_bytes`.
pub(crate) fn examine(directory: &Path, read_whole_bytes: u64) -> io::Result<Option<Mark>> {
    damage::require(&directory.join("CURRENT"))?;
    read(directory, read_whole_bytes).map_err(|error| damage::in_database(directory, &error))
}

fn read(directory: &Path, read_whole_bytes: u64) -> io::Result<Option<Mark>> {
    page_cache::settle_folder(directory)?;
    check_manifest(&damage::manifest(directory))?;
    // With the engine's own options, this reads the same filters and indexes as the engine does.
    let options = super::options(&Sizes::at(Kind::State, directory), &Cache::new_lru_cache(CACHE_BYTES), 1);
    let options = options.map_err(io::Error::other)?;
    let db = damage::open_read_only(&options, directory)?;
    if sizes::footprint(&db).stored_bytes <= read_whole_bytes {
        let mut uncached = ReadOptions::default();
        uncached.fill_cache(false);
        let mut records = db.raw_iterator_opt(uncached);
        records.seek_to_first();
        while records.valid() {
            records.next();
        }
        records.status().map_err(of_database)?;
    }
    let mark = db.get(MARK_KEY).map_err(of_database)?;
    mark.map(|bytes| Mark::decode(&bytes)).transpose().map_err(io::Error::other)
}
