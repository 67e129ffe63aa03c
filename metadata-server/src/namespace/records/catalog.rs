//! The records of the S3 gateways: access keys and buckets.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::catalog::{AccessKey, Credentials, KeyUser};

use super::Record;
use super::wire::{Reader, Writer};

/// An access key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredKey {
    pub(crate) key: AccessKey,
    pub(crate) created: Timestamp,
}

/// A bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredBucket {
    pub(crate) directory: InodeId,
    pub(crate) created: Timestamp,
}

impl Record for StoredKey {
    const NAME: &'static str = "access key";

    /// `{created}{folder u64}{read only u8}{uid u32}{gid u32}{count u32}{group u32}…{id}{secret}`. The secret comes
    /// last, because the error for an unreadable record shows the first bytes.
    fn write(&self, out: &mut Writer) {
        let AccessKey { credentials, user, folder } = &self.key;
        out.time(self.created);
        out.u64(folder.0);
        out.u8(user.read_only.into());
        out.u32(user.uid);
        out.u32(user.gid);
        out.u32(user.groups.len() as u32);
        user.groups.iter().for_each(|group| out.u32(*group));
        out.text(&credentials.id);
        out.text(&credentials.secret);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let created = if version == 1 { input.time()? } else { return None };
        let (folder, read_only) = (InodeId(input.u64()?), input.u8().filter(|flag| *flag <= 1)? == 1);
        let (uid, gid, count) = (input.u32()?, input.u32()?, input.u32()?);
        let groups = (0..count).map(|_| input.u32()).collect::<Option<_>>()?;
        let credentials = Credentials { id: input.text()?, secret: input.text()? };
        Some(Self { key: AccessKey { credentials, user: KeyUser { uid, gid, groups, read_only }, folder }, created })
    }
}

impl Record for StoredBucket {
    const NAME: &'static str = "bucket";

    /// `{directory u64}{created}`
    fn write(&self, out: &mut Writer) {
        out.u64(self.directory.0);
        out.time(self.created);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => Some(Self { directory: InodeId(input.u64()?), created: input.time()? }),
            _ => None,
        }
    }
}
