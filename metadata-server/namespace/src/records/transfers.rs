//! The record of a directory that receives snapshots.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::SnapshotId;

use super::Record;
use super::wire::{Reader, Writer};

/// By default, a transfer is expected within this time. That allows for a slow night, but not for a missed one.
const DEFAULT_WITHIN_S: u64 = 36 * 3600;
/// The default applies once the first and the last transfer are this far apart. Transfers in quick succession usually
/// belong to one copy or one recovery.
const REGULAR_AFTER_S: i64 = 6 * 3600;

/// The successful transfers into a directory, and when the next one is expected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Transfers {
    /// The number of transfers. The next three fields are zero before the first one.
    pub(crate) count: u64,
    pub(crate) first: Timestamp,
    pub(crate) last: Timestamp,
    /// The newest snapshot that was received. It may have been deleted.
    pub(crate) newest: SnapshotId,
    pub(crate) expectation: Expectation,
}

/// What an administrator has said about future transfers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Expectation {
    /// Transfers are expected if they have been regular.
    #[default]
    Automatic,
    /// No transfer is expected.
    Off,
    /// From the time `since` on, transfers must be less than so many seconds apart.
    Within { seconds: u64, since: Timestamp },
}

impl Transfers {
    /// Returns the seconds within which a transfer must follow the previous one. A directory with a schedule of its own
    /// is taken for an original that was restored, and not for a copy.
    pub(crate) fn within_s(&self, has_schedule: bool) -> Option<u64> {
        let is_regular = self.last.seconds.saturating_sub(self.first.seconds) >= REGULAR_AFTER_S;
        match self.expectation {
            Expectation::Automatic => (is_regular && !has_schedule).then_some(DEFAULT_WITHIN_S),
            Expectation::Off => None,
            Expectation::Within { seconds, .. } => Some(seconds),
        }
    }
}

impl Record for Transfers {
    const NAME: &'static str = "transfers";

    /// `{count u64}{first}{last}{newest u64}`, and then `{0 u8}`, `{1 u8}` or `{2 u8}{seconds u64}{since}`
    fn write(&self, out: &mut Writer) {
        out.u64(self.count);
        out.time(self.first);
        out.time(self.last);
        out.u64(self.newest.0);
        match self.expectation {
            Expectation::Automatic => out.u8(0),
            Expectation::Off => out.u8(1),
            Expectation::Within { seconds, since } => {
                out.u8(2);
                out.u64(seconds);
                out.time(since);
            }
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        (version == 1).then_some(())?;
        Some(Self {
            count: input.u64()?,
            first: input.time()?,
            last: input.time()?,
            newest: SnapshotId(input.u64()?),
            expectation: match input.u8()? {
                0 => Expectation::Automatic,
                1 => Expectation::Off,
                2 => Expectation::Within { seconds: input.u64()?, since: input.time()? },
                _ => return None,
            },
        })
    }
}
