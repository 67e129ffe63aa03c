//! Reports when the cluster's certificates expire, so that an administrator can renew them in time.

use serde::{Deserialize, Serialize};

use crate::protocol::Role;

/// The leader's information about a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateStatus {
    /// The role of the certificate's holder, or None for a CA certificate.
    pub role: Option<Role>,
    /// The name of the holder. For a CA, this is the name of the server whose certificate the CA signed.
    pub name: String,
    /// The last second in which the certificate is valid, as a Unix time.
    pub until_s: i64,
    /// A description of the problem and its remedy, if the certificate expires soon or is already rejected.
    pub warning: Option<String>,
}
