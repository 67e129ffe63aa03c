//! Messages whose every field may have the most extreme value that it can hold. Inodes and names are mostly
//! those that are there, so that a change gets past the first check.

use bytes::Bytes;
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::clock::Timestamp;
use cairn_proto::codec;
use cairn_proto::extent::{BlockReference, Extent, ExtentContent, NewExtent};
use cairn_proto::ids::{DiskId, Generation, InodeId, PoolId, SessionId, TableEpoch};
use cairn_proto::name::Name;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{
    AllocateMode, AttributeChanges, Mutation, NewNode, OpenMode, Placement, Query, RenameMode, TimeChange, XattrMode,
};
use proptest::option::of;
use proptest::prelude::*;
use proptest::sample::select;

const LAST: u64 = i64::MAX as u64;

/// A number at the edge of something, or a small one.
pub(super) fn number() -> impl Strategy<Value = u64> {
    prop_oneof![
        4 => 0..64_u64,
        3 => select(vec![LAST, LAST - 1, LAST / 2, LAST / 2 + 1, LAST - 4096]),
        2 => select(vec![4095, 4096, 4 << 20, u64::from(u32::MAX), 1 << 32, LAST + 1, u64::MAX - 1, u64::MAX]),
        1 => any::<u64>(),
    ]
}

fn word() -> impl Strategy<Value = u32> {
    prop_oneof![4 => 0..64_u32, 2 => select(vec![0o7777, 0o10000, i32::MAX as u32, u32::MAX - 1, u32::MAX])]
}

fn time() -> impl Strategy<Value = Timestamp> {
    let seconds = select(vec![i64::MIN, i64::MIN + 1, -1, 0, 1000, 1100, i64::MAX - 1, i64::MAX]);
    let nanos = select(vec![0, 1, 999_999_999, 1_000_000_000, u32::MAX]);
    (seconds, nanos).prop_map(|(seconds, nanos)| Timestamp { seconds, nanos })
}

fn inode() -> impl Strategy<Value = InodeId> {
    prop_oneof![12 => 1..8_u64, 1 => number()].prop_map(InodeId)
}

/// As they may come over the wire.
fn name() -> impl Strategy<Value = Name> {
    let good = select(vec![b"a".to_vec(), b"b".to_vec(), b"c".to_vec()]);
    let odd =
        select(vec![vec![], b".".to_vec(), b"..".to_vec(), b"a/b".to_vec(), vec![0], vec![b'x'; 255], vec![0xff; 256]]);
    let unchecked = |bytes: Vec<u8>| codec::decode(&codec::encode(&Bytes::from(bytes)).unwrap()).unwrap();
    prop_oneof![8 => good, 1 => odd].prop_map(unchecked)
}

fn text() -> impl Strategy<Value = Bytes> {
    let texts = [0, 1, 255, 256, 4095, 4096, 65_536, 65_537].map(|length| Bytes::from(vec![b'x'; length]));
    let names = ["user.a", "user.b", "security.capability", "system.posix_acl_access", "a\0b"].map(Bytes::from);
    prop_oneof![1 => select(texts.to_vec()), 3 => select(names.to_vec())]
}

fn open_mode() -> impl Strategy<Value = OpenMode> {
    select(vec![OpenMode::Read, OpenMode::Write])
}

fn owner() -> impl Strategy<Value = LockOwner> {
    let kinds = vec![LockKind::Posix, LockKind::Ofd, LockKind::Flock, LockKind::Unseen];
    (select(kinds), select(vec![0, 1, u64::MAX])).prop_map(|(kind, id)| LockOwner { kind, id })
}

fn range() -> impl Strategy<Value = LockRange> {
    (number(), number()).prop_map(|(start, end)| LockRange { start, end })
}

fn lock() -> impl Strategy<Value = LockRequest> {
    (inode(), owner(), range(), any::<bool>(), word()).prop_map(|(inode, owner, range, write, pid)| LockRequest {
        inode,
        owner,
        range,
        write,
        pid,
    })
}

fn node() -> impl Strategy<Value = NewNode> {
    prop_oneof![
        6 => Just(NewNode::File),
        2 => Just(NewNode::Directory),
        1 => text().prop_map(NewNode::Symlink),
        1 => number().prop_map(NewNode::CharDevice),
    ]
}

