//! What the leader knows about the space on the disks of the metadata servers.

use cairn_proto::protocol::metadata_space::{MetadataSpace, SharedFloor};
use parking_lot::Mutex;

use crate::leader::context::Context;
use crate::write_reserve::{Headroom, Level};

/// The space that is left for the metadata.
#[derive(Default)]
pub(crate) struct MetadataRoom {
    pub(super) headroom: Mutex<Headroom>,
    pub(super) floors: Mutex<Vec<SharedFloor>>,
    pub(super) lasting_bytes: Mutex<Option<u64>>,
}

impl MetadataRoom {
    /// Returns what the leader admits now.
    pub(crate) fn level(&self, context: &Context) -> Level {
        self.headroom.lock().level(context.group.applied_bytes())
    }

    /// Returns the space that chunk servers must leave to the voters.
    pub(crate) fn floors(&self) -> Vec<SharedFloor> {
        self.floors.lock().clone()
    }

    /// Returns whether stores into mappings are still accepted.
    pub(crate) fn takes_mapped_stores(&self) -> bool {
        self.headroom.lock().has_half_of_floor()
    }

    /// Returns the available bytes if the voters that are down count too. The trash follows this figure, because the
    /// restart of a server must not empty it.
    pub(crate) fn lasting_bytes(&self) -> Option<u64> {
        *self.lasting_bytes.lock()
    }

    pub(crate) fn status(&self, context: &Context) -> MetadataSpace {
        let available_bytes = self.headroom.lock().available();
        MetadataSpace { state_bytes: context.group.state_bytes(), available_bytes, is_full: available_bytes == Some(0) }
    }
}
