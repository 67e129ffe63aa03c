//! Remembers a server's longest recent wait. A slow disk shows no wait between two syncs, so the present wait alone
//! does not tell it from a fast one.

use std::collections::VecDeque;

/// The number of samples, about half a minute, for which a wait is remembered.
const REMEMBERED_SAMPLES: usize = 120;
/// A server has recovered after this many samples, about five seconds, with only short waits. Even an idle log has been
/// synced in that time.
const RECOVERY_SAMPLES: usize = 20;
/// A wait is short if it takes fewer milliseconds than this.
const SHORT_MS: u64 = 1000;

/// The recent waits, newest first.
#[derive(Default)]
pub(super) struct Recent(VecDeque<u64>);

impl Recent {
    /// Takes the present wait, and returns the longest one since the server has last recovered.
    pub(super) fn sample(&mut self, wait_ms: u64) -> u64 {
        self.0.push_front(wait_ms);
        let has_recovered = self.0.iter().take(RECOVERY_SAMPLES).all(|wait| *wait < SHORT_MS);
        self.0.truncate(if has_recovered { RECOVERY_SAMPLES } else { REMEMBERED_SAMPLES });
        self.0.iter().copied().max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_is_forgotten_soon_if_the_server_is_fast_again_and_otherwise_later() {
        let samples_until_forgotten = |wait_ms| {
            let mut recent = Recent::default();
            recent.sample(9000);
            (1..1000).find(|_| recent.sample(wait_ms) == wait_ms)
        };
        assert_eq!(
            [SHORT_MS - 1, SHORT_MS].map(samples_until_forgotten),
            [RECOVERY_SAMPLES, REMEMBERED_SAMPLES].map(Some)
        );
    }
}
