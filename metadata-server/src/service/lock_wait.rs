//! Handles a client that waits for a lock. The request is a long poll, which the client repeats until it can acquire
//! the lock.

use std::time::Duration;

use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::locks::{LockRequest, LockWait};
use cairn_proto::protocol::metadata::MetadataReply;
use tokio::time::Instant;

use super::lock_releases::{await_retained, expire_silent_holders};
use crate::leader::context::Context;
use crate::leader::leadership::Leader;
use crate::lock_queue::{TURN_TIMEOUT, Ticket};

/// Waits until a session's lock request is next in line, but no longer than `wait`.
pub(super) async fn wait(
    context: &Context,
    leader: &Leader,
    ticket: Ticket,
    lock: &LockRequest,
    wait: Duration,
) -> Result<MetadataReply, ServiceError> {
    let deadline = Instant::now() + wait;
    let poll = leader.locks.subscribe(ticket);
    let ended = leader.ended();
    tokio::pin!(ended);
    loop {
        let state = poll.check(context, lock)?;
        // The expiry of a holder notifies this poll.
        let held = if state == LockWait::Busy {
            expire_silent_holders(context, leader, ticket.0, lock).await?
        } else {
            Vec::new()
        };
        if state != LockWait::Busy || Instant::now() >= deadline {
            return Ok(MetadataReply::LockWait(state));
        }
        tokio::select! {
            () = poll.notified() => {}
            stays = await_retained(context, leader, &held, lock.inode) => {
                if stays {
                    poll.stall();
                }
            }
            // Check again periodically, because another waiter may have let its turn expire without taking the lock.
            () = tokio::time::sleep_until(deadline.min(Instant::now() + TURN_TIMEOUT / 2)) => {}
            () = &mut ended => return Err(ServiceError::NotLeader { leader: None }),
        }
    }
}
