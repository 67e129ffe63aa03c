//! Rules of Linux that are easily forgotten, each said in so many words.

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::Replaced;
use cairn_proto::ids::{Generation, InodeId};
use cairn_proto::limits::{LINK_MAX, MAX_STAMP_AHEAD};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    AttributeChanges, Mutation, MutationResult, NewNode, OpenMode, Query, QueryResult, RenameMode, XattrMode,
};

use crate::test_kit::builders::{
    ROOT, chmod, commit, inline_extent, link, named, new_extent, remove_directory, rename, rename_in, truncate, unlink,
};
use crate::test_kit::machine::Machine;
use crate::{keys, read, records};

fn inline(inode: InodeId, offset: u64, bytes: &'static [u8], append: bool) -> Mutation {
    commit(inode, vec![new_extent(inline_extent(offset, bytes), 0, &[])], append, None)
}

#[test]
fn a_directory_cannot_move_into_itself() {
    let (mut machine, session) = Machine::with_session();
    let a = machine.create(session, ROOT, "a", NewNode::Directory, None).inode;
    let b = machine.create(session, a, "b", NewNode::Directory, None).inode;
    let c = machine.create(session, b, "c", NewNode::Directory, None).inode;
    let mut renamed = |from, to, mode| machine.mutate(session, rename(from, to, mode));
    assert_eq!(renamed((ROOT, "a"), (c, "x"), RenameMode::Replace), Err(FsError::Invalid));
    assert_eq!(renamed((ROOT, "a"), (a, "x"), RenameMode::Replace), Err(FsError::Invalid));
    assert_eq!(renamed((ROOT, "a"), (b, "c"), RenameMode::Exchange), Err(FsError::Invalid));
    assert_eq!(renamed((b, "c"), (ROOT, "a"), RenameMode::Exchange), Err(FsError::Invalid));
    assert_eq!(renamed((b, "c"), (ROOT, "a"), RenameMode::Replace), Err(FsError::NotEmpty));
    assert_eq!(renamed((b, "c"), (ROOT, "c"), RenameMode::Replace), Ok(MutationResult::Done));
    assert_eq!((machine.attributes(ROOT).unwrap().links, machine.attributes(b).unwrap().links), (4, 2));
    let Ok(QueryResult::Attributes(parent)) = machine.ask(Query::Parent { inode: c }) else { panic!() };
    assert_eq!(parent.inode, ROOT);
    machine.check();
}

#[test]
fn renaming_one_of_two_names_of_a_file_onto_the_other_does_nothing() {
    let (mut machine, session) = Machine::with_session();
    let inode = machine.create(session, ROOT, "a", NewNode::File, None).inode;
    machine.mutate(session, link(inode, ROOT, "b")).unwrap();
    let before = machine.attributes(ROOT).unwrap();
    let both = ((ROOT, "a"), (ROOT, "b"));
    for mode in [RenameMode::Replace, RenameMode::Exchange] {
        assert_eq!(machine.mutate(session, rename(both.0, both.1, mode)), Ok(MutationResult::Done));
    }
    assert_eq!(machine.mutate(session, rename(both.0, both.1, RenameMode::NoReplace)), Err(FsError::Exists));
    assert_eq!(machine.attributes(ROOT), Ok(before));
    assert_eq!(machine.attributes(inode).unwrap().links, 2);
}

#[test]
fn a_replaced_file_stays_for_those_who_have_it_open() {
    let (mut machine, session) = Machine::with_session();
    let old = machine.create(session, ROOT, "a", NewNode::File, Some(OpenMode::Read)).inode;
    machine.mutate(session, inline(old, 0, b"old", false)).unwrap();
    let new = machine.create(session, ROOT, "b", NewNode::File, None).inode;
    machine.mutate(session, rename((ROOT, "b"), (ROOT, "a"), RenameMode::Replace)).unwrap();
    let Ok(QueryResult::Attributes(found)) = machine.ask(Query::Lookup { parent: ROOT, name: named("a") }) else {
        panic!()
    };
    assert_eq!(found.inode, new);
    assert_eq!(machine.attributes(old).unwrap().links, 0);
    assert!(machine.mutate(session, inline(old, 3, b"er", false)).is_ok(), "it can still be written");
    assert_eq!(machine.mutate(session, link(old, ROOT, "c")), Err(FsError::NotFound), "but not named again");
    machine.check();
}

