//! The records that remain of expired leases and sessions.

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{CommitSequence, DataVersion, SessionId};
use cairn_proto::name::Name;
use cairn_proto::protocol::locks::{LockKind, LockRange, LockRequest};

use super::wire::{Reader, Writer};
use super::{Inode, Record, Session};
use crate::command::Use;

/// The number of names at which a claim stops telling them apart.
const NAMES_MAX: usize = 1024;
/// The number of different locks of other sessions that a claim lists.
const TAKEN_LOCKS_MAX: usize = 64;
/// The number of locks that the holders of the exclusive lease must request from the cluster for the sake of a claim's
/// list. Without this limit, a client that never returns would prevent local locks for days.
const LEASED_LOCKS_MAX: u16 = 1024;
/// The kinds of locks, in the order of their stored numbers.
const LOCK_KINDS: [LockKind; 4] = [LockKind::Posix, LockKind::Ofd, LockKind::Flock, LockKind::Unseen];

/// The kind, the range and the write flag of a lock.
type ListedLock = (LockKind, LockRange, bool);

/// The period in which a session has claims. It begins with the first expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lapse {
    /// The last command before the lapse.
    pub(crate) since: CommitSequence,
    /// Whether a logged namespace operation was refused, so that all later ones are refused too.
    pub(crate) has_conflict: bool,
    /// Whether another session has taken a lock that this session may have had. Reads are then conflicts too.
    pub(crate) has_lost_lock: bool,
}

/// The state of an inode on which the buffered changes of a session are based.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) data_version: DataVersion,
    /// The mode, the owner and the group.
    pub(crate) permissions: [u32; 3],
    /// Whether another session has since taken a lock that may conflict with a lock of this session.
    pub(crate) was_locked: bool,
    /// Whether another session has held the exclusive lease since, under which it may have granted locks. It is set
    /// only at feature level 7.
    pub(crate) was_leased: bool,
    /// Whether the inode has a name, as far as the session knows.
    pub(crate) is_named: bool,
    /// The hashes of the names that other sessions have since removed from the directory. A full list stands for all
    /// names.
    pub(crate) removed_names: Vec<u32>,
    pub(crate) details: ClaimDetails,
}

/// What a claim records from feature level 8 on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClaimDetails {
    /// These fields say whether another session has since made the [`Use`] of the same name.
    pub(crate) was_read: bool,
    pub(crate) was_overwritten: bool,
    pub(crate) had_permissions_set: bool,
    /// Whether another session has since taken any lock on the file. Its reads of the file are then conflicts.
    pub(crate) has_other_lock: bool,
    /// Like [`Claim::removed_names`], for the names that other sessions have looked up.
    pub(crate) read_names: Vec<u32>,
    /// The locks that the session has lost with its expiry. `None` stands for any lock, which the session may have granted
    /// locally.
    pub(crate) locks: Option<Vec<ListedLock>>,
    /// The directory's default ACL before another session changed it. It is empty if there was none.
    pub(crate) default_acl: Option<Bytes>,
    /// What is known about [`Claim::was_locked`] from feature level 9 on. With `None`, that flag ends all locks.
    pub(crate) taken: Option<TakenLocks>,
    /// The size that the file would have if only this session had changed it. The session has stored all that it has
    /// appended below this offset. It is set from feature level 10 on, if the claim replaces the exclusive lease.
    pub(crate) own_end: Option<u64>,
}

