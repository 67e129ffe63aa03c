//! The rules of grants, written down a second time without the code of the server. No match has a wildcard.

use std::collections::BTreeMap;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::inspection::InspectRequest;
use cairn_proto::protocol::locks::{LockKind, LockRequest};
use cairn_proto::protocol::metadata::{MetadataRequest, Mutation, NewNode, OpenMode, Placement, Query, TimeChange};
use cairn_proto::protocol::publication::Condition;

/// The name of the one file in each directory of the model.
pub(super) const ENTRY: &str = "entry";

#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub(super) has_folder: bool,
    pub(super) read_only: bool,
    pub(super) users: (u32, u32),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Place {
    Inside,
    Outside,
    /// The inode has no name, but is still open.
    Unlinked,
}

/// An inode that exists.
#[derive(Clone, Copy, Debug)]
pub(super) struct Node {
    pub(super) place: Place,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) mode: u32,
    /// How the client has it open.
    pub(super) open: Option<OpenMode>,
    pub(super) is_directory: bool,
    /// The file in a directory.
    pub(super) entry: Option<InodeId>,
}

/// The verdict on a request is the largest one on its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Allowed,
    /// It fails as it does for a removed inode without any grant.
    Gone,
    Forbidden,
}

use Verdict::{Allowed, Forbidden, Gone};

fn only_if(condition: bool) -> Verdict {
    if condition { Allowed } else { Forbidden }
}

#[derive(Debug)]
pub(super) struct Model {
    pub(super) terms: Terms,
    pub(super) session: SessionId,
    pub(super) nodes: BTreeMap<InodeId, Node>,
}

impl Model {
    fn is_root(&self) -> bool {
        self.terms.users.0 == 0
    }

    fn may_be(&self, id: u32) -> bool {
        id == 65_534 || (self.terms.users.0 <= id && id <= self.terms.users.1)
    }

    fn owns(&self, node: &Node) -> bool {
        self.is_root() || self.may_be(node.uid)
    }

    fn has(&self, node: &Node, bits: u32) -> bool {
        let group = if self.may_be(node.gid) { node.mode >> 3 } else { 0 };
        self.owns(node) || (node.mode | group) & bits == bits
    }

    fn is_away(&self, node: &Node) -> bool {
        self.terms.has_folder && node.place == Place::Outside
    }

    fn about(&self, inode: InodeId, rule: impl Fn(&Node) -> bool) -> Verdict {
        match self.nodes.get(&inode) {
            None => Gone,
            Some(node) if self.terms.has_folder && node.place == Place::Unlinked && node.open.is_none() => Gone,
            Some(node) => only_if((!self.is_away(node) || node.open.is_some()) && rule(node)),
        }
    }

    /// A change needs a grant that is not read-only, and outside of the folder a file that is open for writing.
    fn changing(&self, inode: InodeId, rule: impl Fn(&Node) -> bool) -> Verdict {
        let rule = |node: &Node| (!self.is_away(node) || node.open == Some(OpenMode::Write)) && rule(node);
        only_if(!self.terms.read_only).max(self.about(inode, rule))
    }

    pub(super) fn stat(&self, inode: InodeId) -> Verdict {
        self.about(inode, |_| true)
    }

    pub(super) fn read(&self, inode: InodeId) -> Verdict {
        self.about(inode, |node| node.open == Some(OpenMode::Read) || self.has(node, 4))
    }

    pub(super) fn write(&self, inode: InodeId) -> Verdict {
        self.changing(inode, |node| node.open == Some(OpenMode::Write) || self.has(node, 2))
    }

    fn any_descriptor(&self, inode: InodeId) -> Verdict {
        self.about(inode, |node| node.open.is_some() || self.has(node, 4) || self.has(node, 2))
    }

    fn search(&self, directory: InodeId) -> Verdict {
        self.about(directory, |node| self.has(node, 1))
    }

    fn add_name(&self, directory: InodeId) -> Verdict {
        self.changing(directory, |node| self.has(node, 3))
    }

    fn remove_name(&self, directory: InodeId, name: &[u8]) -> Verdict {
        let may_remove = |node: &Node| {
            let victim = node.entry.filter(|_| name == ENTRY.as_bytes());
            node.mode & 0o1000 == 0 || self.owns(node) || victim.is_none_or(|victim| self.owns(&self.nodes[&victim]))
        };
        self.add_name(directory).max(self.about(directory, may_remove))
    }

    fn lock(&self, lock: &LockRequest) -> Verdict {
        match (lock.write, lock.owner.kind) {
            (false, _) => self.any_descriptor(lock.inode),
            (true, LockKind::Posix | LockKind::Ofd) => self.write(lock.inode),
            (true, LockKind::Flock | LockKind::Unseen) => {
                only_if(!self.terms.read_only).max(self.any_descriptor(lock.inode))
            }
        }
    }

