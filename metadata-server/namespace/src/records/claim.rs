//! The records that remain of revoked leases and expired sessions.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{CommitSequence, DataVersion, SessionId};
use cairn_proto::name::Name;

use super::wire::{Reader, Writer};
use super::{Inode, Record, Session};

/// The number of removed names at which a claim stops telling them apart.
const REMOVED_NAMES_MAX: usize = 1024;

/// The period in which a session has claims. It begins with the first revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lapse {
    /// The last command before the lapse.
    pub(crate) since: CommitSequence,
    /// Whether a logged namespace operation was refused, so that all later ones are refused too.
    pub(crate) has_conflict: bool,
}

/// The state of an inode on which the buffered changes of a session are based.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) data_version: DataVersion,
    /// The mode, the owner and the group.
    pub(crate) permissions: [u32; 3],
    /// Whether another session has locked the file since.
    pub(crate) was_locked: bool,
    /// Whether another session has held the exclusive lease since, under which it may have granted locks.
    pub(crate) was_leased: bool,
    /// Whether the inode has a name, as far as the session knows.
    pub(crate) is_named: bool,
    /// The hashes of the names that other sessions have since removed from the directory. A full list stands for all
    /// names.
    pub(crate) removed_names: Vec<u32>,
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
        let is_named = inode.links > 0;
        Self {
            data_version: inode.data_version,
            permissions,
            was_locked: false,
            was_leased: false,
            is_named,
            removed_names: Vec::new(),
        }
    }

    /// Returns whether buffered data may still be stored in the inode. If another session has removed or replaced the
    /// file without seeing that data, the data would vanish with the file.
    pub(crate) fn is_intact(&self, inode: &Inode) -> bool {
        let was_removed = self.is_named && inode.links == 0;
        !self.was_locked && !was_removed && (!inode.is_file() || self.data_version == inode.data_version)
    }

    /// Records that another session has removed a name from the directory.
    pub(crate) fn note_removal(&mut self, name: &Name) {
        if !self.may_have_lost(name) {
            self.removed_names.push(hash(name));
        }
    }

    /// Returns whether another session may have removed this name from the directory.
    pub(crate) fn may_have_lost(&self, name: &Name) -> bool {
        self.removed_names.len() >= REMOVED_NAMES_MAX || self.removed_names.contains(&hash(name))
    }

    /// Returns whether the session may still report the locks that it has granted locally.
    pub(crate) fn covers_locks(&self) -> bool {
        !self.was_locked && !self.was_leased
    }

    /// Returns whether the inode still has the mode, the owner and the group of the claim.
    pub(crate) fn has_permissions_of(&self, inode: &Inode) -> bool {
        self.permissions == Self::on(inode).permissions
    }
}

fn hash(name: &Name) -> u32 {
    let [a, b, c, d, ..] = *blake3::hash(name.as_bytes()).as_bytes();
    u32::from_be_bytes([a, b, c, d])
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

/// `{data version u64}{mode u32}{uid u32}{gid u32}{was locked u8}{was leased u8}{is named u8}`, followed by
/// `{count u32}{hash of a removed name u32}…`. The hash is the start of the name's BLAKE3 hash.
impl Record for Claim {
    const NAME: &'static str = "claim";

    fn write(&self, out: &mut Writer) {
        out.u64(self.data_version.0);
        self.permissions.iter().for_each(|value| out.u32(*value));
        out.u8(self.was_locked.into());
        out.u8(self.was_leased.into());
        out.u8(self.is_named.into());
        out.u32(self.removed_names.len() as u32);
        self.removed_names.iter().for_each(|hash| out.u32(*hash));
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let claim = Self {
            data_version: DataVersion(input.u64()?),
            permissions: [input.u32()?, input.u32()?, input.u32()?],
            was_locked: flag(input)?,
            was_leased: flag(input)?,
            is_named: flag(input)?,
            removed_names: (0..input.u32()?).map(|_| input.u32()).collect::<Option<_>>()?,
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
