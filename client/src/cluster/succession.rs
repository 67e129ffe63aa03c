//! The requests that a client sends about the session of its predecessor. They bypass the `Session` of the sender,
//! because the end of the predecessor's session says nothing about the sender's session.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::transport::Transport;
use cairn_proto::ids::{InodeId, LeaseGeneration, SlotId};
use cairn_proto::protocol::metadata::{MetadataRequest, Mutation, MutationAttempt, MutationResult, Stamp};
use cairn_proto::protocol::resumption::Resumed;
use cairn_proto::protocol::write_reserve::ReserveReport;
use cairn_proto::rooted_ids::with_chosen_root;
use cairn_proto::{codec, typed};

use super::channel::Channel;
use super::error::ClientError;
use super::metadata_settings::MetadataClientSettings;
use crate::handover::{Fate, Outcome, Remains, SentBatch, SessionKey};

/// The delay before the leader is asked again for an outcome, if it was busy.
const BUSY_DELAY: Duration = Duration::from_millis(100);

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
                let outcome = match fate_of(channel, &resumed, write.stamp).await? {
                    Fate::Applied(MutationResult::Committed { .. }) => Outcome::Done,
                    Fate::Applied(_) | Fate::NotApplied => Outcome::NotDone,
                    Fate::Open(_) => Outcome::Unknown,
                };
                former.progress.journal.settle_write(*write, outcome);
            }
            for sent in &former.sent_mutations {
                let Fate::Open(stamp) = sent.fate() else { continue };
                match fate_of(channel, &resumed, stamp).await? {
                    Fate::Applied(result) => sent.set(Fate::Applied(seen_from(former.session.root, &result)?)),
                    Fate::NotApplied => sent.set(Fate::NotApplied),
                    Fate::Open(_) => {}
                }
            }
            if let Some(SentBatch { slot, sequence, .. }) = former.progress.sent() {
                let stamp = Stamp { session: former.session.id, epoch: resumed.epoch, slot: SlotId(slot), sequence };
                if let Fate::Applied(MutationResult::BatchUndone { .. }) = fate_of(channel, &resumed, stamp).await? {
                    former.progress.settle(0);
                }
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

/// Returns what has become of a predecessor's mutation. The resumed session must not have sent a mutation yet. If the
/// request slot has reached the stamp, it has remembered the result, which any mutation with that stamp receives.
async fn fate_of(channel: &Channel, resumed: &Resumed, sent: Stamp) -> Result<Fate, ClientError> {
    match resumed.sequences.get(usize::from(sent.slot.0)).map(|last| last.cmp(&sent.sequence)) {
        Some(Ordering::Less) => return Ok(Fate::NotApplied),
        Some(Ordering::Equal) => {}
        Some(Ordering::Greater) | None => return Ok(Fate::Open(sent)),
    }
    let deadline = channel.deadline();
    loop {
        let (stamp, mutation) = (Stamp { epoch: resumed.epoch, ..sent }, Mutation::Batch { operations: Vec::new() });
        let message =
            typed!(MetadataRequest::Mutate { user: None, stamp, mutation, covered: Vec::new(), taken_for: Vec::new() });
        match channel.ask("get the outcome of a change", message).await? {
            // An empty batch has withdrawn the mutation.
            MutationAttempt::Settled(Ok(MutationResult::Batch { .. }) | Err(_), _) => return Ok(Fate::NotApplied),
            MutationAttempt::Settled(Ok(result), _) => return Ok(Fate::Applied(result)),
            MutationAttempt::Busy if tokio::time::Instant::now() < deadline => {}
            MutationAttempt::Busy | MutationAttempt::NotCovered(_) => return Ok(Fate::Open(sent)),
        }
        tokio::time::sleep(BUSY_DELAY).await;
    }
}

/// Translates the inode numbers of a result that has arrived before the channel had its root.
fn seen_from(root: InodeId, result: &MutationResult) -> Result<MutationResult, ClientError> {
    let translated = codec::encode(result).and_then(|bytes| with_chosen_root(root, || codec::decode(&bytes)));
    translated.map_err(|error| ClientError::Protocol { reason: format!("the outcome of a change: {error}") })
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
