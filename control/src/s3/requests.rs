//! Sends requests about the catalog of the S3 gateways to the leader.

use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::catalog::{CatalogReply, CatalogRequest, CatalogSummary, KeyStatus};

use crate::admin_client::AdminClient;
use crate::error::ControlError;

/// Sends a request, and returns the response.
pub(crate) async fn ask(
    client: &AdminClient,
    what: &'static str,
    request: CatalogRequest,
) -> Result<CatalogReply, ControlError> {
    match client.request_from_leader(what, &AdminRequest::Catalog(request)).await? {
        AdminReply::Catalog(reply) => Ok(reply),
        _ => Err(ControlError::UnexpectedResponse { what }),
    }
}

/// Sends a request whose only response is an acknowledgment.
pub(crate) async fn execute(
    client: &AdminClient,
    what: &'static str,
    request: CatalogRequest,
) -> Result<(), ControlError> {
    match ask(client, what, request).await? {
        CatalogReply::Done => Ok(()),
        _ => Err(ControlError::UnexpectedResponse { what }),
    }
}

/// Returns all access keys, sorted by name. Fails if the cluster does not support gateways yet.
pub(crate) async fn keys(client: &AdminClient, what: &'static str) -> Result<Vec<KeyStatus>, ControlError> {
    let mut all: Vec<KeyStatus> = Vec::new();
    loop {
        let after = all.last().map(|key| key.name.clone()).unwrap_or_default();
        match ask(client, what, CatalogRequest::Keys { after }).await? {
            CatalogReply::Keys(page) if page.is_empty() => return Ok(all),
            CatalogReply::Keys(page) => all.extend(page),
            _ => return Err(ControlError::UnexpectedResponse { what }),
        }
    }
}

/// Returns the gateways and their tokens. A cluster whose leader predates gateways has none.
pub(crate) async fn summary(client: &AdminClient) -> Result<CatalogSummary, ControlError> {
    let what = "list the gateways";
    match ask(client, what, CatalogRequest::Summary).await {
        Ok(CatalogReply::Summary(summary)) => Ok(summary),
        Ok(_) => Err(ControlError::UnexpectedResponse { what }),
        Err(ControlError::OldLeader { .. }) => Ok(CatalogSummary::default()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_older_leader_has_no_gateways() {
        assert_eq!(summary(&crate::admin_client::client_of_old_leader()).await.unwrap(), CatalogSummary::default());
    }
}
