//! The revocation of a name. Keys that the cluster has recorded are revoked individually; this covers the certificates that
//! it has never seen.

use serde::{Deserialize, Serialize};

use super::authority::Validity;
use crate::protocol::Role;

/// Revokes all certificates of a role and a name that were issued up to a point in time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Revocation {
    /// The role in the certificates.
    pub role: Role,
    /// The name in the certificates.
    pub name: String,
    /// The latest start of validity of such a certificate, in seconds since 1970.
    pub valid_from_s: i64,
}

impl Revocation {
    /// Covers everything that was issued until `now_s`.
    pub fn now(role: Role, name: String, now_s: i64) -> Self {
        Self { role, name, valid_from_s: now_s + Validity::MEMBER.from_s }
    }
}
