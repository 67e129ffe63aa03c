//! Every kind of request, about given inodes.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{Extent, ExtentContent, NewExtent, Replaced};
use cairn_proto::ids::{
    DataVersion, Generation, InodeId, LeaseGeneration, SessionEpoch, SessionId, SnapshotId, TableEpoch,
};
use cairn_proto::inode_flags::FLAGS_XATTR;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::catalog::GatewayRequest;
use cairn_proto::protocol::holds::HoldRequest;
use cairn_proto::protocol::inspection::InspectRequest;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::losses::LossReport;
use cairn_proto::protocol::management::ManageRequest;
use cairn_proto::protocol::metadata::{
    AllocateMode, AttributeChanges, MetadataRequest, Mutation, NewNode, OpenMode, Placement, Query, RenameMode, Stamp,
    TakenFor, TimeChange, XattrMode,
};
use cairn_proto::protocol::programs::Program;
use cairn_proto::protocol::publication::{Condition, Content, Publication};
use cairn_proto::protocol::quotas::{Quota, Usage};
use cairn_proto::protocol::restores::RestoreRequest;
use cairn_proto::protocol::snapshot_changes::{ChangeCursor, Comparison};
use cairn_proto::protocol::trash::{TrashKey, TrashRequest};
use cairn_proto::protocol::write_reserve::ReserveReport;
use serde::de::DeserializeOwned;
use serde_reflection::{ContainerFormat, Samples, Tracer, TracerConfig};

use super::client::{chmod, create, open, rename};
use super::model::ENTRY;
use crate::memory_cluster::name;

const XATTRS: [&str; 3] = ["user.note", "trusted.note", "security.capability"];
const LATER: Timestamp = Timestamp { seconds: 4_000_000_000, nanos: 0 };

/// A directory and the file in it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Site {
    pub(super) directory: InodeId,
    pub(super) file: InodeId,
}

/// The names of all variants of an enum.
pub(super) fn kinds<T: DeserializeOwned>() -> BTreeSet<String> {
    let mut tracer = Tracer::new(TracerConfig::default());
    tracer.trace_type::<T>(&Samples::new()).expect("it can be traced");
    let type_name = std::any::type_name::<T>().rsplit("::").next().expect("a name");
    let Some(ContainerFormat::Enum(variants)) = tracer.registry_unchecked().remove(type_name) else {
        panic!("{type_name} is no enum")
    };
    variants.into_values().map(|variant| variant.name).collect()
}

/// The serialized name of the variant of a value.
pub(super) fn kind_of(value: &impl std::fmt::Debug) -> String {
    let name: String = format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect();
    if name == "LeaseInAdvance" { "Hold".to_owned() } else { name }
}

pub(super) fn lock(inode: InodeId, kind: LockKind, write: bool) -> LockRequest {
    LockRequest { inode, owner: LockOwner { kind, id: 1 }, range: LockRange::WHOLE, write, pid: 1 }
}

fn one_byte() -> Vec<NewExtent> {
    let extent = Extent { offset: 0, length: 1, content: ExtentContent::Inline(Bytes::from_static(b"x")) };
    vec![NewExtent { extent, missed: Vec::new(), table: TableEpoch(0) }]
}

/// Writes one byte and asks to keep the setuid and setgid bits, as root may.
pub(super) fn commit(inode: InodeId) -> Mutation {
    let (extents, generations) = (one_byte(), vec![Generation(0)]);
    let (append, clear_suid_sgid) = (false, false);
    Mutation::CommitStored { inode, extents, generations, append, minimum_size: 0, mtime: None, clear_suid_sgid }
}

/// Stores nothing but the truncation of a replacement and these changes. It asks to keep the setuid and setgid bits.
pub(super) fn flush(inode: InodeId, placement: Placement, changes: Option<AttributeChanges>) -> Mutation {
    let (extents, generations, changes) = (Vec::new(), Vec::new(), changes.map(Box::new));
    Mutation::Flush { inode, extents, generations, placement, mtime: None, clear_suid_sgid: false, changes }
}

pub(super) fn set_xattr(inode: InodeId, name: &'static str) -> Mutation {
    Mutation::SetXattr { inode, name: name.into(), value: "value".into(), mode: XattrMode::Any }
}