    fn set_xattr(&self, inode: InodeId, name: &[u8]) -> Verdict {
        if name.starts_with(b"user.") { self.write(inode) } else { self.changing(inode, |_| self.is_root()) }
    }

    pub(super) fn request(&self, request: &MetadataRequest) -> Verdict {
        let own = only_if(request.session().is_none_or(|session| session == self.session));
        own.max(match request {
            MetadataRequest::Mutate { mutation, taken_for, .. } => {
                taken_for.iter().map(|taken| self.search(taken.parent)).fold(self.mutation(mutation), Verdict::max)
            }
            MetadataRequest::Query { query, .. } => self.query(query),
            MetadataRequest::AwaitLock { lock, .. } => self.lock(lock),
            MetadataRequest::Discard { .. } => only_if(!self.terms.read_only),
            MetadataRequest::Snapshots { directory, .. } => self.search(*directory),
            // These trials have no snapshots. The tests in `snapshots.rs` read existing ones.
            MetadataRequest::QueryAt { .. } => Gone,
            MetadataRequest::SnapshotChanges { .. }
            | MetadataRequest::Locate { .. }
            | MetadataRequest::Trash { .. } => only_if(self.is_root()).max(Gone),
            MetadataRequest::Restore { request, .. } => match request {
                cairn_proto::protocol::restores::RestoreRequest::Begin { directory, .. } => {
                    only_if(self.is_root()).max(self.changing(*directory, |_| true))
                }
                other => unreachable!("the trials do not send {other:?}"),
            },
            MetadataRequest::Usage { inode, .. }
            | MetadataRequest::Inspect { request: InspectRequest::Blocks { inode, .. }, .. } => {
                self.about(*inode, |_| true)
            }
            // No certificate in these trials is a manager or a gateway.
            MetadataRequest::Manage { .. } | MetadataRequest::Gateway { .. } => only_if(false),
            MetadataRequest::OpenSession { .. }
            | MetadataRequest::KeepAlive { .. }
            | MetadataRequest::CloseSession { .. }
            | MetadataRequest::ResumeSession { .. }
            | MetadataRequest::Holdings { .. }
            | MetadataRequest::SnapshotHolds { .. }
            | MetadataRequest::Inspect { .. }
            | MetadataRequest::ReportLoad { .. }
            | MetadataRequest::ReportLosses { .. }
            | MetadataRequest::ReportSharedMapping { .. }
            | MetadataRequest::SpaceReturns { .. }
            | MetadataRequest::FileFates { .. }
            | MetadataRequest::ReportStops { .. }
            | MetadataRequest::ReportCondition { .. }
            | MetadataRequest::Reclaim { .. }
            | MetadataRequest::ReturnLeases { .. }
            | MetadataRequest::PollEvents { .. }
            | MetadataRequest::RecallsDone { .. }
            | MetadataRequest::Table { .. }
            | MetadataRequest::ReportDamage { .. }
            | MetadataRequest::LeaveLockQueue { .. }
            | MetadataRequest::Describe { .. }
            | MetadataRequest::Idle { .. }
            | MetadataRequest::Wake { .. }
            | MetadataRequest::PoolOf { .. }
            | MetadataRequest::Grant { .. } => Allowed,
        })
    }

    fn query(&self, query: &Query) -> Verdict {
        match query {
            Query::Lookup { parent, .. } | Query::UploadHolders { directory: parent, .. } => self.search(*parent),
            Query::Lookups { parent, for_removal: false, .. } => self.search(*parent),
            Query::Lookups { parent, for_removal: true, .. } => self.add_name(*parent),
            Query::LiesWithin { inode, top } => self.stat(*inode).max(self.stat(*top)),
            Query::Neighbors { parent, .. } | Query::Scan { directory: parent, .. } => self.read(*parent),
            Query::Attributes { inode }
            | Query::ReadLink { inode }
            | Query::Xattrs { inode }
            | Query::Parent { inode } => self.stat(*inode),
            Query::ReadDirectory { inode, .. } | Query::Extents { inode, .. } | Query::SomeExtents { inode, .. } => {
                self.read(*inode)
            }
            Query::Xattr { inode, name } if name.starts_with(b"user.") => self.read(*inode),
            Query::Xattr { inode, name } if name.starts_with(b"trusted.") => {
                self.about(*inode, |node| self.is_root() && (!self.is_away(node) || node.open == Some(OpenMode::Write)))
            }
            Query::Xattr { inode, .. } => self.stat(*inode),
            Query::Contents { inode, xattrs } => {
                let each = xattrs.iter().map(|name| self.query(&Query::Xattr { inode: *inode, name: name.clone() }));
                each.fold(self.read(*inode), Verdict::max)
            }
            // Forbidden files are omitted from the response.
            Query::Statfs | Query::Files { .. } => Allowed,
            Query::LockInTheWay { session, lock } => {
                only_if(*session == self.session).max(self.any_descriptor(lock.inode))
            }
            Query::KeptForReaders { session, .. } => only_if(*session == self.session),
        }
    }

