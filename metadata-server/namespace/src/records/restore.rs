//! The records of restores, and of the settings of removed directories.

use cairn_proto::ids::{InodeId, PoolId};
use cairn_proto::protocol::quotas::{Quota, Usage};
use cairn_proto::protocol::snapshots::Schedule;
use cairn_proto::storage_class::StorageClass;
use serde::{Deserialize, Serialize};

use super::wire::{Reader, Writer};
use super::{Record, Versioned};

/// A session's exemption from quotas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Restore {
    /// The directory below which the session is exempt.
    pub(crate) directory: InodeId,
    /// The granted directory of the session.
    pub(crate) granted: InodeId,
    /// How far the session may exceed the quotas on and above its granted directory.
    pub(crate) allowance: Usage,
}

/// What administrators have set on a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectorySettings {
    /// The quota.
    pub quota: Quota,
    /// The schedule of snapshots.
    pub schedule: Option<Schedule>,
    /// The directory's own storage class.
    pub class: Option<StorageClass>,
    /// Whether the directory is a bucket.
    pub is_bucket: bool,
}

impl Record for Restore {
    const NAME: &'static str = "restore";

    /// `{directory u64}{granted u64}{bytes u64}{inodes u64}`
    fn write(&self, out: &mut Writer) {
        for number in [self.directory.0, self.granted.0, self.allowance.bytes, self.allowance.inodes] {
            out.u64(number);
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        (version == 1).then_some(())?;
        let (directory, granted) = (InodeId(input.u64()?), InodeId(input.u64()?));
        Some(Self { directory, granted, allowance: Usage { bytes: input.u64()?, inodes: input.u64()? } })
    }
}

const BYTE_LIMIT: u8 = 1;
const INODE_LIMIT: u8 = 2;
const CLASS: u8 = 4;
const SCHEDULE: u8 = 8;
const BUCKET: u8 = 16;

impl Versioned for DirectorySettings {}

impl Record for DirectorySettings {
    const NAME: &'static str = "settings of a directory";

    /// `{flags u8}`, followed by those of `{byte limit u64}{inode limit u64}{pool u16}{after u32}{schedule}` that
    /// are set.
    fn write(&self, out: &mut Writer) {
        let Self { quota: Quota { bytes, inodes }, schedule, class, is_bucket } = *self;
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        out.u8(flag(bytes.is_some(), BYTE_LIMIT)
            | flag(inodes.is_some(), INODE_LIMIT)
            | flag(class.is_some(), CLASS)
            | flag(schedule.is_some(), SCHEDULE)
            | flag(is_bucket, BUCKET));
        bytes.into_iter().chain(inodes).for_each(|limit| out.u64(limit));
        if let Some(StorageClass { pool, after_s }) = class {
            out.u16(pool.0);
            out.u32(after_s);
        }
        schedule.into_iter().for_each(|schedule| schedule.write(out));
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        (version == 1).then_some(())?;
        let flags = input.u8().filter(|flags| *flags < 2 * BUCKET)?;
        let has = |flag: u8| flags & flag != 0;
        let bytes = if has(BYTE_LIMIT) { Some(input.u64()?) } else { None };
        let inodes = if has(INODE_LIMIT) { Some(input.u64()?) } else { None };
        let class =
            if has(CLASS) { Some(StorageClass { pool: PoolId(input.u16()?), after_s: input.u32()? }) } else { None };
        let schedule = if has(SCHEDULE) { Some(Schedule::read(1, input)?) } else { None };
        Some(Self { quota: Quota { bytes, inodes }, schedule, class, is_bucket: has(BUCKET) })
    }
}
