//! `dev down`: unmounts a local cluster and stops its processes, but keeps its data. If a step times out, the command
//! detaches the mount or kills the process, and reports this to the user.

use std::path::Path;

use super::layout::Layout;
use super::mount_point::{Unmounted, unmount_bounded};
use super::process::{self, STOP_TIMEOUT};
use super::settings::Settings;
use crate::error::ControlError;
use crate::output;
use crate::output::progress::Progress;

/// Unmounts and stops the cluster in `data`.
pub(crate) fn down(data: &Path) -> Result<(), ControlError> {
    let (layout, _lock, settings) = Settings::lock(data)?;
    let mut progress = Progress::new();
    if let Some(gateway) = &settings.gateway {
        stop(&layout, &mut progress, "S3 gateway", std::slice::from_ref(&gateway.name))?;
    }
    for mount in settings.mount.iter().rev() {
        progress.step(format!("unmounting {}", mount.path.display()));
        if let Unmounted::Lazily(why) = unmount_bounded(&mount.path)? {
            progress.note(&format!(
                "{}: detached (umount -l), because it could not be unmounted cleanly: {why}",
                mount.path.display()
            ));
        }
    }
    let mounts: Vec<String> = settings.mount.iter().map(|mount| mount.name.clone()).collect();
    stop(&layout, &mut progress, "mounts", &mounts)?;
    stop(&layout, &mut progress, "servers", &settings.server_names())?;
    progress.finish();
    output::line(format!("stopped the cluster; its data remains in {}", layout.dir().display()));
    Ok(())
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