#[test]
fn a_file_without_a_name_gets_one_or_goes_with_its_last_release() {
    let (mut machine, session) = Machine::with_session();
    let make = |machine: &mut Machine, may_be_named| {
        let (parent, mode, umask, uid, gid) = (ROOT, 0o666, 0o022, 10, 20);
        let (open, exclusive_lease) = (OpenMode::Write, true);
        let create = Mutation::CreateUnnamed { parent, mode, umask, uid, gid, open, exclusive_lease, may_be_named };
        match machine.mutate(session, create) {
            Ok(MutationResult::Node { attributes, created: true, exclusive: true }) => attributes,
            other => panic!("{other:?}"),
        }
    };
    let before = machine.attributes(ROOT).unwrap();
    let [named, lost, sealed] = [true, true, false].map(|may_be_named| make(&mut machine, may_be_named));
    assert_eq!((named.links, named.mode), (0, 0o644));
    assert_eq!(machine.attributes(ROOT), Ok(before), "its directory knows nothing of it");
    machine.check();
    assert!(machine.mutate(session, link(named.inode, ROOT, "a")).is_ok());
    assert!(machine.mutate(session, link(named.inode, ROOT, "b")).is_ok());
    assert_eq!(machine.mutate(session, link(sealed.inode, ROOT, "c")), Err(FsError::NotFound), "O_EXCL");
    assert_eq!(machine.attributes(named.inode).unwrap().links, 2);
    machine.check();
    let opens = [named, lost, sealed].map(|file| (file.inode, OpenMode::Write)).to_vec();
    machine.mutate(session, Mutation::Release { opens }).unwrap();
    assert!(machine.attributes(named.inode).is_ok());
    for gone in [lost, sealed] {
        assert_eq!(machine.attributes(gone.inode), Err(FsError::Stale));
    }
    machine.check();
}

/// Its maker opens it once it knows that: a second count would keep the file until the session ends.
#[test]
fn a_create_that_finds_its_file_does_not_open_it() {
    let (mut machine, session) = Machine::with_session();
    let other = machine.open_session();
    let file = machine.create(other, ROOT, "file", NewNode::File, None).inode;
    let (parent, node, open) = (ROOT, NewNode::File, Some(OpenMode::Write));
    let (mode, umask, uid, gid, exclusive, exclusive_lease) = (0o644, 0, 0, 0, false, true);
    let name = named("file");
    let create = Mutation::Create { parent, name, node, mode, umask, uid, gid, exclusive, open, exclusive_lease };
    let found = machine.mutate(session, create);
    assert!(matches!(found, Ok(MutationResult::Node { created: false, exclusive: false, .. })), "{found:?}");
    machine.mutate(session, Mutation::Open { inode: file, mode: OpenMode::Write, exclusive_lease: false }).unwrap();
    machine.mutate(other, unlink(parent, "file")).unwrap();
    machine.mutate(session, Mutation::Release { opens: vec![(file, OpenMode::Write)] }).unwrap();
    assert_eq!(machine.attributes(file), Err(FsError::Stale));
    machine.check();
}

#[test]
fn a_session_is_told_what_it_reads() {
    let (mut machine, session) = Machine::with_session();
    let modes = [Some(OpenMode::Read), Some(OpenMode::Write), None, Some(OpenMode::Read), Some(OpenMode::Read)];
    let files: Vec<InodeId> = (0..)
        .zip(modes)
        .map(|(number, mode)| machine.create(session, ROOT, &format!("file{number}"), NewNode::File, mode).inode)
        .collect();
    let other = machine.open_session();
    machine.create(other, ROOT, "other", NewNode::File, Some(OpenMode::Read));
    let ask = |after, limit| match machine.ask(Query::KeptForReaders { session, after, limit }) {
        Ok(QueryResult::Inodes(inodes)) => inodes,
        answer => panic!("{answer:?}"),
    };
    assert_eq!(ask(InodeId(0), 2), [files[0], files[3]]);
    assert_eq!(ask(files[3], 2), [files[4]]);
    assert_eq!(ask(files[4], 2), []);
}

#[test]
fn exchange_takes_parents_and_link_counts_along() {
    let (mut machine, session) = Machine::with_session();
    let one = machine.create(session, ROOT, "one", NewNode::Directory, None).inode;
    let two = machine.create(session, ROOT, "two", NewNode::Directory, None).inode;
    let directory = machine.create(session, one, "x", NewNode::Directory, None).inode;
    let file = machine.create(session, two, "y", NewNode::File, None).inode;
    machine.mutate(session, rename((one, "x"), (two, "y"), RenameMode::Exchange)).unwrap();
    assert_eq!((machine.attributes(one).unwrap().links, machine.attributes(two).unwrap().links), (2, 3));
    let Ok(QueryResult::Attributes(parent)) = machine.ask(Query::Parent { inode: directory }) else { panic!() };
    assert_eq!(parent.inode, two);
    let now = machine.now();
    for inode in [one, two, directory, file] {
        assert_eq!(machine.attributes(inode).unwrap().ctime, now);
    }
    assert_ne!(machine.attributes(file).unwrap().mtime, now);
    machine.check();
}

