//! Reports the S3 gateways, as text and as JSON. The JSON field names are a stable interface: fields may be added but
//! never renamed.

use std::fmt;

use cairn_proto::protocol::catalog::CatalogSummary;
use serde::Serialize;

use crate::cluster_report::text::counted;

/// The gateways and the size of their catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct GatewaysView {
    /// The sessions of the connected gateways.
    sessions: Vec<u64>,
    /// The names in the certificates that are gateways.
    certificates: Vec<String>,
    /// The number of access keys.
    keys: u64,
    /// The number of buckets.
    buckets: u64,
}

impl GatewaysView {
    /// Converts the leader's summary.
    pub fn of(summary: &CatalogSummary) -> Self {
        let sessions = summary.sessions.iter().map(|session| session.0).collect();
        Self { sessions, certificates: summary.certificates.clone(), keys: summary.keys, buckets: summary.buckets }
    }
}

/// Writes nothing for a cluster that does not use S3.
impl fmt::Display for GatewaysView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::default() {
            return Ok(());
        }
        let gateways = counted(self.sessions.len() as u64, "gateway");
        let (keys, buckets) = (counted(self.keys, "access key"), counted(self.buckets, "bucket"));
        writeln!(f, "s3        {gateways} connected, {keys}, {buckets}")
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::SessionId;

    use super::*;

    #[test]
    fn gateways_are_reported_only_if_s3_is_used() {
        let unused = CatalogSummary::default();
        assert_eq!(GatewaysView::of(&unused).to_string(), "");
        let used = GatewaysView::of(&CatalogSummary { keys: 2, buckets: 1, sessions: vec![SessionId(7)], ..unused });
        assert_eq!(used.to_string(), "s3        1 gateway connected, 2 access keys, 1 bucket\n");
        let expected = serde_json::json!({ "sessions": [7], "certificates": [], "keys": 2, "buckets": 1 });
        assert_eq!(serde_json::to_value(used).unwrap(), expected);
    }
}
