//! Sends the gateway's requests about the catalog to the metadata leader.

use std::time::Duration;

use async_trait::async_trait;
use cairn_client::api::Client;
use cairn_client::cluster::ClientError;
use cairn_proto::protocol::catalog::{GatewayReply, GatewayRequest};
use tokio::time::{sleep, timeout};

const WHAT: &str = "use the catalog of access keys and buckets";
/// The time that a request may take, including the wait for a new session.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The pause before a request is repeated in a new session.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The owner of the catalog.
#[async_trait]
pub(super) trait Source: Send + Sync {
    async fn ask(&self, request: GatewayRequest) -> Result<GatewayReply, ClientError>;
}

#[async_trait]
impl Source for Client {
    async fn ask(&self, request: GatewayRequest) -> Result<GatewayReply, ClientError> {
        let attempts = async {
            loop {
                match self.pinned_when_ready().await?.use_catalog(WHAT, request.clone()).await {
                    // Every request is idempotent.
                    Err(ClientError::SessionEnded { .. }) => sleep(RETRY_DELAY).await,
                    result => return result,
                }
            }
        };
        let tried = "the metadata servers".to_owned();
        timeout(TIMEOUT, attempts).await.unwrap_or(Err(ClientError::TimedOut { what: WHAT, waited: TIMEOUT, tried }))
    }
}
