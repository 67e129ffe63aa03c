//! The records of the S3 gateways: access keys, buckets and the settings of buckets.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::catalog::{
    AccessKey, AnonymousReads, BucketCreation, BucketSettings, Credentials, KeyUser, LifecycleRules, SettingsRevision,
};

use super::Record;
use super::wire::{Reader, Writer};

/// An access key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredKey {
    pub(crate) key: AccessKey,
    pub(crate) created: Timestamp,
    pub(crate) creation: BucketCreation,
}

/// A bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredBucket {
    pub(crate) directory: InodeId,
    pub(crate) created: Timestamp,
}

/// The settings of a bucket. A bucket whose settings are all off has no such record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredSettings {
    pub(crate) revision: SettingsRevision,
    pub(crate) settings: BucketSettings,
}

fn read_flag(input: &mut Reader<'_>) -> Option<bool> {
    input.u8().filter(|flag| *flag <= 1).map(|flag| flag == 1)
}

/// `{read only u8}{uid u32}{gid u32}{count u32}{group u32}…`
fn write_user(out: &mut Writer, user: &KeyUser) {
    out.u8(user.read_only.into());
    out.u32(user.uid);
    out.u32(user.gid);
    out.u32(user.groups.len() as u32);
    user.groups.iter().for_each(|group| out.u32(*group));
}

fn read_user(input: &mut Reader<'_>) -> Option<KeyUser> {
    let (read_only, uid, gid, count) = (read_flag(input)?, input.u32()?, input.u32()?, input.u32()?);
    Some(KeyUser { uid, gid, groups: (0..count).map(|_| input.u32()).collect::<Option<_>>()?, read_only })
}

impl Record for StoredKey {
    const NAME: &'static str = "access key";

    fn version(&self) -> u8 {
        if self.creation == BucketCreation::Allowed { 1 } else { 2 }
    }

    /// `{created}{folder u64}{user}{id}{secret}`. The secret comes late, because the error for an unreadable record
    /// shows the first bytes. Version 2 adds `{1 u8}` for a key that creates no buckets, or `{2 u8}{day u32}` for a key
    /// whose buckets allow expiry.
    fn write(&self, out: &mut Writer) {
        let AccessKey { credentials, user, folder } = &self.key;
        out.time(self.created);
        out.u64(folder.0);
        write_user(out, user);
        out.text(&credentials.id);
        out.text(&credentials.secret);
        match self.creation {
            BucketCreation::Allowed => {}
            BucketCreation::Refused => out.u8(1),
            BucketCreation::WithExpiry { day_s } => {
                out.u8(2);
                out.u32(day_s);
            }
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let (created, folder, user) = (input.time()?, InodeId(input.u64()?), read_user(input)?);
        let credentials = Credentials { id: input.text()?, secret: input.text()? };
        let creation = match (version, input.u8()) {
            (1, None) => BucketCreation::Allowed,
            (2, Some(1)) => BucketCreation::Refused,
            (2, Some(2)) => BucketCreation::WithExpiry { day_s: input.u32()? },
            _ => return None,
        };
        Some(Self { key: AccessKey { credentials, user, folder }, created, creation })
    }
}

impl Record for StoredSettings {
    const NAME: &'static str = "bucket settings";

    /// `{change u64}{changed}{day u32}`, where the day is 0 unless expiry is allowed. Two optional parts follow, each
    /// after a byte that says whether it is present: `{user}{may list u8}{count u32}{prefix}…` and `{key ID}{rules}`.
    fn write(&self, out: &mut Writer) {
        let BucketSettings { anonymous, day_s, lifecycle } = &self.settings;
        out.u64(self.revision.0);
        out.time(self.revision.1);
        out.u32(day_s.unwrap_or(0));
        out.u8(anonymous.is_some().into());
        if let Some(AnonymousReads { user, prefixes, may_list }) = anonymous {
            write_user(out, user);
            out.u8((*may_list).into());
            out.u32(prefixes.len() as u32);
            prefixes.iter().for_each(|prefix| out.text(prefix));
        }
        out.u8(lifecycle.is_some().into());
        if let Some(LifecycleRules { key, rules }) = lifecycle {
            out.text(key);
            out.text(rules);
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let revision = if version == 1 { (input.u64()?, input.time()?) } else { return None };
        let mut settings =
            BucketSettings { day_s: Some(input.u32()?).filter(|day_s| *day_s > 0), ..Default::default() };
        if read_flag(input)? {
            let (user, may_list, count) = (read_user(input)?, read_flag(input)?, input.u32()?);
            let prefixes = (0..count).map(|_| input.text()).collect::<Option<_>>()?;
            settings.anonymous = Some(AnonymousReads { user, prefixes, may_list });
        }
        if read_flag(input)? {
            settings.lifecycle = Some(LifecycleRules { key: input.text()?, rules: input.text()? });
        }
        Some(Self { revision, settings })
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
