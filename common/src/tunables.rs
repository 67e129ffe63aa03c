//! The limits that decide which code path runs: windows, page and batch sizes, slots, cache capacities, inline sizes and
//! removal bounds. Their relations are asserted in one place, [`Tunables::check`].
//!
//! The programs always run with [`Tunables::PRODUCTION`]; no flag or configuration key changes them. An ordinary test
//! never reaches those values, so the simulation and the in-process tests draw small ones for each seed
//! ([`Tunables::small`]) and install them on the one thread that runs their clients and servers. Some of the values are
//! part of the wire protocol or of the replicated state machine, so all members of a cluster must use the same ones.

use std::cell::Cell;
use std::ops::RangeInclusive;

use crate::limits;

/// An upper bound for an encoded extent without its inline data, in bytes, with eight replicas listed as missing.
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
            /// The values that the programs run with.
            pub const PRODUCTION: Self = Self { $($name: $production,)+ };

            fn drawn(seed: u64) -> Self {
                Self { $($name: draw(seed, stringify!($name), $small).unwrap_or($production),)+ }
            }
        }
    };
}

tunables! {
    // Messages: the client must keep to these, and the server enforces them.

    /// The most extents in one commit, one response, or one step of a range operation.
    extents_per_message: usize = limits::MAX_EXTENTS_PER_MESSAGE, small 4..=12;
    /// The most operations in one batch of the operation log, and the most inodes in one request to hold them.
    operations_per_batch: usize = limits::MAX_OPERATIONS_PER_BATCH, small 1..=8;
    /// The most inodes in one message about leases or open files.
    leases_per_message: usize = limits::MAX_LEASES_PER_MESSAGE, small 6..=12;
    /// The most inode numbers that one request reserves.
    inodes_reserved: u32 = limits::MAX_INODES_RESERVED, small 2..=32;
    /// The largest inline extent, in bytes. A file no larger than this is stored in the metadata.
    inline_bytes: usize = limits::INLINE_MAX_BYTES, small 8..=2048;
    /// The request slots of a session: the most mutations that one client has in flight.
    session_slots: u16 = limits::SESSION_SLOTS, small 2..=4;
    /// The most entries of the access list in one message.
    access_entries_per_message: usize = 4096, small 1..=4;

    // The metadata server.

    /// The most shared leases of one session. Beyond it, none are granted.
    leases_per_session: usize = limits::MAX_LEASES_PER_SESSION, small 2..=16;
    /// The most locks of one session (ENOLCK beyond it).
    locks_per_session: u64 = limits::MAX_LOCKS_PER_SESSION, small 4..=16;
    /// The most locks on one file, of all sessions (ENOLCK beyond it).
    locks_per_file: usize = limits::MAX_LOCKS_PER_FILE, small 4..=16;
    /// The most locks that one session waits for at once (ENOLCK beyond it).
    lock_waits_per_session: usize = limits::MAX_LOCK_WAITS_PER_SESSION, small 4..=8;
    /// The most extents that one command removes with a deleted or truncated file. The rest becomes garbage, which later
    /// commands collect. This is replicated behaviour: a change needs a feature level.
    removals_per_command: usize = 10_000, small 0..=4;
    /// The most extents that one command of the garbage collection looks at.
    garbage_batch: u32 = 1000, small 1..=4;
    /// The most extents or entries that one command of a replica conversion looks at. This is replicated behaviour.
    conversion_step: usize = 1024, small 2..=8;
    /// The most extents that are returned with an open. This is replicated behaviour.
    opened_extents: usize = 16, small 0..=3;
    /// The most inline bytes in one page of extents, so that the page fits into a message.
    extent_page_inline_bytes: usize = 1 << 20, small 8..=2048;
    /// The most entries or inodes in one response to a listing.
    server_page_entries: u32 = 4096, small 1..=4;
    /// The most recalls in one response to a poll.
    recalls_per_poll: usize = 1024, small 1..=3;
    /// The most blocks that one command condemns or releases. Commands are paced, so this is also the rate of deletion.
    blocks_per_command: usize = 1000, small 6..=16;
    /// The most referenced blocks that the inventory reads at once.
    referenced_blocks_page: usize = 4096, small 2..=8;
    /// The most tombstones in a row that a scan steps over before it looks for a range that is known to be empty.
    skipped_tombstones: usize = 32, small 1..=3;
    /// The most empty key ranges that a database or a transaction remembers, at about 200 bytes each.
    empty_ranges: usize = 16_384, small 1..=8;
    /// A transaction of the state machine takes no further log entry once it has changed this many keys.
    transaction_keys: usize = 16_384, small 1..=32;

    // File data on the client.

    /// Files are cut into blocks at multiples of this offset.
    block_bytes: u64 = limits::MAX_BLOCK_BYTES as u64, small 1024..=8192;
    /// Runs of dirty bytes that are shorter than this share a block.
    pack_below_bytes: u64 = 256 << 10, small 16..=2048;
    /// An fsync of at most this many bytes stores them in the metadata.
    synced_inline_bytes: u64 = 16 << 10, small 16..=4096;
    /// Extents are queried in windows of this length, in bytes.
    extent_window_bytes: u64 = 256 << 20, small 64..=8192;
    /// The most extents of one file that the lease cache keeps.
    cached_extents: usize = 32, small 1..=8;
    /// The most extents that are kept for one open file. Beyond it, they are queried again.
    open_file_extents: usize = 65_536, small 1..=16;
    /// The most inline file data that the lease cache keeps, in bytes.
    cached_inline_bytes: usize = 64 << 20, small 16..=4096;
    /// The most unused blocks that wait to be reported. The inventory finds the others later.
    discards_kept: usize = 65_536, small 1..=4;

    // Names, open files and locks on the client.

    /// The most inodes in the lease cache, at about 600 bytes each.
    cached_inodes: usize = 100_000, small 2..=16;
    /// The most names in the lease cache, at about 100 bytes each.
    cached_names: usize = 200_000, small 2..=16;
    /// The most extended attributes of one inode that the lease cache keeps.
    cached_xattrs: usize = 32, small 0..=2;
    /// The most entries of a cached listing.
    cached_listing_entries: usize = 1 << 16, small 1..=8;
    /// The most entries of a listing that the client numbers itself.
    numbered_listing_entries: usize = 8192, small 1..=8;
    /// The entries in the first page of a listing.
    first_page_entries: u32 = 512, small 1..=3;
    /// The entries in each later page.
    page_entries: u32 = 2048, small 1..=4;
    /// The entries in a page that is fetched for the attributes next to a looked-up name: about 150 KiB.
    prefetch_page_entries: u32 = 1024, small 1..=4;
    /// The inodes in one page of the files that the server keeps open for this client.
    registrations_page: u32 = 1024, small 1..=3;
    /// The client does not take the exclusive lease on a directory with more entries, because it must know all of them.
    held_directory_entries: u64 = 8192, small 1..=8;
    /// The most directories and files that the client holds in order to change names locally.
    held_inodes: usize = 4096, small 2..=8;
    /// The most inodes of which the client remembers that no other client has seen them.
    unseen_inodes: usize = 1 << 17, small 2..=8;
    /// The most recalled inodes whose last attributes are remembered.
    recalled_inodes: usize = 4096, small 1..=4;
    /// The most operations that wait in the log. The next caller waits until some are stored.
    log_operations: usize = 8192, small 2..=16;
    /// The log is sent without delay once this many operations wait.
    log_operations_due: usize = 2048, small 1..=8;
    /// No operation is added to a batch that would grow beyond this many bytes.
    batch_bytes: usize = 512 << 10, small 1024..=8192;
    /// The most registrations of open files that one mutation releases.
    release_batch: usize = 1024, small 1..=3;
    /// The most unused registrations. Beyond it, they are released without delay.
    idle_registrations: usize = 1024, small 0..=3;
    /// The most locks on one file that the server has not been told of. A recall waits until it has been.
    local_locks_per_file: usize = 64, small 1..=4;
}

const _: () = Tunables::PRODUCTION.check();

thread_local! {
    static CURRENT: Cell<&'static Tunables> = const { Cell::new(&Tunables::PRODUCTION) };
}

/// The values in force on this thread.
pub fn tunables() -> &'static Tunables {
    CURRENT.get()
}

impl Tunables {
    /// Values for a test. Each one is small for three seeds out of four, and has its production value otherwise.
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

    /// Puts these values in force on this thread, for a test that runs all of its clients and servers there. They are
    /// never freed.
    ///
    /// # Panics
    /// If they do not fit together.
    pub fn install(self) {
        self.check();
        CURRENT.set(Box::leak(Box::new(self)));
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

/// A small value for one limit, or `None` for its production value. It depends on the name and not on the position, so a
/// new limit does not change what a seed draws for the others.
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
