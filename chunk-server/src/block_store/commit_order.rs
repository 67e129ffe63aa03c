//! Chooses the waiting puts that form the next group commit.

use std::collections::BTreeMap;

use super::fair_permits::Peer;

/// The maximum number of bytes of block data in one group commit.
const MAX_COMMIT_BYTES: usize = 64 << 20;
/// The maximum size of a small put. An application is probably waiting for it.
pub(super) const SMALL_PUT_BYTES: usize = 256 << 10;

/// Takes the peers and sizes of the waiting puts, oldest first, and returns whether each is part of the next commit.
/// Small puts come first, up to half of the commit. Peers get equal numbers of bytes.
pub(super) fn choose(puts: &[(Peer, usize)]) -> Vec<bool> {
    let (mut ahead, mut order) = (BTreeMap::<Peer, usize>::new(), Vec::new());
    for (index, &(peer, bytes)) in puts.iter().enumerate() {
        let ahead = ahead.entry(peer).or_default();
        order.push((*ahead, index, bytes));
        *ahead += bytes;
    }
    order.sort_unstable();
    let (mut chosen, mut total) = (vec![false; puts.len()], 0);
    for (small, limit) in [(true, MAX_COMMIT_BYTES / 2), (false, MAX_COMMIT_BYTES)] {
        let before = total;
        for &(_, index, bytes) in order.iter().filter(|(.., bytes)| (*bytes <= SMALL_PUT_BYTES) == small) {
            if total > before && total + bytes > limit {
                break;
            }
            total += bytes;
            chosen[index] = true;
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: usize = 4 << 20;

    /// Queues runs of equal puts, each given as its peer, size and count. Returns how many of each run are chosen.
    fn chosen<const N: usize>(runs: [(u64, usize, usize); N]) -> [usize; N] {
        let puts = runs.map(|(peer, bytes, count)| vec![(Peer::Client(peer), bytes); count]).concat();
        let mut chosen = choose(&puts).into_iter();
        runs.map(|(.., count)| chosen.by_ref().take(count).filter(|is_chosen| *is_chosen).count())
    }

    #[test]
    fn small_puts_overtake_up_to_half_of_a_commit() {
        assert_eq!(chosen([(1, LARGE, 64), (1, SMALL_PUT_BYTES, 1)]), [15, 1]);
        assert_eq!(chosen([(1, LARGE, 64), (1, SMALL_PUT_BYTES + 1, 1)]), [16, 0]);
        assert_eq!(chosen([(1, SMALL_PUT_BYTES, 200), (1, LARGE, 64)]), [128, 8]);
    }

    #[test]
    fn peers_share_a_commit_and_no_put_is_too_large() {
        assert_eq!(chosen([(1, LARGE, 40), (2, LARGE, 20), (3, LARGE, 2)]), [7, 7, 2]);
        assert_eq!(chosen([(1, 2 * MAX_COMMIT_BYTES, 2), (1, 1, 1)]), [1, 1]);
    }
}
