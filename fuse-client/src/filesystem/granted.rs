//! Which calls the client may answer from memory under its grant. A call that the rules do not clearly allow goes to the
//! metadata server, which then refuses it in that call.

use cairn_common::client::ClientError;
use cairn_common::grant_rules::{InodeFacts, Need, limit_changes, need_to_change};
use cairn_common::ids::{InodeId, RequestId};
use cairn_common::protocol::metadata::{AttributeChanges, Attributes};

use super::Filesystem;

impl Filesystem {
    /// Whether a file may be opened for reading under a lease alone. Another client can move a file out of a granted
    /// directory at any time, and the server then serves only the sessions that have registered it.
    pub(super) fn may_read_unregistered(&self, file: &Attributes) -> bool {
        let known = &self.settings.grant;
        !known.is_subdirectory && InodeFacts::of(*file).allow(&known.grant, Need::Read)
    }

    /// Whether the server will carry out exactly these changes of a file that is registered for writing.
    pub(super) fn may_keep_changes(&self, file: &Attributes, changes: &AttributeChanges) -> bool {
        let grant = &self.settings.grant.grant;
        let facts = InodeFacts { is_open_to_write: true, ..InodeFacts::of(*file) };
        facts.allow(grant, need_to_change(changes)) && limit_changes(grant, file, *changes) == Ok(*changes)
    }

    /// Whether the grant is known to allow listing a directory. If not, [`Self::check_listing`] finds out.
    pub fn may_list(&self, directory: InodeId) -> bool {
        let grant = &self.settings.grant.grant;
        let allows = |known| InodeFacts::of(known).allow(grant, Need::Read);
        grant.has_root() || self.try_attributes(directory).is_some_and(allows)
    }

    /// Fails if the server does not let this client list a directory. Other errors are left to the listing.
    pub async fn check_listing(&self, request: RequestId, directory: InodeId) -> Result<(), ClientError> {
        match self.fetch_page(request, directory, 0, u64::MAX, 1, false).await {
            Ok(_) | Err(ClientError::Fs(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
