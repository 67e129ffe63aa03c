//! What this kernel's FUSE can do. An older one costs speed, not calls; below [`OLDEST`] nothing is mounted.
//!
//! `CAIRN_MOUNT_AS_LINUX=5.4` (a version of [`RELEASES`]) has a mount use no more than that kernel offers, so
//! that tests carry out on one machine what is done on older ones.

use std::io;

use fuser::{FopenFlags, InitFlags, KernelConfig};

use crate::open_files::{FileHandle, KernelPages};

/// Largest write of the kernel in one request, in bytes.
const MAX_WRITE_BYTES: u32 = 1 << 20;
/// Requests that the kernel sends without waiting (read-ahead, asynchronous direct IO).
pub(super) const MAX_BACKGROUND: u16 = 128;
/// Names a release of Linux whose abilities are not exceeded.
const PRETEND: &str = "CAIRN_MOUNT_AS_LINUX";
/// Minor versions of the FUSE protocol (7.x) by releases of Linux.
const RELEASES: [(&str, u32); 7] =
    [("4.19", 27), ("5.4", 31), ("5.10", 32), ("5.15", 34), ("6.1", 37), ("6.6", 39), ("6.12", 41)];
/// The oldest that is mounted on.
const OLDEST: (&str, u32) = RELEASES[1];

/// Capabilities without which a mount would give access that nobody allowed, or refuse what is allowed: the
/// kernel enforces access control lists, and leaves the umask to the directory's default list.
const NEEDED: InitFlags = InitFlags::FUSE_POSIX_ACL.union(InitFlags::FUSE_DONT_MASK);
/// Capabilities that every kernel has from the oldest on. Not among them, on purpose: the writeback cache and
/// every form of caching that no lease ends, and what fuser does not do.
const WANTED: [InitFlags; 9] = [
    InitFlags::FUSE_EXPORT_SUPPORT,
    InitFlags::FUSE_POSIX_LOCKS,
    InitFlags::FUSE_FLOCK_LOCKS,
    InitFlags::FUSE_AUTO_INVAL_DATA,
    InitFlags::FUSE_DO_READDIRPLUS,
    InitFlags::FUSE_READDIRPLUS_AUTO,
    InitFlags::FUSE_PARALLEL_DIROPS,
    InitFlags::FUSE_ASYNC_DIO,
    InitFlags::FUSE_ABORT_ERROR,
];

/// What newer kernels can do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Abilities {
    /// It says of every write whether suid and sgid go with it (5.11).
    pub(super) reports_privileges: bool,
    /// O_TMPFILE (6.1).
    pub(super) makes_unnamed: bool,
    /// A notification can have it look a name up again without taking away what lies on it (6.2). Otherwise it may
    /// cache no name.
    pub(super) expires_names: bool,
    /// A file whose reads and writes pass its pages by can have shared mappings (6.6). Otherwise what may be
    /// mapped is read and written through pages.
    maps_past_pages: bool,
    /// It requests the time of birth (6.6).
    pub(super) requests_birth: bool,
}

impl Abilities {
    /// Settles with the kernel what both can do.
    pub(super) fn negotiate(config: &mut KernelConfig) -> io::Result<Self> {
        let pretended = std::env::var(PRETEND).ok();
        let minor = config.kernel_abi().1.min(minor_of(pretended.as_deref())?);
        check(minor)?;
        // The nearest possible value comes back as the error; it is as good.
        if let Err(possible) = config.set_max_write(MAX_WRITE_BYTES) {
            let _ = config.set_max_write(possible);
        }
        let _ = config.set_max_background(MAX_BACKGROUND);
        config.add_capabilities(NEEDED).map_err(|lacking| {
            io::Error::other(format!("this kernel's FUSE lacks {lacking:?}: Cairn needs it to enforce permissions"))
        })?;
        for capability in WANTED {
            if config.add_capabilities(capability).is_err() {
                tracing::warn!(?capability, "this kernel's FUSE lacks a capability");
            }
        }
        let abilities = Self {
            reports_privileges: minor >= 33 && config.add_capabilities(InitFlags::FUSE_HANDLE_KILLPRIV_V2).is_ok(),
            makes_unnamed: minor >= 37,
            // Nothing is to be requested: it is there or not.
            expires_names: minor >= 38 && config.capabilities().contains(InitFlags::FUSE_HAS_EXPIRE_ONLY),
            maps_past_pages: minor >= 39 && config.add_capabilities(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP).is_ok(),
            requests_birth: minor >= 39,
        };
        tracing::info!(minor, pretended, ?abilities, "the kernel's FUSE");
        Ok(abilities)
    }

    /// Whether the kernel keeps no pages of what it reads and writes through a handle.
    pub(super) fn goes_past_pages(self, handle: &FileHandle) -> bool {
        // Whoever appends needs the true end more than a mapping.
        handle.pages == KernelPages::Bypass && (self.maps_past_pages || handle.opened_to_append())
    }

    /// How the kernel treats an open file. FOPEN_NOFLUSH is never set: the close of any descriptor ends the
    /// POSIX locks of its process, and only FLUSH reports it.
    pub(super) fn fopen_flags(self, handle: &FileHandle) -> FopenFlags {
        match handle.pages {
            KernelPages::Keep => FopenFlags::FOPEN_KEEP_CACHE,
            KernelPages::Bypass if self.goes_past_pages(handle) => FopenFlags::FOPEN_DIRECT_IO,
            KernelPages::Renew | KernelPages::Bypass => FopenFlags::empty(),
        }
    }
}

/// Refuses kernels that are too old.
fn check(minor: u32) -> io::Result<()> {
    let (oldest, needed) = OLDEST;
    if minor >= needed {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "this kernel is too old: its FUSE speaks 7.{minor}, and Cairn needs 7.{needed}; use Linux {oldest} or later"
    )))
}

/// The protocol of the release that is pretended, if one is.
fn minor_of(release: Option<&str>) -> io::Result<u32> {
    let Some(release) = release else { return Ok(u32::MAX) };
    let known = RELEASES.iter().find(|(name, _)| *name == release);
    known.map(|(_, minor)| *minor).ok_or_else(|| {
        let names = RELEASES.map(|(name, _)| name).join(", ");
        io::Error::other(format!("{PRETEND}={release}: not one of {names}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_kernel_is_refused_with_the_oldest_that_will_do() {
        assert!(check(31).is_ok() && check(45).is_ok());
        let refusal = check(minor_of(Some("4.19")).unwrap()).unwrap_err().to_string();
        assert!(refusal.contains("Linux 5.4 or later"), "{refusal}");
    }

    #[test]
    fn only_known_releases_are_pretended() {
        assert_eq!(minor_of(None).unwrap(), u32::MAX);
        assert_eq!(minor_of(Some("6.1")).unwrap(), 37);
        assert!(minor_of(Some("6.2")).unwrap_err().to_string().contains("5.4, 5.10"));
    }
}
