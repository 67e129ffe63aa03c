//! Produces the log messages that describe which of a file's acknowledged changes have been lost.

use std::fmt::Display;

use cairn_proto::ids::InodeId;

use crate::open_files::FileInner;

/// The changes to a file that were lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lost {
    /// Nothing was lost, because another task has already committed or discarded the changes.
    Nothing,
    /// A mode, an owner or timestamps that an application had set were lost.
    Attributes,
    /// This number of written bytes was lost.
    Bytes(u64),
}

impl Lost {
    /// Returns the changes to a file that are not on stable storage.
    pub(crate) fn of(file: &FileInner) -> Self {
        match file.dirty.owed_bytes() {
            0 if file.pending.is_none() => Self::Nothing,
            0 => Self::Attributes,
            bytes => Self::Bytes(bytes),
        }
    }

    /// Logs the loss. Only real losses are logged as warnings or errors, because operators search the log for them.
    pub(crate) fn report(self, inode: InodeId, error: &dyn Display) {
        match self {
            Self::Nothing => tracing::debug!(%inode, %error, "a flush failed, but it had nothing left to write"),
            Self::Attributes => {
                tracing::warn!(
                    %inode, %error,
                    "a mode, owner or timestamp that an application had set could not be stored"
                );
            }
            Self::Bytes(lost_bytes) => {
                tracing::error!(%inode, lost_bytes, %error, "written data could not be committed and is lost");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use crate::cluster::SpaceReservation;
    use cairn_proto::protocol::write_reserve::ReserveShare;

    use super::*;
    use crate::open_files::dirty_map::DirtyMap;
    use crate::open_files::{FileState, PendingChanges};

    #[test]
    fn only_written_bytes_are_lost_data() {
        let file = FileState::new(InodeId(7));
        let mut inner = file.lock();
        assert_eq!(Lost::of(&inner), Lost::Nothing);
        inner.pending = Some(PendingChanges::default());
        assert_eq!(Lost::of(&inner), Lost::Attributes);
        let grant = Arc::new(SpaceReservation::default());
        grant.answered(Duration::ZERO, Some(ReserveShare { granted: 1 << 20, full: false }));
        let charge = grant.try_charge(DirtyMap::cost(5)).expect("room");
        inner.dirty.write(0, b"bytes", charge);
        assert_eq!(Lost::of(&inner), Lost::Bytes(5));
    }
}
