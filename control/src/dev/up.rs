//! `dev up` and `dev mount`: creates or restarts a local cluster, and mounts it. Both commands are idempotent. They
//! leave running processes alone and start the missing ones.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use cairn_admin::cluster_report::counted;
use cairn_proto::printable::ShellPath;

use super::layout::{Layout, is_empty};
use super::mount_point::{self, is_mounted};
use super::process::{self, raise_file_limit, running};
use super::servers::{self, DirectoryState, admin_client};
use super::settings::{MountEntry, RequestedSettings, Settings};
use super::{gateway, ready, root_owner};
use crate::admin::BUSY_TIMEOUT;
use crate::error::{ControlError, Failure};
use crate::output;
use crate::output::progress::Progress;
use crate::system::programs::program;

/// How long to wait for a killed server to release its address.
const PORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the local cluster that is stored in the directory `data`. Processes that are already running are left alone.
/// Creates the cluster if it does not exist.
pub(crate) async fn up(
    data: &Path,
    mount: Option<&Path>,
    s3: bool,
    domains: &[String],
    requested: RequestedSettings,
) -> Result<(), ControlError> {
    let mut progress = Progress::new();
    let existing = data.join("cluster.toml").exists();
    // The numbers of servers and replicas are validated before anything is written.
    let fresh = if existing { None } else { Some(Settings::new(requested)?) };
    let layout = Layout::create(data)?;
    let _lock = layout.lock()?;
    // Another command may have created the cluster while this one waited for the lock.
    let mut settings = match fresh.filter(|_| !layout.cluster_file().exists()) {
        Some(fresh) => reject_unrelated_files(&layout).map(|()| fresh)?,
        None => Settings::load(&layout)?,
    };
    settings.check(requested, &layout)?;
    if let Some(path) = mount {
        settings.remember_mount(&mount_point::absolute(path)?)?;
    }
    if s3 {
        program("cairn-s3")?;
        settings.remember_gateway()?;
        gateway::set_domains(&layout, &mut settings, domains)?;
    }
    settings.save(&layout)?;
    servers::prepare(&layout, &settings)?;
    raise_file_limit();

    progress.step(format!(
        "starting {} and {} in {}",
        counted(settings.metadata.len() as u64, "metadata server"),
        counted(settings.chunk.len() as u64, "chunk server"),
        layout.dir().display()
    ));
    let lost = start_servers(&layout, &mut settings)?;
    progress.step("waiting for a leader and the chunk servers");
    let client = admin_client(&layout, &settings)?;
    let mut failures = ready::cluster(&layout, &settings, &client, lost).await?;
    let mut clients = settings.mount.iter().map(|it| &it.name).chain(settings.gateway.iter().map(|it| &it.name));
    if let Some(name) = clients.next().filter(|_| failures.is_empty()) {
        failures.extend(root_owner::give_to_user(&layout, name).await.err());
    }
    for entry in &settings.mount {
        progress.step(format!("mounting {}", entry.path.display()));
        if let Err(failure) = mount_one(&layout, entry).await {
            failures.push(failure);
        }
    }
    let mut s3_usage = None;
    if let Some(entry) = &settings.gateway {
        progress.step("starting the S3 gateway");
        match gateway::start(&layout, entry, &settings.domains, &client).await {
            Ok(usage) => s3_usage = Some(usage),
            Err(ControlError::NotReady(failed)) => failures.extend(failed),
            Err(error) => failures.push(Failure::new(&entry.name, error)),
        }
    }
    progress.finish();
    s3_usage.into_iter().for_each(output::line);
    output::line(summary(&layout, &settings));
    if failures.is_empty() { Ok(()) } else { Err(ControlError::NotReady(failures)) }
}

/// Mounts a running cluster at an additional mount point.
pub(crate) async fn mount(data: &Path, path: &Path) -> Result<(), ControlError> {
    let (layout, _lock, mut settings) = Settings::lock(data)?;
    let client = admin_client(&layout, &settings)?;
    client.status(BUSY_TIMEOUT).await?;
    let path = mount_point::absolute(path)?;
    let name = settings.remember_mount(&path)?;
    settings.save(&layout)?;
    servers::prepare(&layout, &settings)?;
    raise_file_limit();
    let mut progress = Progress::new();
    progress.step(format!("mounting {}", path.display()));
    if settings.mount.len() == 1 {
        root_owner::give_to_user(&layout, &name).await.map_err(|failure| ControlError::NotReady(vec![failure]))?;
    }
    if let Some(entry) = settings.mount.iter().find(|entry| entry.name == name) {
        mount_one(&layout, entry).await.map_err(|failure| ControlError::NotReady(vec![failure]))?;
    }
    progress.finish();
    output::line(format!("{name} is mounted at {}", path.display()));
    Ok(())
}

