//! The records that remain of revoked leases and expired sessions.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{CommitSequence, DataVersion, SessionId};

use super::wire::{Reader, Writer};
use super::{Inode, Record, Session};

/// The period in which a session has claims. It begins with the first revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lapse {
    /// The last command before the lapse.
    pub(crate) since: CommitSequence,
    /// Whether a logged namespace operation was refused, so that all later ones are refused too.
    pub(crate) has_conflict: bool,
}

/// The state of an inode on which the buffered changes of a session are based.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) data_version: DataVersion,
    /// The mode, the owner and the group.
    pub(crate) permissions: [u32; 3],
    /// Whether another session has locked the file since.
    pub(crate) was_locked: bool,
    /// Whether another session has held the exclusive lease since, under which it may have granted locks.
    pub(crate) was_leased: bool,
}

/// The sessions that have a claim on one inode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Claimants(pub(crate) Vec<SessionId>);

/// A session that has expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExpiredSession {
    pub(crate) expired: Timestamp,
    pub(crate) session: Session,
}

impl Claim {
    /// Returns a claim on the current state of an inode.
    pub(crate) fn on(inode: &Inode) -> Self {
        let permissions = [inode.mode, inode.uid, inode.gid];
        Self { data_version: inode.data_version, permissions, was_locked: false, was_leased: false }
    }

    /// Returns whether buffered data may still be stored in the inode.
    pub(crate) fn is_intact(&self, inode: &Inode) -> bool {
        !self.was_locked && (!inode.is_file() || self.data_version == inode.data_version)
    }

    /// Returns whether the inode still has the mode, the owner and the group of the claim.
    pub(crate) fn has_permissions_of(&self, inode: &Inode) -> bool {
        self.permissions == Self::on(inode).permissions
    }
}

fn flag(input: &mut Reader<'_>) -> Option<bool> {
    input.u8().filter(|byte| *byte <= 1).map(|byte| byte == 1)
}

/// `{since u64}{has conflict u8}`.
impl Record for Lapse {
    const NAME: &'static str = "lapse";

    fn write(&self, out: &mut Writer) {
        out.u64(self.since.0);
        out.u8(self.has_conflict.into());
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let lapse = Self { since: CommitSequence(input.u64()?), has_conflict: flag(input)? };
        (version == 1).then_some(lapse)
    }
}

/// `{data version u64}{mode u32}{uid u32}{gid u32}{was locked u8}{was leased u8}`.
impl Record for Claim {
    const NAME: &'static str = "claim";

    fn write(&self, out: &mut Writer) {
        out.u64(self.data_version.0);
        self.permissions.iter().for_each(|value| out.u32(*value));
        out.u8(self.was_locked.into());
        out.u8(self.was_leased.into());
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let claim = Self {
            data_version: DataVersion(input.u64()?),
            permissions: [input.u32()?, input.u32()?, input.u32()?],
            was_locked: flag(input)?,
            was_leased: flag(input)?,
        };
        (version == 1).then_some(claim)
    }
}

/// `{count u32}{session u64}…`.
impl Record for Claimants {
    const NAME: &'static str = "list of claimants";

    fn write(&self, out: &mut Writer) {
        out.u32(self.0.len() as u32);
        self.0.iter().for_each(|session| out.u64(session.0));
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let sessions = (0..input.u32()?).map(|_| input.u64().map(SessionId)).collect::<Option<_>>()?;
        (version == 1).then_some(Self(sessions))
    }
}

/// `{expired}`, followed by version 1 of the session's record.
impl Record for ExpiredSession {
    const NAME: &'static str = "expired session";

    fn write(&self, out: &mut Writer) {
        out.time(self.expired);
        self.session.write(out);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        Some(Self { expired: input.time()?, session: Session::read(version, input)? })
    }
}