pub(super) fn publish(parent: InodeId, text: &str, content: Content, condition: Condition) -> Mutation {
    let (mode, umask, uid, gid) = (0o2755, 0, 0, 0);
    let (name, xattrs, label) = (name(text), Vec::new(), "label".into());
    Mutation::Publish(Box::new(Publication { parent, name, content, condition, mode, umask, uid, gid, xattrs, label }))
}

/// Replaces a file as root, and as a member of the groups 0 and 1500.
pub(super) fn replace(parent: InodeId, text: &str, content: Content) -> Mutation {
    let Mutation::Publish(publication) = publish(parent, text, content, Condition::Any) else { unreachable!() };
    Mutation::PublishFile { publication, groups: vec![0, 1500], source: None }
}

/// All ways to change the data of a file, each of which asks to keep the setuid and setgid bits.
pub(super) fn writes(source: InodeId, inode: InodeId) -> Vec<Mutation> {
    let (offset, length, clear_suid_sgid) = (0, 1, false);
    let (extents, generations, placement) = (one_byte(), vec![Generation(0)], Placement::Offsets);
    vec![
        commit(inode),
        Mutation::Flush { inode, extents, generations, placement, mtime: None, clear_suid_sgid, changes: None },
        flush(inode, Placement::Replacement, None),
        Mutation::Allocate { inode, offset, length, mode: AllocateMode::Zero, keep_size: false, clear_suid_sgid },
        Mutation::CopyRange { source, source_offset: 0, inode, offset, length, clear_suid_sgid },
        Mutation::SetAttributes { inode, changes: AttributeChanges { size: Some(3), ..AttributeChanges::default() } },
    ]
}

/// The mutations that a batch may hold, except flushes. Those with two inodes take one from each site.
pub(super) fn loggable_mutations(site: Site, other: Site) -> Vec<Mutation> {
    let Site { directory: parent, file: inode } = site;
    let none = AttributeChanges::default();
    let changes = [
        AttributeChanges { uid: Some(0), ..none },
        AttributeChanges { uid: Some(1500), ..none },
        AttributeChanges { gid: Some(3000), ..none },
        AttributeChanges { mtime: Some(TimeChange::Now), ..none },
        AttributeChanges { mtime: Some(TimeChange::At(LATER)), ..none },
        AttributeChanges { mtime: Some(TimeChange::At(LATER)), ctime: Some(LATER), ..none },
    ];
    let mut mutations = vec![
        create(parent, "new", NewNode::File, 0, 0o2755),
        create(parent, ENTRY, NewNode::Directory, 1500, 0o755),
        create(parent, "device", NewNode::CharDevice(0x105), 1500, 0o666),
        create(parent, "whiteout", NewNode::WHITEOUT, 1500, 0),
        create(parent, "disk", NewNode::BlockDevice(0x800), 1500, 0o666),
        open(inode, OpenMode::Read),
        open(inode, OpenMode::Write),
        Mutation::Release { opens: vec![(inode, OpenMode::Read), (inode, OpenMode::Write)] },
        chmod(inode, 0o6777),
        chmod(parent, 0o1777),
        commit(inode),
        Mutation::Link { inode, parent: other.directory, name: name("link") },
        Mutation::Link { inode, parent, name: name("link") },
        Mutation::Unlink { parent, name: name(ENTRY) },
        Mutation::RemoveDirectory { parent, name: name(ENTRY) },
        rename(parent, ENTRY, other.directory, ENTRY),
        rename(parent, ENTRY, parent, "renamed"),
    ];
    mutations.extend(changes.map(|changes| Mutation::SetAttributes { inode, changes }));
    mutations
}

