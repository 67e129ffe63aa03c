//! `dev up` and `dev mount`: creates or restarts a local cluster, and mounts it. Both commands are idempotent. They
//! leave running processes alone and start the missing ones.

use std::fs;
use std::path::Path;

use cairn_admin::cluster_report::counted;
use cairn_proto::printable::ShellPath;

use super::layout::Layout;
use super::own_mount::OwnClient;
use super::own_process::{check_not_moved, running};
use super::process::{self, raise_file_limit, start_server};
use super::servers::{self, DirectoryState, admin_client};
use super::settings::{MountEntry, RequestedSettings, Settings};
use super::{down, gateway, mount_point, ready, replace, root_owner};
use crate::admin::BUSY_TIMEOUT;
use crate::error::{ControlError, Failure, FileContext};
use crate::output;
use crate::output::progress::Progress;
use crate::system::directories::exists;
use crate::system::programs::program;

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
    let existing = exists(&data.join("cluster.toml"))?;
    // The numbers of servers and replicas are validated before anything is written.
    let fresh = if existing { None } else { Some(Settings::new(requested)?) };
    let layout = Layout::create(data)?;
    let _lock = layout.lock()?;
    // Another command may have created the cluster while this one waited for the lock.
    let mut settings = match fresh {
        Some(fresh) if !exists(&layout.cluster_file())? => fresh,
        _ => Settings::load(&layout)?,
    };
    settings.check(requested, &layout)?;
    check_not_moved(&layout, &settings.process_names())?;
    let mount = mount.map(mount_point::absolute).transpose()?;
    let new_mount = mount.filter(|path| settings.mount.iter().all(|entry| entry.path != *path));
    new_mount.as_deref().map_or(Ok(()), mount_point::check)?;
    if s3 {
        program("cairn-s3")?;
        settings.remember_gateway()?;
        gateway::set_domains(&layout, &mut settings, domains)?;
    }
    settings.save(&layout)?;
    servers::prepare(&layout, &settings)?;
    raise_file_limit();

    let servers = if existing {
        "any stopped servers".to_owned()
    } else {
        let metadata = counted(settings.metadata.len() as u64, "metadata server");
        format!("{metadata} and {}", counted(settings.chunk.len() as u64, "chunk server"))
    };
    progress.step(format!("starting {servers} in {}", layout.dir().display()));
    let lost = start_servers(&layout, &mut settings)?;
    progress.step("waiting for a leader and the chunk servers");
    let client = admin_client(&layout, &settings)?;
    let (mut failures, status) =
        ready::cluster(&layout, &settings, &client, lost, existing.then_some(&mut progress)).await?;
    replace::complete_group(&layout, &mut settings, &client, &status, &mut failures, &mut progress).await?;
    let mut clients = settings.mount.iter().map(|it| &it.name).chain(settings.gateway.iter().map(|it| &it.name));
    if let Some(name) = clients.next().filter(|_| failures.is_empty()) {
        failures.extend(root_owner::give_to_user(&layout, name).await.err());
    }
    for entry in &settings.mount {
        if let Err(error) = mount_one(&layout, &settings, entry, &mut progress).await {
            failures.extend(failures_of(&entry.name, error));
            progress.note(&format!(
                "to stop using this mount point, run: cairnctl dev unmount --data {} --mount {}",
                ShellPath(layout.dir()),
                ShellPath(&entry.path)
            ));
        }
    }
    if let Some(path) = new_mount
        && let Err(error) = add_mount(&layout, &mut settings, &path, &mut progress).await
    {
        failures.extend(failures_of("the new mount", error));
    }
    let mut s3_usage = None;
    if let Some(entry) = &settings.gateway {
        progress.step("starting the S3 gateway");
        match gateway::start(&layout, entry, &settings.domains, &client).await {
            Ok(usage) => s3_usage = Some(usage),
            Err(error) => failures.extend(failures_of(&entry.name, error)),
        }
    }
    progress.finish();
    s3_usage.into_iter().for_each(output::line);
    output::line(summary(&layout, &settings)?);
    if failures.is_empty() { Ok(()) } else { Err(ControlError::NotReady(failures)) }
}

/// Mounts a running cluster at an additional mount point.
pub(crate) async fn mount(data: &Path, path: &Path) -> Result<(), ControlError> {
    let (layout, _lock, mut settings) = Settings::lock(data)?;
    check_not_moved(&layout, &settings.process_names())?;
    if settings.metadata.iter().all(|server| matches!(running(&layout, &server.name), Ok(None))) {
        let (data, path) = (ShellPath(layout.dir()), ShellPath(path));
        let remedy = format!("start and mount it with `cairnctl dev up --data {data} --mount {path}`");
        return Err(ControlError::failed("the cluster is not running", remedy));
    }
    let client = admin_client(&layout, &settings)?;
    client.status(BUSY_TIMEOUT).await?;
    let path = mount_point::absolute(path)?;
    raise_file_limit();
    let mut progress = Progress::new();
    let name = add_mount(&layout, &mut settings, &path, &mut progress).await?;
    progress.finish();
    output::line(format!("{name} is mounted at {}", path.display()));
    Ok(())
}

