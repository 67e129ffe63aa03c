//! The requests that a client sends about the session of its predecessor. They bypass the `Session` of the sender,
//! because the end of the predecessor's session says nothing about the sender's session.

use std::cmp::Ordering;
use std::sync::Arc;

use cairn_net::transport::Transport;
use cairn_proto::ids::LeaseGeneration;
use cairn_proto::protocol::metadata::{MetadataRequest, Mutation, MutationAttempt, MutationResult, Stamp};
use cairn_proto::protocol::resumption::Resumed;
use cairn_proto::protocol::write_reserve::ReserveReport;
use cairn_proto::typed;

use super::channel::Channel;
use super::error::ClientError;
use super::metadata_settings::MetadataClientSettings;
use crate::handover::{Outcome, Remains, SessionKey};

/// Checks that a session exists and that this process may use it. The keep-alive carries no lease epoch, so it renews
/// no lease and changes no reservation.
pub(crate) async fn check_session(
    transport: Arc<dyn Transport>,
    settings: MetadataClientSettings,
    key: SessionKey,
) -> Result<(), ClientError> {
    let channel = Channel::to_known_servers(transport, settings)?;
    let (leases, reserve) = (LeaseGeneration::default(), ReserveReport::default());
    let message = typed!(MetadataRequest::KeepAlive { session: key.id, epoch: key.epoch, leases, reserve });
    channel.ask("check the previous client's session", message).await.map(drop)
}

/// Continues a predecessor's session in the next epoch. Returns `None` if the cluster does not allow that.
pub(super) async fn resume_session(channel: &Channel, former: &Remains) -> Result<Option<Resumed>, ClientError> {
    if let Some(until) = former.cached_until {
        tokio::time::sleep_until(until).await;
    }
    let (session, epoch) = (former.session.id, former.progress.resumed_in().unwrap_or(former.session.epoch));
    let message = typed!(MetadataRequest::ResumeSession { session, epoch });
    match channel.ask("resume the session", message).await {
        Ok(resumed) => {
            for write in &former.sent_writes {
                former.progress.journal.settle_write(*write, outcome_of(channel, &resumed, write.stamp).await?);
            }
            former.progress.resume(&resumed);
            Ok(Some(resumed))
        }
        Err(error @ ClientError::SessionEnded { .. }) => {
            tracing::warn!(%session, %error, "cannot resume the previous session; opening a new one");
            Ok(None)
        }
        // The refusal may concern the certificate, in which case no other session can be opened either. The buffered
        // changes are therefore given up only once a new session exists.
        Err(ClientError::Refused { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns what has become of a predecessor's commit. The resumed session must not have sent a mutation yet. If the
/// request slot has reached the stamp, it has remembered the result, which any mutation with that stamp receives.
async fn outcome_of(channel: &Channel, resumed: &Resumed, stamp: Stamp) -> Result<Outcome, ClientError> {
    match resumed.sequences.get(usize::from(stamp.slot.0)).map(|last| last.cmp(&stamp.sequence)) {
        Some(Ordering::Less) => return Ok(Outcome::NotDone),
        Some(Ordering::Equal) => {}
        Some(Ordering::Greater) | None => return Ok(Outcome::Unknown),
    }
    let (stamp, mutation) = (Stamp { epoch: resumed.epoch, ..stamp }, Mutation::Batch { operations: Vec::new() });
    let message =
        typed!(MetadataRequest::Mutate { user: None, stamp, mutation, covered: Vec::new(), taken_for: Vec::new() });
    Ok(match channel.ask("get the outcome of a write", message).await? {
        MutationAttempt::Settled(Ok(MutationResult::Committed { .. }), _) => Outcome::Done,
        MutationAttempt::Settled(..) => Outcome::NotDone,
        MutationAttempt::Busy | MutationAttempt::NotCovered(_) => Outcome::Unknown,
    })
}

/// Closes the session of a client that has died, so that its leases and locks delay no one.
pub(super) async fn close_session(channel: &Channel, key: SessionKey) -> Result<(), ClientError> {
    let message = typed!(MetadataRequest::CloseSession { session: key.id, epoch: key.epoch });
    match channel.ask("close the previous client's session", message).await {
        Ok(()) | Err(ClientError::SessionEnded { .. }) => Ok(()),
        Err(error @ ClientError::Refused { .. }) => {
            tracing::warn!(session = %key.id, %error, "cannot close the previous session; it will expire automatically");
            Ok(())
        }
        Err(error) => Err(error),
    }
}
