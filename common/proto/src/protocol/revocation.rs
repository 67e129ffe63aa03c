//! Revokes certificates by name. A revocation by name is needed for certificates that the cluster has never seen. A
//! certificate whose key the cluster has recorded is revoked by its key instead.

use serde::{Deserialize, Serialize};

use crate::protocol::Role;

/// A certificate's validity starts this many seconds before the certificate is issued, to allow for clock skew.
pub const BACKDATING_S: i64 = 24 * 60 * 60;

/// Revokes every certificate that has the given role and name and was issued up to a point in time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Revocation {
    /// The role in the certificates.
    pub role: Role,
    /// The name in the certificates.
    pub name: String,
    /// Certificates whose validity starts at or before this time are revoked. The unit is seconds since 1970.
    pub valid_from_s: i64,
}

impl Revocation {
    /// Creates a revocation that covers all certificates issued up to `now_s`.
    pub fn now(role: Role, name: String, now_s: i64) -> Self {
        Self { role, name, valid_from_s: now_s - BACKDATING_S }
    }
}
