//! Counts the requests that a client sends only when it reaches certain limits. The report then shows whether the
//! workload has exercised these requests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cairn_net::transport::{Answer, Call, Transport, TransportError};
use cairn_proto::codec;
use cairn_proto::protocol::Service;
use cairn_proto::protocol::metadata::{MetadataRequest, Query};

use crate::workload::Workload;

/// A transport that counts requests and passes them on.
pub(crate) struct CountedRequests {
    pub(crate) inner: Arc<dyn Transport>,
    pub(crate) workload: Arc<Workload>,
}

#[async_trait]
impl Transport for CountedRequests {
    async fn call(&self, address: SocketAddr, call: Call) -> Result<Answer, TransportError> {
        match (call.service == Service::Metadata).then(|| codec::decode(&call.header)) {
            Some(Ok(MetadataRequest::Query { query: Query::Neighbors { .. }, .. })) => {
                self.workload.reached("query for neighbors");
            }
            Some(Ok(MetadataRequest::RecallsDone { .. })) => self.workload.reached("shared acknowledgment"),
            _ => {}
        }
        self.inner.call(address, call).await
    }

    fn moving(&self, server: Option<SocketAddr>) -> Duration {
        self.inner.moving(server)
    }
}
