//! The free space that background work leaves to applications.

/// Returns how many bytes of a disk background writes leave free, in addition to the write reserve.
pub fn floor(capacity_bytes: u64) -> u64 {
    (capacity_bytes / 20).max(16 << 20)
}
