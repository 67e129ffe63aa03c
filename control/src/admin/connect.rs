//! Creates an admin client from the administrator's identity files. Once half of the certificate's lifetime has passed,
//! each command also renews the certificate in the background.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_net::identity::Identity;
use cairn_net::membership::{KnownServers, keep_renewed};
use cairn_net::transport::quic::{QuicTransport, Tuning};
use cairn_proto::clock::SystemClock;
use cairn_proto::protocol::{Role, Service};
use cairn_runtime::config::IdentityFiles;

use super::client::AdminClient;
use crate::error::ControlError;

/// Returns the settings of a command's connections. A client gives up on a slow server early and tries again, but a
/// command asks all servers once, and repeats no change that may have arrived.
pub(super) fn patient() -> Tuning {
    Tuning { connect_timeout: Duration::from_secs(4), idle_timeout: Duration::from_secs(10), ..Tuning::default() }
}

/// Returns a client for these metadata servers that uses the given identity. The client does not connect until its
/// first request.
pub(crate) fn connect(files: &IdentityFiles, metadata: Vec<SocketAddr>) -> Result<AdminClient, ControlError> {
    let identity = Identity::load(files)?;
    let role = identity.peer().role;
    if !Service::Admin.admits(role) {
        let owner = if role == Role::Mount { "a client" } else { "a chunk server" };
        let reason = format!(
            "it is the certificate of {owner} (role {}), which is refused because this command needs an \
             administrator's. Specify a file such as NAME-admin.toml with --config, or run the command on the \
             administrator's machine",
            role.as_str()
        );
        return Err(ControlError::unusable(&files.certificate, reason));
    }
    let transport = Arc::new(QuicTransport::with_tuning(&identity, patient())?);
    let metadata = KnownServers::kept_beside(&files.certificate, metadata);
    // A metadata server renews its certificate itself.
    if role == Role::Admin {
        let (known, file) = (metadata.clone(), files.certificate.clone());
        keep_renewed(&identity, transport.clone(), move || known.list(), file, Arc::new(SystemClock));
    }
    Ok(AdminClient::new(transport, metadata).with_certificate(&files.certificate, identity.peer().cluster))
}
