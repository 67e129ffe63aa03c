//! Checks the records that belong to inodes: extents and their back-references, symlink targets, extended attributes
//! and garbage records.

use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::InodeId;
use cairn_proto::posix_acl::{AclKind, PosixAcl};
use cairn_proto::protocol::metadata::NodeKind;

use std::ops::ControlFlow;

use super::{Findings, each, each_versioned};
use crate::file_map;
use crate::keys::{self, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Garbage, Inode, KeptBlock, Marker, Opaque, StoredExtent};
use crate::storage::{ReadView, StorageError};
use crate::trash::index;

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    each_versioned::<Inode>(view, Table::Inode, &mut |mut key, _, inode| {
        let id = InodeId(key.u64()?);
        let garbage = read::plain::<Garbage>(view, &keys::garbage(id))?.is_some();
        findings.expect(garbage == inode.trim.is_some(), || {
            format!(
                "the trim state of inode {id} ({:?}) does not match its garbage record (present: {garbage})",
                inode.trim
            )
        });
        check_inode(view, findings, id, &inode)
    })?;
    check_leftovers(view, findings)
}

/// Checks the records of an inode that exists or is saved in the trash.
pub(super) fn check_inode(
    view: &dyn ReadView,
    findings: &mut Findings,
    id: InodeId,
    inode: &Inode,
) -> Result<(), StorageError> {
    check_extents(view, findings, id, inode)?;
    let listed = listed_bytes(view, id)?;
    findings.expect(listed == u64::from(inode.xattr_list_bytes), || {
        format!("inode {id} records {} bytes of attribute names but has {listed}", inode.xattr_list_bytes)
    });
    check_acls(view, findings, id, inode)?;
    let target = read::latest::<Opaque>(view, &keys::symlink(id))?.map(|(_, Opaque(target))| target.len() as u64);
    let expected = (inode.kind == NodeKind::Symlink).then_some(inode.size);
    findings.expect(target == expected, || format!("inode {id} has an unexpected symlink target length: {target:?}"));
    Ok(())
}

/// Checks the extents of one inode. Visible extents must not overlap or extend beyond the end of the file, and the
/// inode's count of allocated bytes must cover all extents.
fn check_extents(view: &dyn ReadView, findings: &mut Findings, id: InodeId, inode: &Inode) -> Result<(), StorageError> {
    let (mut allocated, mut previous_end) = (0_u128, 0);
    read::scan(view, keys::extents(id), Direction::Forward, &mut |key, value| {
        let (sequence, stored) = records::decode_versioned::<StoredExtent>(value)?;
        let extent = stored.at(file_map::offset_of(key)?);
        allocated += u128::from(extent.length);
        if inode.is_live_extent(extent.offset, sequence) {
            findings.expect(extent.length > 0 && extent.offset >= previous_end && extent.end() <= inode.size, || {
                format!(
                    "extent {extent:?} of inode {id} overlaps another extent or ends beyond the file size {}",
                    inode.size
                )
            });
            previous_end = extent.end();
        }
        Ok(ControlFlow::Continue(()))
    })?;
    findings.expect(allocated == inode.allocated.into(), || {
        format!("inode {id} records {} allocated bytes but has {allocated}", inode.allocated)
    });
    findings.expect(inode.is_file() || allocated == 0, || format!("inode {id} has extents but is not a regular file"));
    Ok(())
}

