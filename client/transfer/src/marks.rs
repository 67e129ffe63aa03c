//! Recognizes the snapshots that transfers and rollbacks make. Users may choose any name, so such a snapshot also has a
//! mark in its UUID. The marks have the UUID version 8, and therefore never occur in a random UUID.

use cairn_proto::ids::SnapshotUuid;
use cairn_proto::protocol::snapshots::VisibleSnapshot;

/// The snapshot of the empty directory before its first transfer. It stays until a transfer has succeeded.
pub(crate) const EMPTY: &str = "receiving-empty";
/// The state in which a transfer has found the directory.
pub(crate) const START: &str = "receiving-start";
/// The prefix of the marker, which is the state before the first change of a transfer. It stays after an interruption.
const BEGUN: &str = "receiving-begun-";
/// The state after a transfer has returned the directory to the base.
pub(crate) const BASE: &str = "receiving-base";
/// The state after the last change, until it has been verified.
pub(crate) const RESULT: &str = "receiving-result";
/// The state after the verification.
pub(crate) const END: &str = "receiving-end";
/// The prefix of a snapshot that preserves what a transfer has replaced.
pub(crate) const BEFORE_RECEIVE: &str = "before-receive-";
/// The prefix of a snapshot that preserves what a rollback has replaced.
pub(crate) const BEFORE_ROLLBACK: &str = "before-rollback-";

/// The purpose of a snapshot.
#[derive(Clone, Copy)]
pub(crate) enum Mark {
    /// The snapshot exists only until its operation is complete.
    Temporary,
    /// The snapshot preserves a state that was replaced.
    Preserved,
}

impl Mark {
    /// Returns the upper half of the UUID, and the prefixes of the name.
    fn parts(self) -> (u128, &'static [&'static str]) {
        match self {
            Self::Temporary => (0xca17_0000_0001_8000, &["receiving-"]),
            Self::Preserved => (0xca17_0000_0002_8000, &[BEFORE_RECEIVE, BEFORE_ROLLBACK]),
        }
    }

    /// Returns a new UUID with this mark.
    pub(crate) fn uuid(self) -> SnapshotUuid {
        SnapshotUuid((self.parts().0 << 64) | (SnapshotUuid::random().0 & u128::from(u64::MAX)))
    }

    pub(crate) fn matches(self, name: &[u8], uuid: SnapshotUuid) -> bool {
        let (upper, prefixes) = self.parts();
        uuid.0 >> 64 == upper && prefixes.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
    }

    pub(crate) fn is_on(self, snapshot: &VisibleSnapshot) -> bool {
        self.matches(snapshot.name.as_bytes(), snapshot.uuid)
    }
}

/// Returns the name of the marker for a transfer of the snapshot with this UUID.
pub(crate) fn marker_name(sent: SnapshotUuid) -> String {
    format!("{BEGUN}{sent}")
}

/// Returns whether the snapshot shows that an unfinished transfer has begun to change the directory.
pub(crate) fn is_marker(snapshot: &VisibleSnapshot) -> bool {
    Mark::Temporary.is_on(snapshot) && snapshot.name.as_bytes().starts_with(BEGUN.as_bytes())
}

/// Returns whether release 0.3.0, which set no marks, may have left this snapshot. A user may also have created it.
pub(crate) fn may_be_old_leftover(snapshot: &VisibleSnapshot) -> bool {
    let has_name = [EMPTY, START, BASE, RESULT].iter().any(|name| name.as_bytes() == snapshot.name.as_bytes());
    has_name && !Mark::Temporary.is_on(snapshot)
}

/// Returns whether the snapshot shows that the directory was empty when an unfinished first transfer began.
pub(crate) fn is_empty_base(snapshot: &VisibleSnapshot) -> bool {
    let is_of_transfer = Mark::Temporary.is_on(snapshot) || may_be_old_leftover(snapshot);
    is_of_transfer && snapshot.name.as_bytes().starts_with(EMPTY.as_bytes()) && snapshot.root.size == 0
}
