//! The planted bug `ClocksNotCompared`. Every metadata server appears to have the clock of the server that asks it.

use std::sync::Arc;

use cairn_net::transport::Transport;
use cairn_net::transport::fake::{self, FakeTransport};
use cairn_proto::clock::Clock;
use cairn_proto::codec;
use cairn_proto::protocol::Service;
use cairn_proto::protocol::admin::AdminReply;

use crate::clock::MachineClock;

/// Returns a transport that replaces the time in the responses of the other metadata servers.
pub(crate) fn with_own_clock(inner: Arc<dyn Transport>) -> Arc<dyn Transport> {
    FakeTransport::wrapping(inner, |inner, address, call| async move {
        let is_admin = call.service == Service::Admin;
        let answer = inner.call(address, call).await?;
        let Some(Ok(AdminReply::Local(mut status))) = is_admin.then(|| codec::decode(&answer.header)) else {
            return Ok(answer);
        };
        status.wall_nanos = MachineClock.wall().as_nanos() as i64;
        fake::outcome(address, Ok(AdminReply::Local(status)))
    })
}
