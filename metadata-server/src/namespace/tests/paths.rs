//! Paths of inodes, a part of all names at a time.

use std::collections::BTreeSet;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{Mutation, NewNode};

use super::machine::{Machine, named};
use crate::namespace::paths::paths_of;

#[test]
fn every_name_of_a_file_is_found_whatever_the_size_of_the_parts() {
    let mut machine = Machine::new();
    let session = machine.open_session();
    let mut make = |parent, name, node| machine.create(session, parent, name, node, None).inode;
    let a = make(InodeId::ROOT, "a", NewNode::Directory);
    let b = make(a, "b", NewNode::Directory);
    let file = make(b, "file", NewNode::File);
    let top = make(InodeId::ROOT, "top", NewNode::File);
    make(a, "other", NewNode::File);
    machine.mutate(session, Mutation::Link { inode: file, parent: InodeId::ROOT, name: named("link") }).unwrap();
    let wanted = BTreeSet::from([file, top, InodeId(99_999)]);
    for most in [1, 2, 3, 100] {
        let (mut found, mut after) = (BTreeSet::new(), None);
        loop {
            let from = after.as_ref().map(|(parent, name)| (*parent, name));
            let part = paths_of(&machine.base, &wanted, from, most).unwrap();
            found.extend(part.found.into_iter().map(|(inode, path)| (inode, String::from_utf8(path).unwrap())));
            after = part.next;
            if after.is_none() {
                break;
            }
        }
        let expected = [(file, "/a/b/file"), (file, "/link"), (top, "/top")];
        assert_eq!(found, expected.map(|(inode, path)| (inode, path.to_owned())).into(), "{most} names at a time");
    }
}