/// All locks that other sessions have taken, and that may conflict with one of the claim's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TakenLocks {
    pub(crate) locks: Vec<ListedLock>,
    /// The number of grants that the holder of the exclusive lease could otherwise have made locally.
    pub(crate) leased: u16,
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
            details: ClaimDetails::default(),
        }
    }

    /// Returns whether buffered data may still be stored in the inode. If another session has removed or replaced the
    /// file without seeing that data, the data would vanish with the file.
    pub(crate) fn is_intact(&self, inode: &Inode) -> bool {
        let has_other_data =
            self.details.was_overwritten || (inode.is_file() && self.data_version != inode.data_version);
        !self.was_locked && !self.was_removed(inode) && !has_other_data
    }

    /// Returns whether another session has removed the inode's last name.
    pub(crate) fn was_removed(&self, inode: &Inode) -> bool {
        self.is_named && inode.links == 0
    }

    /// Records another session's use of the inode.
    pub(crate) fn note(&mut self, used: &Use) {
        match used {
            Use::Read => self.details.was_read = true,
            Use::Lookup(name) if !self.may_have_shown(name) => self.details.read_names.push(hash(name)),
            Use::Overwrite => self.details.was_overwritten = true,
            Use::SetPermissions => self.details.had_permissions_set = true,
            Use::Remove(name) if !self.may_have_lost(name) => self.removed_names.push(hash(name)),
            Use::Lookup(_) | Use::Remove(_) => {}
        }
    }

    /// Returns whether another session may have removed this name from the directory.
    pub(crate) fn may_have_lost(&self, name: &Name) -> bool {
        may_contain(&self.removed_names, name)
    }

    /// Returns whether another session may have seen what this name in the directory refers to.
    pub(crate) fn may_have_shown(&self, name: &Name) -> bool {
        self.details.was_read || may_contain(&self.details.read_names, name)
    }

    /// Returns whether the session may have locks on the file that the cluster has no other record of.
    pub(crate) fn may_have_locks(&self) -> bool {
        self.covers_locks() && self.details.locks.as_ref().is_none_or(|locks| !locks.is_empty())
    }

    /// Returns whether another session's lock may conflict with one of those locks.
    pub(crate) fn may_block(&self, wanted: &LockRequest) -> bool {
        self.details.locks.as_ref().is_none_or(|locks| any_conflicts(locks, listed(wanted)))
    }

    /// Lists another session's lock, before [`Self::was_locked`] is set for it. The list ends for good when it is full, or
    /// when it admits none of the session's locks.
    pub(crate) fn list_lock(&mut self, lock: &LockRequest, is_leased: bool) {
        if !self.covers_locks() {
            return;
        }
        if self.may_block(lock) {
            let taken = &mut self.details.taken.get_or_insert_default().locks;
            if !taken.contains(&listed(lock)) {
                taken.push(listed(lock));
            }
        }
        let ClaimDetails { locks, taken, .. } = &mut self.details;
        taken.take_if(|taken| {
            taken.leased += u16::from(is_leased);
            taken.locks.len() > TAKEN_LOCKS_MAX
                || taken.leased > LEASED_LOCKS_MAX
                || locks.as_ref().is_some_and(|own| own.iter().all(|own| any_conflicts(&taken.locks, *own)))
        });
    }

    /// Returns whether the session may still report any lock.
    pub(crate) fn covers_locks(&self) -> bool {
        (!self.was_locked || self.details.taken.is_some()) && !self.was_leased
    }

    /// Returns whether the session may report this lock, because no other session can have had one that conflicts with it.
    pub(crate) fn admits(&self, lock: &LockRequest) -> bool {
        self.covers_locks()
            && self.details.taken.as_ref().is_none_or(|taken| !any_conflicts(&taken.locks, listed(lock)))
    }

    /// Returns whether the inode still has the mode, the owner and the group of the claim.
    pub(crate) fn has_permissions_of(&self, inode: &Inode) -> bool {
        !self.details.had_permissions_set && self.permissions == Self::on(inode).permissions
    }
}

fn listed(lock: &LockRequest) -> ListedLock {
    (lock.owner.kind, lock.range, lock.write)
}

fn any_conflicts(locks: &[ListedLock], (kind, range, write): ListedLock) -> bool {
    locks.iter().any(|other| other.0.meets(kind) && other.1.overlaps(range) && (other.2 || write))
}

/// `{count u32}({kind u8}{start u64}{end u64}{write u8})…`.
fn write_locks(locks: &[ListedLock], out: &mut Writer) {
    out.u32(locks.len() as u32);
    for (kind, range, write) in locks {
        out.u8(LOCK_KINDS.iter().take_while(|known| *known != kind).count() as u8);
        out.u64(range.start);
        out.u64(range.end);
        out.u8((*write).into());
    }
}

fn read_locks(input: &mut Reader<'_>) -> Option<Vec<ListedLock>> {
    let lock = |input: &mut Reader<'_>| {
        let kind = *LOCK_KINDS.get(usize::from(input.u8()?))?;
        Some((kind, LockRange { start: input.u64()?, end: input.u64()? }, flag(input)?))
    };
    (0..input.u32()?).map(|_| lock(input)).collect()
}

fn may_contain(hashes: &[u32], name: &Name) -> bool {
    hashes.len() >= NAMES_MAX || hashes.contains(&hash(name))
}

fn write_hashes(hashes: &[u32], out: &mut Writer) {
    out.u32(hashes.len() as u32);
    hashes.iter().for_each(|hash| out.u32(*hash));
}

fn read_hashes(input: &mut Reader<'_>) -> Option<Vec<u32>> {
    (0..input.u32()?).map(|_| input.u32()).collect()
}