/// Mounts the cluster at `path`, and returns the client's name. A new mount point stays in the settings only if that
/// succeeds. It is recorded first, so that `dev down` finds the client of an interrupted command.
async fn add_mount(
    layout: &Layout,
    settings: &mut Settings,
    path: &Path,
    progress: &mut Progress,
) -> Result<String, ControlError> {
    let known = settings.mount.len();
    let name = settings.remember_mount(layout, path)?;
    let entry = settings.mount.iter().find(|entry| entry.name == name).expect("the mount was just recorded");
    settings.save(layout)?;
    let mounted = async {
        servers::prepare(layout, settings)?;
        if settings.mount.len() == 1 {
            root_owner::give_to_user(layout, &name).await.map_err(|failure| ControlError::NotReady(vec![failure]))?;
        }
        mount_one(layout, settings, entry, progress).await
    }
    .await;
    if mounted.is_err() && settings.mount.len() > known {
        let added = settings.mount.split_off(known);
        if running(layout, &name)?.is_some() || OwnClient::find(layout, settings, &added[0])?.mount()?.is_some() {
            down::stop_clients(layout, settings, &added, progress)?;
        }
        settings.save(layout)?;
        // If the file remains, the next mount merely gets another name.
        let _ = fs::remove_file(layout.config(&name));
    }
    mounted.map(|()| name)
}

fn failures_of(name: &str, error: ControlError) -> Vec<Failure> {
    match error {
        ControlError::NotReady(failures) => failures,
        error => vec![Failure::new(name, error)],
    }
}

/// Starts the servers that are not running. Returns the servers that cannot be started, with the reasons.
fn start_servers(layout: &Layout, settings: &mut Settings) -> Result<Vec<Failure>, ControlError> {
    let (meta, chunk) = (program("cairn-meta")?, program("cairn-chunk")?);
    let directories = servers::format_new(layout, settings)?;
    let mut lost = Vec::new();
    for (server, directory) in settings.metadata.iter().zip(directories) {
        if running(layout, &server.name)?.is_some() {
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
    for server in &settings.chunk {
        if running(layout, &server.name)?.is_none() {
            start_server(layout, &server.name, server.address, &chunk)?;
        }
    }
    Ok(lost)
}

/// Starts the client for one mount point, unless the file system is already mounted there.
async fn mount_one(
    layout: &Layout,
    settings: &Settings,
    entry: &MountEntry,
    progress: &mut Progress,
) -> Result<(), ControlError> {
    progress.step(format!("mounting {}", entry.path.display()));
    let client = OwnClient::find(layout, settings, entry)?;
    match (client.pid, client.mount()?) {
        (Some(_), Some(_)) => return ready::mount(layout, settings, entry).await,
        (None, Some(dead)) => {
            progress.note(&format!("{} had died, so any changes that it had not stored are lost", entry.name));
            mount_point::remove_dead(&dead)?;
        }
        (_, None) => {}
    }
    mount_point::check(&entry.path)?;
    if client.pid.is_some() {
        // Someone has unmounted the client's file system. Stop the client before a new one is started.
        for failure in down::stop_clients(layout, settings, std::slice::from_ref(entry), progress)? {
            progress.note(&failure.to_string());
        }
    }
    fs::create_dir_all(&entry.path).doing("create", &entry.path)?;
    let arguments = [Path::new("--source"), Path::new(&client.source), &entry.path];
    process::start(layout, &entry.name, &program("cairn-mount")?, &arguments)?;
    ready::mount(layout, settings, entry).await
}

/// Returns a summary of the mounts and of the commands that the user can run next.
fn summary(layout: &Layout, settings: &Settings) -> Result<String, ControlError> {
    let own = std::env::current_exe().unwrap_or_else(|_| "cairnctl".into());
    let (own, data) = (ShellPath(&own), ShellPath(layout.dir()));
    let mut text = Vec::new();
    for entry in &settings.mount {
        let client = OwnClient::find(layout, settings, entry)?;
        let state = if client.pid.and(client.mount()?).is_some() { "mounted at" } else { "NOT mounted at" };
        text.push(format!("{state}     {}", entry.path.display()));
    }
    text.push(format!("state          {own} dev status --data {data}"));
    text.push(format!("another mount  {own} dev mount --data {data} --mount DIR"));
    text.push(format!("stop           {own} dev down --data {data}"));
    text.push(format!("logs           {data}/log"));
    Ok(text.join("\n"))
}
