//! Access control lists: what they do to modes, what is inherited, and what is refused. Random lists are
//! compared with the model in `random_commands`.

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::posix_acl::{AclEntry, AclKind, AclTag, PosixAcl};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, Mutation, MutationResult, NewNode, Query, QueryResult, XattrMode};

use super::tree::Files;
use crate::test_kit::builders::{ROOT, chmod, named, remove_directory, unlink};
use crate::test_kit::machine::Machine;
use crate::{keys, read, records};

/// Owner, a user 5, the owning group, the mask and others.
fn list(user: u8, named: u8, group: u8, mask: u8, other: u8) -> PosixAcl {
    let tags = [AclTag::UserObj, AclTag::User(5), AclTag::GroupObj, AclTag::Mask, AclTag::Other];
    let entries = tags.into_iter().zip([user, named, group, mask, other]);
    PosixAcl::new(entries.map(|(tag, permissions)| AclEntry { tag, permissions }).collect()).unwrap()
}

fn minimal(user: u8, group: u8, other: u8) -> PosixAcl {
    let entries = [(AclTag::UserObj, user), (AclTag::GroupObj, group), (AclTag::Other, other)];
    PosixAcl::new(entries.map(|(tag, permissions)| AclEntry { tag, permissions }).to_vec()).unwrap()
}

impl Files {
    fn set_acl(&mut self, inode: InodeId, kind: AclKind, acl: Option<&PosixAcl>) -> Result<Attributes, FsError> {
        let acl = acl.map(PosixAcl::to_xattr);
        match self.machine.mutate(self.session, Mutation::SetAcl { inode, kind, acl, clear_sgid: false })? {
            MutationResult::Attributes(attributes) => Ok(attributes),
            other => panic!("{other:?}"),
        }
    }

    fn make_with(&mut self, parent: InodeId, name: &str, node: NewNode, (mode, umask): (u32, u32)) -> Attributes {
        let (name, uid, gid, exclusive, open, exclusive_lease) = (named(name), 1, 2, true, None, false);
        let create = Mutation::Create { parent, name, node, mode, umask, uid, gid, exclusive, open, exclusive_lease };
        self.machine.make_node(self.session, create).unwrap()
    }

    fn chmod(&mut self, inode: InodeId, mode: u32) -> u32 {
        self.mutate(chmod(inode, mode));
        self.machine.attributes(inode).unwrap().mode
    }
}