/// All mutations but batches.
pub(super) fn mutations(site: Site, other: Site) -> Vec<Mutation> {
    let Site { directory: parent, file: inode } = site;
    let (open, owner) = (OpenMode::Write, LockOwner { kind: LockKind::Posix, id: 1 });
    let (mode, umask, uid, gid) = (0o600, 0, 0, 0);
    let mut all = vec![
        Mutation::CreateUnnamed { parent, mode, umask, uid, gid, open, exclusive_lease: false, may_be_named: true },
        Mutation::AcquireExclusive { inode },
        Mutation::AcquireExclusive { inode: parent },
        Mutation::AcquireToRewrite { inode },
        Mutation::GiveUpExclusive { inodes: vec![inode] },
        Mutation::SetAcl { inode, kind: AclKind::Access, acl: None, clear_sgid: false },
        Mutation::Link { inode: parent, parent: other.directory, name: name("link") },
        Mutation::Unlock { inode, owners: vec![owner], range: LockRange::WHOLE },
        Mutation::RetainLocks { inode, owner, range: LockRange::WHOLE, unlock: true },
        Mutation::RetainFile { inode },
        Mutation::Accessed { accesses: vec![(inode, LATER), (parent, LATER)] },
        Mutation::AccessedStrictly { accesses: vec![(inode, LATER), (parent, LATER)] },
        Mutation::CopyFromTrash { source: TrashKey { parent, name: name(ENTRY), id: 1 }, inode, offset: 0, length: 1 },
        Mutation::CopyFromSnapshot {
            snapshot: SnapshotId(1),
            source: other.file,
            source_offset: 0,
            inode,
            offset: 0,
            length: 1,
            clear_suid_sgid: false,
        },
        publish(parent, ENTRY, Content::Inline("x".into()), Condition::Any),
        publish(parent, ENTRY, Content::Directory, Condition::Absent),
        replace(parent, ENTRY, Content::Inline("x".into())),
        Mutation::ChangeMode { inode, set: 0, clear: 0o6000 },
        Mutation::ChangeMode { inode, set: 0o004, clear: 0 },
        Mutation::ChangeMode { inode, set: 0, clear: 0o004 },
        Mutation::ChangeMode { inode: parent, set: 0, clear: 0o6000 },
        Mutation::RemoveIf { parent, name: name(ENTRY), condition: Condition::Any },
        Mutation::Rename {
            parent,
            name: name(ENTRY),
            new_parent: other.directory,
            new_name: name(ENTRY),
            mode: RenameMode::Whiteout { replaces: true, uid, gid },
        },
        Mutation::RemoveXattr { inode, name: FLAGS_XATTR.into() },
        Mutation::ReserveInodes { count: 1 },
        Mutation::LeaseInAdvance { inodes: vec![inode, parent] },
    ];
    for replaces in [None, Some(Replaced { data_version: DataVersion(0), extents: Replaced::digest(&[]) })] {
        let (extents, generations, mtime) = (one_byte(), vec![Generation(0)], None);
        all.push(Mutation::CommitMerged { inode, extents, generations, replaces, mtime, clear_suid_sgid: false });
    }
    let kept = AttributeChanges { ctime: Some(LATER), ..AttributeChanges::default() };
    for changes in [AttributeChanges { mode: Some(0o600), ..kept }, AttributeChanges { uid: Some(0), ..kept }] {
        all.extend(
            [Placement::Offsets, Placement::Replacement].map(|placement| flush(inode, placement, Some(changes))),
        );
    }
    for name in XATTRS {
        all.extend([set_xattr(inode, name), Mutation::RemoveXattr { inode, name: name.into() }]);
    }
    for (kind, write) in [(LockKind::Posix, false), (LockKind::Posix, true), (LockKind::Flock, true)] {
        all.push(Mutation::SetLock { lock: lock(inode, kind, write), ticket: 0, behind: false });
    }
    all.extend(writes(other.file, inode));
    all.extend(loggable_mutations(site, other));
    all
}

/// All queries. Those that name a session name this one.
pub(super) fn queries(Site { directory, file: inode }: Site, session: SessionId) -> Vec<Query> {
    let mut all = vec![
        Query::Lookup { parent: directory, name: name(ENTRY) },
        Query::Lookups { parent: directory, names: vec![name(ENTRY)], attributes: true, for_removal: false },
        Query::Lookups { parent: directory, names: vec![name(ENTRY)], attributes: false, for_removal: true },
        Query::Neighbors { parent: directory, name: name(ENTRY), limit: 10 },
        Query::Scan { directory, from: Bytes::new(), limit: 10 },
        Query::Attributes { inode },
        Query::Attributes { inode: directory },
        Query::ReadLink { inode },
        Query::ReadDirectory { inode: directory, after: 0, up_to: u64::MAX, limit: 10, attributes: true },
        Query::Extents { inode, from: 0, to: 10 },
        Query::SomeExtents { inode, from: 0, to: 10, needed_to: 1, spare: 1 },
        Query::Xattrs { inode },
        Query::Files { inodes: vec![inode, directory] },
        Query::Statfs,
        Query::UploadHolders { directory, from: 0 },
        Query::LiesWithin { inode, top: inode },
        Query::Parent { inode: directory },
        Query::LockInTheWay { session, lock: lock(inode, LockKind::Posix, true) },
        Query::KeptForReaders { session, after: InodeId(0), limit: 10 },
    ];
    all.extend(XATTRS.map(|name| Query::Xattr { inode, name: name.into() }));
    all.extend(XATTRS.map(|name| Query::Contents { inode, xattrs: vec![name.into()] }));
    all
}

