//! Looks up names for a [repeated system call](crate::filesystem::cache::repeated_calls). The inode that such a lookup
//! returns stays usable even if it loses its last name.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind, OpenMode};

use super::Registrations;
use crate::calls::context::check_deadline;
use crate::cluster::ClientError;
use crate::filesystem::Caller;
use crate::filesystem::cache::repeated_calls::Found;

/// The pauses between the attempts vary below this number of milliseconds. The attempts could otherwise keep in step
/// with a loop of replacements, and always come just too late.
const PAUSES: u64 = 4;

impl Registrations {
    /// Looks a name up until the inode can be kept for the thread.
    pub(crate) async fn look_up_and_keep(
        self: &Arc<Self>,
        caller: Caller,
        thread: u32,
        place: (InodeId, Name),
    ) -> Result<Attributes, ClientError> {
        let mut pause = 0;
        loop {
            let attributes = self.lookups.lookup(caller, place.0, place.1.clone()).await?;
            let mut found = Found { place: place.clone(), attributes, target: None, reader: None };
            match self.protect(caller, &mut found).await {
                Err(ClientError::Fs(FsError::Stale)) => check_deadline("lookup")?,
                // A refusal does not concern the lookup.
                Ok(()) | Err(ClientError::Fs(_) | ClientError::Refused { .. }) => {
                    self.cache.repeated_calls().keep(thread, found);
                    return Ok(attributes);
                }
                Err(error) => return Err(error),
            }
            if pause > 0 {
                tokio::time::sleep(Duration::from_millis(pause)).await;
            }
            pause = (pause + 1) % PAUSES;
        }
    }

    /// Opens a regular file for reading, or reads a symlink. Fails with `Stale` if the inode has been deleted.
    async fn protect(self: &Arc<Self>, caller: Caller, found: &mut Found) -> Result<(), ClientError> {
        let inode = found.attributes.inode;
        if found.attributes.kind == NodeKind::Symlink {
            found.target = Some(self.lookups.target(caller.request, inode).await?);
        } else if found.attributes.kind == NodeKind::File && self.cache.may_be_readable(&found.attributes) {
            let reader = self.shared.files.reference(inode, OpenMode::Read);
            // The lookup has just asked for a lease, so another query would only lose time.
            if self.cache.opens_from_memory(&reader).is_none() {
                self.register(caller.request, &reader).await?;
            }
            if reader.came_too_late() {
                return Err(FsError::Stale.into());
            }
            found.reader = Some(reader);
        }
        Ok(())
    }
}