fn stored(machine: &Machine, inode: InodeId, kind: AclKind) -> Option<PosixAcl> {
    let name = Bytes::from_static(kind.xattr_name().as_bytes());
    match machine.ask(Query::Xattr { inode, name }) {
        Ok(QueryResult::Bytes(value)) => PosixAcl::from_xattr(&value).unwrap(),
        Err(FsError::NoAttribute) => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn mode_and_access_list_follow_each_other() {
    let mut files = Files::on(Machine::new());
    let inode = files.make(ROOT, "a", NewNode::File);
    assert_eq!(files.chmod(inode, 0o6644), 0o6644);
    let attributes = files.set_acl(inode, AclKind::Access, Some(&list(7, 6, 0, 5, 1))).unwrap();
    assert_eq!(attributes.mode, 0o6751, "the mask is the group's");
    assert!(attributes.xattrs.access_acl && !attributes.xattrs.others && !attributes.xattrs.default_acl);
    assert_eq!(files.chmod(inode, 0o4620), 0o4620);
    assert_eq!(stored(&files.machine, inode, AclKind::Access), Some(list(6, 6, 0, 2, 0)));
    files.machine.check();
    let attributes = files.set_acl(inode, AclKind::Access, Some(&minimal(4, 2, 1))).unwrap();
    assert_eq!((attributes.mode, attributes.xattrs.any()), (0o4421, false), "a minimal list is the mode");
    assert_eq!(stored(&files.machine, inode, AclKind::Access), None);
    assert_eq!(files.machine.ask(Query::Xattrs { inode }), Ok(QueryResult::Names(Vec::new())));
    files.set_acl(inode, AclKind::Access, Some(&list(7, 6, 0, 5, 1))).unwrap();
    let attributes = files.set_acl(inode, AclKind::Access, None).unwrap();
    assert_eq!((attributes.mode, attributes.xattrs.any()), (0o4751, false), "the mode of the mask stays");
    assert_eq!(files.set_acl(inode, AclKind::Access, None), Ok(attributes), "nothing to remove");
    files.machine.check();
}

#[test]
fn setgid_goes_where_linux_clears_it() {
    let mut files = Files::on(Machine::new());
    let inode = files.make(ROOT, "d", NewNode::Directory);
    files.chmod(inode, 0o3755);
    let acl = Some(list(7, 6, 0, 5, 1).to_xattr());
    let mutation = |kind| Mutation::SetAcl { inode, kind, acl: acl.clone(), clear_sgid: true };
    files.mutate(mutation(AclKind::Default));
    assert_eq!(files.machine.attributes(inode).unwrap().mode, 0o3755, "a default list changes no mode");
    files.mutate(mutation(AclKind::Access));
    assert_eq!(files.machine.attributes(inode).unwrap().mode, 0o1751);
    files.machine.check();
}

#[test]
fn what_is_made_inherits_the_default_list_and_no_umask() {
    let mut files = Files::on(Machine::new());
    let default = list(7, 7, 5, 7, 0);
    let parent = files.make(ROOT, "d", NewNode::Directory);
    let plain = files.make_with(parent, "before", NewNode::File, (0o4666, 0o027));
    assert_eq!((plain.mode, plain.xattrs.any()), (0o4640, false), "without a default list the umask counts");
    files.set_acl(parent, AclKind::Default, Some(&default)).unwrap();
    let file = files.make_with(parent, "file", NewNode::File, (0o666, 0o077));
    assert_eq!(file.mode, 0o660);
    assert_eq!(stored(&files.machine, file.inode, AclKind::Access), Some(list(6, 7, 5, 6, 0)));
    assert_eq!(stored(&files.machine, file.inode, AclKind::Default), None);
    let fifo = files.make_with(parent, "fifo", NewNode::Fifo, (0o600, 0));
    assert_eq!((fifo.mode, fifo.xattrs.access_acl), (0o600, true));
    let inner = files.make_with(parent, "inner", NewNode::Directory, (0o1777, 0o022));
    assert_eq!(inner.mode, 0o1770);
    assert_eq!(stored(&files.machine, inner.inode, AclKind::Access), Some(default.clone()));
    assert_eq!(stored(&files.machine, inner.inode, AclKind::Default), Some(default));
    let link = files.make_with(parent, "link", NewNode::Symlink(Bytes::from_static(b"x")), (0o777, 0o77));
    assert_eq!((link.mode, link.xattrs.any()), (0o777, false));
    files.set_acl(parent, AclKind::Default, Some(&minimal(6, 4, 0))).unwrap();
    let file = files.make_with(parent, "minimal", NewNode::File, (0o666, 0o777));
    assert_eq!((file.mode, file.xattrs.any()), (0o640, false), "its access list is minimal and not kept");
    files.set_acl(parent, AclKind::Default, None).unwrap();
    let file = files.make_with(parent, "after", NewNode::File, (0o666, 0o022));
    assert_eq!((file.mode, file.xattrs.any()), (0o644, false));
    files.machine.check();
    for name in ["file", "fifo"] {
        files.mutate(unlink(parent, name));
    }
    files.mutate(remove_directory(parent, "inner"));
    files.machine.check();
}

#[test]
fn what_is_no_list_or_has_no_place_is_refused() {
    let mut files = Files::on(Machine::new());
    let file = files.make(ROOT, "a", NewNode::File);
    let link = files.make(ROOT, "l", NewNode::Symlink(Bytes::from_static(b"x")));
    let acl = list(7, 6, 0, 5, 1);
    assert_eq!(files.set_acl(file, AclKind::Default, Some(&acl)), Err(FsError::AccessDenied));
    assert_eq!(files.set_acl(link, AclKind::Access, Some(&acl)), Err(FsError::NotSupported));
    assert_eq!(files.set_acl(InodeId(99), AclKind::Access, Some(&acl)), Err(FsError::Stale));
    let raw = |bytes: Vec<u8>| {
        let (inode, kind, acl) = (file, AclKind::Access, Some(Bytes::from(bytes)));
        Mutation::SetAcl { inode, kind, acl, clear_sgid: false }
    };
    assert_eq!(files.attempt(raw(vec![1, 0, 0, 0])), Err(FsError::Invalid));
    assert_eq!(files.attempt(raw(vec![0; 4097])), Err(FsError::TooBig));
    let name = Bytes::from_static(b"system.posix_acl_access");
    let (value, mode) = (acl.to_xattr(), XattrMode::Any);
    let by_name = Mutation::SetXattr { inode: file, name: name.clone(), value, mode };
    assert_eq!(files.attempt(by_name), Err(FsError::NotSupported));
    assert_eq!(files.attempt(Mutation::RemoveXattr { inode: file, name }), Err(FsError::NotSupported));
    assert!(!files.machine.attributes(file).unwrap().xattrs.any());
    files.machine.check();
}

#[test]
fn attributes_tell_lists_from_other_attributes() {
    let mut files = Files::on(Machine::new());
    let inode = files.make(ROOT, "d", NewNode::Directory);
    for kind in AclKind::ALL {
        files.set_acl(inode, kind, Some(&list(7, 6, 0, 5, 1))).unwrap();
        assert!(!files.machine.attributes(inode).unwrap().xattrs.others);
    }
    let (name, value, mode) = (Bytes::from_static(b"user.a"), Bytes::new(), XattrMode::Any);
    files.mutate(Mutation::SetXattr { inode, name, value, mode });
    let xattrs = files.machine.attributes(inode).unwrap().xattrs;
    assert!(xattrs.others && xattrs.access_acl && xattrs.default_acl);
    let names = [AclKind::Access.xattr_name(), AclKind::Default.xattr_name(), "user.a"];
    let names = names.map(|name| Bytes::from_static(name.as_bytes())).to_vec();
    assert_eq!(files.machine.ask(Query::Xattrs { inode }), Ok(QueryResult::Names(names)));
}

#[test]
fn a_mode_that_is_not_its_lists_is_found() {
    let mut files = Files::on(Machine::new());
    let inode = files.make(ROOT, "a", NewNode::File);
    files.set_acl(inode, AclKind::Access, Some(&list(7, 6, 0, 5, 1))).unwrap();
    let key = keys::inode(inode);
    let (sequence, sound): (_, records::Inode) = read::latest(&files.machine.base, &key).unwrap().unwrap();
    let wrong = |change: &dyn Fn(&mut records::Inode)| {
        let mut base = files.machine.base.clone();
        let mut record = sound.clone();
        change(&mut record);
        let value = records::encode_versioned(sequence, &record);
        base.0.insert(key.clone().into(), value.into());
        crate::invariants::check(&base).unwrap()
    };
    assert_eq!(wrong(&|_| {}), Vec::<String>::new());
    assert_eq!(wrong(&|inode| inode.mode = 0o641).len(), 1);
    assert_eq!(wrong(&|inode| inode.access_acl = false).len(), 1);
    assert_eq!(wrong(&|inode| inode.default_acl = true).len(), 1);
}
