//! Paths of inodes, a part of all names at a time.

use std::collections::BTreeSet;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::NewNode;

use crate::paths::paths_of;
use crate::test_kit::builders::{ROOT, link};
use crate::test_kit::generated::Generated;
use crate::test_kit::machine::Machine;

#[test]
fn every_name_of_a_file_is_found_whatever_the_size_of_the_parts() {
    let (mut machine, session) = Machine::with_session();
    let mut make = |parent, name, node| machine.create(session, parent, name, node, None).inode;
    let a = make(ROOT, "a", NewNode::Directory);
    let b = make(a, "b", NewNode::Directory);
    let file = make(b, "file", NewNode::File);
    let top = make(ROOT, "top", NewNode::File);
    make(a, "other", NewNode::File);
    machine.mutate(session, link(file, ROOT, "link")).unwrap();
    let wanted = BTreeSet::from([file, top, InodeId(99_999)]);
    for most in [1, 2, 3, 100] {
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let from = after.as_ref().map(|(parent, name)| (*parent, name));
            let part = paths_of(&machine.base, &wanted, from, most).unwrap();
            found.extend(part.found.into_iter().map(|(inode, path)| (inode, String::from_utf8(path).unwrap())));
            after = part.next;
            if after.is_none() {
                break;
            }
        }
        let expected = [(file, "/link"), (top, "/top"), (file, "/a/b/file")];
        assert_eq!(found, expected.map(|(inode, path)| (inode, path.to_owned())), "{most} names at a time");
    }
}

#[test]
fn the_cost_of_a_path_does_not_depend_on_other_names() {
    let mut machine = Machine::new();
    let session = machine.open_session();
    for number in 0..200 {
        machine.create(session, ROOT, &number.to_string(), NewNode::File, None);
    }
    let directory = machine.create(session, ROOT, "z", NewNode::Directory, None).inode;
    let file = machine.create(session, directory, "file", NewNode::File, None).inode;
    let paths = paths_of(&Generated::new(&machine.base, 0, 10), &BTreeSet::from([file]), None, 1000).unwrap();
    assert_eq!((paths.found, paths.next), (vec![(file, b"/z/file".to_vec())], None));
}

#[test]
fn a_file_with_many_links_takes_several_pages() {
    let (mut machine, session) = Machine::with_session();
    let file = machine.create(session, ROOT, "file", NewNode::File, None).inode;
    for number in 1..600 {
        machine.mutate(session, link(file, ROOT, &number.to_string())).unwrap();
    }
    let first = paths_of(&machine.base, &BTreeSet::from([file]), None, 1000).unwrap();
    let (parent, name) = first.next.unwrap();
    let second = paths_of(&machine.base, &BTreeSet::from([file]), Some((parent, &name)), 1000).unwrap();
    assert_eq!((first.found.len(), second.found.len(), second.next), (512, 88, None));
}
