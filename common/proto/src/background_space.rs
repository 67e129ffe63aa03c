//! The free space that background work leaves to applications.

/// Returns how many bytes of a disk background writes leave free, in addition to the write reserve.
pub fn floor(capacity_bytes: u64) -> u64 {
    (capacity_bytes / 20).max(16 << 20)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_floor_is_five_percent_but_at_least_16_mib() {
        assert_eq!([0, 320, 340, 20_000].map(|mib| super::floor(mib << 20) >> 20), [16, 16, 17, 1000]);
    }
}