#[test]
fn a_write_of_who_has_not_the_right_clears_suid_and_sgid_of_what_runs() {
    let (mut machine, session) = Machine::with_session();
    for (before, after) in [(0o6755, 0o755), (0o6745, 0o2745), (0o2644, 0o2644), (0o4711, 0o711)] {
        let inode = machine.create(session, ROOT, &format!("{before:o}"), NewNode::File, None).inode;
        machine.mutate(session, chmod(inode, before)).unwrap();
        machine.mutate(session, commit(inode, Vec::new(), false, None)).unwrap();
        assert_eq!(machine.attributes(inode).unwrap().mode, before, "no byte was written");
        let mut write = inline(inode, 0, b"x", false);
        if let Mutation::CommitStored { clear_suid_sgid, .. } = &mut write {
            *clear_suid_sgid = false;
        }
        machine.mutate(session, write).unwrap();
        assert_eq!(machine.attributes(inode).unwrap().mode, before, "by root");
        machine.mutate(session, inline(inode, 0, b"x", false)).unwrap();
        assert_eq!(machine.attributes(inode).unwrap().mode, after, "{before:o}");
    }
}

#[test]
fn a_merged_commit_replaces_only_what_its_sender_has_read() {
    let mut machine = Machine::at_level(9);
    let session = machine.open_session();
    type Change = fn(InodeId) -> Vec<Mutation>;
    // Whether the commit succeeds with the right digest, with a wrong one, and without a condition.
    let cases: [(Change, [bool; 3]); 5] = [
        (|_| Vec::new(), [true, true, true]),
        (|file| vec![inline(file, 1, b"x", false), inline(file, 4, b"x", false)], [true, false, true]),
        (|file| vec![inline(file, 3, b"x", false)], [false, false, true]),
        (|file| vec![truncate(file, 3), truncate(file, 6)], [false, false, true]),
        (|file| vec![truncate(file, 3)], [false, false, false]),
    ];
    for (number, (change, succeeds)) in cases.into_iter().enumerate() {
        for (digest, succeeds) in [Some(b"cd"), Some(b"??"), None].into_iter().zip(succeeds) {
            let inode = machine.create(session, ROOT, &format!("{number}{digest:?}"), NewNode::File, None).inode;
            machine.mutate(session, inline(inode, 0, b"abcdef", false)).unwrap();
            let data_version = machine.attributes(inode).unwrap().data_version;
            for mutation in change(inode) {
                machine.mutate(session, mutation).unwrap();
            }
            let before = machine.attributes(inode).unwrap();
            let merged = Mutation::CommitMerged {
                inode,
                extents: vec![new_extent(inline_extent(2, b"CD"), 0, &[])],
                generations: vec![Generation(0)],
                replaces: digest
                    .map(|old| Replaced { data_version, extents: Replaced::digest(&[inline_extent(2, old)]) }),
                mtime: None,
                clear_suid_sgid: false,
            };
            let error = machine.mutate(session, merged).err();
            assert_eq!(error, (!succeeds).then_some(FsError::Exists), "{number} {digest:?}");
            assert_eq!(machine.attributes(inode).unwrap() != before, succeeds);
        }
    }
    machine.check();
}

#[test]
fn a_setgid_directory_hands_its_group_down() {
    let (mut machine, session) = Machine::with_session();
    let shared = machine.create(session, ROOT, "shared", NewNode::Directory, None).inode;
    let changes = AttributeChanges { mode: Some(0o2775), gid: Some(77), ..AttributeChanges::default() };
    machine.mutate(session, Mutation::SetAttributes { inode: shared, changes }).unwrap();
    let file = machine.create(session, shared, "f", NewNode::File, None);
    let directory = machine.create(session, shared, "d", NewNode::Directory, None);
    assert_eq!((file.gid, file.mode), (77, 0o644));
    assert_eq!((directory.gid, directory.mode), (77, 0o2644));
}

