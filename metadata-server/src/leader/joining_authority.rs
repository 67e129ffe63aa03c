//! The authority with which metadata servers let machines join that have a token. The key of the cluster's own authority
//! is not here. That authority can be replaced while the server runs, so nothing about it is cached.

use cairn_common::config::JoiningFiles;
use cairn_common::identity::{AuthorityPin, ClusterAuthority, Identity, IdentityError};
use cairn_common::protocol::ServiceError;

/// The authority with which this server lets others join.
pub struct JoiningAuthority {
    pub(crate) authority: ClusterAuthority,
    /// The identity of this server.
    identity: Identity,
}

impl JoiningAuthority {
    /// Loads the files of a configuration.
    pub fn load(files: &JoiningFiles, identity: &Identity) -> Result<Self, IdentityError> {
        let authority = ClusterAuthority::load(&files.certificate, &files.key)?;
        let own = identity.peer().cluster;
        if authority.cluster() != own {
            let reason = format!("it is of cluster {}, this server of cluster {own}", authority.cluster());
            return Err(IdentityError::Mismatch { certificate: files.certificate.clone(), reason });
        }
        Ok(Self { authority, identity: identity.clone() })
    }

    /// Returns the authority by which a machine without a certificate recognizes the cluster.
    pub(crate) fn pin(&self) -> Result<AuthorityPin, ServiceError> {
        let identity = self.refreshed();
        identity.pin().ok_or_else(|| ServiceError::Invalid {
            reason: format!(
                "the certificate of {} has expired, or its authority is not in that server's `ca.pem`: issue a new one \
                 with `cairnctl cluster issue`",
                identity.peer().name
            ),
        })
    }

    /// Returns the authorities that every member trusts.
    pub(crate) fn trusted_pem(&self) -> String {
        self.refreshed().trusted_pem()
    }

    /// Issues a certificate with `sign`, and refuses to hand it out if the cluster would not accept it.
    pub(crate) fn issue(
        &self,
        sign: impl FnOnce(&ClusterAuthority) -> Result<String, IdentityError>,
    ) -> Result<String, ServiceError> {
        let checked = sign(&self.authority).and_then(|certificate| {
            let identity = self.refreshed();
            if identity.trusts(&certificate) {
                return Ok(certificate);
            }
            let name = &identity.peer().name;
            let reason = format!("the authority that signed it is not in the `ca.pem` of {name}, or a clock is wrong");
            Err(IdentityError::Joining { reason })
        });
        checked.map_err(|error| ServiceError::Invalid { reason: error.to_string() })
    }

    /// An administrator may have replaced the files a moment ago.
    fn refreshed(&self) -> &Identity {
        self.identity.refresh();
        &self.identity
    }
}
