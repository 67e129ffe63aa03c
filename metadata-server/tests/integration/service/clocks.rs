//! A leader that has just started stamps nothing before it knows the time of a quorum, in paused time.

use std::sync::Arc;
use std::time::Duration;

use cairn_meta::service::in_memory::PausedClock;
use cairn_net::transport::TransportError;
use cairn_net::transport::fake::{self, FakeTransport};
use cairn_proto::clock::{Clock, Timestamp};
use cairn_proto::protocol::{Service, ServiceError};
use tokio::time::Instant;

use super::support::Cluster;

const YEAR: Duration = Duration::from_secs(366 * 86_400);
/// For this long, the leader cannot read the other clocks.
const SILENCE: Duration = Duration::from_secs(20);

struct Ahead(Arc<dyn Clock>);

impl Clock for Ahead {
    fn wall(&self) -> Timestamp {
        self.0.wall().plus(YEAR)
    }

    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_wrong_clock_waits_for_the_other_clocks() {
    for is_refused in [false, true] {
        let (right, end) = (PausedClock::default(), Instant::now() + SILENCE);
        let cluster = Cluster::led_by_first(move |first| {
            first.clock = Arc::new(Ahead(first.clock.clone()));
            first.transport =
                FakeTransport::wrapping(first.transport.clone(), move |inner, address, call| async move {
                    if call.service == Service::Raft || Instant::now() >= end {
                        return inner.call(address, call).await;
                    }
                    let error = ServiceError::Unavailable { reason: "starting".into() };
                    Err(if is_refused { TransportError::Refused { address, error } } else { fake::no_answer(address) })
                });
        })
        .await;
        assert!(Instant::now() + SILENCE / 2 < end, "the server became the leader too late for this test");
        let mount = cluster.mount("m1").await;
        let created = mount.attributes(mount.create("file", None).await).await.mtime;
        assert!(created.seconds.abs_diff(right.wall().seconds) <= 2, "{created:?}");
        assert_eq!(cluster.leader().await, 0);
    }
}