#[test]
fn appends_land_at_the_end_and_stamps_are_cut() {
    let (mut machine, session) = Machine::with_session();
    let inode = machine.create(session, ROOT, "a", NewNode::File, None).inode;
    for expected in [0, 3, 6] {
        let Ok(MutationResult::Committed { appended_at, attributes }) =
            machine.mutate(session, inline(inode, 0, b"abc", true))
        else {
            panic!()
        };
        assert_eq!((appended_at, attributes.size), (expected, expected + 3));
    }
    let far = Timestamp { seconds: i64::MAX, nanos: 0 };
    machine.mutate(session, commit(inode, Vec::new(), false, Some(far))).unwrap();
    assert_eq!(machine.attributes(inode).unwrap().mtime, machine.now().plus(MAX_STAMP_AHEAD));
}

#[test]
fn wrong_kinds_are_refused() {
    let (mut machine, session) = Machine::with_session();
    let file = machine.create(session, ROOT, "f", NewNode::File, None).inode;
    let directory = machine.create(session, ROOT, "d", NewNode::Directory, None).inode;
    let fifo = machine.create(session, ROOT, "p", NewNode::Fifo, None).inode;
    let mut change = |mutation| machine.mutate(session, mutation).unwrap_err();
    let open = |inode| Mutation::Open { inode, mode: OpenMode::Read, exclusive_lease: false };
    assert_eq!(change(open(directory)), FsError::IsDirectory);
    assert_eq!(change(open(fifo)), FsError::Invalid);
    assert_eq!(change(open(InodeId(99))), FsError::Stale);
    assert_eq!(change(inline(directory, 0, b"x", false)), FsError::IsDirectory);
    assert_eq!(change(unlink(ROOT, "d")), FsError::IsDirectory);
    assert_eq!(change(remove_directory(ROOT, "f")), FsError::NotDirectory);
    assert_eq!(change(unlink(file, "x")), FsError::NotDirectory);
    assert_eq!(change(link(directory, ROOT, "x")), FsError::NotPermitted);
    assert_eq!(change(rename_in(ROOT, "f", "d")), FsError::IsDirectory);
    assert_eq!(change(rename_in(ROOT, "d", "f")), FsError::NotDirectory);
    assert_eq!(change(rename_in(ROOT, "x", "f")), FsError::NotFound);
    assert_eq!(machine.ask(Query::ReadLink { inode: file }), Err(FsError::Invalid));
    assert_eq!(machine.ask(Query::Parent { inode: file }), Err(FsError::NotDirectory));
}

#[test]
fn links_have_a_limit() {
    let (mut machine, session) = Machine::with_session();
    let inode = machine.create(session, ROOT, "a", NewNode::File, None).inode;
    let key = keys::inode(inode);
    let (sequence, mut record): (_, records::Inode) = read::latest(&machine.base, &key).unwrap().unwrap();
    record.links = LINK_MAX;
    let value = records::encode_versioned(sequence, &record);
    machine.base.0.insert(key.into(), value.into());
    assert_eq!(machine.mutate(session, link(inode, ROOT, "b")), Err(FsError::TooManyLinks));
}

#[test]
fn extended_attributes_have_limits() {
    let (mut machine, session) = Machine::with_session();
    let inode = machine.create(session, ROOT, "a", NewNode::File, None).inode;
    let set = |name: String, bytes: usize, mode| Mutation::SetXattr {
        inode,
        name: Bytes::from(name),
        value: Bytes::from(vec![b'v'; bytes]),
        mode,
    };
    let any = XattrMode::Any;
    assert_eq!(machine.mutate(session, set("n".repeat(256), 1, any)), Err(FsError::Range));
    assert_eq!(machine.mutate(session, set("n\0".into(), 1, any)), Err(FsError::Invalid));
    assert_eq!(machine.mutate(session, set("n".into(), (64 << 10) + 1, any)), Err(FsError::TooBig));
    assert_eq!(machine.mutate(session, set("n".into(), 64 << 10, any)), Ok(MutationResult::Done));
    assert_eq!(machine.mutate(session, set("n".into(), 1, XattrMode::Create)), Err(FsError::Exists));
    assert_eq!(machine.mutate(session, set("m".into(), 1, XattrMode::Replace)), Err(FsError::NoAttribute));
    // 255 names of 256 listed bytes and the two of "n" are 65,282: one more does not fit.
    for number in 0..255 {
        machine.mutate(session, set(format!("{number:0>255}"), 0, any)).unwrap();
    }
    assert_eq!(machine.mutate(session, set("x".repeat(255), 0, any)), Err(FsError::NoSpace));
    assert_eq!(machine.mutate(session, set(format!("{:0>255}", 3), 9, any)), Ok(MutationResult::Done));
    machine.check();
    machine.mutate(session, unlink(ROOT, "a")).unwrap();
    machine.check();
}
