//! Counts the requests that a client sends only when it reaches certain limits. The report then shows whether the
//! workload has exercised these requests. Also records recalls with their acknowledgments, keep-alives, and reports of
//! losses.

use std::net::SocketAddr;
use std::sync::Arc;

use cairn_cluster_tests::checker::Life;
use cairn_net::transport::fake::{FakeTransport, Outcome};
use cairn_net::transport::{Call, Transport};
use cairn_proto::clock::Clock;
use cairn_proto::codec;
use cairn_proto::protocol::Service;
use cairn_proto::protocol::metadata::{LeaseRecall, MetadataReply, MetadataRequest, Mutation, Query, SessionEvent};

use crate::clock::MachineClock;
use crate::workload::Workload;

/// Returns a transport that counts requests and passes them on.
pub(crate) fn counted(inner: Arc<dyn Transport>, life: Life, workload: Arc<Workload>) -> Arc<dyn Transport> {
    FakeTransport::wrapping(inner, move |inner, address, call| count(life, workload.clone(), inner, address, call))
}

async fn count(
    life: Life,
    workload: Arc<Workload>,
    inner: Arc<dyn Transport>,
    address: SocketAddr,
    call: Call,
) -> Outcome {
    let client = life.client;
    let acknowledge = |tickets: &[u64]| workload.recalls.sent(client, tickets, MachineClock.monotonic());
    match (call.service == Service::Metadata).then(|| codec::decode(&call.header)) {
        Some(Ok(MetadataRequest::Query { query: Query::Neighbors { .. }, .. })) => {
            workload.reached("query for neighbors");
        }
        Some(Ok(MetadataRequest::Mutate { mutation: Mutation::Batch { operations }, .. }))
            if operations.iter().any(|operation| operation.is_contents()) =>
        {
            workload.reached("contents of a new file");
        }
        Some(Ok(MetadataRequest::RecallsDone { recalls, .. })) => {
            if recalls.len() > 1 {
                workload.reached("shared acknowledgment");
            }
            acknowledge(&Vec::from_iter(recalls.iter().map(|(ticket, _)| *ticket)));
        }
        Some(Ok(MetadataRequest::KeepAlive { session, .. })) => {
            acknowledge(&[]);
            let sent = workload.silences.now();
            return inner.call(address, call).await.inspect(|_| workload.silences.heard(session, sent));
        }
        Some(Ok(MetadataRequest::ReportLosses { report, .. })) => {
            workload.reached("report of losses");
            workload.revocations.reported(life, report, &workload.history);
        }
        Some(Ok(MetadataRequest::PollEvents { .. })) => {
            let answer = inner.call(address, call).await?;
            if let Ok(MetadataReply::Events(events)) = codec::decode(&answer.header) {
                for event in events {
                    if let SessionEvent::Recall(LeaseRecall { inode, ticket, .. })
                    | SessionEvent::ReleaseCheck(inode, ticket) = event
                    {
                        workload.recalls.received(client, ticket, inode, MachineClock.monotonic());
                    }
                }
            }
            return Ok(answer);
        }
        _ => {}
    }
    inner.call(address, call).await
}