fn extent() -> impl Strategy<Value = NewExtent> {
    let block = (0..4_u8, word(), word(), 1..3_u16).prop_map(|(hash, block_offset, block_length, pool)| {
        let block = BlockId { pool: PoolId(pool), hash: BlockHash([hash; 32]) };
        ExtentContent::Block(BlockReference { block, block_offset, block_length })
    });
    let content = prop_oneof![
        4 => Just(ExtentContent::Unwritten),
        1 => text().prop_map(ExtentContent::Inline),
        2 => block,
    ];
    let missed = prop::collection::vec(word().prop_map(DiskId), 0..3);
    (number(), number(), content, missed, number()).prop_map(|(offset, length, content, missed, table)| NewExtent {
        extent: Extent { offset, length, content },
        missed,
        table: TableEpoch(table),
    })
}

fn changes() -> impl Strategy<Value = AttributeChanges> {
    let time_change = || prop_oneof![Just(TimeChange::Now), time().prop_map(TimeChange::At)];
    let owners = (of(word()), of(word()), of(word()));
    (owners, of(number()), of(time_change()), of(time_change()), any::<bool>(), of(time())).prop_map(
        |((mode, uid, gid), size, atime, mtime, clear_suid_sgid, ctime)| AttributeChanges {
            mode,
            uid,
            gid,
            size,
            atime,
            mtime,
            clear_suid_sgid,
            ctime,
        },
    )
}

fn names() -> impl Strategy<Value = Mutation> {
    let create = (inode(), name(), node(), [word(), word(), word(), word()], any::<[bool; 2]>(), of(open_mode()))
        .prop_map(|(parent, name, node, [mode, umask, uid, gid], [exclusive, exclusive_lease], open)| {
            Mutation::Create { parent, name, node, mode, umask, uid, gid, exclusive, open, exclusive_lease }
        });
    let unnamed = (inode(), [word(), word(), word(), word()], any::<[bool; 2]>(), open_mode()).prop_map(
        |(parent, [mode, umask, uid, gid], [exclusive_lease, may_be_named], open)| Mutation::CreateUnnamed {
            parent,
            mode,
            umask,
            uid,
            gid,
            open,
            exclusive_lease,
            may_be_named,
        },
    );
    let modes = vec![RenameMode::Replace, RenameMode::NoReplace, RenameMode::Exchange];
    prop_oneof![
        6 => create,
        1 => unnamed,
        1 => (inode(), inode(), name()).prop_map(|(inode, parent, name)| Mutation::Link { inode, parent, name }),
        1 => (inode(), name()).prop_map(|(parent, name)| Mutation::Unlink { parent, name }),
        1 => (inode(), name()).prop_map(|(parent, name)| Mutation::RemoveDirectory { parent, name }),
        2 => (inode(), name(), inode(), name(), select(modes)).prop_map(|(parent, name, new_parent, new_name, mode)| {
            Mutation::Rename { parent, name, new_parent, new_name, mode }
        }),
    ]
}

fn bytes_of_files() -> impl Strategy<Value = Mutation> {
    let commit = (inode(), prop::collection::vec(extent(), 0..4), any::<[bool; 2]>(), number(), of(time())).prop_map(
        |(inode, extents, [append, clear_suid_sgid], minimum_size, mtime)| Mutation::CommitStored {
            inode,
            generations: vec![Generation(1); extents.len()],
            extents,
            append,
            minimum_size,
            mtime,
            clear_suid_sgid,
        },
    );
    let modes = vec![AllocateMode::Fill, AllocateMode::Zero, AllocateMode::Punch];
    let allocate = (inode(), number(), number(), select(modes), any::<[bool; 2]>()).prop_map(
        |(inode, offset, length, mode, [keep_size, clear_suid_sgid])| Mutation::Allocate {
            inode,
            offset,
            length,
            mode,
            keep_size,
            clear_suid_sgid,
        },
    );
    let copy = (inode(), number(), inode(), number(), number(), any::<bool>()).prop_map(
        |(source, source_offset, inode, offset, length, clear_suid_sgid)| Mutation::CopyRange {
            source,
            source_offset,
            inode,
            offset,
            length,
            clear_suid_sgid,
        },
    );
    prop_oneof![3 => commit, 4 => allocate, 1 => copy]
}

fn flushes() -> impl Strategy<Value = Mutation> {
    let placements =
        vec![Placement::Offsets, Placement::Replacement, Placement::Appended, Placement::AppendedUnderLock];
    let extents = prop::collection::vec(extent(), 0..4);
    (inode(), extents, select(placements), of(time()), any::<bool>(), of(changes())).prop_map(
        |(inode, extents, placement, mtime, clear_suid_sgid, changes)| Mutation::Flush {
            inode,
            generations: vec![Generation(1); extents.len()],
            extents,
            placement,
            mtime,
            clear_suid_sgid,
            changes: changes.map(Box::new),
        },
    )
}

