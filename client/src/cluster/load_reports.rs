//! Sends the measured load to the leader for as long as the leader keeps asking for it.

use std::sync::Arc;

use cairn_proto::ids::RequestId;
use cairn_proto::limits::ATTEMPT_TIMEOUT;
use cairn_proto::protocol::load::REPORT_INTERVAL;
use cairn_proto::protocol::metadata::MetadataRequest;
use cairn_proto::typed;
use futures::FutureExt;
use tokio::time::Instant;

use super::session::Session;

/// The client stops measuring after this many intervals without a request. The leader asks in the response to each poll.
const UNREQUESTED_INTERVALS: u32 = 3;

pub(super) async fn report_on_request(session: Arc<Session>) {
    loop {
        session.load.requested.notified().await;
        session.load.switch(true);
        let (mut unrequested, mut was_busy, mut since) = (0, false, Instant::now());
        while unrequested < UNREQUESTED_INTERVALS {
            tokio::time::sleep_until(since + REPORT_INTERVAL).await;
            unrequested = session.load.requested.notified().now_or_never().map_or(unrequested + 1, |()| 0);
            let period = std::mem::replace(&mut since, Instant::now()).elapsed();
            let entries =
                Vec::from_iter(session.load.take().into_iter().map(|(source, load)| (source, load.per_second(period))));
            // One empty report replaces the last load. After that, a quiet client sends nothing.
            if std::mem::replace(&mut was_busy, !entries.is_empty()) || was_busy {
                let report = typed!(MetadataRequest::ReportLoad { session: session.id, entries });
                let sent = session.ask_until("report the load", RequestId::random(), &report, since + ATTEMPT_TIMEOUT);
                if let Err(error) = sent.await {
                    tracing::debug!(%error, "cannot report the load");
                }
            }
        }
        session.load.switch(false);
    }
}
