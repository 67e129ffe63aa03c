//! The amount of work that tests do. One factor, `CAIRN_SCALE`, sets it for all of them.

/// The factor of the release tier.
pub const FULL: usize = 10;
/// The factor of a long run, which is also the largest one.
pub const LONG: usize = 100;

/// Returns the factor of this run, which is 1 unless `CAIRN_SCALE` is set.
///
/// # Panics
/// If the variable is not a number from 1 to [`LONG`].
pub fn scale() -> usize {
    let Ok(text) = std::env::var("CAIRN_SCALE") else { return 1 };
    parse(&text).unwrap_or_else(|| panic!("CAIRN_SCALE must be a whole number from 1 to {LONG}, not {text:?}"))
}

/// Returns the amount for this run, given the amounts at the factors 1, [`FULL`] and [`LONG`]. Use this for a workload
/// that cannot simply be multiplied by [`scale`].
pub fn size(default: usize, full: usize, long: usize) -> usize {
    interpolate(scale(), [default, full, long])
}

fn parse(text: &str) -> Option<usize> {
    text.parse().ok().filter(|factor| (1..=LONG).contains(factor))
}

fn interpolate(factor: usize, [default, full, long]: [usize; 3]) -> usize {
    let (start, end, first, last) = if factor <= FULL { (1, FULL, default, full) } else { (FULL, LONG, full, long) };
    (first * (end - factor) + last * (factor - start)) / (end - start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_pass_through_the_three_given_ones() {
        assert_eq!([1, 4, 10, 55, 100].map(|factor| interpolate(factor, [2, 20, 1000])), [2, 8, 20, 510, 1000]);
        assert_eq!([1, 10, 55, 100].map(|factor| interpolate(factor, [3, 3, 1])), [3, 3, 2, 1]);
    }

    #[test]
    fn a_factor_is_a_whole_number_from_one_to_a_hundred() {
        assert_eq!(["0", "1", "100", "101", "1.5", ""].map(parse), [None, Some(1), Some(100), None, None, None]);
    }
}
