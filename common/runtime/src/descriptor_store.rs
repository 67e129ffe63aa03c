//! Keeps the descriptors of a mount in systemd's file descriptor store, which passes them to the next start of the
//! unit. Without a service manager, this module does nothing.

use std::collections::HashMap;
use std::io;
use std::os::fd::{FromRawFd, OwnedFd};

use sd_notify::NotifyState;

use crate::held_mount::HeldMount;

/// The capacity of the store, which must match `FileDescriptorStoreMax=` in the unit.
const CAPACITY: usize = 16;

/// Returns the name of a descriptor. The store does not preserve the order of the descriptors.
fn name(index: usize) -> String {
    format!("mount-{index}")
}

/// Adds the descriptors to the store, which ignores those that it already has.
pub fn keep(held: &HeldMount) -> io::Result<()> {
    held.descriptors().into_iter().enumerate().try_for_each(|(index, descriptor)| {
        sd_notify::notify_with_fds(&[NotifyState::FdStore, NotifyState::FdName(&name(index))], &[descriptor])
    })
}

/// Removes all descriptors from the store.
pub fn clear() -> io::Result<()> {
    (0..CAPACITY)
        .try_for_each(|index| sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(&name(index))]))
}

/// Returns the descriptors that an earlier start of the unit has stored, if they include a FUSE connection. systemd
/// removes the connection from the store when the mount ends.
///
/// # Safety
/// This function takes ownership of the inherited descriptors, so a process may call it only once.
pub unsafe fn take() -> io::Result<Option<HeldMount>> {
    let inherited = sd_notify::listen_fds_with_names()?;
    // SAFETY: The service manager has opened these descriptors for this process, and the caller has not used them.
    let inherited = inherited.map(|(number, name)| (name, unsafe { OwnedFd::from_raw_fd(number) }));
    let mut named: HashMap<String, OwnedFd> = inherited.collect();
    let descriptors = (0..CAPACITY).map_while(|index| named.remove(&name(index))).collect();
    Ok(HeldMount::from_descriptors(descriptors).ok())
}