/// One request of each kind. The last one ends the session.
pub(super) fn requests(Site { directory, file }: Site, stamp: Stamp) -> Vec<MetadataRequest> {
    let Stamp { session, epoch, .. } = stamp;
    let (generation, known) = (LeaseGeneration::default(), TableEpoch(0));
    let taken_for = vec![TakenFor { parent: directory, name: name(ENTRY), inode: file }];
    let nothing = Mutation::Release { opens: Vec::new() };
    let (reason, named, wanted) = ("a test".to_owned(), Vec::new(), vec![file]);
    let report = LossReport { id: 1, reason, recovery: None, count: 1, lost_bytes: 0, named, top: directory, wanted };
    vec![
        MetadataRequest::OpenSession { client: "another".into() },
        MetadataRequest::KeepAlive { session, epoch, leases: generation, reserve: ReserveReport::default() },
        MetadataRequest::Mutate { user: None, stamp, mutation: nothing, covered: Vec::new(), taken_for },
        MetadataRequest::Mutate { user: Some(0), stamp, mutation: chmod(file, 0), covered: vec![], taken_for: vec![] },
        MetadataRequest::Query { session, query: Query::Attributes { inode: file }, lease: true },
        MetadataRequest::Reclaim { session, inodes: vec![file, directory] },
        MetadataRequest::ReturnLeases { session, generation, number: 1, inodes: vec![file] },
        MetadataRequest::PollEvents { session, wait_ms: 0 },
        MetadataRequest::RecallsDone { session, recalls: vec![(1, true)] },
        MetadataRequest::Table { known },
        MetadataRequest::ReportDamage { damaged: Vec::new() },
        MetadataRequest::AwaitLock { session, ticket: 1, lock: lock(file, LockKind::Posix, true), wait_ms: 0 },
        MetadataRequest::LeaveLockQueue { session, ticket: 1 },
        MetadataRequest::Discard { session, blocks: Vec::new() },
        MetadataRequest::Describe { session, program: Program::own(None) },
        MetadataRequest::Idle { session, epoch, leases: generation, number: 0, program: Program::own(None) },
        MetadataRequest::Wake { session, epoch, leases: generation, reserve: ReserveReport::default() },
        MetadataRequest::PoolOf { session, inodes: vec![file, directory] },
        MetadataRequest::Grant { session },
        MetadataRequest::Snapshots { session, directory, of_ancestors: true, name: None },
        MetadataRequest::QueryAt { session, snapshot: SnapshotId(1), query: Query::Attributes { inode: file } },
        MetadataRequest::SnapshotChanges {
            session,
            comparison: Comparison { older: SnapshotId(1), newer: SnapshotId(2), top: directory },
            from: ChangeCursor::default(),
        },
        MetadataRequest::Locate { session, snapshot: SnapshotId(1), top: directory, inodes: vec![file] },
        MetadataRequest::Usage { session, inode: directory },
        MetadataRequest::Manage { session, request: ManageRequest::SetQuota { directory, quota: Quota::default() } },
        MetadataRequest::Gateway { session, request: GatewayRequest::FetchAll { keys: None, buckets: None } },
        MetadataRequest::Holdings { session, after: None },
        MetadataRequest::SnapshotHolds { session, request: HoldRequest::List { directory: None, after: None } },
        MetadataRequest::ReportLosses { session, report },
        MetadataRequest::Restore { session, request: RestoreRequest::Begin { directory, growth: Usage::default() } },
        MetadataRequest::Inspect { session, request: InspectRequest::Blocks { inode: file, from: 0 } },
        MetadataRequest::Trash { session, request: TrashRequest::Period(directory) },
        MetadataRequest::ReportLoad { session, entries: Vec::new() },
        MetadataRequest::ReportSharedMapping { session, inode: file, top: directory },
        MetadataRequest::FileFates { session, top: directory, inodes: vec![file] },
        MetadataRequest::ReportStops { session, count: 0, stops: Vec::new() },
        MetadataRequest::SpaceReturns { session },
        MetadataRequest::ReportCondition { session, condition: Default::default() },
        MetadataRequest::ResumeSession { session, epoch },
        MetadataRequest::CloseSession { session, epoch: SessionEpoch(epoch.0 + 1) },
    ]
}