fn hash(name: &Name) -> u32 {
    let [a, b, c, d, ..] = *blake3::hash(name.as_bytes()).as_bytes();
    u32::from_be_bytes([a, b, c, d])
}

fn flag(input: &mut Reader<'_>) -> Option<bool> {
    input.u8().filter(|byte| *byte <= 1).map(|byte| byte == 1)
}

/// `{since u64}{has conflict u8}`. Version 2 continues with `{has lost lock u8}`, which is 1.
impl Record for Lapse {
    const NAME: &'static str = "lapse";

    fn version(&self) -> u8 {
        1 + u8::from(self.has_lost_lock)
    }

    fn write(&self, out: &mut Writer) {
        out.u64(self.since.0);
        out.u8(self.has_conflict.into());
        if self.has_lost_lock {
            out.u8(1);
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let lapse = Self {
            since: CommitSequence(input.u64()?),
            has_conflict: flag(input)?,
            has_lost_lock: version == 2 && flag(input)?,
        };
        (version == lapse.version()).then_some(lapse)
    }
}

/// `{data version u64}{mode u32}{uid u32}{gid u32}{was locked u8}{was leased u8}{is named u8}`, followed by
/// `{count u32}{hash of a removed name u32}…`. The hash is the start of the name's BLAKE3 hash. Version 2 continues
/// with the details. Version 3 has `{taken locks}{leased u16}` before them. Version 4 has `{own end u64}{has taken
/// locks u8}` before these two fields, which are then optional.
impl Record for Claim {
    const NAME: &'static str = "claim";

    fn version(&self) -> u8 {
        match self.details.own_end {
            Some(_) => 4,
            None => 1 + u8::from(self.details != ClaimDetails::default()) + u8::from(self.details.taken.is_some()),
        }
    }

    fn write(&self, out: &mut Writer) {
        out.u64(self.data_version.0);
        self.permissions.iter().for_each(|value| out.u32(*value));
        out.u8(self.was_locked.into());
        out.u8(self.was_leased.into());
        out.u8(self.is_named.into());
        write_hashes(&self.removed_names, out);
        if let Some(own_end) = self.details.own_end {
            out.u64(own_end);
            out.u8(self.details.taken.is_some().into());
        }
        if let Some(taken) = &self.details.taken {
            write_locks(&taken.locks, out);
            out.u16(taken.leased);
        }
        if self.version() > 1 {
            self.details.write(out);
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let claim = Self {
            data_version: DataVersion(input.u64()?),
            permissions: [input.u32()?, input.u32()?, input.u32()?],
            was_locked: flag(input)?,
            was_leased: flag(input)?,
            is_named: flag(input)?,
            removed_names: read_hashes(input)?,
            details: match version {
                2 => ClaimDetails::read(input)?,
                3 | 4 => {
                    let own_end = if version == 4 { Some(input.u64()?) } else { None };
                    let taken = match version == 3 || flag(input)? {
                        true => Some(TakenLocks { locks: read_locks(input)?, leased: input.u16()? }),
                        false => None,
                    };
                    ClaimDetails { taken, own_end, ..ClaimDetails::read(input)? }
                }
                _ => ClaimDetails::default(),
            },
        };
        (version == claim.version()).then_some(claim)
    }
}

/// `{was read u8}{was overwritten u8}{had permissions set u8}{has other lock u8}{count u32}{hash of a name u32}…`, then
/// `{has locks u8}` with the locks, and `{has ACL u8}` with its bytes.
impl ClaimDetails {
    fn write(&self, out: &mut Writer) {
        [self.was_read, self.was_overwritten, self.had_permissions_set, self.has_other_lock]
            .iter()
            .for_each(|is_set| out.u8((*is_set).into()));
        write_hashes(&self.read_names, out);
        out.u8(self.locks.is_some().into());
        if let Some(locks) = &self.locks {
            write_locks(locks, out);
        }
        out.u8(self.default_acl.is_some().into());
        out.raw(self.default_acl.as_deref().unwrap_or_default());
    }

    fn read(input: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            was_read: flag(input)?,
            was_overwritten: flag(input)?,
            had_permissions_set: flag(input)?,
            has_other_lock: flag(input)?,
            read_names: read_hashes(input)?,
            locks: if flag(input)? { Some(read_locks(input)?) } else { None },
            default_acl: flag(input)?.then(|| Bytes::copy_from_slice(input.rest())),
            taken: None,
            own_end: None,
        })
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
        Some(Self { expired: input.time()?, session: Session::read(version, input).filter(|_| version == 1)? })
    }
}
