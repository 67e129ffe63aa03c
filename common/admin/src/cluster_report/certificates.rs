//! Reports certificate expiry and revoked servers, as text and as JSON. The JSON field names are a stable interface:
//! fields may be added but never renamed.

use serde::Serialize;

use cairn_proto::protocol::Role;
use cairn_proto::protocol::access_list::{AccessStatus, RecordPolicy};
use cairn_proto::protocol::certificates::CertificateStatus;

/// A certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CertificateView {
    /// One of "metadata", "chunk", "mount", "admin", or "authority" for the CA that signs the other certificates.
    pub role: &'static str,
    /// The name of the certificate's holder. For a CA, this is the name of a member whose certificate the CA signed.
    pub name: String,
    /// The last second of validity, as Unix time.
    pub until_s: i64,
    /// A description of the problem and the action to take, or null if there is no problem. Warnings start half a year
    /// before expiry.
    pub warning: Option<String>,
}

impl CertificateView {
    pub fn of(status: &CertificateStatus) -> Self {
        let CertificateStatus { role, name, until_s, warning } = status;
        Self {
            role: role.map_or("authority", |role| role.as_str()),
            name: name.clone(),
            until_s: *until_s,
            warning: warning.clone(),
        }
    }
}

/// The parts of the access list that need an administrator's attention.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct AccessView {
    /// Whether the cluster still admits a certificate that it has never seen, provided that the joining CA signed it.
    /// That CA signs the certificates of machines that join with a token.
    pub admits_first_use: bool,
    /// The names of revoked metadata servers that are still members.
    pub revoked_metadata_servers: Vec<String>,
    /// The names of revoked chunk servers that are still registered.
    pub revoked_chunk_servers: Vec<String>,
}

impl AccessView {
    pub fn of(status: &AccessStatus) -> Self {
        let names = |wanted| {
            status.revoked_servers.iter().filter(|(role, _)| *role == wanted).map(|(_, name)| name.clone()).collect()
        };
        Self {
            admits_first_use: status.policy == RecordPolicy::FirstUse,
            revoked_metadata_servers: names(Role::Metadata),
            revoked_chunk_servers: names(Role::Chunk),
        }
    }

    /// Returns whether the server with this role ("metadata" or "chunk") and name is revoked.
    pub fn is_revoked(&self, role: &str, name: &str) -> bool {
        let revoked = if role == "metadata" { &self.revoked_metadata_servers } else { &self.revoked_chunk_servers };
        revoked.iter().any(|revoked| revoked == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_report::{report::Report, text::json_text};

    #[test]
    fn programs_learn_when_each_certificate_ends() {
        let status = |role, warning: Option<&str>| {
            let warning = warning.map(str::to_owned);
            CertificateView::of(&CertificateStatus { role, name: "one".to_owned(), until_s: 7, warning })
        };
        let certificates = vec![status(None, None), status(Some(Role::Chunk), Some("it ends"))];
        let report = Report { certificates: Some(certificates), ..Report::default() };
        let json: serde_json::Value = serde_json::from_str(&json_text(&report)).unwrap();
        assert_eq!([&json["certificates"][0]["role"], &json["certificates"][1]["role"]], ["authority", "chunk"]);
        assert_eq!(json["certificates"][1]["until_s"], 7);
        assert!(json["certificates"][0]["warning"].is_null());
    }
}
