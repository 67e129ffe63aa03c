//! Determines the FUSE features that this kernel supports. An older kernel makes the file system slower, but does not
//! make calls fail. The client refuses to mount on a kernel older than [`OLDEST`].
//!
//! Setting `CAIRN_MOUNT_AS_LINUX=6.1`, or another version in [`RELEASES`], limits the client to the features of that
//! kernel. Tests use this to exercise the code for older kernels on a single machine.

use std::io;

use fuser::{FopenFlags, InitFlags, KernelConfig};
use serde::{Deserialize, Serialize};

use cairn_client::open_files::{FileHandle, KernelPages};

use super::kernel_release::may_ignore_invalid_names;

/// The maximum size of one write request from the kernel, in bytes.
pub(crate) const MAX_WRITE_BYTES: u32 = 1 << 20;
/// The maximum number of background requests (read-ahead and asynchronous direct I/O) that the kernel keeps in flight.
pub(crate) const MAX_BACKGROUND: u16 = 128;
/// The environment variable that limits the client to the features of a given Linux version.
const PRETEND: &str = "CAIRN_MOUNT_AS_LINUX";
/// The minor version of the FUSE protocol (7.x) for each Linux version. Debian's 6.1 has the features of 6.5.
/// The first version is too old, and serves to test the refusal.
const RELEASES: [(&str, u32); 7] =
    [("5.10", 32), ("5.15", 34), ("6.1", 37), ("6.5", 38), ("6.6", 39), ("6.12", 41), ("7.0", 45)];
/// The oldest supported Linux version. Before 5.12, Linux can return zeros to a reader beside an append, whatever the
/// server does. Before 5.13, it does not check CAP_LINUX_IMMUTABLE. Only the protocol of 5.14 rules both out.
const OLDEST: (&str, u32) = ("5.14", 34);

/// The FUSE capabilities that are required for correct permission checks. With these capabilities, the kernel enforces
/// ACLs. The kernel also does not apply the umask. The client applies it instead, so that a directory's default ACL can
/// take precedence. The kernel reports whether a write or a new ACL must clear the setuid and setgid bits.
const NEEDED: InitFlags = InitFlags::FUSE_POSIX_ACL
    .union(InitFlags::FUSE_DONT_MASK)
    .union(InitFlags::FUSE_HANDLE_KILLPRIV_V2)
    .union(InitFlags::FUSE_SETXATTR_EXT);
/// The optional FUSE capabilities, which every supported kernel has. The list deliberately omits the writeback cache
/// and any other cache whose lifetime cannot be tied to a lease. It also omits features that the fuser library does not
/// implement.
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

/// The other capabilities that the client uses if the kernel has them, or that the fuser library requests automatically.
const OTHERS: [InitFlags; 7] = [
    InitFlags::FUSE_HAS_EXPIRE_ONLY,
    InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP,
    InitFlags::FUSE_HAS_RESEND,
    InitFlags::FUSE_HAS_SYNCFS,
    InitFlags::FUSE_ASYNC_READ,
    InitFlags::FUSE_BIG_WRITES,
    InitFlags::FUSE_MAX_PAGES,
];

/// Returns all capabilities that this version of the client can use.
fn usable() -> InitFlags {
    WANTED.into_iter().chain(OTHERS).fold(NEEDED | InitFlags::FUSE_ALLOW_IDMAP, InitFlags::union)
}

/// Makes the kernel refuse file handles. overlayfs would otherwise find a file of a lower layer by its handle, and Linux
/// cannot revalidate the resulting entry, which has no name. A successor need not know about this capability.
pub(crate) fn refuse_file_handles(config: &mut KernelConfig) -> io::Result<()> {
    let refused = config.add_capabilities(InitFlags::FUSE_NO_EXPORT_SUPPORT);
    refused.map_err(|_| io::Error::other("noexport needs Linux 6.9 or later; omit the option"))
}

/// The result of FUSE_INIT, which applies for as long as the connection exists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Agreement {
    /// The minor version of the FUSE protocol.
    pub(crate) minor: u32,
    pub(crate) capabilities: u64,
}

impl Agreement {
    /// Returns whether the kernel can resend the requests that a dead client has left unanswered (Linux 6.9).
    pub(crate) fn resends(self) -> bool {
        self.minor >= 40 && self.capabilities & InitFlags::FUSE_HAS_RESEND.bits() != 0
    }

