//! Decides which calls the client may serve from memory under its grant (access rule). If the grant does not clearly
//! allow a call, the client sends the call to the metadata server. The application then receives any denial as the
//! result of that call.

use cairn_proto::grant_rules::{InodeFacts, Need, limit_changes, need_to_change};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::metadata::{AttributeChanges, Attributes};

use super::MetadataCache;

impl MetadataCache {
    /// Returns whether a lease is sufficient to open a file for reading, without registering the open with the cluster.
    /// A lease is not sufficient if the client's grant (access rule) is limited to a directory. Another client can move
    /// the file out of that directory at any time. After such a move, the server serves the file only to the sessions
    /// that have registered the file as open.
    pub(super) fn may_read_unregistered(&self, file: &Attributes) -> bool {
        let known = &self.shared.settings.grant;
        !known.is_subdirectory && InodeFacts::of(*file).allow(&known.grant, Need::Read)
    }

    /// Returns false if the grant is known not to allow reading a file.
    pub(crate) fn may_be_readable(&self, file: &Attributes) -> bool {
        file.xattrs.access_acl || InodeFacts::of(*file).allow(&self.shared.settings.grant.grant, Need::Read)
    }

    /// Works like [`Self::may_read_unregistered`] for writing. Under a grant for some users, only the registration
    /// keeps the file writable after a change of its mode or owner.
    pub(crate) fn may_write_unregistered(&self) -> bool {
        let known = &self.shared.settings.grant;
        !known.is_subdirectory && !known.grant.read_only && known.grant.users == Grant::ALL.users
    }

    /// Returns whether the grant allows these attribute changes, so that the server will apply them unmodified. The
    /// file is assumed to be registered as open for writing.
    pub(crate) fn may_keep_changes(&self, file: &Attributes, changes: &AttributeChanges) -> bool {
        let grant = &self.shared.settings.grant.grant;
        let facts = InodeFacts { is_open_to_write: true, ..InodeFacts::of(*file) };
        facts.allow(grant, need_to_change(changes)) && limit_changes(grant, file, *changes) == Ok(*changes)
    }

    /// Returns whether the client's grant is known to allow listing a directory. If that is not known,
    /// `Directories::check_listing` asks the server.
    pub fn may_list(&self, directory: InodeId) -> bool {
        let grant = &self.shared.settings.grant.grant;
        let allows = |known| InodeFacts::of(known).allow(grant, Need::Read);
        grant.has_root() || self.try_attributes(directory).is_some_and(allows)
    }
}
