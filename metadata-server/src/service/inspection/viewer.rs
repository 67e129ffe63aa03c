//! Decides which sessions the sender of a request may see.

use cairn_proto::ids::SessionId;
use cairn_proto::protocol::access::Grant;

use crate::namespace::{access, cluster};
use crate::storage::{ReadView, StorageError};

/// The sender of a request.
pub(in crate::service) struct Viewer {
    /// The name of a client's certificate, or `None` for an administrator.
    pub(in crate::service) certificate: Option<String>,
    pub(in crate::service) grant: Grant,
}

impl Viewer {
    pub(in crate::service) const ADMINISTRATOR: Self = Self { certificate: None, grant: Grant::ALL };

    /// Returns the name of a session's client, if the session exists and the viewer may see it.
    pub(super) fn client(&self, view: &dyn ReadView, session: SessionId) -> Result<Option<String>, StorageError> {
        if self.certificate.is_some() && access::session_owner(view, session)? != self.certificate {
            return Ok(None);
        }
        Ok(cluster::session(view, session)?.map(|record| record.client))
    }
}