    /// Returns whether the kernel may end the writeback of a page as soon as it has queued a copy. Linux 6.16 has stopped
    /// doing so, but only the protocol version of 6.18 shows that.
    pub(crate) fn copies_pages(self) -> bool {
        self.minor < 45
    }

    /// Returns whether the kernel allows ID-mapped mounts. Its requests then do not contain the caller's IDs.
    pub(crate) fn maps_ids(self) -> bool {
        self.capabilities & InitFlags::FUSE_ALLOW_IDMAP.bits() != 0
    }

    /// Checks that this version of the client can serve a connection that another version has set up.
    pub(crate) fn check(self) -> io::Result<()> {
        check(self.minor)?;
        let lacking = NEEDED.difference(InitFlags::from_bits_retain(self.capabilities));
        if !lacking.is_empty() {
            return Err(io::Error::other(format!(
                "the mount lacks {lacking:?}, which this version needs to enforce permissions; unmount it, and mount \
                 it again"
            )));
        }
        match self.capabilities & !usable().bits() {
            0 => Ok(()),
            unknown => Err(io::Error::other(format!(
                "the mount uses FUSE capabilities that this version does not support ({unknown:#x}); unmount it, and \
                 mount it again"
            ))),
        }
    }
}

/// The features that only newer kernels have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Abilities {
    /// The kernel supports O_TMPFILE (Linux 6.1).
    pub(crate) makes_unnamed: bool,
    /// The client can expire a cached directory entry, which makes the kernel look the entry up again (Linux 6.2,
    /// except 6.19 to 7.1.3). A file system that is mounted on the entry stays mounted. Without this feature, the kernel
    /// must not cache directory entries.
    pub(crate) expires_names: bool,
    /// The invalidation of an entry takes its parent's lock only if the entry is cached (Linux 6.19 to 7.1.3).
    pub(crate) skips_locks: bool,
    /// Applications can create shared memory mappings of a file even if its reads and writes bypass the page cache
    /// (Linux 6.6). Without this feature, files that may be mapped must use the page cache.
    maps_past_pages: bool,
    /// The kernel can request a file's birth time (Linux 6.6).
    pub(crate) requests_birth: bool,
    /// What a successor must know to arrive at the same abilities.
    pub(crate) agreement: Agreement,
}

impl Abilities {
    /// Negotiates the features that both the kernel and the client support.
    pub(crate) fn negotiate(config: &mut KernelConfig, maps_ids: bool) -> io::Result<Self> {
        let pretended = std::env::var(PRETEND).ok();
        let minor = config.kernel_abi().1.min(minor_of(pretended.as_deref())?);
        check(minor)?;
        // If this size is not supported, the error contains the nearest supported size. The client uses that size
        // instead.
        if let Err(possible) = config.set_max_write(MAX_WRITE_BYTES) {
            let _ = config.set_max_write(possible);
        }
        let _ = config.set_max_background(MAX_BACKGROUND);
        config.add_capabilities(NEEDED).map_err(|lacking| {
            io::Error::other(format!("this kernel's FUSE lacks {lacking:?}, which Cairn needs to enforce permissions"))
        })?;
        for capability in WANTED {
            if config.add_capabilities(capability).is_err() {
                tracing::warn!(?capability, "this kernel's FUSE lacks a capability");
            }
        }
        let mut used = usable();
        used.set(InitFlags::FUSE_ALLOW_IDMAP, maps_ids);
        if maps_ids && (minor < 41 || config.add_capabilities(InitFlags::FUSE_ALLOW_IDMAP).is_err()) {
            return Err(io::Error::other(
                "idmap needs Linux 6.12 or later, and a mount by root or with allow_other; otherwise omit the option",
            ));
        }
        let skips_locks = pretended.as_ref().is_some_and(|release| may_ignore_invalid_names(release, minor))
            || may_ignore_invalid_names(&rustix::system::uname().release().to_string_lossy(), config.kernel_abi().1);
        if skips_locks {
            tracing::info!("the kernel will not cache directory entries, because it may ignore their invalidation");
            used.remove(InitFlags::FUSE_HAS_EXPIRE_ONLY);
        }
        // The kernel offers this only to a server with CAP_SYS_ADMIN on the host.
        if minor < 47 || config.add_capabilities(InitFlags::FUSE_HAS_SYNCFS).is_err() {
            tracing::info!("the kernel does not pass sync(2) and syncfs(2) to this mount; use `sync DIRECTORY`");
            used.remove(InitFlags::FUSE_HAS_SYNCFS);
        }
        let agreed = config.capabilities() & used;
        let abilities = Self {
            makes_unnamed: minor >= 37,
            // The client does not need to request this capability, so it only checks whether the kernel has it.
            expires_names: minor >= 38 && agreed.contains(InitFlags::FUSE_HAS_EXPIRE_ONLY),
            skips_locks,
            maps_past_pages: minor >= 39 && config.add_capabilities(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP).is_ok(),
            requests_birth: minor >= 39,
            agreement: Agreement { minor, capabilities: agreed.bits() },
        };
        tracing::info!(minor, pretended, ?abilities, "negotiated the FUSE capabilities with the kernel");
        Ok(abilities)
    }

