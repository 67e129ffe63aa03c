//! Attribute changes that an application has made under the exclusive lease and that the cluster has not stored yet.
//! The client sends them as one mutation, after the dirty bytes.

use cairn_proto::clock::Timestamp;
use cairn_proto::mode;
use cairn_proto::name_rules::TICK;
use cairn_proto::protocol::metadata::{AttributeChanges, Attributes, TimeChange};

/// The buffered attribute changes. `None` leaves an attribute unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PendingChanges {
    mode: Option<u32>,
    uid: Option<u32>,
    gid: Option<u32>,
    /// The new access time.
    pub atime: Option<Timestamp>,
    /// The new modification time.
    pub mtime: Option<Timestamp>,
    /// The time of the most recent change.
    ctime: Timestamp,
}

impl PendingChanges {
    /// Returns whether these changes may be buffered for a file that has the attributes `known` in the cluster.
    ///
    /// Buffered attribute changes are sent last, so even data that is written after such a change reaches the cluster
    /// first. If the client crashes in between, the new data is stored with the old attributes. A buffered change
    /// therefore must not revoke any user's access, or change the owner or the privileges of a setuid or setgid file.
    /// The client also never buffers a change of size, or a change of mode on a file that has an access control list.
    pub fn may_wait(changes: &AttributeChanges, known: &Attributes) -> bool {
        let AttributeChanges { mode, uid, gid, size, atime: _, mtime: _, clear_suid_sgid, ctime: _ } = *changes;
        let only_gives = |mode: u32| known.mode & 0o7777 & !mode == 0 && !known.xattrs.access_acl;
        // Changing the owner of a file that belongs to root revokes no access, because root can read every file anyway.
        let is_same_owner = uid.is_none_or(|uid| uid == known.uid || known.uid == 0);
        let is_same_group = gid.is_none_or(|gid| gid == known.gid || known.mode & 0o070 == 0);
        let takes = clear_suid_sgid || uid.is_some() || gid.is_some();
        let runs_as_others = known.mode & (mode::SETUID | mode::SETGID) != 0 && takes;
        size.is_none() && mode.is_none_or(only_gives) && is_same_owner && is_same_group && !runs_as_others
    }

    /// Adds changes that were made at `now`. `before` is the ctime that applications have already seen. Like the
    /// cluster, the client gives each change a later ctime than the previous change, even if the clock has been set
    /// back.
    pub fn add(&mut self, changes: &AttributeChanges, now: Timestamp, before: Timestamp) {
        let AttributeChanges { mode, uid, gid, size: _, atime, mtime, clear_suid_sgid, ctime: _ } = changes;
        self.mode = mode.or(self.mode);
        if *clear_suid_sgid {
            self.mode = self.mode.map(mode::after_write);
        }
        self.uid = uid.or(self.uid);
        self.gid = gid.or(self.gid);
        self.atime = atime.map(|change| change.at(now)).or(self.atime);
        self.mtime = mtime.map(|change| change.at(now)).or(self.mtime);
        self.ctime = now.max(before.plus(TICK));
    }

    /// Returns whether a write at this time has all the effects of these changes on a file with the attributes `known`.
    /// That is so for a `chown` to the same owner, which SQLite makes for each journal when it runs as root.
    pub fn is_covered_by_write(&self, at: Timestamp, known: &Attributes) -> bool {
        let Self { mode, uid, gid, atime, mtime: _, ctime } = *self;
        let is_same_owner = uid.is_none_or(|uid| uid == known.uid) && gid.is_none_or(|gid| gid == known.gid);
        mode.is_none() && atime.is_none() && is_same_owner && ctime <= at
    }

    /// Records a write that follows these attribute changes. The written data reaches the cluster first, so the cluster
    /// will give the attribute changes a later ctime than the write.
    pub fn written(&mut self, at: Timestamp, keeps_suid_sgid: bool) {
        self.mtime = None;
        self.ctime = self.ctime.max(at.plus(TICK));
        if !keeps_suid_sgid {
            self.mode = self.mode.map(mode::after_write);
        }
    }

    /// Records the file's current ctime in the cluster. The cluster has not received the buffered changes yet. The
    /// cluster will give the changes a later ctime. Applications must see that later ctime before the flush. If the
    /// ctime changed during the flush, applications would conclude that the file had changed again.
    pub fn follow(&mut self, ctime: Timestamp) {
        self.ctime = self.ctime.max(ctime.plus(TICK));
    }

    /// Returns whether the changes include a new mode.
    pub fn sets_mode(&self) -> bool {
        self.mode.is_some()
    }

    /// Returns the attributes with these changes applied.
    pub fn shown(&self, attributes: Attributes) -> Attributes {
        Attributes {
            mode: self.mode.unwrap_or(attributes.mode),
            uid: self.uid.unwrap_or(attributes.uid),
            gid: self.gid.unwrap_or(attributes.gid),
            atime: self.atime.unwrap_or(attributes.atime),
            mtime: self.mtime.unwrap_or(attributes.mtime),
            ctime: attributes.ctime.max(self.ctime),
            ..attributes
        }
    }

