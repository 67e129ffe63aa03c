//! A session that is opened in the background. A role can therefore start, and hold the descriptors of mounts, while
//! the cluster is unreachable.

use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use cairn_client::api::Client;
use cairn_client::lifecycle::startup::Connector;
use cairn_client::settings::{MountSettings, Relatime};
use cairn_net::identity::read_certificate;
use cairn_proto::ids::ClusterId;
use cairn_runtime::config::NodeConfig;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::Status;

use super::files::Files;
use crate::error::Error;

/// The delay between two attempts to open the first session.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a call waits for the first session.
const FIRST_SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// A role's session with the cluster.
pub(crate) struct Session {
    /// The cluster and its client, or the reason why there is no client yet.
    state: watch::Sender<Result<(ClusterId, Client), String>>,
    task: OnceLock<JoinHandle<()>>,
}

impl Default for Session {
    fn default() -> Self {
        Self { state: watch::Sender::new(Err("it has not joined the cluster yet".to_owned())), task: OnceLock::new() }
    }
}

impl Session {
    /// Starts to connect. Listings of sessions show `label` where they show the mount point of other clients.
    pub(crate) fn start(&self, config: &NodeConfig, label: &str) -> Result<(), Error> {
        let cluster = read_certificate(&config.identity.certificate)?.cluster;
        // Without delegations, every change is durable when its call returns, and a crash delays no other client.
        let settings = MountSettings { relatime: Relatime::NEVER, delays_names: false, ..MountSettings::default() };
        let connector = Connector::new(config, Path::new("/"), Path::new(label), settings)?;
        let sender = self.state.clone();
        sender.send_modify(|state| *state = Err("the first attempt is in progress".to_owned()));
        let task = cairn_runtime::task::spawn(async move {
            let client = loop {
                match Client::connect(&connector).await {
                    Ok(client) => break client,
                    Err(error) => {
                        tracing::warn!(%error, "no session yet");
                        sender.send_modify(|state| *state = Err(error.to_string()));
                    }
                }
                tokio::time::sleep(RETRY_DELAY).await;
            };
            sender.send_modify(|state| *state = Ok((cluster, client.keep_session(connector))));
        });
        self.task.set(task).expect("a role starts its session once");
        Ok(())
    }

    /// Returns whether calls can be served now.
    pub(crate) fn is_open(&self) -> bool {
        self.state.borrow().as_ref().is_ok_and(|(_, client)| client.has_session())
    }

    /// Returns the files of the cluster, after waiting briefly for the first session.
    pub(crate) async fn files(&self) -> Result<Files, Status> {
        let mut state = self.state.subscribe();
        // After a timeout, the state contains the reason.
        let _ = tokio::time::timeout(FIRST_SESSION_TIMEOUT, state.wait_for(Result::is_ok)).await;
        let opened = self.state.borrow().clone();
        let (cluster, client) =
            opened.map_err(|reason| Status::unavailable(format!("the driver has no session: {reason}")))?;
        Ok(Files { cluster, client })
    }

    /// Closes the session.
    pub(crate) async fn close(&self) {
        self.task.get().into_iter().for_each(JoinHandle::abort);
        let opened = self.state.borrow().clone();
        if let Ok((_, client)) = opened
            && let Err(unstored) = client.close().await
        {
            tracing::info!(%unstored, "discarded the data of an unfinished clone");
        }
    }
}
