//! The rules for the names of extended attributes.

use bytes::Bytes;
use cairn_proto::inode_flags::InodeFlags;
use cairn_proto::limits::XATTR_NAME_MAX_BYTES;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::FsError;

use crate::cluster::ClientError;

/// The supported namespaces of extended attributes. "system." is omitted because it contains only access control lists.
const NAMESPACES: [&[u8]; 3] = [b"user.", TRUSTED, b"security."];
/// The namespace that only privileged users can list.
const TRUSTED: &[u8] = b"trusted.";

/// Checks that an attribute name begins with a known namespace and has at least one more character. Linux checks this
/// for other file systems, but not for FUSE. The kernel itself checks whether the caller may use the name.
pub(crate) fn check_name(name: &[u8]) -> Result<(), FsError> {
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

/// Converts the result of a query for the attribute that holds an inode's flags.
pub(crate) fn flags_in(answer: Result<Bytes, ClientError>) -> Result<InodeFlags, ClientError> {
    match answer {
        Err(ClientError::Fs(FsError::NoAttribute)) => Ok(InodeFlags::default()),
        answer => answer.map(|letters| InodeFlags::of(&letters)),
    }
}

/// Joins names as listxattr(2) returns them, each followed by a NUL. Names in the `trusted.` namespace are included
/// only if `shows_trusted` is set.
pub(crate) fn join_names(names: &[Bytes], shows_trusted: bool) -> Bytes {
    let mut list = Vec::new();
    for name in names.iter().filter(|name| shows_trusted || !name.starts_with(TRUSTED)) {
        list.extend_from_slice(name);
        list.push(0);
    }
    list.into()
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
