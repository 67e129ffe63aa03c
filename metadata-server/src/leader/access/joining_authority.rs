//! The joining CA. Metadata servers use this CA to issue certificates to machines that present a join token. This
//! module does not have the key of the cluster's main CA. The main CA can be replaced while the server runs, so this
//! module caches nothing about the main CA.

use cairn_net::identity::{ClusterAuthority, Identity, IdentityError};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::join_token::AuthorityPin;
use cairn_runtime::config::JoiningFiles;

use crate::errors::invalid;

/// The CA with which this server issues certificates to joining machines.
pub struct JoiningAuthority {
    pub(crate) authority: ClusterAuthority,
    /// The identity of this server.
    identity: Identity,
}

impl JoiningAuthority {
    /// Loads the certificate and the key that the configuration specifies.
    pub fn load(files: &JoiningFiles, identity: &Identity) -> Result<Self, IdentityError> {
        let authority = ClusterAuthority::load(&files.certificate, &files.key)?;
        let own = identity.peer().cluster;
        if authority.cluster() != own {
            let reason =
                format!("it belongs to cluster {}, but this server belongs to cluster {own}", authority.cluster());
            return Err(IdentityError::Mismatch { certificate: files.certificate.clone(), reason });
        }
        Ok(Self { authority, identity: identity.clone() })
    }

    /// Returns the CA pin, which a machine that has no certificate yet uses to recognize the cluster.
    pub(crate) fn pin(&self) -> Result<AuthorityPin, ServiceError> {
        let identity = self.refreshed();
        identity.pin().ok_or_else(|| {
            invalid(format!(
                "the certificate of {} has expired, or its certificate authority is not in that server's `ca.pem`; \
                 issue a new certificate with `cairnctl cluster issue`",
                identity.peer().name
            ))
        })
    }

    /// Returns the CA certificates that every member trusts.
    pub(crate) fn trusted_pem(&self) -> String {
        self.refreshed().trusted_pem()
    }

    /// Issues a certificate with `sign`. Returns an error instead if the cluster would not accept the certificate.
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
            let reason = format!(
                "the certificate authority that signed it is not in the `ca.pem` of {name}, or a clock is wrong"
            );
            Err(IdentityError::Joining { reason })
        });
        checked.map_err(invalid)
    }

    /// Returns the identity after refreshing it, because an administrator may have just replaced its files.
    fn refreshed(&self) -> &Identity {
        self.identity.refresh();
        &self.identity
    }
}
