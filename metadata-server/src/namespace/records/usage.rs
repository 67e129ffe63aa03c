//! The record of what lies below a directory, and of the directory's quota.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::quotas::{Quota, Usage};

use super::Record;
use super::wire::{Reader, Writer};

/// Bytes and inodes, or a change of them. The sum of a few preallocated files can exceed 64 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) bytes: i128,
    pub(crate) inodes: i128,
}

impl Amount {
    pub(crate) const ZERO: Self = Self { bytes: 0, inodes: 0 };
    const ONE_INODE: Self = Self { bytes: 0, inodes: 1 };

    /// Returns the amount of an inode that is not a directory. The bytes are rounded up as `st_blocks` is.
    pub(crate) fn of_file(allocated: u64) -> Self {
        Self { bytes: i128::from(allocated.div_ceil(512)) * 512, ..Self::ONE_INODE }
    }

    /// Returns the amount as it appears in messages.
    pub(crate) fn usage(self) -> Usage {
        let clamp = |number: i128| u64::try_from(number.max(0)).unwrap_or(u64::MAX);
        Usage { bytes: clamp(self.bytes), inodes: clamp(self.inodes) }
    }
}

impl std::ops::Add for Amount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, inodes: self.inodes + other.inodes }
    }
}

impl std::ops::AddAssign for Amount {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl std::ops::Neg for Amount {
    type Output = Self;

    fn neg(self) -> Self {
        Self { bytes: -self.bytes, inodes: -self.inodes }
    }
}

/// A record of `Table::Usage`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UsageRow {
    /// The parent directory. The root is its own parent.
    pub(crate) parent: InodeId,
    /// The sum of the files that are charged to the directory, and of what its subdirectories have reported.
    pub(crate) total: Amount,
    /// What this directory contributes to the total of its parent.
    pub(crate) reported: Amount,
    /// Whether the directory has been removed. The record stays while open files without a name are charged to it.
    pub(crate) is_removed: bool,
    pub(crate) quota: Quota,
}

impl UsageRow {
    pub(crate) fn new(parent: InodeId) -> Self {
        Self { parent, total: Amount::ZERO, reported: Amount::ZERO, is_removed: false, quota: Quota::default() }
    }

    /// Returns what the directory should contribute to its parent: its total and its own inode.
    pub(crate) fn due(&self) -> Amount {
        if self.is_removed && self.total == Amount::ZERO { Amount::ZERO } else { self.total + Amount::ONE_INODE }
    }

    pub(crate) fn lacks_bytes(&self) -> bool {
        self.quota.bytes.is_some_and(|limit| self.total.bytes >= limit.into())
    }

    pub(crate) fn is_full(&self) -> bool {
        self.lacks_bytes() || self.quota.inodes.is_some_and(|limit| self.total.inodes >= limit.into())
    }

    /// Returns whether a change would raise a total above its limit.
    pub(crate) fn refuses(&self, change: Amount) -> bool {
        let exceeds =
            |limit: Option<u64>, total, more| more > 0 && limit.is_some_and(|most| total + more > most.into());
        exceeds(self.quota.bytes, self.total.bytes, change.bytes)
            || exceeds(self.quota.inodes, self.total.inodes, change.inodes)
    }
}

const REMOVED: u8 = 1;
const BYTE_LIMIT: u8 = 2;
const INODE_LIMIT: u8 = 4;

impl Record for UsageRow {
    const NAME: &'static str = "usage";

    /// `{parent u64}{total}{reported}{flags u8}`, followed by the limits that are set. An amount is
    /// `{bytes u128}{inodes u64}`, and a limit is a `u64`.
    fn write(&self, out: &mut Writer) {
        out.u64(self.parent.0);
        for amount in [self.total, self.reported] {
            out.u128(amount.bytes as u128);
            out.u64(amount.inodes as u64);
        }
        let Quota { bytes, inodes } = self.quota;
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        out.u8(flag(self.is_removed, REMOVED)
            | flag(bytes.is_some(), BYTE_LIMIT)
            | flag(inodes.is_some(), INODE_LIMIT));
        bytes.into_iter().chain(inodes).for_each(|limit| out.u64(limit));
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        (version == 1).then_some(())?;
        let parent = InodeId(input.u64()?);
        let mut amount = || Some(Amount { bytes: input.u128()?.try_into().ok()?, inodes: input.u64()?.into() });
        let (total, reported) = (amount()?, amount()?);
        let flags = input.u8().filter(|flags| flags & !(REMOVED | BYTE_LIMIT | INODE_LIMIT) == 0)?;
        let mut limit = |flag: u8| if flags & flag == 0 { Some(None) } else { input.u64().map(Some) };
        let quota = Quota { bytes: limit(BYTE_LIMIT)?, inodes: limit(INODE_LIMIT)? };
        Some(Self { parent, total, reported, is_removed: flags & REMOVED != 0, quota })
    }
}
