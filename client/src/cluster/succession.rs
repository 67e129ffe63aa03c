//! The requests that a client sends about the session of its predecessor. They bypass the `Session` of the sender,
//! because the end of the predecessor's session says nothing about the sender's session.

use std::sync::Arc;

use cairn_net::transport::Transport;
use cairn_proto::ids::LeaseGeneration;
use cairn_proto::protocol::metadata::MetadataRequest;
use cairn_proto::protocol::resumption::Resumed;
use cairn_proto::protocol::write_reserve::ReserveReport;
use cairn_proto::typed;

use super::channel::Channel;
use super::error::ClientError;
use super::metadata_settings::MetadataClientSettings;
use crate::handover::{Remains, SessionKey};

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
    if former.lacks_buffers {
        return Ok(None);
    }
    if let Some(until) = former.cached_until {
        tokio::time::sleep_until(until).await;
    }
    let (session, epoch) = (former.session.id, former.progress.resumed_in().unwrap_or(former.session.epoch));
    let message = typed!(MetadataRequest::ResumeSession { session, epoch });
    match channel.ask("resume the session", message).await {
        Ok(resumed) => {
            former.progress.resume(&resumed);
            Ok(Some(resumed))
        }
        Err(error) if error.is_unsupported() || matches!(error, ClientError::SessionFenced { .. }) => {
            tracing::warn!(%session, %error, "cannot resume the previous session; opening a new one");
            Ok(None)
        }
        // The refusal may concern the certificate, in which case no other session can be opened either. The buffered
        // changes are therefore given up only once a new session exists.
        Err(ClientError::Refused { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Closes the session of a client that has died, so that its leases and locks delay no one.
pub(super) async fn close_session(channel: &Channel, key: SessionKey) -> Result<(), ClientError> {
    let message = typed!(MetadataRequest::CloseSession { session: key.id, epoch: key.epoch });
    match channel.ask("close the previous client's session", message).await {
        Ok(()) | Err(ClientError::SessionFenced { .. }) => Ok(()),
        Err(error @ ClientError::Refused { .. }) => {
            tracing::warn!(session = %key.id, %error, "cannot close the previous session; it will expire automatically");
            Ok(())
        }
        Err(error) => Err(error),
    }
}
