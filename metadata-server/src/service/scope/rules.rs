//! The authorization rule for each kind of request, query and mutation. No pattern has a wildcard, so a new kind does
//! not compile until it has a rule here.

use cairn_proto::grant_rules::{
    Need, limit_changes, may_set_setgid, need_to_change, need_to_read_xattr, need_to_remove_xattr, need_to_set_xattr,
    protects_entries,
};
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::mode::{SETGID, is_effect_of_write};
use cairn_proto::name::Name;
use cairn_proto::protocol::access::{Grant, NOBODY};
use cairn_proto::protocol::catalog::GatewayRequest;
use cairn_proto::protocol::inspection::InspectRequest;
use cairn_proto::protocol::locks::{LockKind, LockRequest};
use cairn_proto::protocol::metadata::{
    AttributeChanges, MetadataRequest, Mutation, NewNode, NodeKind, OpenMode, Placement, Query, RenameMode,
};
use cairn_proto::protocol::publication::{CONTENTS_XATTRS_MAX, Condition, Content, Publication};
use cairn_proto::protocol::restores::RestoreRequest;
use cairn_proto::protocol::trash::TrashRequest;
use cairn_proto::tunables::tunables;

use super::check::{Check, NO_INODE, Refusal};
use crate::namespace::{access, trash};

