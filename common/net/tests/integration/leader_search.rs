//! In a large cluster, routine requests search for the leader slowly, and other requests do not.

use std::sync::Arc;
use std::time::Duration;

use cairn_net::membership::leader::{LeaderError, Urgency};
use cairn_net::membership::{Leader, follow_access_list};
use cairn_net::transport::TransportError;
use cairn_net::transport::fake::{self, FakeTransport, Fault};
use cairn_proto::protocol::joining::{JoiningReply, JoiningRequest};
use cairn_proto::protocol::{Role, Service, ServiceError};
use cairn_proto::spread::Spread;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::support::{Cluster, call, local};

const SECOND: Duration = Duration::from_secs(1);

fn process(transport: &Arc<FakeTransport>, sessions: usize) -> Leader {
    let leader = Leader::new(transport.clone(), vec![local(1), local(2), local(3)].into(), |_| false).unwrap();
    leader.search.set_spread(Spread::of_sessions(sessions));
    leader
}

async fn ask(leader: &Leader, urgency: Urgency, within: Duration) -> bool {
    leader.call(call(Service::Metadata, "", vec![]), urgency, Instant::now() + within, |_| Ok(()), |_| ()).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn only_routine_requests_of_a_large_cluster_are_retried_slowly() {
    let attempts = async |sessions, urgency| {
        let (transport, begun) = (FakeTransport::unreachable(), Instant::now());
        assert!(!ask(&process(&transport, sessions), urgency, 400 * SECOND).await);
        assert!(begun.elapsed() < 401 * SECOND, "a pause ends at the deadline");
        transport.sent().len()
    };
    assert!((7..50).contains(&attempts(10_000, Urgency::Routine).await));
    assert!(attempts(10_000, Urgency::Prompt).await >= 2000);
    assert!(attempts(99, Urgency::Routine).await >= 2000);
}

#[tokio::test(start_paused = true)]
async fn the_poll_for_the_access_list_follows_the_regular_requests_to_a_new_leader() {
    for event in ["a response", "a call", "nothing"] {
        let (leads, leading) = watch::channel(local(1));
        let transport = FakeTransport::new(move |address, call| {
            let mut leading = leading.clone();
            async move {
                if call.service == Service::Joining
                    && matches!(fake::message(&call), JoiningRequest::AccessChanges { .. })
                {
                    leading.wait_for(|leader| *leader != address).await.unwrap();
                }
                let reply = (*leading.borrow() == address).then_some(JoiningReply::AccessList(None));
                fake::outcome(address, reply.ok_or(ServiceError::NotLeader { leader: None }))
            }
        });
        let (leader, identity) = (process(&transport, 10_000), Cluster::new().identity(Role::Mount, "idle"));
        let servers = || vec![local(1), local(2), local(3)];
        let follower = follow_access_list(&identity, transport.clone(), servers, leader.search.clone(), None);
        sleep(SECOND).await;
        let changed = Instant::now();
        let polled = || {
            let polls =
                transport.sent().into_iter().filter(|it| it.at >= changed && it.call.service == Service::Joining);
            Vec::from_iter(polls.map(|it| it.address))
        };
        leads.send_replace(local(3));
        sleep(119 * SECOND).await;
        assert_eq!(polled(), []);
        match event {
            "a response" => assert!(ask(&leader, Urgency::Prompt, SECOND).await),
            "a call" => leader.search.set_spread(Spread::default()),
            _ => sleep(61 * SECOND).await,
        }
        sleep(SECOND / 100).await;
        // The process fetches the leader's list, and then waits for its changes.
        assert_eq!(polled(), [2, 3, 3].map(local)[usize::from(event == "a response")..], "{event}");
        follower.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn another_protocol_ends_a_call_if_most_servers_speak_it_and_is_always_named() {
    for incompatible in 1..=2 {
        let transport = FakeTransport::unreachable();
        (1..=incompatible).for_each(|port| transport.set_fault(local(port), Fault::OtherProtocol));
        let is_final = |error: &TransportError| matches!(error, TransportError::OtherProtocol { .. });
        let leader = Leader::new(transport.clone(), vec![local(1), local(2), local(3)].into(), is_final).unwrap();
        let (call, deadline) = (call(Service::Metadata, "", vec![]), Instant::now() + 10 * SECOND);
        let error = leader.call(call, Urgency::Prompt, deadline, |_| Ok(()), |_| ()).await.unwrap_err();
        assert_eq!(error.to_string().matches("incompatible releases").count(), 1, "{error}");
        assert_eq!([matches!(error, LeaderError::Refused(_)), transport.sent().len() == 2], [incompatible == 2; 2]);
    }
}
