//! Wrong clocks, in paused time. A leader that has just started stamps nothing before it knows the time of a quorum,
//! and gateways learn how much time has really passed.

use std::sync::Arc;
use std::time::Duration;

use cairn_meta::service::in_memory::PausedClock;
use cairn_net::transport::TransportError;
use cairn_net::transport::fake::{self, FakeTransport};
use cairn_proto::clock::{Clock, Timestamp};
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::catalog::{CatalogRequest, GatewayReply, GatewayRequest};
use cairn_proto::protocol::metadata::MetadataRequest;
use cairn_proto::protocol::{Role, Service, ServiceError};
use cairn_proto::typed;
use tokio::time::Instant;

use super::support::{Cluster, quick};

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

#[tokio::test(start_paused = true)]
async fn the_time_by_which_gateways_delete_does_not_jump_with_the_clock() {
    let cluster = Cluster::start_paused(1, quick()).await;
    let (admin, folder) = (cluster.client(Role::Admin, "admin"), Some(b"/".to_vec()));
    let grant = AdminRequest::Grant { certificate: "g".into(), folder, read_only: false, users: (0, u32::MAX) };
    admin.admin(grant).await.unwrap();
    admin.report(typed!(CatalogRequest::AppointGateway("g".into()))).await;
    let gateway = cluster.renewed_mount("g").await;
    let _beat = gateway.beat();
    let since = gateway.attributes(gateway.create("file", None).await).await.mtime;
    cluster.step_clocks(YEAR.as_secs() as i64);
    tokio::time::sleep(Duration::from_secs(30)).await;
    let (session, request) = (gateway.session, GatewayRequest::SteadyTime { since });
    let reply = gateway.client.get(typed!(MetadataRequest::Gateway { session, request })).await;
    let Ok(GatewayReply::SteadyTime(time)) = reply else { panic!("{reply:?}") };
    assert!(time.seconds.abs_diff(since.seconds + 30) <= 1, "{time} is not 30 s after {since}");
}