/// Rejects a directory that contains unrelated files. Empty data directories for servers are allowed, because disks may
/// be mounted on them.
fn reject_unrelated_files(layout: &Layout) -> Result<(), ControlError> {
    for entry in std::fs::read_dir(layout.dir()).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let known = matches!(&*name, "run" | "log" | "config" | "pki" | "lost+found");
        let server = ["meta", "chunk"].iter().any(|kind| name.starts_with(kind)) && is_empty(&entry.path())?;
        if !(known || server) {
            return Err(ControlError::NotEmpty { path: layout.dir().to_owned() });
        }
    }
    Ok(())
}

/// Starts the servers that are not running. Returns the servers that cannot be started, with the reasons.
fn start_servers(layout: &Layout, settings: &mut Settings) -> Result<Vec<Failure>, ControlError> {
    let (meta, chunk) = (program("cairn-meta")?, program("cairn-chunk")?);
    let directories = servers::format_new(layout, settings)?;
    let mut lost = Vec::new();
    for (server, directory) in settings.metadata.iter().zip(directories) {
        if running(layout, &server.name).is_some() {
            continue;
        }
        if directory == DirectoryState::Wiped {
            let reason = format!(
                "its data directory {} is empty, and a metadata server that has lost its Raft votes must not rejoin \
                 the group. Replace it with: cairnctl dev replace --data {} {}",
                layout.data(&server.name).display(),
                ShellPath(layout.dir()),
                server.name
            );
            lost.push(Failure::new(&server.name, reason));
            continue;
        }
        start_server(layout, &server.name, server.address, &meta)?;
    }
    for server in settings.chunk.iter().filter(|server| running(layout, &server.name).is_none()) {
        start_server(layout, &server.name, server.address, &chunk)?;
    }
    Ok(lost)
}

/// Starts one server after checking that its address is free.
pub(crate) fn start_server(
    layout: &Layout,
    name: &str,
    address: SocketAddr,
    program: &Path,
) -> Result<(), ControlError> {
    wait_until_free(address).map_err(|source| ControlError::PortTaken { name: name.to_owned(), address, source })?;
    process::start(layout, name, program, &[])?;
    Ok(())
}

/// Waits until an address is free. A killed server may still hold its address after the process appears to have exited.
/// This happens while any of the server's threads is blocked on disk I/O.
fn wait_until_free(address: SocketAddr) -> std::io::Result<()> {
    let started = Instant::now();
    loop {
        match UdpSocket::bind(address) {
            Err(error) if error.kind() == ErrorKind::AddrInUse && started.elapsed() < PORT_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(20));
            }
            tried => return tried.map(drop),
        }
    }
}

/// Starts the client for one mount point, unless the file system is already mounted there.
async fn mount_one(layout: &Layout, entry: &MountEntry) -> Result<(), Failure> {
    let failed = |error: ControlError| Failure::new(&entry.name, error);
    if running(layout, &entry.name).is_some() {
        if is_mounted(&entry.path) {
            return ready::mount(layout, entry).await;
        }
        // The client is running, but someone has unmounted its file system. Stop the client, if it is not already
        // exiting, before a new client is started.
        process::stop(layout, std::slice::from_ref(&entry.name), process::STOP_TIMEOUT).map_err(failed)?;
    }
    mount_point::prepare(&entry.path).map_err(failed)?;
    let program = program("cairn-mount").map_err(failed)?;
    process::start(layout, &entry.name, &program, &[&entry.path]).map_err(failed)?;
    ready::mount(layout, entry).await
}

/// Returns a summary of the mounts and of the commands that the user can run next.
fn summary(layout: &Layout, settings: &Settings) -> String {
    let own = std::env::current_exe().unwrap_or_else(|_| "cairnctl".into());
    let (own, data) = (ShellPath(&own), ShellPath(layout.dir()));
    let mut text: Vec<String> = settings
        .mount
        .iter()
        .map(|mount| {
            let state = if is_mounted(&mount.path) { "mounted at" } else { "NOT mounted at" };
            format!("{state}     {}", mount.path.display())
        })
        .collect();
    text.push(format!("state          {own} dev status --data {data}"));
    text.push(format!("another mount  {own} dev mount --data {data} --mount DIR"));
    text.push(format!("stop           {own} dev down --data {data}"));
    text.push(format!("logs           {data}/log"));
    text.join("\n")
}
