//! Scores for weighted rendezvous hashing. Each pair of a partition and a candidate (a failure domain, node or disk)
//! gets a pseudo-random number. The number is derived from integers only, so that every machine and every version
//! computes the same table.

/// Mixes 64 bits (the finalizer of SplitMix64, Steele, Lea & Flood, 2014).
#[inline]
pub(super) fn mix(mut value: u64) -> u64 {
    value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// Returns the seed of a candidate that is identified by a name.
pub(super) fn name_seed(name: &str) -> u64 {
    name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| mix(hash ^ u64::from(byte)))
}

/// Returns the seed of a candidate that is identified by a number. `kind` distinguishes nodes from disks.
pub(super) fn number_seed(kind: u64, number: u32) -> u64 {
    mix((kind << 32) ^ u64::from(number))
}

/// Returns an exponentially distributed number for a row and a candidate. If the candidate with the greatest `weight /
/// exponential` is chosen, each candidate wins with a probability proportional to its weight.
#[inline]
pub(super) fn exponential(row: u32, seed: u64) -> f64 {
    let bits = mix(seed ^ mix(u64::from(row))) >> 11;
    // (bits + 0.5) / 2^53 lies strictly between 0 and 1, so the logarithm is finite and not zero.
    -(((bits as f64) + 0.5) / 9_007_199_254_740_992.0).ln()
}