fn attributes() -> impl Strategy<Value = Mutation> {
    let modes = vec![XattrMode::Any, XattrMode::Create, XattrMode::Replace, XattrMode::CreateAndReplace];
    let set = (inode(), text(), text(), select(modes)).prop_map(|(inode, name, value, mode)| Mutation::SetXattr {
        inode,
        name,
        value,
        mode,
    });
    let acls = vec![Bytes::new(), Bytes::from_static(&[2, 0, 0, 0]), Bytes::from(vec![0xff; 5000])];
    let acl = (inode(), select(AclKind::ALL.to_vec()), of(select(acls)), any::<bool>())
        .prop_map(|(inode, kind, acl, clear_sgid)| Mutation::SetAcl { inode, kind, acl, clear_sgid });
    prop_oneof![
        4 => (inode(), changes()).prop_map(|(inode, changes)| Mutation::SetAttributes { inode, changes }),
        1 => set,
        1 => (inode(), text()).prop_map(|(inode, name)| Mutation::RemoveXattr { inode, name }),
        1 => acl,
        1 => prop::collection::vec((inode(), time()), 0..4).prop_map(|accesses| Mutation::Accessed { accesses }),
        1 => prop::collection::vec((inode(), time()), 0..4).prop_map(|accesses| Mutation::AccessedStrictly { accesses }),
    ]
}

fn uses() -> impl Strategy<Value = Mutation> {
    let opens = prop::collection::vec((inode(), open_mode()), 0..4);
    let owners = prop::collection::vec(owner(), 0..4);
    prop_oneof![
        3 => (inode(), open_mode(), any::<bool>())
            .prop_map(|(inode, mode, exclusive_lease)| Mutation::Open { inode, mode, exclusive_lease }),
        1 => inode().prop_map(|inode| Mutation::AcquireExclusive { inode }),
        1 => inode().prop_map(|inode| Mutation::AcquireToRewrite { inode }),
        1 => prop::collection::vec(inode(), 0..4).prop_map(|inodes| Mutation::GiveUpExclusive { inodes }),
        1 => opens.prop_map(|opens| Mutation::Release { opens }),
        3 => (lock(), number(), any::<bool>())
            .prop_map(|(lock, ticket, behind)| Mutation::SetLock { lock, ticket, behind }),
        1 => (inode(), owners, range()).prop_map(|(inode, owners, range)| Mutation::Unlock { inode, owners, range }),
    ]
}

/// Any change.
pub(super) fn mutation() -> impl Strategy<Value = Mutation> {
    // Without the boxes, an unoptimized build overflows its stack.
    prop_oneof![
        3 => names().boxed(),
        6 => bytes_of_files().boxed(),
        2 => flushes().boxed(),
        3 => attributes().boxed(),
        2 => uses().boxed(),
    ]
}

/// Any question.
pub(super) fn query() -> impl Strategy<Value = Query> {
    prop_oneof![
        (inode(), name()).prop_map(|(parent, name)| Query::Lookup { parent, name }),
        inode().prop_map(|inode| Query::Attributes { inode }),
        (inode(), name(), word()).prop_map(|(parent, name, limit)| Query::Neighbors { parent, name, limit }),
        (inode(), name(), 0..7_usize, any::<bool>()).prop_map(|(parent, name, n, attributes)| {
            Query::Lookups { parent, names: vec![name; n], attributes, for_removal: !attributes }
        }),
        inode().prop_map(|inode| Query::ReadLink { inode }),
        (inode(), number(), number(), word(), any::<bool>()).prop_map(|(inode, after, up_to, limit, attributes)| {
            Query::ReadDirectory { inode, after, up_to, limit, attributes }
        }),
        (inode(), number(), number()).prop_map(|(inode, from, to)| Query::Extents { inode, from, to }),
        (inode(), number(), number(), number(), word())
            .prop_map(|(inode, from, to, needed_to, spare)| Query::SomeExtents { inode, from, to, needed_to, spare }),
        (inode(), text()).prop_map(|(inode, name)| Query::Xattr { inode, name }),
        inode().prop_map(|inode| Query::Xattrs { inode }),
        (inode(), text(), 0..7_usize).prop_map(|(inode, name, n)| Query::Contents { inode, xattrs: vec![name; n] }),
        (inode(), 0..300_usize).prop_map(|(inode, n)| Query::Files { inodes: vec![inode; n] }),
        Just(Query::Statfs),
        inode().prop_map(|inode| Query::Parent { inode }),
        (number(), lock()).prop_map(|(session, lock)| Query::LockInTheWay { session: SessionId(session), lock }),
        (number(), inode(), word()).prop_map(|(session, after, limit)| Query::KeptForReaders {
            session: SessionId(session),
            after,
            limit
        }),
    ]
}
