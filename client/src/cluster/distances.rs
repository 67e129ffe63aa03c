//! Measures this client's round-trip time to each metadata server and reports the results to the leader, so that
//! leadership can move close to the active clients.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::session::Session;
use cairn_proto::ids::TableEpoch;
use cairn_proto::protocol::metadata::MetadataRequest;
use cairn_proto::typed;

/// The interval between two reports.
const INTERVAL: Duration = Duration::from_secs(20);
/// If the round-trip time to the leader is below this value, the other servers are not measured.
const NEAR: Duration = Duration::from_millis(3);
/// The timeout of a request to a server that is not the leader.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends reports periodically for as long as the session lasts.
pub(super) async fn report_periodically(session: Arc<Session>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let asked = session.asked.swap(0, Ordering::Relaxed);
        let Some(leader) = session.channel.distance(session.channel.route().current()) else { continue };
        if asked == 0 {
            continue;
        }
        let others = if leader < NEAR { Vec::new() } else { measure_others(&session).await };
        let micros = |distance: Duration| u32::try_from(distance.as_micros()).unwrap_or(u32::MAX);
        let message = typed!(MetadataRequest::Distances {
            session: session.id,
            asked: u32::try_from(asked).unwrap_or(u32::MAX),
            leader_us: micros(leader),
            others_us: others.into_iter().map(|(server, distance)| (server, micros(distance))).collect(),
        });
        // A leader that runs an older version rejects this request.
        if let Err(error) = session.ask("report round-trip times", message).await {
            tracing::debug!(%error, "cannot report this client's round-trip times to the leader");
        }
    }
}

/// Returns the round-trip time to each of the other servers that responds.
async fn measure_others(session: &Session) -> Vec<(std::net::SocketAddr, Duration)> {
    // The request is sent only so that the connection measures the round-trip time. The response does not matter, so
    // any request that only the leader serves is suitable.
    let message = MetadataRequest::PartitionTable { known: TableEpoch(u64::MAX) };
    let mut found = Vec::new();
    for server in session.channel.route().others() {
        session.channel.query_leader(server, &message, PROBE_TIMEOUT).await;
        found.extend(session.channel.distance(server).map(|distance| (server, distance)));
    }
    found
}
