//! Renews certificates automatically. Once half of a certificate's lifetime has passed, the process requests a new
//! certificate for the same key from the metadata servers. The process starts using the new certificate as soon as it
//! has been written to its file ([`Identity::watch`]).

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use crate::identity::{Identity, Renewable};
use crate::transport::{Transport, ask};
use cairn_proto::clock::Clock;
use cairn_proto::protocol::joining::JoiningRequest;
use cairn_proto::typed;
use cairn_runtime::backoff::Backoff;
use cairn_runtime::durable_file::{self, DurableFileError};

/// The file name of a server's renewed certificate. The file is in the data directory, because a server may not write
/// anywhere else.
pub const RENEWED: &str = "certificate.pem";
/// The delay after the first attempt, which doubles after each further attempt. Retries are needed because only the
/// leader can renew a certificate, and there may be no leader yet.
const FIRST_DELAY: Duration = Duration::from_secs(2);
/// The maximum delay between two attempts. The wall clock is also checked at least this often, because it can jump.
const MAX_DELAY: Duration = Duration::from_secs(3600);
/// The timeout of a request to one server.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Starts a task that renews the certificate of this process. The task writes the new certificate to `file`, which
/// [`Identity::load_renewed`] reads. The task runs until the runtime shuts down.
pub fn keep_renewed(
    identity: &Identity,
    transport: Arc<dyn Transport>,
    servers: impl Fn() -> Vec<SocketAddr> + Send + 'static,
    file: PathBuf,
    clock: Arc<dyn Clock>,
) -> Option<JoinHandle<()>> {
    let identity = identity.clone();
    identity.renewable()?;
    Some(cairn_runtime::task::spawn(async move {
        let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
        loop {
            if let Some(own) = identity.renewable().filter(|own| clock.wall().seconds >= own.due_s()) {
                let servers = servers();
                match renew(&*transport, &servers, &own).await {
                    Ok(certificate) => match save(&file, &certificate) {
                        Ok(()) => {
                            tracing::info!(file = %file.display(), "renewed the certificate");
                            backoff = Backoff::new(MAX_DELAY, MAX_DELAY);
                        }
                        Err(error) => tracing::warn!(%error, "cannot save the renewed certificate"),
                    },
                    Err(reason) => tracing::info!(%reason, "the certificate was not renewed"),
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }))
}

/// Replaces the certificate file. A mount and `cairnctl` may share the file, so a writer first locks the old file if
/// there is one.
fn save(file: &Path, certificate: &str) -> Result<(), DurableFileError> {
    let _lock = std::fs::File::open(file).and_then(|old| old.lock().map(|()| old));
    durable_file::write(file, certificate.as_bytes())
}

async fn renew(transport: &dyn Transport, servers: &[SocketAddr], own: &Renewable) -> Result<String, String> {
    let message = typed!(JoiningRequest::Renew { public_key: own.public_key().to_vec() });
    let mut reason = "no metadata server is known".to_owned();
    for server in servers {
        match ask(transport, *server, TIMEOUT, &message).await {
            Ok(certificate) if own.is_followed_by(&certificate) => return Ok(certificate),
            Ok(_) => {
                reason = format!("{server} cannot extend the certificate; its joining authority may be about to expire")
            }
            Err(error) => reason = error.to_string(),
        }
    }
    Err(reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::{ClusterAuthority, Validity};
    use crate::transport::fake::FakeTransport;
    use cairn_proto::clock::SystemClock;
    use cairn_proto::ids::ClusterId;
    use cairn_proto::protocol::{Role, ServiceError};

    #[tokio::test(start_paused = true)]
    async fn a_renewal_that_fails_is_repeated_soon_and_then_less_often() {
        let (authority, directory) =
            (ClusterAuthority::generate(ClusterId::random()).unwrap(), tempfile::tempdir().unwrap());
        let files = authority.issue_into(directory.path(), Role::Chunk, "c").unwrap();
        let due = authority.issue_for(Role::Chunk, "c", Validity { from_s: -900_000, until_s: 90_000 }).unwrap();
        due.write(&files.certificate, &files.key).unwrap();
        let identity = Identity::load(&files).unwrap();
        let server =
            FakeTransport::answering(|_, _: JoiningRequest| Err::<(), _>(ServiceError::NotLeader { leader: None }));
        let servers = || vec![SocketAddr::from(([127, 0, 0, 1], 1))];
        keep_renewed(&identity, server.clone(), servers, files.certificate, Arc::new(SystemClock));
        tokio::time::sleep(MAX_DELAY * 5).await;
        let pauses: Vec<Duration> = server.sent().windows(2).map(|pair| pair[1].at - pair[0].at).collect();
        assert_eq!(pauses[..2], [FIRST_DELAY, FIRST_DELAY * 2]);
        assert_eq!(pauses[pauses.len() - 2..], [MAX_DELAY; 2]);
    }
}