fn listed_bytes(view: &dyn ReadView, id: InodeId) -> Result<u64, StorageError> {
    let mut listed = 0;
    let prefix = keys::xattrs(id).0.len();
    read::scan(view, keys::xattrs(id), Direction::Forward, &mut |key, _| {
        listed += (key.len() - prefix + 1) as u64;
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(listed)
}

/// Checks the ACLs of an inode. An ACL must exist if and only if the inode's flag for it is set. The ACL must be valid,
/// and allowed for the inode's type. An access ACL must agree with the mode, and must contain permissions that the mode
/// cannot express.
fn check_acls(view: &dyn ReadView, findings: &mut Findings, id: InodeId, inode: &Inode) -> Result<(), StorageError> {
    for kind in AclKind::ALL {
        let name = kind.xattr_name();
        let row = read::latest::<Opaque>(view, &keys::xattr(id, name.as_bytes()))?;
        findings.expect(row.is_some() == inode.has_acl(kind), || {
            format!(
                "the {name} of inode {id} (present: {}) does not match the inode's flag ({})",
                row.is_some(),
                inode.has_acl(kind)
            )
        });
        let Some((_, Opaque(value))) = row else { continue };
        let Ok(Some(acl)) = PosixAcl::from_xattr(&value) else {
            findings.expect(false, || format!("{name} of inode {id} is not a valid ACL: {value:02x?}"));
            continue;
        };
        let mode = inode.mode & 0o777;
        match kind {
            AclKind::Access => findings
                .expect(!acl.is_minimal() && acl.permission_bits() == mode && inode.kind != NodeKind::Symlink, || {
                    format!("inode {id} with mode {mode:o} is inconsistent with its ACL {acl:?}")
                }),
            AclKind::Default => {
                findings
                    .expect(inode.is_directory(), || format!("inode {id} has a default ACL but is not a directory"));
            }
        }
    }
    Ok(())
}

/// Checks that the remaining extents of deleted inodes are garbage or in the trash, and that extents and
/// back-references match.
fn check_leftovers(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    each_versioned::<StoredExtent>(view, Table::Extent, &mut |mut key, _, stored| {
        let id = InodeId(key.u64()?);
        let extent = stored.at(key.u64()?);
        if let ExtentContent::Block(reference) = &extent.content {
            let there = read::plain::<Marker>(view, &keys::backref(&reference.block, id, extent.offset))?.is_some();
            findings.expect(there, || format!("extent {extent:?} of inode {id} has no back-reference"));
        }
        let kept = read::inode(view, id)?.is_some() || read::plain::<Garbage>(view, &keys::garbage(id))?.is_some();
        findings.expect(kept || index::holds(view, id)?, || {
            format!("extent {} belongs to inode {id}, which does not exist", extent.offset)
        });
        Ok(())
    })?;
    each::<Marker>(view, Table::Backref, &mut |mut key, _| {
        let block = key.block()?;
        let (volume, id, offset) = (key.u32()?, InodeId(key.u64()?), key.u64()?);
        if !key.rest().is_empty() {
            // The back-references of old versions are checked together with the snapshots.
            return Ok(());
        }
        if id == keys::NO_INODE {
            let is_kept = read::plain::<KeptBlock>(view, &keys::kept_block(&block))?.is_some();
            findings.expect(is_kept && offset == 0, || {
                format!("{block} is referenced by backups but is not retained for them")
            });
            return Ok(());
        }
        let extent: Option<Extent> =
            read::latest::<StoredExtent>(view, &keys::extent(id, offset))?.map(|(_, stored)| stored.at(offset));
        let refers = extent.is_some_and(
            |extent| matches!(extent.content, ExtentContent::Block(reference) if reference.block == block),
        );
        findings.expect(refers && volume == VOLUME.0, || {
            format!("the back-reference from {block} to inode {id} at offset {offset} has no extent")
        });
        Ok(())
    })?;
    for table in [Table::Xattr, Table::Symlink] {
        each_versioned::<Opaque>(view, table, &mut |mut key, _, _| {
            let id = InodeId(key.u64()?);
            let is_garbage = table == Table::Xattr && read::plain::<Garbage>(view, &keys::garbage(id))?.is_some();
            let there = is_garbage || read::inode(view, id)?.is_some() || index::holds(view, id)?;
            findings.expect(there, || format!("{table:?} has a record for inode {id}, which does not exist"));
            Ok(())
        })?;
    }
    Ok(())
}
