//! Certificates renew themselves: from the middle of its certificate's life on, a program asks the metadata servers for the
//! next one, for the same key. The program uses it as soon as it is in its file ([`Identity::watch`]).

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use crate::clock::Clock;
use crate::durable_file;
use crate::identity::{Identity, Renewable};
use crate::ids::RequestId;
use crate::protocol::Service;
use crate::protocol::joining::{JoiningReply, JoiningRequest};
use crate::transport::{Transport, request};

/// The renewed certificate of a server, in its data folder: it may write nowhere else.
pub const RENEWED: &str = "certificate.pem";
/// Between two looks at the clock, which may jump, and between two attempts.
const PAUSE: Duration = Duration::from_secs(3600);
/// Longest wait for one server.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Renews the certificate of this program into `file`, where [`Identity::load_renewed`] finds it. Ends with
/// the runtime.
pub fn keep_renewed(
    identity: &Identity,
    transport: Arc<dyn Transport>,
    servers: impl Fn() -> Vec<SocketAddr> + Send + 'static,
    file: PathBuf,
    clock: Arc<dyn Clock>,
) -> Option<JoinHandle<()>> {
    let identity = identity.clone();
    identity.renewable()?;
    Some(tokio::spawn(async move {
        loop {
            if let Some(own) = identity.renewable().filter(|own| clock.wall().seconds >= own.due_s()) {
                let servers = servers();
                match renew(&*transport, &servers, &own).await {
                    Ok(certificate) => match durable_file::write(&file, certificate.as_bytes()) {
                        Ok(()) => tracing::info!(file = %file.display(), "a new certificate"),
                        Err(error) => tracing::warn!(%error, "the new certificate cannot be kept"),
                    },
                    Err(reason) => tracing::info!(%reason, "the certificate was not renewed"),
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }))
}

async fn renew(transport: &dyn Transport, servers: &[SocketAddr], own: &Renewable) -> Result<String, String> {
    let message = JoiningRequest::Renew { public_key: own.public_key().to_vec() };
    let mut reason = "no metadata server is known".to_owned();
    for server in servers {
        let id = RequestId::random();
        match request(transport, *server, Service::Joining, id, TIMEOUT, &message, Vec::new()).await {
            Ok((JoiningReply::Renewed { certificate }, _)) if own.is_followed_by(&certificate) => {
                return Ok(certificate);
            }
            Ok(_) => reason = format!("{server} gave another certificate than was asked for"),
            Err(error) => reason = error.to_string(),
        }
    }
    Err(reason)
}
