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
/// The pause after the first attempt. It doubles each time, because only the leader can renew, and there may be none yet.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
/// The longest pause between two attempts, and between two looks at the clock, which may jump.
const LONGEST_PAUSE: Duration = Duration::from_secs(3600);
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
        let mut pause = FIRST_PAUSE;
        loop {
            if let Some(own) = identity.renewable().filter(|own| clock.wall().seconds >= own.due_s()) {
                let servers = servers();
                match renew(&*transport, &servers, &own).await {
                    Ok(certificate) => match durable_file::write(&file, certificate.as_bytes()) {
                        Ok(()) => {
                            tracing::info!(file = %file.display(), "a new certificate");
                            pause = LONGEST_PAUSE;
                        }
                        Err(error) => tracing::warn!(%error, "the new certificate cannot be kept"),
                    },
                    Err(reason) => tracing::info!(%reason, "the certificate was not renewed"),
                }
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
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
            Ok(_) => reason = format!("{server} cannot extend it; its joining authority may be about to expire"),
            Err(error) => reason = error.to_string(),
        }
    }
    Err(reason)
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use parking_lot::Mutex;
    use tokio::time::Instant;

    use super::*;
    use crate::clock::SystemClock;
    use crate::identity::{ClusterAuthority, Validity};
    use crate::ids::ClusterId;
    use crate::protocol::{Role, ServiceError};
    use crate::transport::{Answer, Call, TransportError};

    /// Notes when it is asked.
    #[derive(Default)]
    struct NoLeader(Mutex<Vec<Instant>>);

    #[async_trait]
    impl Transport for NoLeader {
        async fn call(&self, address: SocketAddr, _: Call) -> Result<Answer, TransportError> {
            self.0.lock().push(Instant::now());
            Err(TransportError::Refused { address, error: ServiceError::NotLeader { leader: None } })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_renewal_that_fails_is_repeated_soon_and_then_less_often() {
        let (authority, directory) =
            (ClusterAuthority::generate(ClusterId::random()).unwrap(), tempfile::tempdir().unwrap());
        let files = authority.issue_into(directory.path(), Role::Chunk, "c").unwrap();
        let due = authority.issue_for(Role::Chunk, "c", Validity { from_s: -900_000, until_s: 90_000 }).unwrap();
        due.write(&files.certificate, &files.key).unwrap();
        let (identity, server) = (Identity::load(&files).unwrap(), Arc::new(NoLeader::default()));
        let servers = || vec![SocketAddr::from(([127, 0, 0, 1], 1))];
        keep_renewed(&identity, server.clone(), servers, files.certificate, Arc::new(SystemClock));
        tokio::time::sleep(LONGEST_PAUSE * 5).await;
        let pauses: Vec<Duration> = server.0.lock().windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert_eq!(pauses[..2], [FIRST_PAUSE, FIRST_PAUSE * 2]);
        assert_eq!(pauses[pauses.len() - 2..], [LONGEST_PAUSE; 2]);
    }
}