    pub(super) fn mutation(&self, mutation: &Mutation) -> Verdict {
        match mutation {
            Mutation::Create { parent, node, .. } => {
                let is_device = matches!(node, NewNode::CharDevice(1..) | NewNode::BlockDevice(_));
                only_if(self.is_root() || !is_device).max(self.add_name(*parent))
            }
            Mutation::CreateUnnamed { parent, .. } => self.add_name(*parent),
            Mutation::Open { inode, mode: OpenMode::Read, .. } => self.read(*inode),
            Mutation::CommitMerged { inode, replaces: Some(_), .. } => self.read(*inode).max(self.write(*inode)),
            Mutation::Open { inode, mode: OpenMode::Write, .. }
            | Mutation::AcquireExclusive { inode }
            | Mutation::AcquireToRewrite { inode }
            | Mutation::Flush { inode, changes: None, .. }
            | Mutation::Commit { inode, .. }
            | Mutation::CommitStored { inode, .. }
            | Mutation::CommitMerged { inode, .. }
            | Mutation::Allocate { inode, .. } => self.write(*inode),
            Mutation::Flush { inode, extents, placement, changes: Some(changes), .. } => {
                let of_changes = self.mutation(&Mutation::SetAttributes { inode: *inode, changes: **changes });
                let writes = !extents.is_empty() || *placement == Placement::Replacement;
                if writes { of_changes.max(self.write(*inode)) } else { of_changes }
            }
            Mutation::CopyRange { source, inode, .. } => self.read(*source).max(self.write(*inode)),
            Mutation::CopyFromTrash { inode, .. } => only_if(self.is_root()).max(self.write(*inode)).max(Gone),
            Mutation::CopyFromSnapshot { inode, .. } => self.write(*inode).max(Gone),
            Mutation::SetAttributes { inode, changes } => {
                let chooses_time = matches!(changes.mtime, Some(TimeChange::At(_))) && changes.ctime.is_none();
                let ids = [changes.uid, changes.gid];
                if changes.mode.is_none() && ids == [None, None] && !chooses_time {
                    return self.write(*inode);
                }
                let may_become = |new: Option<u32>, old| new.is_none_or(|id| id == old || self.may_be(id));
                self.changing(*inode, |node| {
                    self.owns(node) && may_become(ids[0], node.uid) && may_become(ids[1], node.gid)
                })
            }
            Mutation::ChangeMode { inode, set: 0, clear: 0o6000 }
                if self.nodes.get(inode).is_some_and(|node| !node.is_directory) =>
            {
                self.write(*inode)
            }
            Mutation::SetAcl { inode, .. } | Mutation::ChangeMode { inode, .. } => {
                self.changing(*inode, |node| self.owns(node))
            }
            Mutation::RemoveXattr { inode, name } if name == "security.capability" => self.write(*inode),
            Mutation::SetXattr { inode, name, .. } | Mutation::RemoveXattr { inode, name } => {
                self.set_xattr(*inode, name)
            }
            Mutation::Link { inode, parent, .. } => {
                let is_harmless = |node: &Node| !node.is_directory && node.mode & 0o4000 == 0 && self.has(node, 6);
                let may_link = |node: &Node| !self.is_away(node) && (self.owns(node) || is_harmless(node));
                self.about(*inode, may_link).max(self.add_name(*parent))
            }
            Mutation::Publish(new) | Mutation::PublishFile { publication: new, .. } => match new.condition {
                Condition::Absent => self.add_name(new.parent),
                _ => self.remove_name(new.parent, new.name.as_bytes()),
            },
            Mutation::Unlink { parent, name }
            | Mutation::RemoveDirectory { parent, name }
            | Mutation::RemoveIf { parent, name, .. } => self.remove_name(*parent, name.as_bytes()),
            Mutation::Rename { parent, name, new_parent, new_name, .. } => {
                self.remove_name(*parent, name.as_bytes()).max(self.remove_name(*new_parent, new_name.as_bytes()))
            }
            Mutation::SetLock { lock, .. } => self.lock(lock),
            Mutation::GiveUpExclusive { .. }
            | Mutation::Release { .. }
            | Mutation::Unlock { .. }
            | Mutation::RetainLocks { .. } => Allowed,
            Mutation::Accessed { .. }
            | Mutation::AccessedStrictly { .. }
            | Mutation::LeaseInAdvance { .. }
            | Mutation::RetainFile { .. } => only_if(!self.terms.read_only),
            Mutation::ReserveInodes { .. } => only_if(!self.terms.read_only && self.terms.users == (0, u32::MAX)),
            // Longer batches are compared with their operations one by one.
            Mutation::Batch { operations } => {
                let [operation] = &operations[..] else { panic!("the model knows batches of one operation") };
                self.mutation(&operation.mutation)
            }
        }
    }
}
