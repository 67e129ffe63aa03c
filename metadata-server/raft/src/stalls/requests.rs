//! Marks the time in which the handler of a request occupies a thread.

use std::sync::Arc;

use async_trait::async_trait;
use cairn_net::transport::{Answer, Incoming, PeerIdentity, RequestHandler};
use cairn_proto::protocol::ServiceError;

use super::activity::{Activity, begin};

/// A request handler whose requests are named in the reports of stalls. The time in which a request waits without
/// occupying a thread does not count.
pub struct MarkedRequests(pub Arc<dyn RequestHandler>);

#[async_trait]
impl RequestHandler for MarkedRequests {
    async fn handle(&self, peer: Arc<PeerIdentity>, incoming: Incoming) -> Result<Answer, ServiceError> {
        let activity = Activity::Request(incoming.service, incoming.header.clone());
        let mut handling = self.0.handle(peer, incoming);
        std::future::poll_fn(|context| {
            let _mark = begin(activity.clone());
            handling.as_mut().poll(context)
        })
        .await
    }

    fn answer_bytes(&self, incoming: &Incoming) -> usize {
        self.0.answer_bytes(incoming)
    }

    fn admits_guests(&self) -> bool {
        self.0.admits_guests()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cairn_proto::codec;
    use cairn_proto::ids::{ClusterId, RequestId};
    use cairn_proto::protocol::metadata::MetadataRequest;
    use cairn_proto::protocol::{Role, Service};

    use super::super::activity::in_progress;
    use super::*;

    fn marked_requests() -> Vec<String> {
        let requests = in_progress().into_iter().filter(|(_, activity)| activity.cause() == "request");
        requests.map(|(_, activity)| activity.explain()).collect()
    }

    struct Handler;

    #[async_trait]
    impl RequestHandler for Handler {
        async fn handle(&self, _: Arc<PeerIdentity>, _: Incoming) -> Result<Answer, ServiceError> {
            tokio::task::yield_now().await;
            Answer::message(&marked_requests())
        }
    }

    #[tokio::test]
    async fn a_request_is_named_without_its_fields_and_only_while_it_runs() {
        let incoming = Incoming {
            service: Service::Metadata,
            request: RequestId(1),
            timeout: Duration::from_secs(1),
            from: None,
            certificate: None,
            header: codec::encode(&MetadataRequest::OpenSession { client: "secret".into() }).unwrap().into(),
            payload: bytes::Bytes::new(),
        };
        let peer = Arc::new(PeerIdentity { cluster: ClusterId(1), role: Role::Mount, name: "a".into() });
        let handler = MarkedRequests(Arc::new(Handler));
        let mut handling = handler.handle(peer, incoming);
        assert!(futures::poll!(&mut handling).is_pending());
        assert!(marked_requests().is_empty());
        let seen: Vec<String> = codec::decode(&handling.await.unwrap().header).unwrap();
        assert_eq!(seen, ["the request Metadata::OpenSession occupies a thread that serves requests"]);
    }
}
