//! Size and count limits. The code takes a different path when one of them is reached. Examples are window, page and
//! batch sizes, the number of slots, cache capacities, and the maximum size of inline data. [`Tunables::check`] asserts
//! the relations between these limits.
//!
//! The binaries run with [`Tunables::PRODUCTION`], and only `--cached-files` changes any of these values. An ordinary
//! test never reaches the production limits. The simulation and the in-process tests therefore derive small values from
//! each seed ([`Tunables::small`]). These values are installed on the single thread that runs all clients and servers
//! of the test. Some values are part of the wire protocol or of the replicated state machine, so all members of a
//! cluster must use the same values.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::sync::OnceLock;

use crate::limits;

/// An upper bound on the size of an encoded extent without its inline data, in bytes. The bound includes space for a
/// list of eight disks that did not store the extent's block.
pub const EXTENT_OVERHEAD_BYTES: usize = 128;

/// Declares the fields of [`Tunables`], each with its production value and the range of its small values.
macro_rules! tunables {
    ($($(#[doc = $doc:literal])+ $name:ident: $kind:ty = $production:expr, small $small:expr;)+) => {
        /// One value for each limit.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Tunables {
            $($(#[doc = $doc])+ pub $name: $kind,)+
        }

        impl Tunables {
            /// The values that the binaries run with.
            pub const PRODUCTION: Self = Self { $($name: $production,)+ };

            fn drawn(seed: u64) -> Self {
                Self { $($name: draw(seed, stringify!($name), $small).unwrap_or($production),)+ }
            }
        }
    };
}

tunables! {
    // Message limits, which the client must respect and the server enforces.

    /// The maximum number of extents in one commit, one response, or one step of a range operation.
    extents_per_message: usize = limits::MAX_EXTENTS_PER_MESSAGE, small 4..=12;
    /// The maximum number of operations in one batch of the operation log, and of inodes in one delegation request.
    operations_per_batch: usize = limits::MAX_OPERATIONS_PER_BATCH, small 1..=8;
    /// The maximum number of inodes in one message about leases or open files.
    leases_per_message: usize = limits::MAX_LEASES_PER_MESSAGE, small 6..=12;
    /// The maximum number of inode numbers that one request reserves.
    inodes_reserved: u32 = limits::MAX_INODES_RESERVED, small 2..=32;
    /// The largest inline extent, in bytes. A file no larger than this is stored in the metadata.
    inline_bytes: usize = limits::INLINE_MAX_BYTES, small 8..=2048;
    /// The number of slots of a session, which is the maximum number of mutations that one client has in flight.
    session_slots: u16 = limits::SESSION_SLOTS, small 2..=4;
    /// The maximum number of access list entries in one message.
    access_entries_per_message: usize = 4096, small 1..=4;
    /// The maximum number of holds that one message lists or releases.
    holds_per_message: usize = 1024, small 1..=3;

    // The metadata server.

    /// The maximum number of shared leases of one session. The leader grants no leases beyond this limit.
    leases_per_session: usize = limits::MAX_LEASES_PER_SESSION, small 2..=16;
    /// Once all sessions together have this many shared leases, idle sessions lose theirs, and a session gets no more
    /// than an equal share of this number. The total thus stays below twice this number, at 64 bytes each.
    leases_in_total: usize = 16 << 20, small 8..=48;
    /// The leader remembers this many leases that an idle session has lost. If it loses more, it loses all.
    lost_leases: usize = 4096, small 0..=4;
    /// The leader remembers this many changed rows and locations of the partition table. A process that has missed more
    /// fetches the whole table.
    table_changes: usize = 16_384, small 1..=32;
    /// The maximum number of locks of one session. Further requests fail with ENOLCK.
    locks_per_session: u64 = limits::MAX_LOCKS_PER_SESSION, small 4..=16;
    /// The maximum number of locks on one file, across all sessions. Further requests fail with ENOLCK.
    locks_per_file: usize = limits::MAX_LOCKS_PER_FILE, small 4..=16;
    /// The maximum number of locks that one session waits for at once. Further requests fail with ENOLCK.
    lock_waits_per_session: usize = limits::MAX_LOCK_WAITS_PER_SESSION, small 4..=8;
    /// The maximum number of extents that one command removes when a file is deleted or truncated. The remaining
    /// extents become garbage, which subsequent commands collect. This limit affects the replicated state, so changing
    /// it needs a new feature level.
    removals_per_command: usize = 10_000, small 0..=4;
    /// The maximum number of extents that one garbage collection command examines.
    garbage_batch: u32 = 1000, small 1..=4;
    /// The maximum number of extents or directory entries that one command examines while files are converted to a new
    /// replication factor. This limit affects the replicated state.
    conversion_step: usize = 1024, small 2..=8;
    /// A shorter block is not converted to shards. This limit affects the replicated state.
    coded_min_bytes: u32 = 256 << 10, small 16..=2048;
    /// A new replicated block is converted to shards after this many seconds, unless its class has a delay of its own.
    /// Until then it may be merged or deleted cheaply. This limit affects the replicated state.
    coding_delay_s: u32 = 3600, small 0..=4;
    /// Defragmentation merges a file's extents within aligned ranges of this size. This affects the replicated state.
    defrag_range_bytes: u64 = limits::MAX_BLOCK_BYTES as u64, small 4096..=65_536;
    /// The maximum number of extents that defragmentation scans at once or moves to one new block. This limit affects
    /// the replicated state.
    defrag_step: usize = 2048, small 2..=16;
    /// The maximum number of snapshots of one directory. This limit affects the replicated state.
    snapshots_per_directory: u64 = 1024, small 4..=8;
    /// The maximum number of holds of one certificate. This limit affects the replicated state.
    holds_per_holder: u64 = 4096, small 8..=16;
    /// The maximum number of snapshots of one directory that a client holds. They fit beside the most that a schedule
    /// keeps. This limit affects the replicated state.
    held_snapshots_per_directory: u64 = 16, small 3..=4;
    /// A search for the snapshots that contain an inode gives up after reading this many records. Old versions then go
    /// to the history that all snapshots share. This limit affects the replicated state.
    coverage_records: usize = 1024, small 4..=24;
    /// Such a search also gives up if it finds more than this many directories with snapshots. This limit affects the
    /// replicated state.
    coverage_directories: usize = 8, small 1..=3;
    /// Such a search also gives up once all searches of the command have read this many records. This limit affects the
    /// replicated state.
    coverage_records_per_command: usize = 16_384, small 16..=64;
    /// The maximum number of old versions that one command examines after a snapshot was deleted.
    history_release_batch: u32 = 1000, small 1..=8;
    /// The copy of an extent to one history counts as this many removals, because the extent may have inline data.
    /// This limit affects the replicated state.
    old_version_cost: usize = 4, small 1..=2;
    /// A scan in a snapshot reads the old versions of at most this many keys at once.
    history_page_keys: usize = 128, small 1..=3;
    /// A scan in a snapshot steps over this many old versions of a key. If there are more, it seeks past them.
    stepped_versions: usize = 8, small 0..=2;
    /// The leader remembers for this many inodes whether a snapshot contains them, at about 100 bytes each.
    subtree_answers: usize = 131_072, small 1..=8;
    /// The maximum number of extents that one copy out of a snapshot shares.
    snapshot_copy_extents: usize = 1024, small 2..=8;
    /// A page of the differences between two snapshots ends after about this many old versions.
    change_page_records: usize = 2048, small 1..=8;
    /// If the cluster has any quota, nothing can grow in a directory that lies more than this many levels below the
    /// root. This limit affects the replicated state.
    quota_depth: usize = 16_384, small 32..=64;
    /// A file can get a name under other quotas than its own only if it then has at most this many names. This limit
    /// affects the replicated state.
    quota_links: usize = 128, small 2..=4;
    /// Without quotas, one command carries a change of usage up this many directories. Later commands carry it further.
    /// This limit affects the replicated state.
    usage_levels: usize = 64, small 1..=3;
    /// The maximum number of directories whose usage one command carries further towards the root.
    usage_batch: u32 = 1000, small 1..=8;
    /// The maximum number of extents in the response to an open. This affects the replicated state.
    opened_extents: usize = 16, small 0..=3;
    /// The maximum number of inline bytes in one page of extents, so that the page fits into a message.
    extent_page_inline_bytes: usize = 1 << 20, small 8..=2048;
    /// The maximum number of entries or inodes in one page of a listing.
    server_page_entries: u32 = 4096, small 1..=4;
    /// A query that needs more records than this leaves the threads that handle requests.
    short_read_records: usize = 64, small 3..=8;
    /// The maximum number of recalls in one response to a poll.
    recalls_per_poll: usize = 1024, small 1..=3;
    /// The maximum number of blocks that one command marks for deletion or releases. The leader limits the rate of
    /// these commands, so this value also limits the rate of deletion.
    blocks_per_command: usize = 1000, small 6..=16;
    /// The maximum number of referenced blocks that the inventory reads at once.
    referenced_blocks_page: usize = 4096, small 2..=8;
    /// Limits the work that one request spends on counting replicas. The request reads at most this many blocks, and at
    /// most this many entries of the repair queue. The rest is counted in the background.
    counted_per_request: usize = 262_144, small 4..=64;
    /// The leader stops adding partition moves to the repair queue once the unfinished moves have added this many
    /// entries. Partitions with fewer usable owners than their replication factor go first, and the entries of other
    /// moves do not hold them back.
    queued_for_moves: usize = 16_384, small 8..=64;
    /// A database scan steps over at most this many consecutive deletion markers (tombstones). The scan then checks
    /// whether it is in a key range that is known to be empty.
    skipped_tombstones: usize = 32, small 1..=3;
    /// The maximum number of empty key ranges that a database or a transaction remembers, at about 200 bytes each.
    empty_ranges: usize = 16_384, small 1..=8;
    /// A transaction of the state machine accepts no further log entries once it has changed this many keys.
    transaction_keys: usize = 16_384, small 1..=32;

    // Chunk servers.

    /// The maximum number of bytes of staged blocks in a server's memory. Beyond it, the oldest blocks are dropped.
    staged_bytes: usize = 256 << 20, small 1024..=65_536;

    // File data on the client.

    /// A block that is larger than this is sent to one owner, which forwards it. Other blocks are sent to each owner.
    forwarded_above_bytes: usize = 128 << 10, small 0..=2048;
    /// Files are split into blocks at offsets that are multiples of this size.
    block_bytes: u64 = limits::MAX_BLOCK_BYTES as u64, small 1024..=8192;
    /// Contiguous ranges of dirty data that are shorter than this size are packed into a shared block.
    pack_below_bytes: u64 = 256 << 10, small 16..=2048;
    /// If an fsync has at most this many dirty bytes to write, the data is stored in the metadata instead of in a
    /// block.
    synced_inline_bytes: u64 = 16 << 10, small 16..=4096;
    /// The client fetches a file's extents for aligned ranges of this many bytes. A stream fetches the next range early.
    extent_window_bytes: u64 = 256 << 20, small 64..=8192;
    /// The number of extents that a random read or seek fetches in addition to those that it needs.
    spare_extents: usize = 32, small 0..=3;
    /// The client reads ahead of a stream once it has passed this many bytes. A file of at most this size is fetched
    /// whole when a read passes its header.
    read_ahead_after_bytes: u64 = 1 << 20, small 16..=4096;
    /// An application that reads no more than this from the beginning of a file is not expected to need the rest.
    header_bytes: u64 = 32 << 10, small 1..=64;
    /// The most bytes that the client reads ahead of one stream, unless the stream is fast and has extra memory.
    read_ahead_bytes: u64 = 16 << 20, small 64..=16_384;
    /// The most extents whose data one read adds to the read-ahead. A stream does not query further extents early
    /// while more than this many lie ahead of it.
    read_ahead_extents: usize = 256, small 1..=4;
    /// The most files that the client reads ahead of an application that reads one file after another.
    read_ahead_files: usize = 64, small 1..=4;
    /// The maximum number of files in one query for extents. That many inline files fit into a page of extents.
    files_per_query: usize = 256, small 1..=4;
    /// Such a query returns the extents of a file only if it has at most this many.
    extents_per_small_file: usize = 8, small 1..=3;
    /// The maximum number of extents of one file in the lease cache.
    cached_extents: usize = 32, small 1..=8;
    /// The maximum number of extents that are cached for one open file. Inline data and the bounds of the cached ranges
    /// also count toward this limit.
    open_file_extents: usize = 65_536, small 1..=16;
    /// The maximum amount of inline file data in the lease cache, in bytes.
    cached_inline_bytes: usize = 64 << 20, small 16..=4096;
    /// The maximum number of unused blocks that wait to be reported to the leader. Blocks beyond this limit are not
    /// reported, and the leader finds them later when it takes an inventory of the disks.
    discards_kept: usize = 65_536, small 1..=4;

    // Directory entries, open files and locks on the client.

    /// The maximum number of inodes in the lease cache, at about 600 bytes each.
    cached_inodes: usize = 100_000, small 2..=16;
    /// The maximum number of files that have left the lease cache and keep their pages in the kernel, at about 30 bytes
    /// each.
    evicted_page_versions: usize = 500_000, small 0..=4;
    /// The maximum number of directory entries in the lease cache, at about 100 bytes each.
    cached_names: usize = 200_000, small 2..=16;
    /// The maximum number of extended attributes of one inode in the lease cache.
    cached_xattrs: usize = 32, small 0..=2;
    /// The maximum number of entries in a cached directory listing.
    cached_listing_entries: usize = 1 << 16, small 1..=8;
    /// The client assigns the positions (cookies) in a directory listing itself if the listing has at most this many
    /// entries.
    numbered_listing_entries: usize = 8192, small 1..=8;
    /// The number of entries in the first page of a listing.
    first_page_entries: u32 = 512, small 1..=3;
    /// The number of entries in each page of a listing after the first page.
    page_entries: u32 = 2048, small 1..=4;
    /// After a lookup, the client may fetch one page of the directory's listing to prefetch the attributes of
    /// neighboring entries. This is the number of entries in that page. Such a page is about 150 KiB.
    prefetch_page_entries: u32 = 1024, small 1..=4;
    /// The page size, in inodes, for listing the files that this client has registered as open.
    registrations_page: u32 = 1024, small 1..=3;
    /// If a name in a delegated directory is not cached, the client fetches this many names before it and this many
    /// after it, in sort order.
    neighbor_names: u32 = 512, small 1..=3;
    /// The maximum number of cached names of one directory. Beyond this limit, a Bloom filter replaces the names.
    names_per_directory: usize = 1 << 17, small 2..=8;
    /// The client reads all entries of a newly delegated directory if the directory has at most this many entries.
    held_directory_entries: u64 = 8192, small 1..=8;
    /// The maximum number of directories and files that the client keeps leased for local namespace operations.
    held_inodes: usize = 4096, small 2..=8;
    /// The client tracks the inodes that no other client has seen yet. This is the maximum number of tracked inodes.
    unseen_inodes: usize = 1 << 17, small 2..=8;
    /// The client keeps the last known attributes of inodes in case the kernel still needs them. This many of the
    /// newest entries are always kept. An older entry is dropped if the kernel no longer caches the inode.
    recalled_inodes: usize = 4096, small 1..=4;
    /// The maximum number of pending operations in the operation log. Further callers wait until some of the pending
    /// operations have been committed.
    log_operations: usize = 8192, small 2..=16;
    /// The most bytes that the pending operations may add to a quota, through moved files, the targets of symbolic links
    /// and inherited ACLs. The leader decides about an operation that would add more.
    log_added_bytes: u64 = 16 << 20, small 512..=16_384;
    /// The operation log is sent immediately once this many operations are pending.
    log_operations_due: usize = 256, small 1..=8;
    /// The maximum size of a batch of operations, in bytes. An operation that would exceed this size goes into the next
    /// batch.
    batch_bytes: usize = 512 << 10, small 1024..=8192;
    /// An unlink counts as this many operations of a batch. Under a snapshot it copies the whole file's records, and
    /// other clients wait while the batch is applied.
    unlink_cost: usize = 4, small 1..=2;
    /// The client sends a recall acknowledgment immediately if fewer than this many immediate acknowledgments are in
    /// flight. Otherwise it waits briefly, and sends the waiting acknowledgments together.
    undelayed_acknowledgments: usize = 8, small 0..=2;
    /// The maximum number of open-file registrations that one mutation releases.
    release_batch: usize = 1024, small 1..=3;
    /// The maximum number of unused open-file registrations. Registrations beyond this limit are released immediately.
    idle_registrations: usize = 1024, small 0..=3;
    /// The maximum number of locks on one file that the client grants locally. The number is limited because a recall
    /// must wait until the client has sent all of these locks to the server.
    local_locks_per_file: usize = 64, small 1..=4;
    /// The maximum number of snapshots that a client shows at once. Each needs its own tag in the upper 16 bits of an
    /// inode number, and two values of these bits have other meanings.
    snapshot_tags: u16 = u16::MAX - 1, small 2..=4;
    /// The maximum number of inodes in snapshots for which the client remembers the kinds of extended attributes.
    snapshot_inodes: usize = 65_536, small 1..=8;
    /// A copy of a snapshot reads, writes and checks up to this many ranges of a file together.
    copy_page_ranges: usize = 512, small 1..=8;
    /// A copy of a snapshot changes two ranges with one request if at most this many extents lie between them.
    bridged_extents: usize = 16, small 0..=3;
}

const _: () = Tunables::PRODUCTION.check();

static OF_PROCESS: OnceLock<Tunables> = OnceLock::new();

thread_local! {
    static CURRENT: Cell<&'static Tunables> = Cell::new(OF_PROCESS.get().unwrap_or(&Tunables::PRODUCTION));
}

/// Returns the values in force on this thread.
pub fn tunables() -> &'static Tunables {
    CURRENT.get()
}

impl Tunables {
    /// Derives values for a test from a seed. Each limit gets a small value for three out of four seeds, and keeps its
    /// production value for the other seeds.
    pub fn small(seed: u64) -> Self {
        let mut drawn = Self::drawn(seed);
        drawn.operations_per_batch = drawn.operations_per_batch.min(drawn.leases_per_message);
        drawn.release_batch = drawn.release_batch.min(drawn.leases_per_message);
        drawn.held_inodes = drawn.held_inodes.min(drawn.leases_per_message);
        drawn.log_operations_due = drawn.log_operations_due.min(drawn.log_operations);
        drawn.block_bytes = drawn.block_bytes.max(drawn.inline_bytes as u64);
        drawn.pack_below_bytes = drawn.pack_below_bytes.min(drawn.block_bytes);
        drawn.extent_page_inline_bytes = drawn.extent_page_inline_bytes.max(drawn.inline_bytes);
        drawn.local_locks_per_file = drawn.local_locks_per_file.min(drawn.locks_per_file);
        drawn
    }

    /// Returns the production values for a client that caches this many inodes. The lease cache's other capacities
    /// grow or shrink in proportion. Extents are limited for each inode, so their total does the same.
    pub fn with_cached_files(files: usize) -> Self {
        let base = Self::PRODUCTION;
        let scaled = |capacity: usize| (capacity as u64 * files as u64 / base.cached_inodes as u64) as usize;
        Self {
            cached_inodes: files,
            cached_names: scaled(base.cached_names),
            cached_inline_bytes: scaled(base.cached_inline_bytes),
            // All files may be in one directory. A smaller cache needs no lower limits for a directory.
            cached_listing_entries: scaled(base.cached_listing_entries).max(base.cached_listing_entries),
            names_per_directory: scaled(base.names_per_directory).max(base.names_per_directory),
            ..base
        }
    }

    /// Installs these values on the current thread and on all threads that start later. A program calls this once,
    /// before it starts any thread.
    ///
    /// # Panics
    /// Panics if the values are inconsistent with each other.
    pub fn install_for_process(self) {
        self.check();
        CURRENT.set(OF_PROCESS.get_or_init(|| self));
    }

    /// Installs these values on the current thread, for a test that runs all of its clients and servers on that thread.
    /// The values are never freed.
    ///
    /// # Panics
    /// Panics if the values are inconsistent with each other.
    pub fn install(self) {
        self.check();
        CURRENT.set(Box::leak(Box::new(self)));
    }

    /// Runs `work` with these values, which are those of the thread that has handed the work over.
    pub fn during<T>(&'static self, work: impl FnOnce() -> T) -> T {
        let own = CURRENT.replace(self);
        let result = work();
        CURRENT.set(own);
        result
    }

    /// Asserts the relations that the code relies on.
    const fn check(&self) {
        assert!(self.session_slots >= 2, "one slot is reserved for the responses to recalls");
        assert!(self.leases_per_message >= 6, "a rename names up to four inodes, and the server may add more");
        assert!(self.operations_per_batch <= self.leases_per_message, "a request to hold inodes covers each of them");
        assert!(self.release_batch <= self.leases_per_message, "a batch of releases is one message");
        assert!(self.held_inodes <= self.leases_per_message, "a recall returns all held inodes in one message");
        assert!(self.inodes_reserved >= 2, "more numbers are reserved when half of them are left");
        assert!(self.log_operations_due <= self.log_operations, "the log is sent before it is full");
        assert!(self.local_locks_per_file <= self.locks_per_file, "the server must accept the locally granted locks");
        assert!(self.block_bytes <= limits::MAX_BLOCK_BYTES as u64, "chunk servers refuse larger blocks");
        assert!(self.defrag_range_bytes <= limits::MAX_BLOCK_BYTES as u64, "a merged range is one block");
        assert!(self.pack_below_bytes <= self.block_bytes, "a packed run fits into a block");
        assert!(self.inline_bytes as u64 <= self.block_bytes, "an inline file is not cut into blocks");
        assert!(self.extents_per_message >= 2, "a write across the end of a block is one commit");
        assert!(self.inline_bytes <= self.extent_page_inline_bytes, "a page holds at least one extent");
        let inline_commit_bytes = self.inline_bytes + self.synced_inline_bytes as usize;
        assert!(
            inline_commit_bytes + self.extents_per_message * EXTENT_OVERHEAD_BYTES <= limits::MAX_ENTRY_BYTES * 3 / 4,
            "the largest commit fits into a Raft entry"
        );
        assert!(2 * self.batch_bytes <= limits::MAX_ENTRY_BYTES, "a batch and its fenced inodes fit into a Raft entry");
        assert!(
            self.extent_page_inline_bytes + self.extents_per_message * EXTENT_OVERHEAD_BYTES
                <= limits::MAX_HEADER_BYTES,
            "a page of extents fits into a message"
        );
    }
}

/// Returns a small value for one limit, or `None` if the limit keeps its production value. The result depends on the
/// limit's name and not on its position. Adding a limit therefore does not change the values that a seed produces for
/// the other limits.
fn draw<T: TryFrom<u64>>(seed: u64, name: &str, range: RangeInclusive<u64>) -> Option<T> {
    let hash = blake3::Hasher::new().update(&seed.to_le_bytes()).update(name.as_bytes()).finalize();
    let number = hash.as_bytes()[..8].iter().fold(0, |number: u64, byte| (number << 8) | u64::from(*byte));
    let value = range.start() + number / 4 % (range.end() - range.start() + 1);
    T::try_from(value).ok().filter(|_| !number.is_multiple_of(4))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_values_fit_together_and_fall_on_both_sides() {
        let drawn: Vec<Tunables> = (0..2000).map(Tunables::small).collect();
        drawn.iter().for_each(Tunables::check);
        let small = drawn.iter().filter(|drawn| drawn.session_slots < limits::SESSION_SLOTS).count();
        assert!((1400..1600).contains(&small), "{small} of 2000");
        assert_eq!(Tunables::small(7), drawn[7]);
    }

    #[test]
    fn the_lease_cache_scales_with_the_number_of_cached_files() {
        assert_eq!(Tunables::with_cached_files(100_000), Tunables::PRODUCTION);
        let capacities = |files| {
            let scaled = Tunables::with_cached_files(files);
            scaled.check();
            [scaled.cached_inodes, scaled.cached_names, scaled.cached_inline_bytes, scaled.names_per_directory]
        };
        assert_eq!(capacities(25_000), [25_000, 50_000, 16 << 20, 1 << 17]);
        assert_eq!(capacities(800_000), [800_000, 1_600_000, 512 << 20, 1 << 20]);
    }

    #[test]
    fn installed_values_stay_on_their_thread() {
        Tunables { session_slots: 2, ..Tunables::PRODUCTION }.install();
        assert_eq!(tunables().session_slots, 2);
        assert_eq!(std::thread::spawn(tunables).join().expect("the thread ends"), &Tunables::PRODUCTION);
    }

    #[test]
    #[should_panic(expected = "one slot is reserved")]
    fn values_that_do_not_fit_together_are_refused() {
        Tunables { session_slots: 1, ..Tunables::PRODUCTION }.install();
    }
}
