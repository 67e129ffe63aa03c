//! A process that has exited no longer counts against the server's limit on connections.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use cairn_net::identity::Identity;
use cairn_net::transport::Transport;
use cairn_net::transport::quic::{QuicServer, QuicTransport, Tuning, close_before_exit};
use cairn_proto::protocol::{Role, Service};
use cairn_runtime::config::IdentityFiles;

use crate::support::{Cluster, Echo, LIMIT, call, eventually, local, tuning};

const FILES: &str = "CAIRN_TEST_COMMAND_FILES";
const ADDRESS: &str = "CAIRN_TEST_COMMAND_SERVER";

/// Not a test: the short-lived process that the next test starts.
#[tokio::test]
async fn command_process() {
    let Ok(folder) = std::env::var(FILES).map(std::path::PathBuf::from) else { return };
    let [ca, certificate, key] = ["ca.pem", "admin.pem", "admin.key"].map(|name| folder.join(name));
    let identity = Identity::load(&IdentityFiles { ca, certificate, key }).unwrap();
    let transport = QuicTransport::with_tuning(&identity, tuning()).unwrap();
    let server = std::env::var(ADDRESS).unwrap().parse().unwrap();
    transport.call(server, call(Service::Admin, "echo", Vec::new())).await.unwrap();
    close_before_exit().await;
    std::process::exit(0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_forgets_the_connection_of_a_process_that_has_exited() {
    let (cluster, echo) = (Cluster::new(), Arc::new(Echo::default()));
    let (identity, tuning) =
        (cluster.identity(Role::Metadata, "server"), Tuning { idle_timeout: 5 * LIMIT, ..tuning() });
    let server = QuicServer::serve_with(local(0), &identity, echo.clone(), tuning).unwrap();
    cluster.identity(Role::Admin, "admin");
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "quic_limits::command_process"]).env(FILES, cluster.folder.path());
    assert!(command.env(ADDRESS, server.local_address().to_string()).status().unwrap().success());
    assert_eq!(echo.finished.load(SeqCst), 1);
    eventually("the connection to end", || echo.last_peer.lock().strong_count() == 0).await;
}
