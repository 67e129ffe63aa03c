//! Computes how much can still be written to a disk: the free space that any put may use, the floor that background
//! work leaves to applications, and the write reserve.

use cairn_proto::background_space::floor;
use cairn_proto::protocol::metadata_space::SharedFloor;

use super::disk::Space;
use super::options::StoreOptions;

/// The maximum number of bytes of the write reserve that are set aside for the index and the file system. These bytes
/// are unavailable even to a put that may use the write reserve.
const SET_ASIDE_BYTES: u64 = 64 << 20;

/// Why a block is written, which decides how much of the disk it may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Repair, a move, a conversion or defragmentation. It leaves the floor free.
    Background,
    /// Background work after which at least as much is deleted. One record may take half of what remains.
    Replacement,
    /// An application's write. It leaves the write reserve free.
    Application,
    /// A write that must not fail, and may use the write reserve.
    Acknowledged,
}

/// The space on a disk, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FreeSpace {
    /// The disk's capacity.
    pub(super) total_bytes: u64,
    /// The free space, including the write reserve.
    pub(super) free_bytes: u64,
    /// The further free space that [`StoreOptions::keep_free_percent`] or a metadata server withholds. A put that may
    /// use the write reserve may use this too, so that a disk that is already too full still stores buffered data and
    /// reclaims space.
    pub(super) withheld_bytes: u64,
    /// The size of the write reserve.
    pub(super) reserve_bytes: u64,
    /// See [`Space::file_system`].
    pub(super) file_system: u64,
}

impl FreeSpace {
    /// Computes the space for a store that occupies `used` bytes of a file system.
    pub(super) fn of(space: Space, used: u64, options: &StoreOptions) -> Self {
        let total_bytes = options.capacity(space.total_bytes);
        let usable = space.free_bytes.saturating_sub(options.kept_free(space.total_bytes));
        let allowed = match options.capacity_bytes {
            0 => space.free_bytes,
            limit => limit.saturating_sub(used).min(space.free_bytes),
        };
        let (free_bytes, reserve_bytes) = (allowed.min(usable), options.reserve(total_bytes));
        let withheld_bytes = allowed - free_bytes;
        Self { total_bytes, free_bytes, withheld_bytes, reserve_bytes, file_system: space.file_system }
    }

    /// Withholds the floor of a metadata server on the same file system. Clients are promised only half of the write
    /// reserve, so the other half counts toward that floor.
    pub(super) fn beside_metadata(self, space: Space, floors: &[SharedFloor]) -> Self {
        let here = floors.iter().filter(|floor| floor.capacity_bytes == space.total_bytes);
        let kept = here.map(|floor| floor.floor_bytes).max().unwrap_or(0).saturating_sub(self.reserve_bytes / 2);
        let free_bytes = self.free_bytes.min(space.free_bytes.saturating_sub(kept));
        Self { free_bytes, withheld_bytes: self.withheld_bytes + (self.free_bytes - free_bytes), ..self }
    }

    /// Returns the number of bytes that are available to a put, depending on whether the put may use the write reserve.
    pub(super) fn for_puts(&self, may_use_reserve: bool) -> u64 {
        if may_use_reserve {
            (self.free_bytes + self.withheld_bytes).saturating_sub((self.reserve_bytes / 4).min(SET_ASIDE_BYTES))
        } else {
            self.free_bytes.saturating_sub(self.reserve_bytes)
        }
    }

    /// Returns the size of the largest record that may be written for this purpose.
    pub(super) fn available(&self, purpose: Purpose) -> u64 {
        match purpose {
            Purpose::Background => self.for_puts(false).saturating_sub(floor(self.total_bytes)),
            Purpose::Replacement => self.for_puts(false) / 2,
            Purpose::Application => self.for_puts(false),
            Purpose::Acknowledged => self.for_puts(true),
        }
    }

    /// Subtracts `bytes` from the free space.
    pub(super) fn take(&mut self, bytes: u64) {
        self.withheld_bytes = self.withheld_bytes.saturating_sub(bytes.saturating_sub(self.free_bytes));
        self.free_bytes = self.free_bytes.saturating_sub(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_within_the_capacity_and_is_never_used_up() {
        let options = StoreOptions { capacity_bytes: 1000, reserve_bytes: Some(100), ..StoreOptions::default() };
        let space = Space { total_bytes: 5000, free_bytes: 4000, file_system: 7 };
        let mut free_space = FreeSpace::of(space, 600, &options);
        assert_eq!((free_space.total_bytes, free_space.free_bytes), (1000, 400));
        assert_eq!((free_space.for_puts(false), free_space.for_puts(true)), (300, 375));
        free_space.take(350);
        assert_eq!((free_space.for_puts(false), free_space.for_puts(true)), (0, 25));
        let free_space = FreeSpace::of(Space { free_bytes: 90, ..space }, 600, &options);
        assert_eq!(free_space.for_puts(false), 0, "the file system is full with something else");
    }

    #[test]
    fn only_a_put_that_may_use_the_reserve_borrows_the_kept_share() {
        let options = StoreOptions { keep_free_percent: 20, reserve_bytes: Some(100), ..StoreOptions::default() };
        let mut free_space = FreeSpace::of(Space { total_bytes: 5000, free_bytes: 1150, file_system: 7 }, 0, &options);
        assert_eq!((free_space.for_puts(false), free_space.for_puts(true)), (50, 1125));
        free_space.take(1100);
        assert_eq!((free_space.for_puts(false), free_space.for_puts(true)), (0, 25));
    }

    #[test]
    fn the_kept_share_stays_free_whoever_has_filled_the_file_system() {
        let of = |capacity_bytes, free_bytes| {
            let options = StoreOptions { capacity_bytes, keep_free_percent: 20, ..StoreOptions::default() };
            let free_space = FreeSpace::of(Space { total_bytes: 5000, free_bytes, file_system: 7 }, 600, &options);
            (free_space.total_bytes, free_space.free_bytes)
        };
        assert_eq!([4400, 1001, 1000, 10].map(|free| of(0, free)), [(4000, 3400), (4000, 1), (4000, 0), (4000, 0)]);
        assert_eq!([of(1000, 4400), of(1000, 1100), of(4500, 4400)], [(1000, 400), (1000, 100), (4000, 3400)]);
    }
}
