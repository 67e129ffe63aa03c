//! Recognizes the mounts of a local cluster's client. A path proves nothing, because anything can be mounted there.

use std::os::unix::fs::MetadataExt;

use cairn_runtime::lifetime::Server;
use cairn_runtime::mount_table::Mount;

use super::layout::Layout;
use super::mount_point;
use super::own_process::running;
use super::settings::{MountEntry, Settings};
use crate::error::{ControlError, FileContext};

/// A client of the cluster, which may or may not be running.
pub(super) struct OwnClient<'a> {
    /// The client's settings.
    pub(super) entry: &'a MountEntry,
    /// The source of its mount in the mount table, which identifies the mount even after the client's death.
    pub(super) source: String,
    /// Its process.
    pub(super) pid: Option<u32>,
    /// The file in which that process records whether it has stored all changes.
    pub(super) status: Option<Server>,
}

impl<'a> OwnClient<'a> {
    /// Looks up the current state of a client.
    pub(super) fn find(layout: &Layout, settings: &Settings, entry: &'a MountEntry) -> Result<Self, ControlError> {
        // A copy of the directory has the same cluster ID, but another inode.
        let (cluster, directory) = (settings.cluster.to_string(), layout.dir().metadata().doing("find", layout.dir())?);
        let source = format!("cairn-{cluster:.8}-{:x}-{:x}-{}", directory.dev(), directory.ino(), entry.name);
        let pid = running(layout, &entry.name)?;
        let found = pid.map_or(Ok(None), |pid| Server::of_process(pid).doing("list", format!("/proc/{pid}/fd")));
        let (pid, status) = match found {
            Err(_) if running(layout, &entry.name)?.is_none() => (None, None),
            found => (pid, found?),
        };
        Ok(Self { entry, source, pid, status })
    }

    /// Returns whether a mount shows this client's file system.
    pub(super) fn owns(&self, mount: &Mount) -> bool {
        mount.source == self.source.as_str()
    }

    /// Returns the mount that is visible at the client's mount point, if it is the client's.
    pub(super) fn mount(&self) -> Result<Option<Mount>, ControlError> {
        Ok(mount_point::at(&self.entry.path)?.filter(|mount| self.owns(mount)))
    }
}
