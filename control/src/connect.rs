//! Opens the administrator's connection: identity files in, client out. From the middle of its certificate's life on, each
//! command has the next one fetched beside its own work.

use std::net::SocketAddr;
use std::sync::Arc;

use cairn_common::client::{KnownServers, keep_renewed};
use cairn_common::clock::SystemClock;
use cairn_common::config::IdentityFiles;
use cairn_common::identity::Identity;
use cairn_common::transport::quic::QuicTransport;

use crate::admin_client::AdminClient;
use crate::error::ControlError;

/// A client of these metadata servers with that identity. Connects with the first request.
pub(crate) fn connect(files: &IdentityFiles, metadata: Vec<SocketAddr>) -> Result<AdminClient, ControlError> {
    let identity = Identity::load(files)?;
    let transport = Arc::new(QuicTransport::new(&identity)?);
    let metadata = KnownServers::kept_beside(&files.certificate, metadata);
    let known = metadata.clone();
    keep_renewed(&identity, transport.clone(), move || known.list(), files.certificate.clone(), Arc::new(SystemClock));
    Ok(AdminClient::new(transport, metadata).with_certificate(&files.certificate))
}
