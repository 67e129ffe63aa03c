//! Acknowledges recalls. As long as there are only a few recalls, each acknowledgment is sent immediately in its own
//! message. When another client removes a directory tree, however, thousands of recalls arrive together, and their
//! acknowledgments share messages.

use std::time::Duration;

use cairn_proto::protocol::metadata::MetadataRequest;
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::error::ClientError;
use super::session::Session;

/// How long an acknowledgment is delayed so that later acknowledgments can share its message. The client does not wait
/// for the response to the previous message instead, because that message may be addressed to a failed leader.
const GATHER: Duration = Duration::from_millis(1);

/// The acknowledgments of one session.
#[derive(Debug)]
pub(super) struct Acknowledgments {
    undelayed: Semaphore,
    /// The ticket of each unsent acknowledgment, and whether the file is open.
    waiting: Mutex<Vec<(u64, bool)>>,
}

impl Acknowledgments {
    pub(super) fn new() -> Self {
        Self { undelayed: Semaphore::new(tunables().undelayed_acknowledgments), waiting: Mutex::default() }
    }

    /// Acknowledges a recall. If another task sends the acknowledgment, this function does not wait for the response.
    /// The leader repeats a recall whose acknowledgment is lost.
    pub(super) async fn send(&self, session: &Session, ticket: u64, open: bool) -> Result<(), ClientError> {
        self.waiting.lock().push((ticket, open));
        let permit = self.undelayed.try_acquire();
        if permit.is_err() {
            tokio::time::sleep(GATHER).await;
        }
        let recalls = std::mem::take(&mut *self.waiting.lock());
        let messages = recalls.chunks(tunables().leases_per_message).map(|recalls| {
            let message = typed!(MetadataRequest::RecallsDone { session: session.id, recalls: recalls.to_vec() });
            session.ask("respond to a recall", message)
        });
        try_join_all(messages).await.map(drop)
    }
}