    /// Returns whether reads and writes through this handle bypass the page cache.
    pub(crate) fn goes_past_pages(self, handle: &FileHandle) -> bool {
        // On a kernel older than Linux 6.6, a file that bypasses the page cache cannot have shared mappings. On such a
        // kernel, only handles that were opened for appending bypass the page cache. For them, writing at the true end
        // of the file matters more than shared mappings.
        handle.pages == KernelPages::Bypass && (self.maps_past_pages || handle.opened_to_append())
    }

    /// Returns the flags that tell the kernel how to treat an open file. FOPEN_NOFLUSH is never set, because the client
    /// needs the FLUSH requests. Closing any descriptor of a file must release the process's POSIX locks on the file,
    /// and only FLUSH reports such a close.
    pub(crate) fn fopen_flags(self, handle: &FileHandle) -> FopenFlags {
        match handle.pages {
            KernelPages::Keep => FopenFlags::FOPEN_KEEP_CACHE,
            KernelPages::Bypass if self.goes_past_pages(handle) => FopenFlags::FOPEN_DIRECT_IO,
            KernelPages::Renew | KernelPages::Bypass => FopenFlags::empty(),
        }
    }
}

/// Rejects kernels that are too old.
fn check(minor: u32) -> io::Result<()> {
    let (oldest, needed) = OLDEST;
    if minor >= needed {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "this kernel is too old: it supports FUSE protocol 7.{minor}, but Cairn needs 7.{needed} to return correct \
         data and to enforce permissions; use Linux {oldest} or later"
    )))
}

/// Returns the FUSE protocol version of the emulated Linux version, or `u32::MAX` if no version is emulated.
fn minor_of(release: Option<&str>) -> io::Result<u32> {
    let Some(release) = release else { return Ok(u32::MAX) };
    let known = RELEASES.iter().find(|(name, _)| *name == release);
    known.map(|(_, minor)| *minor).ok_or_else(|| {
        let names = RELEASES.map(|(name, _)| name).join(", ");
        io::Error::other(format!("{PRETEND}={release}: the value must be one of {names}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_kernel_is_refused_with_the_oldest_that_will_do() {
        assert!(check(33).is_err() && check(34).is_ok() && check(45).is_ok());
        let refusal = check(minor_of(Some("5.10")).unwrap()).unwrap_err().to_string();
        assert!(refusal.contains("Linux 5.14 or later"), "{refusal}");
    }

    #[test]
    fn a_connection_with_an_unknown_capability_is_not_continued() {
        let agreed = |flags: InitFlags| Agreement { minor: 40, capabilities: flags.bits() };
        assert!(agreed(usable()).check().is_ok() && agreed(NEEDED).check().is_ok());
        assert!(agreed(NEEDED | InitFlags::FUSE_WRITEBACK_CACHE).check().is_err());
        assert!(agreed(usable()).resends() && !agreed(NEEDED).resends());
        assert!(!Agreement { minor: 39, ..agreed(usable()) }.resends());
    }

    #[test]
    fn a_connection_without_a_required_capability_is_not_continued() {
        for lacking in NEEDED.iter() {
            let agreement = Agreement { minor: 40, capabilities: usable().difference(lacking).bits() };
            assert!(agreement.check().unwrap_err().to_string().contains("the mount lacks"), "{lacking:?}");
        }
    }

    #[test]
    fn only_known_releases_are_pretended() {
        assert_eq!(minor_of(None).unwrap(), u32::MAX);
        assert_eq!(minor_of(Some("6.1")).unwrap(), 37);
        assert!(minor_of(Some("6.2")).unwrap_err().to_string().contains("5.15, 6.1"));
    }
}