    /// Reverses [`Self::to_send`].
    pub(super) fn sent_as(changes: AttributeChanges) -> Self {
        let ctime = changes.ctime.unwrap_or_default();
        let [atime, mtime] = [changes.atime, changes.mtime].map(|time| time.map(|time| time.at(ctime)));
        Self { mode: changes.mode, uid: changes.uid, gid: changes.gid, atime, mtime, ctime }
    }

    /// Returns the changes in the form in which they are sent to the cluster.
    pub fn to_send(&self) -> AttributeChanges {
        AttributeChanges {
            mode: self.mode,
            uid: self.uid,
            gid: self.gid,
            size: None,
            atime: self.atime.map(TimeChange::At),
            mtime: self.mtime.map(TimeChange::At),
            // The cluster never has to clear the setuid and setgid bits for these changes. If the changes include a
            // mode, the client has already cleared the bits in that mode. Any change that would clear the bits in the
            // cluster's mode is sent immediately instead of being buffered.
            clear_suid_sgid: false,
            ctime: Some(self.ctime),
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::{DataVersion, InodeId};
    use cairn_proto::protocol::metadata::{NodeKind, XattrPresence};

    use super::*;
    use crate::samples::attributes_at;

    fn known(mode: u32, uid: u32) -> Attributes {
        let time = Timestamp { seconds: 1, nanos: 0 };
        Attributes { mode, uid, data_version: DataVersion(1), ..attributes_at(InodeId(7), NodeKind::File, time) }
    }

    #[test]
    fn nobody_loses_a_right_later_than_bytes_are_seen() {
        let mode = |mode| AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
        let owner = |uid, gid| AttributeChanges { uid: Some(uid), gid: Some(gid), ..AttributeChanges::default() };
        let waits = |changes, known| PendingChanges::may_wait(&changes, &known);
        assert!(waits(mode(0o4755), known(0o600, 0)), "as tar and cp do it");
        assert!(waits(owner(5, 6), known(0o600, 0)), "as tar and cp do it");
        assert!(!waits(mode(0o600), known(0o644, 0)), "others could read what is written behind it");
        assert!(!waits(owner(5, 0), known(0o600, 4)), "the owner of before could");
        assert!(!waits(owner(0, 6), known(0o640, 0)), "the group of before could");
        assert!(!waits(owner(5, 0), known(0o4700, 0)), "it would run other bytes as root");
        assert!(waits(owner(4, 0), known(0o640, 4)), "nothing changes");
        let clear = AttributeChanges { clear_suid_sgid: true, ..AttributeChanges::default() };
        assert!(!waits(clear, known(0o4700, 0)), "it would run other bytes as root");
        let mut pending = PendingChanges::default();
        for change in [mode(0o6755), clear, owner(5, 6)] {
            pending.add(&change, Timestamp::default(), Timestamp::default());
        }
        assert_eq!(pending.shown(known(0o600, 0)).mode, 0o755, "of a mode that waits the bits go at once");
        let has_list = XattrPresence { access_acl: true, ..XattrPresence::default() };
        assert!(!waits(mode(0o666), Attributes { xattrs: has_list, ..known(0o600, 0) }));
        assert!(!waits(AttributeChanges { size: Some(0), ..mode(0o666) }, known(0o600, 0)));
    }

    #[test]
    fn a_later_write_covers_only_changes_that_leave_nothing_else_behind() {
        let (at, nothing) = (|seconds| Timestamp { seconds, nanos: 0 }, AttributeChanges::default());
        let covers = |changes, written| {
            let mut pending = PendingChanges::default();
            pending.add(&changes, at(5), at(1));
            pending.is_covered_by_write(at(written), &Attributes { gid: 6, ..known(0o600, 4) })
        };
        let owner = |uid, gid| AttributeChanges { uid: Some(uid), gid: Some(gid), ..nothing };
        assert!(covers(owner(4, 6), 5) && !covers(owner(4, 6), 4), "the ctime must not go back");
        assert!(!covers(owner(5, 6), 5) && !covers(owner(4, 7), 5));
        assert!(covers(AttributeChanges { mtime: Some(TimeChange::At(at(9))), ..nothing }, 5));
        assert!(!covers(AttributeChanges { atime: Some(TimeChange::At(at(9))), ..nothing }, 5));
        assert!(!covers(AttributeChanges { mode: Some(0o644), ..nothing }, 5));
    }

    #[test]
    fn a_change_is_later_than_the_one_before_also_if_the_clock_is_not() {
        let at = |seconds| Timestamp { seconds, nanos: 0 };
        let mut pending = PendingChanges::default();
        pending.add(&AttributeChanges::default(), at(5), at(9));
        let shown = pending.shown(Attributes { ctime: at(9), ..known(0o600, 0) });
        assert_eq!((shown.ctime, pending.to_send().ctime), (at(9).plus(TICK), Some(at(9).plus(TICK))));
    }
}