impl Check<'_> {
    /// Checks a request against the grant. The caller has already verified that the request's session belongs to the
    /// client's certificate.
    pub(super) fn request(&mut self, message: &mut MetadataRequest) -> Result<(), Refusal> {
        match message {
            MetadataRequest::Mutate { mutation, taken_for, .. } => {
                for taken in taken_for {
                    self.require(&mut taken.parent, Need::Search)?;
                }
                self.mutation(mutation)
            }
            MetadataRequest::Query { query, lease, .. } => {
                self.query(query)?;
                *lease &= query.inode() != Some(NO_INODE);
                Ok(())
            }
            MetadataRequest::Reclaim { inodes, .. } | MetadataRequest::PoolOf { inodes, .. } => {
                self.retain(inodes, |inode| *inode, Need::Reach)
            }
            MetadataRequest::Snapshots { directory, .. } => self.require(directory, Need::Search).map(drop),
            // The present state says nothing about a snapshot. The query is checked when the snapshot is read.
            MetadataRequest::QueryAt { .. } => Ok(()),
            // The same applies to a hold. Even a read-only client may place one.
            MetadataRequest::SnapshotHolds { .. } => Ok(()),
            // These requests show names and attributes without regard to permissions.
            MetadataRequest::SnapshotChanges { .. } | MetadataRequest::Locate { .. } => {
                self.ensure(self.grant.has_root(), "has no root privileges and cannot compare snapshots")
            }
            MetadataRequest::Usage { inode, .. } => self.require(inode, Need::Reach).map(drop),
            // A manager's right is recorded apart from its grant, and is checked when the request is handled.
            MetadataRequest::Manage { .. } => self.ensure_writable(),
            // The same holds for the right of a gateway. The state machine checks where a bucket's directory is.
            MetadataRequest::Gateway { request, .. } => match request {
                GatewayRequest::FetchAll { .. }
                | GatewayRequest::Settings { .. }
                | GatewayRequest::LastMove { .. }
                | GatewayRequest::SteadyTime { .. } => Ok(()),
                GatewayRequest::CreateBucket { .. } | GatewayRequest::SetLifecycle { .. } => self.ensure_writable(),
            },
            MetadataRequest::Restore { request, .. } => {
                self.ensure_writable()?;
                self.ensure(self.grant.has_root(), "has no root privileges and cannot restore snapshots")?;
                match request {
                    RestoreRequest::Survey(directory)
                    | RestoreRequest::Begin { directory, .. }
                    | RestoreRequest::CopySettings { copy: directory, .. } => {
                        self.require(directory, Need::Reach).map(drop)
                    }
                    // What a snapshot shows is checked when the snapshot is read.
                    RestoreRequest::End | RestoreRequest::Attachments { .. } => Ok(()),
                }
            }
            MetadataRequest::Trash { request, .. } => {
                // Like the reads in a snapshot, those in `.cairn-trash` are checked against the saved permissions.
                if !matches!(request, TrashRequest::Shown { .. } | TrashRequest::Query(_)) {
                    self.ensure_trash_access()?;
                }
                match request {
                    TrashRequest::CopySettings { copy, .. } => self.change(copy, Need::Reach),
                    // Where an entry lies is checked when the trash is read.
                    TrashRequest::Period(_)
                    | TrashRequest::Directories { .. }
                    | TrashRequest::Entries { .. }
                    | TrashRequest::Extents { .. }
                    | TrashRequest::Label(_)
                    | TrashRequest::Search(_)
                    | TrashRequest::Shown { .. }
                    | TrashRequest::Query(_)
                    | TrashRequest::Xattrs { .. } => Ok(()),
                }
            }
            MetadataRequest::Inspect { request, .. } => match request {
                InspectRequest::Blocks { inode, .. } => self.require(inode, Need::Reach).map(drop),
                // These responses are built from what the grant allows.
                InspectRequest::Load { .. } | InspectRequest::Path(_) => Ok(()),
            },
            MetadataRequest::AwaitLock { lock, .. } => self.lock(lock),
            MetadataRequest::Discard { .. } => self.ensure_writable(),
            MetadataRequest::KeepAlive { reserve, .. } | MetadataRequest::Wake { reserve, .. } => {
                if self.grant.read_only {
                    (reserve.held, reserve.wanted) = (0, 0);
                }
                Ok(())
            }
            // These requests need no further check, because they concern only the client's own session.
            MetadataRequest::OpenSession { .. }
            | MetadataRequest::CloseSession { .. }
            | MetadataRequest::ResumeSession { .. }
            | MetadataRequest::Holdings { .. }
            | MetadataRequest::ReportLoad { .. }
            | MetadataRequest::ReportLosses { .. }
            | MetadataRequest::ReportSharedMapping { .. }
            | MetadataRequest::SpaceReturns { .. }
            | MetadataRequest::FileFates { .. }
            | MetadataRequest::ReportStops { .. }
            | MetadataRequest::ReportCondition { .. }
            | MetadataRequest::ReturnLeases { .. }
            | MetadataRequest::PollEvents { .. }
            | MetadataRequest::RecallsDone { .. }
            | MetadataRequest::LeaveLockQueue { .. }
            | MetadataRequest::Describe { .. }
            | MetadataRequest::Idle { .. }
            | MetadataRequest::Grant { .. } => Ok(()),
            // These requests are always allowed, because every client that reads data needs the partition table and may
            // encounter a damaged replica.
            MetadataRequest::Table { .. } | MetadataRequest::ReportDamage { .. } => Ok(()),
        }
    }

    pub(super) fn query(&mut self, query: &mut Query) -> Result<(), Refusal> {
        let (inode, need) = match query {
            Query::Lookup { parent, .. } | Query::UploadHolders { directory: parent, .. } => (parent, Need::Search),
            Query::Lookups { parent, for_removal: false, .. } => (parent, Need::Search),
            Query::Lookups { parent, for_removal: true, .. } => return self.change(parent, Need::ChangeEntries),
            Query::Neighbors { parent, .. } | Query::Scan { directory: parent, .. } => (parent, Need::Read),
            Query::ReadDirectory { inode, .. } | Query::Extents { inode, .. } | Query::SomeExtents { inode, .. } => {
                (inode, Need::Read)
            }
            Query::Xattr { inode, name } => (inode, need_to_read_xattr(name)),
            Query::Contents { inode, xattrs } => {
                // The query refuses a longer list, so the rest of it needs no check.
                for name in xattrs.iter().take(CONTENTS_XATTRS_MAX) {
                    self.require(inode, need_to_read_xattr(name))?;
                }
                (inode, Need::Read)
            }
            // The client must not see anything above the granted directory, so that directory is reported as its own
            // parent.
            Query::Parent { inode } if *inode == self.grant.folder => {
                *query = Query::Attributes { inode: self.grant.folder };
                return Ok(());
            }
            Query::Attributes { inode }
            | Query::ReadLink { inode }
            | Query::Xattrs { inode }
            | Query::Parent { inode } => (inode, Need::Reach),
            Query::LiesWithin { inode, top } => {
                self.require(top, Need::Reach)?;
                (inode, Need::Reach)
            }
            Query::LockInTheWay { session, lock } => {
                self.ensure_own_session(*session)?;
                (&mut lock.inode, Need::ReadOrWrite)
            }
            Query::KeptForReaders { session, .. } => return self.ensure_own_session(*session),
            Query::Files { inodes } => {
                inodes.truncate(tunables().files_per_query);
                return self.retain(inodes, |inode| *inode, Need::Read);
            }
            Query::Statfs => return Ok(()),
        };
        self.require(inode, need).map(drop)
    }

    pub(super) fn mutation(&mut self, mutation: &mut Mutation) -> Result<(), Refusal> {
        match mutation {
            Mutation::Create { parent, node, mode, uid, gid, .. } => self.create(parent, node, mode, [uid, gid]),
            Mutation::CreateUnnamed { parent, mode, uid, gid, .. } => {
                self.create(parent, &NewNode::File, mode, [uid, gid])
            }
            Mutation::Open { inode, mode: OpenMode::Read, .. } => self.require(inode, Need::Read).map(drop),
            Mutation::Open { inode, mode: OpenMode::Write, .. }
            | Mutation::AcquireExclusive { inode }
            | Mutation::AcquireToRewrite { inode } => self.change(inode, Need::Write),
            Mutation::CommitMerged { inode, replaces: Some(_), clear_suid_sgid, .. } => {
                // The outcome tells the sender whether it has guessed the contents.
                let mut source = *inode;
                self.require(&mut source, Need::Read)?;
                self.write(inode, clear_suid_sgid)
            }
            Mutation::Commit { inode, clear_suid_sgid, .. }
            | Mutation::CommitStored { inode, clear_suid_sgid, .. }
            | Mutation::CommitMerged { inode, clear_suid_sgid, .. }
            | Mutation::Allocate { inode, clear_suid_sgid, .. } => self.write(inode, clear_suid_sgid),
            Mutation::CopyRange { source, inode, clear_suid_sgid, .. } => {
                self.require(source, Need::Read)?;
                self.write(inode, clear_suid_sgid)
            }
            Mutation::CopyFromSnapshot { snapshot, source, inode, clear_suid_sgid, .. } => {
                self.require_in_snapshot(*snapshot, source)?;
                self.write(inode, clear_suid_sgid)
            }
            Mutation::CopyFromTrash { source, inode, .. } => {
                self.ensure_trash_access()?;
                if !self.is_unlimited()
                    && !trash::may_read(self.view, trash::Viewer::of(self.view, self.session, self.grant)?, source)?
                {
                    source.parent = NO_INODE;
                }
                self.change(inode, Need::Write)
            }
            Mutation::SetAttributes { inode, changes } => self.change_attributes(inode, changes),
            Mutation::Flush { inode, extents, placement, clear_suid_sgid, changes, .. } => {
                if !extents.is_empty() || *placement == Placement::Replacement || changes.is_none() {
                    self.write(inode, clear_suid_sgid)?;
                }
                changes.as_deref_mut().map_or(Ok(()), |changes| self.change_attributes(inode, changes))
            }
            Mutation::ChangeMode { inode, set, clear } => {
                self.ensure_writable()?;
                let Some(found) = self.require(inode, Need::Reach)? else { return Ok(()) };
                let is_write = found.kind == NodeKind::File && is_effect_of_write(*set, *clear);
                if !may_set_setgid(&self.grant, found.kind, found.gid) {
                    *clear |= SETGID;
                }
                self.require(inode, if is_write { Need::Write } else { Need::Own }).map(drop)
            }
            Mutation::SetAcl { inode, clear_sgid, .. } => {
                self.ensure_writable()?;
                let attributes = self.require(inode, Need::Own)?;
                *clear_sgid |= attributes.is_some_and(|inode| !may_set_setgid(&self.grant, inode.kind, inode.gid));
                Ok(())
            }
            Mutation::SetXattr { inode, name, .. } => self.change_xattr(inode, need_to_set_xattr(name)),
            Mutation::RemoveXattr { inode, name } => self.change_xattr(inode, need_to_remove_xattr(name)),
            Mutation::Link { inode, parent, .. } => {
                self.change(inode, Need::Link)?;
                self.change(parent, Need::ChangeEntries)
            }
            Mutation::Publish(publication) => self.publish(publication),
            Mutation::PublishFile { publication, groups, .. } => {
                groups.retain(|gid| self.grant.speaks_for(*gid));
                if let Content::Unnamed(inode) = &mut publication.content {
                    self.require(inode, Need::Own)?;
                }
                self.publish(publication)
            }
            Mutation::Unlink { parent, name }
            | Mutation::RemoveDirectory { parent, name }
            | Mutation::RemoveIf { parent, name, .. } => {
                self.ensure_writable()?;
                self.require_removal(parent, name)
            }
            Mutation::Rename { parent, name, new_parent, new_name, mode } => {
                self.ensure_writable()?;
                self.require_removal(parent, name)?;
                self.require_removal(new_parent, new_name)?;
                if let RenameMode::Whiteout { uid, gid, .. } = mode {
                    self.create(parent, &NewNode::WHITEOUT, &mut 0, [uid, gid])?;
                }
                if parent != new_parent {
                    self.move_away(*parent, name)?;
                    if *mode == RenameMode::Exchange {
                        self.move_away(*new_parent, new_name)?;
                    }
                }
                Ok(())
            }
            Mutation::SetLock { lock, .. } => self.lock(lock),
            // These mutations release only the session's own leases and locks, and ignore anything else.
            Mutation::GiveUpExclusive { .. } | Mutation::Unlock { .. } | Mutation::RetainLocks { .. } => Ok(()),
            // The session's lease has kept other sessions from these locks already. A claim may stem from a shared lock.
            Mutation::RetainFile { .. } => self.ensure_writable(),
            // Closing a file needs a check, because closing an unlinked file within a batch recalls the leases on that
            // file.
            Mutation::Release { opens } => self.retain(opens, |(inode, _)| *inode, Need::Reach),
            Mutation::Accessed { accesses } | Mutation::AccessedStrictly { accesses } => {
                self.ensure_writable()?;
                self.retain(accesses, |(inode, _)| *inode, Need::Read)
            }
            Mutation::LeaseInAdvance { inodes } => {
                self.ensure_writable()?;
                self.retain(inodes, |inode| *inode, Need::Write)
            }
            // Reserved inode numbers let a client report namespace operations as successful before the leader has
            // checked their permissions. A client whose grant is restricted to certain users must therefore not reserve
            // inode numbers.
            Mutation::ReserveInodes { .. } => {
                self.ensure_writable()?;
                self.ensure(
                    self.grant.users == Grant::ALL.users,
                    "is restricted to certain users and cannot use directory delegations",
                )
            }
            Mutation::Batch { operations } => self.batch(operations),
        }
    }

    /// The trash shows names and data without regard to permissions.
    fn ensure_trash_access(&self) -> Result<(), Refusal> {
        self.ensure(self.grant.has_root(), "has no root privileges and cannot read the trash; ask an administrator")
    }

    fn ensure_own_session(&self, session: SessionId) -> Result<(), Refusal> {
        self.ensure(session == self.session, "cannot query another session")
    }

    fn change(&mut self, inode: &mut InodeId, need: Need) -> Result<(), Refusal> {
        self.ensure_writable()?;
        self.require(inode, need).map(drop)
    }

    fn change_attributes(&mut self, inode: &mut InodeId, changes: &mut AttributeChanges) -> Result<(), Refusal> {
        self.ensure_writable()?;
        if let Some(attributes) = self.require(inode, need_to_change(changes))? {
            *changes = limit_changes(&self.grant, &attributes, *changes).map_err(|id| {
                Refusal::Forbidden(format!("this certificate is not authorized to act as user or group {id}"))
            })?;
        }
        Ok(())
    }

    /// Checks a change of extended attributes. As on Linux, the write permission on a sticky directory or on a special
    /// file is not enough, because everybody may have it for other purposes.
    fn change_xattr(&mut self, inode: &mut InodeId, need: Need) -> Result<(), Refusal> {
        self.ensure_writable()?;
        let Some(found) = self.require(inode, need)? else { return Ok(()) };
        let is_open_to_writers = found.kind == NodeKind::File
            || (found.kind == NodeKind::Directory && !protects_entries(&self.grant, &found));
        if is_open_to_writers { Ok(()) } else { self.require(inode, Need::Own).map(drop) }
    }

    /// Checks the move of an entry to another directory. As on Linux, a directory must be writable to be moved.
    fn move_away(&mut self, parent: InodeId, name: &Name) -> Result<(), Refusal> {
        if !self.is_unlimited()
            && let Some(mut moved) = access::named_by(self.view, parent, name)?
            && self.require(&mut moved, Need::Reach)?.is_some_and(|found| found.kind == NodeKind::Directory)
        {
            self.require(&mut moved, Need::Write)?;
        }
        Ok(())
    }

    /// Checks a write. Only root can modify a file without clearing its setuid and setgid bits.
    fn write(&mut self, inode: &mut InodeId, clear_suid_sgid: &mut bool) -> Result<(), Refusal> {
        *clear_suid_sgid |= !self.grant.has_root();
        self.change(inode, Need::Write)
    }

    /// Checks a lock request. As on Linux, `flock` works on any file descriptor, and an exclusive `fcntl` lock requires
    /// write access.
    fn lock(&mut self, lock: &mut LockRequest) -> Result<(), Refusal> {
        if !lock.write {
            return self.require(&mut lock.inode, Need::ReadOrWrite).map(drop);
        }
        let need = match lock.owner.kind {
            LockKind::Posix | LockKind::Ofd => Need::Write,
            LockKind::Flock | LockKind::Unseen => Need::ReadOrWrite,
        };
        self.change(&mut lock.inode, need)
    }

    /// Checks a publication as the creation or the link, and the removal, that it combines.
    fn publish(&mut self, new: &mut Publication) -> Result<(), Refusal> {
        let node = if new.content == Content::Directory { NewNode::Directory } else { NewNode::File };
        self.create(&mut new.parent, &node, &mut new.mode, [&mut new.uid, &mut new.gid])?;
        if let Content::Unnamed(inode) = &mut new.content {
            self.require(inode, Need::Link)?;
            self.require(inode, Need::Write)?;
        }
        if new.condition == Condition::Absent {
            return Ok(());
        }
        if node == NewNode::Directory
            && let Some(mut existing) = access::named_by(self.view, new.parent, &new.name)?
        {
            // An existing directory receives the label and the extended attributes.
            self.change_xattr(&mut existing, Need::Write)?;
        }
        self.require_removal(&mut new.parent, &new.name)
    }

    fn create(
        &mut self,
        parent: &mut InodeId,
        node: &NewNode,
        mode: &mut u32,
        owners: [&mut u32; 2],
    ) -> Result<(), Refusal> {
        self.ensure_writable()?;
        match node {
            NewNode::CharDevice(_) | NewNode::BlockDevice(_) => {
                let is_allowed = self.grant.has_root() || *node == NewNode::WHITEOUT;
                self.ensure(is_allowed, "has no root privileges and cannot create device files")?;
            }
            NewNode::File | NewNode::Directory | NewNode::Symlink(_) | NewNode::Fifo | NewNode::Socket => {}
        }
        for id in owners.into_iter().filter(|id| !self.grant.speaks_for(**id)) {
            *id = NOBODY;
        }
        let Some(directory) = self.require(parent, Need::ChangeEntries)? else { return Ok(()) };
        // New files inherit the group of a directory that has the setgid bit. If the client may act as the directory's
        // owner, it could set the bit between this check and the mutation. The check therefore assumes that the bit is
        // set for such a client.
        let may_inherit = directory.mode & SETGID != 0 || self.grant.speaks_for(directory.uid);
        if may_inherit && *node != NewNode::Directory && !may_set_setgid(&self.grant, NodeKind::File, directory.gid) {
            *mode &= !SETGID;
        }
        Ok(())
    }
}
