//! Sends requests about the catalog of the S3 gateways to the leader.

use cairn_proto::protocol::catalog::{CatalogRequest, CatalogSummary, KeyStatus};
use cairn_proto::typed;

use super::client::{AdminClient, Request};
use crate::error::ControlError;

/// Returns the items of all pages, sorted by name. `page_after` builds the request for the page that follows a name.
pub(crate) async fn all_pages<T>(
    client: &AdminClient,
    what: &'static str,
    page_after: fn(String) -> Request<Vec<T>>,
    name: fn(&T) -> String,
) -> Result<Vec<T>, ControlError> {
    let mut all = Vec::new();
    loop {
        let page = client.request(what, &page_after(all.last().map(name).unwrap_or_default())).await?;
        if page.is_empty() {
            return Ok(all);
        }
        all.extend(page);
    }
}

/// Returns all access keys, sorted by name.
pub(crate) async fn keys(client: &AdminClient, what: &'static str) -> Result<Vec<KeyStatus>, ControlError> {
    all_pages(client, what, |after| typed!(CatalogRequest::Keys { after }), |key: &KeyStatus| key.name.clone()).await
}

/// Returns the gateways and their tokens.
pub(crate) async fn summary(client: &AdminClient) -> Result<CatalogSummary, ControlError> {
    client.request("list the gateways", &typed!(CatalogRequest::Summary)).await
}
