//! Implements extended attributes. Access control lists are read as extended attributes, but are set through separate
//! calls.

use std::sync::Arc;

use crate::cluster::ClientError;
use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::limits::{XATTR_NAME_MAX_BYTES, XATTR_VALUE_MAX_BYTES};
use cairn_proto::mode::CAPABILITY_XATTR;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, Query, QueryResult, XattrMode};

use super::{Caller, Filesystem};
use crate::backend::unexpected;
use crate::open_files::FileState;

/// The supported namespaces of extended attributes. "system." is omitted because it contains only access control lists.
const NAMESPACES: [&[u8]; 3] = [b"user.", TRUSTED, b"security."];
const TRUSTED: &[u8] = b"trusted.";

impl Filesystem {
    /// Returns the value of an extended attribute.
    pub async fn xattr(&self, caller: Caller, inode: InodeId, name: Bytes) -> Result<Bytes, ClientError> {
        check_name(&name)?;
        if let Some(answer) = self.try_xattr(inode, &name) {
            return answer;
        }
        let capability_of = if name == CAPABILITY_XATTR { self.files.get(inode) } else { None };
        let generation = capability_of.as_ref().map(|file| file.lock().capability_epoch);
        match self.query(caller.request, Query::Xattr { inode, name }).await {
            Ok(QueryResult::Bytes(value)) => Ok(value),
            Ok(_) => Err(unexpected("a query for an extended attribute")),
            Err(error) => {
                if let (ClientError::Fs(FsError::NoAttribute), Some(file)) = (&error, capability_of) {
                    let mut inner = file.lock();
                    inner.no_capability |= generation == Some(inner.capability_epoch);
                }
                Err(error)
            }
        }
    }

    /// Returns all attribute names, each followed by a NUL. Names in `trusted.` are included only if `shows_trusted` is
    /// set.
    pub async fn xattr_names(&self, caller: Caller, inode: InodeId, shows_trusted: bool) -> Result<Bytes, ClientError> {
        let remembered = self.leases.read_cached(|cache, time| cache.xattr_names(inode, time));
        let names = match remembered {
            Some(names) => names,
            None => match self.query(caller.request, Query::Xattrs { inode }).await? {
                QueryResult::Names(names) => names,
                _ => return Err(unexpected("a query for extended attribute names")),
            },
        };
        let mut list = Vec::new();
        for name in names.iter().filter(|name| shows_trusted || !name.starts_with(TRUSTED)) {
            list.extend_from_slice(name);
            list.push(0);
        }
        Ok(list.into())
    }

    /// Sets an extended attribute.
    pub async fn set_xattr(
        self: &Arc<Self>,
        caller: Caller,
        inode: InodeId,
        name: Bytes,
        value: Bytes,
        mode: XattrMode,
    ) -> Result<(), ClientError> {
        check_name(&name)?;
        if value.len() > XATTR_VALUE_MAX_BYTES {
            return Err(FsError::TooBig.into());
        }
        if name == CAPABILITY_XATTR {
            // Earlier writes would remove the capability if they were committed after it.
            self.flush_inode(caller.request, inode).await?;
        }
        self.mark_capability_stale(inode);
        let result = self.submit(caller.request, Mutation::SetXattr { inode, name, value, mode }).await;
        self.mark_capability_stale(inode);
        result.map(|_| ())
    }

    /// Removes an extended attribute.
    pub async fn remove_xattr(&self, caller: Caller, inode: InodeId, name: Bytes) -> Result<(), ClientError> {
        check_name(&name)?;
        self.submit(caller.request, Mutation::RemoveXattr { inode, name }).await.map(|_| ())
    }

    /// Removes a file's capabilities, which must happen before a write may be buffered. Linux does this itself for
    /// writes through the page cache, but it queries the capabilities only once, and another client may have set them
    /// since.
    pub(super) async fn take_capability(&self, caller: Caller, file: &FileState) -> Result<(), ClientError> {
        let generation = {
            let mut inner = file.lock();
            if inner.is_without_capability() {
                return Ok(());
            }
            inner.capability_epoch
        };
        let name = Bytes::from_static(CAPABILITY_XATTR);
        let taken = match self.xattr(caller, file.inode, name.clone()).await {
            Ok(_) => self.remove_xattr(caller, file.inode, name).await,
            Err(error) => Err(error),
        };
        match taken {
            Ok(()) | Err(ClientError::Fs(FsError::NoAttribute)) => {}
            Err(error) => return Err(error),
        }
        let mut inner = file.lock();
        inner.no_capability |= generation == inner.capability_epoch;
        Ok(())
    }

    /// Records that the file's capability attribute may be set from now on.
    pub(crate) fn mark_capability_stale(&self, inode: InodeId) {
        if let Some(file) = self.files.get(inode) {
            file.lock().mark_capability_stale();
        }
    }
}

/// Checks that a name has a known namespace and is not empty after it. Linux checks this for other file systems, but
/// not for FUSE. The kernel itself checks whether the caller may use the name.
pub(super) fn check_name(name: &[u8]) -> Result<(), FsError> {
    if name.is_empty() || name.len() > XATTR_NAME_MAX_BYTES {
        return Err(FsError::Range);
    }
    if AclKind::of_xattr(name).is_some() {
        return Ok(());
    }
    let rest = NAMESPACES.iter().find_map(|namespace| name.strip_prefix(*namespace));
    match rest {
        None => Err(FsError::NotSupported),
        Some([]) => Err(FsError::Invalid),
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked_as_linux_does_it() {
        for name in ["user.a", "trusted.a", "security.a.b", "system.posix_acl_access", "system.posix_acl_default"] {
            assert_eq!(check_name(name.as_bytes()), Ok(()), "{name}");
        }
        for name in ["bad.a", "user", "system.posix_acl", "system.a", ".user.a"] {
            assert_eq!(check_name(name.as_bytes()), Err(FsError::NotSupported), "{name}");
        }
        assert_eq!(check_name(b"user."), Err(FsError::Invalid));
        assert_eq!(check_name(b""), Err(FsError::Range));
        assert_eq!(check_name(format!("user.{}", "a".repeat(251)).as_bytes()), Err(FsError::Range));
    }
}
