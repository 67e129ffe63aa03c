//! Shares the time between a busy writer and the readers of its file. A reader that looks now and then is served at once.
//! If it returns while the writer's next lease is still young, it has not finished its look or it follows the file
//! closely. The writer then finishes a turn first, and leaves the reader more time afterwards. Both times are bounded,
//! so neither side starves.

use std::time::Duration;

use cairn_proto::limits::TURN;

use super::payback::LOOK;

/// The number of times that the turn and the look are doubled at most.
const MOST_DOUBLINGS: u8 = 2;
/// The number of looks in a row with a single recall after which both times are halved again.
const CALM_LOOKS: u8 = 8;

/// The recent ordinary recalls of one file's exclusive lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Looks {
    young_until: Duration,
    doublings: u8,
    calm: u8,
}

impl Looks {
    /// Records that a write requests the lease. Its recall can overtake the response.
    pub fn asks(&mut self) {
        self.young_until = Duration::MAX;
    }

    /// Records the end of that request.
    pub fn answered(&mut self, now: Duration) {
        self.young_until = self.young_until.min(now + TURN);
    }

    /// Records an ordinary recall, and returns for how long the writer may continue.
    pub fn recalled(&mut self, now: Duration) -> Duration {
        let (is_young, turn) = (now < std::mem::take(&mut self.young_until), TURN * (1 << self.doublings));
        (self.doublings, self.calm) = match (is_young, self.calm + 1) {
            (true, _) => (MOST_DOUBLINGS.min(self.doublings + 1), 0),
            (false, CALM_LOOKS) => (self.doublings.saturating_sub(1), 0),
            (false, calm) => (self.doublings, calm),
        };
        if is_young { turn } else { Duration::ZERO }
    }

    /// Returns by how much the next look may be longer than usual.
    pub(super) fn extension(&self) -> Duration {
        LOOK * (1 << self.doublings) - LOOK
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_and_looks_grow_while_young_leases_are_recalled() {
        let (mut looks, young) = (Looks::default(), TURN - Duration::from_micros(1));
        let mut recall = |age| {
            looks.asks();
            looks.answered(Duration::ZERO);
            (looks.recalled(age).as_millis(), (LOOK + looks.extension()).as_millis())
        };
        let times = [TURN, young, young, young, young].map(&mut recall);
        assert_eq!(times, [(0, 5), (20, 10), (40, 20), (80, 20), (80, 20)]);
        let calm = [TURN; 2 * CALM_LOOKS as usize].map(&mut recall);
        assert_eq!([calm[6], calm[7], calm[14], calm[15]], [(0, 20), (0, 10), (0, 10), (0, 5)]);
    }

    #[test]
    fn a_lease_has_one_turn_even_if_its_recall_arrives_first() {
        let mut looks = Looks::default();
        assert_eq!(looks.recalled(Duration::ZERO), Duration::ZERO, "no write has requested the lease");
        looks.asks();
        assert_eq!(looks.recalled(10 * TURN), TURN);
        looks.answered(10 * TURN);
        assert_eq!(looks.recalled(10 * TURN), Duration::ZERO);
    }
}
