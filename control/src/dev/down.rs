//! `dev down` and `dev unmount`: unmount a local cluster and stop its processes, but keep its data. If a step times
//! out, the commands detach the mount or kill the process, and report this. They fail if a client has not stored its
//! changes.

use std::path::Path;
use std::time::Duration;

use cairn_proto::printable::ShellPath;
use cairn_runtime::lifetime::Ended;

use super::layout::Layout;
use super::mount_point;
use super::own_mount::OwnClient;
use super::own_process::{running, started_in};
use super::process::{self, STOP_TIMEOUT};
use super::settings::{MountEntry, Settings};
use crate::error::{ControlError, Failure};
use crate::output;
use crate::output::progress::Progress;
use crate::system::directories::{exists, is_unused};

/// How long a client may take to exit. Without servers, it needs about 20 s to give up and to save its changes locally.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(35);

/// Unmounts and stops the cluster in `data`.
pub(crate) fn down(data: &Path) -> Result<(), ControlError> {
    let (layout, _lock, settings) = Settings::lock(data)?;
    let mut progress = Progress::new();
    // The clients need the servers to store their changes.
    process::resume(&layout, &settings.server_names())?;
    let mut caveats = Vec::new();
    for MountEntry { name, .. } in &settings.mount {
        if exists(&layout.pid_file(name))? && running(&layout, name)?.is_none() {
            let log = layout.log(name);
            caveats.push(format!("{name} had already exited, and may have lost changes: see {}", ShellPath(&log)));
        }
    }
    let mut failures = stop_clients(&layout, &settings, &settings.mount, &mut progress)?;
    let gateway = settings.gateway.iter().map(|gateway| ("S3 gateway", vec![gateway.name.clone()]));
    let mut steps = gateway.chain([("servers", settings.server_names())]);
    let stopped = steps.try_for_each(|(what, names)| stop(&layout, &mut progress, what, &names));
    progress.finish();
    let recovery = Layout::recovery_in(layout.dir());
    if failures.is_empty() && !matches!(is_unused(&recovery), Ok(true)) {
        caveats.push(format!("look in {} for changes that were lost earlier", ShellPath(&recovery)));
    }
    match stopped {
        Err(error) => failures.push(Failure::new("the cluster has not stopped", error)),
        Ok(()) if failures.is_empty() && caveats.is_empty() => {
            output::line(format!("stopped the cluster; its data remains in {}", layout.dir().display()));
        }
        Ok(()) => output::line("stopped the cluster"),
    }
    caveats.into_iter().for_each(output::line);
    if failures.is_empty() { Ok(()) } else { Err(ControlError::NotReady(failures)) }
}

/// Unmounts one mount of the cluster in `data`, and removes it from the settings.
pub(crate) fn unmount(data: &Path, path: &Path) -> Result<(), ControlError> {
    let (layout, _lock, mut settings) = Settings::lock(data)?;
    // A recorded path must be accepted even if it can no longer be resolved.
    let is_recorded = settings.mount.iter().any(|entry| entry.path == path);
    let path = if is_recorded { path.to_owned() } else { mount_point::absolute(path)? };
    let Some(index) = settings.mount.iter().position(|entry| entry.path == path) else {
        let reason = "it is not a mount point of this cluster; `cairnctl dev status` lists them";
        return Err(ControlError::unusable(path, reason));
    };
    let entry = settings.mount.remove(index);
    let failures = stop_clients(&layout, &settings, &[entry], &mut Progress::new())?;
    settings.save(&layout)?;
    output::line(format!("{} is no longer a mount point of the cluster", path.display()));
    if failures.is_empty() { Ok(()) } else { Err(ControlError::NotReady(failures)) }
}

/// Removes all mounts of these clients, and stops the clients. Returns those that may have lost changes.
pub(super) fn stop_clients(
    layout: &Layout,
    settings: &Settings,
    entries: &[MountEntry],
    progress: &mut Progress,
) -> Result<Vec<Failure>, ControlError> {
    let names: Vec<String> = entries.iter().map(|entry| entry.name.clone()).collect();
    let clients =
        entries.iter().map(|entry| OwnClient::find(layout, settings, entry)).collect::<Result<Vec<_>, _>>()?;
    let mut own = mount_point::table()?;
    own.retain(|mount| clients.iter().any(|client| client.owns(mount)));
    mount_point::check_uncovered(&own)?;
    // After a rename, the clients still use the recovery directory under its former path.
    let first = process::resume(layout, &names)?.pop();
    let former = first.map_or(Ok(None), |(name, pid)| started_in(name, pid))?;
    let recovery = Layout::recovery_in(former.as_deref().unwrap_or(layout.dir()));
    for client in &clients {
        let note = match mount_point::at(&client.entry.path)? {
            Some(mount) if !client.owns(&mount) => {
                "left alone, because the mount there is not known to be this cluster's"
            }
            Some(_) if client.pid.is_none() => "its client had died, so any changes that it had not stored are lost",
            _ => continue,
        };
        progress.note(&format!("{}: {note}", client.entry.path.display()));
    }
    for mount in own.iter().rev() {
        let path = mount.path.display();
        progress.step(format!("unmounting {path}"));
        if let Some(why) = mount_point::unmount_bounded(mount)? {
            progress.note(&format!("{path}: detached (umount -l), because it could not be unmounted cleanly: {why}"));
        }
    }
    progress.step("stopping the mounts");
    let killed = process::stop(layout, &names, CLIENT_TIMEOUT)?;
    let failure = |client: &OwnClient| {
        let MountEntry { name, path, .. } = client.entry;
        let cause = match client.status.as_ref().map(|status| status.wait(STOP_TIMEOUT)) {
            Some(Ended::Stored) => return None,
            _ if killed.contains(name) => {
                format!("the client was killed, because it did not stop within {}s", CLIENT_TIMEOUT.as_secs())
            }
            Some(Ended::Lost(cause)) => cause,
            Some(Ended::Stores | Ended::Serves) => "the client has not reported a result".to_owned(),
            None => return None,
        };
        let reason = format!(
            "changes in {} may be lost: {cause}. The log is {}. If the client could save them, they are in the \
             recovery directory {}",
            ShellPath(path),
            ShellPath(&layout.log(name)),
            ShellPath(&recovery)
        );
        Some(Failure::new(name, reason))
    };
    Ok(clients.iter().filter_map(failure).collect())
}

fn stop(layout: &Layout, progress: &mut Progress, what: &str, names: &[String]) -> Result<(), ControlError> {
    progress.step(format!("stopping the {what}"));
    for name in process::stop(layout, names, STOP_TIMEOUT)? {
        progress.note(&format!(
            "{name}: killed, because it did not stop within {}s; see {}",
            STOP_TIMEOUT.as_secs(),
            layout.log(&name).display()
        ));
    }
    Ok(())
}
