//! Keeps the setuid bit, the setgid bit and the capabilities of a file that overlayfs copies to its upper layer.
//!
//! overlayfs builds the copy as an unnamed file, and sets its size and its owner after these privileges. A local file
//! system is told to keep them, but FUSE sends the same requests as for truncate(2) and chown(2), which must clear them.
//! Linux removes the capabilities itself before those calls, so any that remain must be kept. For the two bits, the
//! client tells the cases apart by the system call of the caller. If it cannot see that, they are cleared.

use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_proto::ids::InodeId;
use cairn_proto::mode::{CAPABILITY_XATTR, SETGID, SETUID};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, Attributes, XattrMode};

use crate::fuse_adapter::callers::caller_task::CallerTask;

/// The calls that change an owner. The first two are chown and lchown on x86-64, and use no file on ARM64.
const CALLS: [i64; 4] = [92, 94, libc::SYS_fchown, libc::SYS_fchownat];
/// The same calls of 32-bit applications on x86 and ARM.
const CALLS_32: [i64; 8] = [16, 95, 182, 198, 207, 212, 298, 325];

/// What a change of attributes is about to clear by mistake.
pub(crate) struct Privileges {
    mode: Option<u32>,
    capabilities: Option<Bytes>,
}

impl Privileges {
    /// Returns the privileges of the file, if it may have any and the change is a step of a copy.
    pub(crate) async fn at_stake(
        filesystem: &Filesystem,
        (caller, task): (Caller, CallerTask),
        inode: InodeId,
        changes: AttributeChanges,
    ) -> Result<Option<Self>, ClientError> {
        // open(2) can truncate a file too, but only to 0.
        if changes.uid.and(changes.gid).is_none() && changes.size.unwrap_or(0) == 0 {
            return Ok(None);
        }
        let file = filesystem.reader.attributes(caller.request, inode).await?;
        let may_have_any = file.mode & (SETUID | SETGID) != 0 || file.xattrs.others;
        if file.links > 0 || !may_have_any {
            return Ok(None);
        }
        let capabilities = match filesystem.lookups.xattr(caller, inode, CAPABILITY_XATTR.into()).await {
            Err(ClientError::Fs(FsError::NoAttribute)) => None,
            found => Some(found?),
        };
        let keeps_mode = changes.size.is_none() && task.system_call().await.is_some_and(|line| is_other_call(&line));
        Ok(Some(Self { mode: keeps_mode.then_some(file.mode), capabilities }))
    }

    /// Gives the privileges back, and returns the new attributes.
    pub(crate) async fn restore(
        self,
        filesystem: &Filesystem,
        caller: Caller,
        inode: InodeId,
    ) -> Result<Attributes, ClientError> {
        if let Some(value) = self.capabilities {
            filesystem.updates.set_xattr(caller, inode, CAPABILITY_XATTR.into(), value, XattrMode::Any).await?;
        }
        if self.mode.is_none() {
            return filesystem.reader.attributes(caller.request, inode).await;
        }
        filesystem
            .updates
            .set_attributes(caller, inode, AttributeChanges { mode: self.mode, ..Default::default() })
            .await
    }
}

/// Returns whether a line of /proc/TID/syscall shows an application that has not asked for a new owner. The line
/// has the call's number, six arguments and the stack pointer, which is 0 for a thread of the kernel or of io_uring.
fn is_other_call(line: &str) -> bool {
    let mut words = line.split_ascii_whitespace();
    let number = words.next().and_then(|word| word.parse::<i64>().ok());
    let stack = words.nth(6).and_then(|word| u64::from_str_radix(word.trim_start_matches("0x"), 16).ok());
    let (Some(number @ 0..1024), Some(stack @ 1..)) = (number, stack) else { return false };
    !CALLS.contains(&number) && (stack > u32::MAX.into() || !CALLS_32.contains(&number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_application_in_another_call_keeps_privileges() {
        let keeps = |(number, stack): (i64, u64)| is_other_call(&format!("{number} 0 0 0 0 0 0 {stack:#x} 0x1"));
        let (wide, narrow, x32) = (1 << 32, u32::MAX.into(), 1 << 30);
        assert_eq!([(libc::SYS_openat, wide), (16, wide), (5, narrow)].map(keeps), [true; 3]);
        assert_eq!([(libc::SYS_fchown, wide), (16, narrow), (0, 0), (-1, wide), (x32, narrow)].map(keeps), [false; 5]);
    }
}
