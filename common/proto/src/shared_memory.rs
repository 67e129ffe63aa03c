//! The `fcntl` locks by which programs announce that they use a mapping as shared memory. That works only within one
//! mount, so such a lock conflicts with every lock of another session on its bytes, even if both are read locks. FUSE has
//! no request for `mmap`, so the lock is the only sign before the damage. These rules affect the result of a logged
//! command, so changing them requires a new feature level.

use crate::protocol::locks::{LockKind, LockRange, LockRequest};

/// Every user of the `-shm` file of a SQLite database has a lock on this byte. The first one resets the file.
pub const SQLITE_INDEX: LockRange = LockRange { start: 128, end: 128 };
/// Every reader of a SQLite database has a lock on these bytes of it. In WAL mode, it keeps the lock until it closes.
pub const SQLITE_READERS: LockRange = LockRange { start: 0x4000_0002, end: 0x4000_01ff };
/// A client requests these bytes in place of [`SQLITE_READERS`] if the database is in WAL mode.
pub const SQLITE_WAL_READERS: LockRange = LockRange { end: SQLITE_READERS.end + 1, ..SQLITE_READERS };
/// Every user of the lock table of LMDB or libmdbx has a lock on this byte. The first one resets the table.
pub const LMDB_TABLE: LockRange = LockRange { start: 0, end: 0 };
/// The size of LMDB's lock table with room for one reader.
pub const SMALLEST_LMDB_TABLE: u64 = 192;

/// Returns whether a request is for an `fcntl` lock on exactly this range.
pub fn is_on(lock: &LockRequest, range: LockRange) -> bool {
    lock.owner.kind == LockKind::Posix && lock.range == range
}

/// Returns the bytes that a request needs for its session alone if its file is shared memory. Returns `None` if no
/// known program makes such a request.
pub fn guarded_bytes(lock: &LockRequest) -> Option<LockRange> {
    if is_on(lock, SQLITE_WAL_READERS) {
        return Some(SQLITE_READERS);
    }
    [SQLITE_INDEX, LMDB_TABLE].into_iter().find(|range| is_on(lock, *range))
}

/// Returns whether a lock on these [`guarded_bytes`] of a file announces shared memory. `name` is `None` if it is
/// unknown. Ordinary lock files also end in `-lock`, but hold at most a process ID.
pub fn is_announced(bytes: LockRange, name: Option<&[u8]>, size: u64) -> bool {
    let ends_in = |suffix: &[u8]| name.is_none_or(|name| name.ends_with(suffix));
    match bytes {
        SQLITE_INDEX => ends_in(b"-shm"),
        LMDB_TABLE => {
            matches!(name, Some(b"lock.mdb" | b"mdbx.lck"))
                || (size >= SMALLEST_LMDB_TABLE && (ends_in(b"-lock") || ends_in(b"-lck")))
        }
        _ => true,
    }
}
