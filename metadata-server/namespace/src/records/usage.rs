//! The record of what lies below a directory, and of the directory's quota.

use cairn_proto::charge;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::quotas::{Quota, Usage};

use super::Record;
use super::inode::Inode;
use super::wire::{Reader, Writer};

/// Bytes and inodes, or a change of them. The sum of a few preallocated files can exceed 64 bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) bytes: i128,
    pub(crate) inodes: i128,
    /// The balance of hard links, modulo 2^64. Each name of a file adds the file's [weight](Recount::of_name), and the
    /// directory that the file is charged to subtracts it once for each link. The balance of a directory is therefore
    /// zero if no file has names both below it and elsewhere.
    pub(crate) links: u64,
}

impl Amount {
    pub(crate) const ZERO: Self = Self { bytes: 0, inodes: 0, links: 0 };
    const ONE_INODE: Self = Self { inodes: 1, ..Self::ZERO };

    pub(crate) fn of_bytes(bytes: u64) -> Self {
        Self { bytes: bytes.into(), ..Self::ZERO }
    }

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
        let links = self.links.wrapping_add(other.links);
        Self { bytes: self.bytes + other.bytes, inodes: self.inodes + other.inodes, links }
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
        Self { bytes: -self.bytes, inodes: -self.inodes, links: self.links.wrapping_neg() }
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

    fn lacks_bytes(&self) -> bool {
        self.quota.bytes.is_some_and(|limit| self.total.bytes >= limit.into())
    }

    pub(crate) fn is_full(&self) -> bool {
        self.lacks_bytes() || self.quota.inodes.is_some_and(|limit| self.total.inodes >= limit.into())
    }

    /// Returns whether clients must stop buffering changes to the files or the directories below. The holder of a file
    /// can add bytes. The holder of a directory can also add inodes.
    pub(crate) fn forbids_buffering(&self, is_directory: bool) -> bool {
        if is_directory { self.is_full() } else { self.lacks_bytes() }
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

    fn version(&self) -> u8 {
        if (self.total.links, self.reported.links) == (0, 0) { 1 } else { 2 }
    }

    /// `{parent u64}{total}{reported}{flags u8}`, followed by the limits that are set. An amount is
    /// `{bytes u128}{inodes u64}`, and a limit is a `u64`. In version 2, each amount ends with `{links u64}`.
    fn write(&self, out: &mut Writer) {
        out.u64(self.parent.0);
        for amount in [self.total, self.reported] {
            out.u128(amount.bytes as u128);
            out.u64(amount.inodes as u64);
            if self.version() == 2 {
                out.u64(amount.links);
            }
        }
        let Quota { bytes, inodes } = self.quota;
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        out.u8(flag(self.is_removed, REMOVED)
            | flag(bytes.is_some(), BYTE_LIMIT)
            | flag(inodes.is_some(), INODE_LIMIT));
        bytes.into_iter().chain(inodes).for_each(|limit| out.u64(limit));
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        matches!(version, 1 | 2).then_some(())?;
        let parent = InodeId(input.u64()?);
        let mut amount = || {
            let (bytes, inodes) = (input.u128()?.try_into().ok()?, input.u64()?.into());
            Some(Amount { bytes, inodes, links: if version == 2 { input.u64()? } else { 0 } })
        };
        let (total, reported) = (amount()?, amount()?);
        let flags = input.u8().filter(|flags| flags & !(REMOVED | BYTE_LIMIT | INODE_LIMIT) == 0)?;
        let mut limit = |flag: u8| if flags & flag == 0 { Some(None) } else { input.u64().map(Some) };
        let quota = Quota { bytes: limit(BYTE_LIMIT)?, inodes: limit(INODE_LIMIT)? };
        Some(Self { parent, total, reported, is_removed: flags & REMOVED != 0, quota })
    }
}

/// The record of `Table::UsageRecount`, which exists from feature level 7 on. The default value has counted nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Recount {
    /// A number that clients never see, so that nobody can choose files whose weights cancel each other.
    pub(crate) salt: u64,
    /// The key at which the scan continues. The records before it are counted.
    pub(crate) next: Vec<u8>,
}

impl Recount {
    /// A key that follows all tables.
    const END: [u8; 1] = [u8::MAX];

    pub(crate) fn completed(self) -> Self {
        Self { next: Self::END.to_vec(), ..self }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.next == Self::END
    }

    /// Returns whether the record with this key is counted.
    pub(crate) fn has_passed(&self, key: &[u8]) -> bool {
        key < self.next.as_slice()
    }

    /// Returns what a name of a file adds to its directory: a weight that looks random, from the SplitMix64 finalizer.
    pub(crate) fn of_name(&self, id: InodeId) -> Amount {
        let mix = |mut bits: u64| {
            bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            bits ^ (bits >> 31)
        };
        Amount { links: mix(mix(id.0).wrapping_add(mix(self.salt))), ..Amount::ZERO }
    }

    /// Returns what the record of an inode other than a directory adds to its payer once the scan has passed it.
    pub(crate) fn of_inode(&self, id: InodeId, inode: &Inode) -> Amount {
        let links = self.of_name(id).links.wrapping_mul(inode.links.into()).wrapping_neg();
        Amount { links, ..Amount::of_bytes(charge::of_target(inode.kind, inode.size)) }
    }
}

impl Record for Recount {
    const NAME: &'static str = "usage recount";

    /// `{salt u64}{next key}`
    fn write(&self, out: &mut Writer) {
        out.u64(self.salt);
        out.raw(&self.next);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        (version == 1).then_some(())?;
        Some(Self { salt: input.u64()?, next: input.rest().to_vec() })
    }
}
