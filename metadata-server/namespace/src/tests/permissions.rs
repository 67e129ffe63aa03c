//! The permissions of replacements and copies, against a model of Linux's access check, and changes of single bits.

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::inode_flags::FLAGS_XATTR;
use cairn_proto::permissions::Permissions;
use cairn_proto::posix_acl::{AclEntry, AclKind, AclTag, PosixAcl};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, Mutation, NewNode, OpenMode, Query, QueryResult, XattrMode};
use cairn_proto::protocol::publication::{Condition, Content, Publication};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::tree::Files;
use crate::migrate::FORMAT;
use crate::test_kit::builders::{ROOT, chmod, named};

const READ: u32 = 4;
const WRITE: u32 = 2;

fn publication(parent: InodeId, name: &str, content: Content, uid: u32) -> Box<Publication> {
    let (name, condition, (xattrs, label)) = (named(name), Condition::Any, Default::default());
    Box::new(Publication { parent, name, content, condition, mode: 0o666, umask: 0o022, uid, gid: 19, xattrs, label })
}

fn put(name: &str, content: Content) -> Mutation {
    Mutation::PublishFile { publication: publication(ROOT, name, content, 0), groups: Vec::new(), source: None }
}

fn data() -> Content {
    Content::Inline("data".into())
}

/// Returns permissions for the users 1 to 3 and the groups 11 to 13.
fn random_permissions(rng: &mut StdRng) -> Permissions {
    use AclTag::{Group, GroupObj, Mask, Other, User, UserObj};
    let mut tags = vec![UserObj, User(1), User(2), User(3), GroupObj, Group(11), Group(12), Group(13), Mask, Other];
    let has_acl = rng.random();
    tags.retain(|tag| match tag {
        User(_) | Group(_) => has_acl && rng.random_bool(0.3),
        Mask => has_acl,
        UserObj | GroupObj | Other => true,
    });
    let entries = tags.into_iter().map(|tag| AclEntry { tag, permissions: rng.random_range(0..8) });
    let acl = PosixAcl::new(entries.collect()).unwrap();
    let (uid, gid) = (rng.random_range(1..4), rng.random_range(11..14));
    Permissions { uid, gid, mode: acl.permission_bits(), acl: has_acl.then(|| acl.to_xattr()) }
}

/// The check of Linux, except that the owner passes, who could change the mode.
fn may(file: &Permissions, uid: u32, groups: &[u32], bit: u32) -> bool {
    let (mask, other) = (file.mode >> 3 & 7, file.mode & 7);
    let bits = match file.acl.as_ref().filter(|_| mask != 0) {
        _ if uid == 0 || uid == file.uid => 7,
        None if groups.contains(&file.gid) => mask,
        None => other,
        Some(acl) => {
            let acl = PosixAcl::from_xattr(acl).unwrap().unwrap();
            let of = |tag| acl.entries().iter().find(|entry| entry.tag == tag).map(|entry| entry.permissions);
            let tags = groups.iter().map(|gid| AclTag::Group(*gid));
            let tags = tags.chain(groups.contains(&file.gid).then_some(AclTag::GroupObj));
            let found = of(AclTag::User(uid)).or(tags.filter_map(of).reduce(|all, bits| all | bits));
            found.map_or(other, |bits| u32::from(bits) & mask)
        }
    };
    bits & bit != 0
}

impl Files {
    fn permissions(&self, inode: InodeId) -> Permissions {
        let acl = match self.machine.ask(Query::Xattr { inode, name: AclKind::Access.xattr_name().into() }) {
            Ok(QueryResult::Bytes(value)) => Some(value),
            Err(FsError::NoAttribute) => None,
            other => panic!("{other:?}"),
        };
        Permissions::of(&self.machine.attributes(inode).unwrap(), acl)
    }

    fn set_list(&mut self, inode: InodeId, kind: AclKind, acl: Option<Bytes>) {
        self.mutate(Mutation::SetAcl { inode, kind, acl, clear_sgid: false });
    }

    fn published(&mut self, mutation: Mutation) -> Permissions {
        let attributes = self.machine.make_node(self.session, mutation).unwrap();
        assert_eq!(self.machine.attributes(attributes.inode), Ok(attributes));
        self.permissions(attributes.inode)
    }
}

#[test]
fn a_replacement_keeps_the_permissions_and_a_copy_gains_no_reader() {
    let memberships: Vec<Vec<u32>> = (0..16)
        .map(|set| {
            [11, 12, 13, 19].into_iter().zip(0..).filter(|(_, at)| set >> at & 1 == 1).map(|(gid, _)| gid).collect()
        })
        .collect();
    for seed in 0..cairn_testing::size(40, 80, 4000) as u64 {
        let (mut files, rng) = (Files::at_level(FORMAT), &mut StdRng::seed_from_u64(seed));
        let parent = files.directory(ROOT, "bucket");
        for round in 0..30 {
            let name = round.to_string();
            files.set_list(parent, AclKind::Default, random_permissions(rng).acl);
            let old = rng.random_bool(0.7).then(|| random_permissions(rng));
            let replaced = old.as_ref().map(|old| {
                let (inode, _) = files.file(parent, &name);
                let changes = AttributeChanges { uid: Some(old.uid), gid: Some(old.gid), ..Default::default() };
                files.mutate(Mutation::SetAttributes { inode, changes });
                files.set_list(inode, AclKind::Access, old.acl.clone());
                files.mutate(chmod(inode, old.mode | rng.random_range(0..8) << 9));
                inode
            });
            if let Some(inode) = replaced.filter(|_| rng.random_bool(0.2)) {
                files.mutate(Mutation::Link { inode, parent: ROOT, name: named(&name) });
            }
            if round % 10 == 5 {
                files.snapshot(ROOT);
            }
            let source = match rng.random_range(0..4) {
                0 => None,
                1 => old.clone(),
                _ => Some(random_permissions(rng)),
            };
            let (uid, groups) = (rng.random_range(0..5), memberships[rng.random_range(8..16)].clone());
            let content = if rng.random() {
                data()
            } else {
                let (mode, umask, gid, open) = (0o600, 0o022, 19, OpenMode::Write);
                let (exclusive_lease, may_be_named) = (false, true);
                let create =
                    Mutation::CreateUnnamed { parent, mode, umask, uid, gid, open, exclusive_lease, may_be_named };
                Content::Unnamed(files.machine.make_node(files.session, create).unwrap().inode)
            };
            let new = files.published(Mutation::PublishFile {
                publication: publication(parent, &name, content, uid),
                groups: groups.clone(),
                source: source.clone().map(Box::new),
            });
            let case = format!("seed {seed}: {uid} in {groups:?} made {new:?} of {old:?} and {source:?}");
            match &old {
                Some(old) if source.as_ref().is_none_or(|source| source == old) => {
                    let uid = if may(old, uid, &groups, WRITE) { old.uid } else { uid };
                    // An entry for the former owner has had no effect so far.
                    if uid == old.uid || source.is_none() {
                        assert_eq!(new, Permissions { uid, ..old.clone() }, "{case}");
                    }
                }
                Some(old) => assert!(new.gid == old.gid && new.mode & !old.mode == 0, "{case}"),
                None if source.is_none() => {
                    let plain = Mutation::Publish(publication(parent, "plain", data(), uid));
                    assert_eq!(new, files.published(plain), "{case}");
                }
                None => assert_eq!(new.uid, uid, "{case}"),
            }
            for (reader, groups) in (1..6).flat_map(|reader| memberships.iter().map(move |groups| (reader, groups))) {
                let could = old.iter().chain(&source).all(|file| may(file, reader, groups, READ));
                assert!(reader == uid || could || !may(&new, reader, groups, READ), "{reader} in {groups:?}, {case}");
            }
        }
        files.check();
    }
}

#[test]
fn only_publish_file_keeps_the_name_of_a_link_or_of_a_private_file_private() {
    let mut files = Files::at_level(FORMAT);
    let inode = files.make(ROOT, "file", NewNode::File);
    files.make(ROOT, "link", NewNode::Symlink("file".into()));
    files.mutate(chmod(inode, 0o600));
    assert_eq!(files.attempt(put("directory", Content::Directory)), Err(FsError::Invalid));
    let source = Some(Box::new(Permissions { acl: Some("no list".into()), ..files.permissions(inode) }));
    let invalid = Mutation::PublishFile { publication: publication(ROOT, "file", data(), 0), groups: vec![], source };
    assert_eq!(files.attempt(invalid), Err(FsError::Invalid));
    let steps = [put("link", data()), put("file", data()), Mutation::Publish(publication(ROOT, "file", data(), 0))];
    assert_eq!(steps.map(|step| files.published(step).mode), [0o600, 0o600, 0o644]);
    files.check();
}

#[test]
fn a_change_of_bits_is_a_chmod_of_the_present_mode() {
    let (mut files, rng) = (Files::at_level(FORMAT), &mut StdRng::seed_from_u64(0));
    let [inode, twin] = ["a", "b"].map(|name| files.make(ROOT, name, NewNode::File));
    for _ in 0..200 {
        let acl = random_permissions(rng).acl;
        for file in [inode, twin] {
            files.set_list(file, AclKind::Access, acl.clone());
        }
        let [set, clear] = [(); 2].map(|()| rng.random::<u32>() & rng.random::<u32>());
        files.mutate(Mutation::ChangeMode { inode, set, clear });
        files.mutate(chmod(twin, (files.permissions(twin).mode | set) & !clear & 0o7777));
        assert_eq!(files.permissions(inode), files.permissions(twin));
    }
    files.check();
}

#[test]
fn only_an_append_only_file_can_lose_its_setgid_bit_despite_a_flag() {
    for (node, flag, is_allowed) in
        [(NewNode::File, "a", true), (NewNode::File, "i", false), (NewNode::Directory, "a", false)]
    {
        let mut files = Files::at_level(FORMAT);
        let inode = files.make(ROOT, "a", node);
        files.mutate(Mutation::SetXattr { inode, name: FLAGS_XATTR.into(), value: flag.into(), mode: XattrMode::Any });
        assert_eq!(files.attempt(Mutation::ChangeMode { inode, set: 0, clear: 0o6000 }).is_ok(), is_allowed);
        for refused in [Mutation::ChangeMode { inode, set: 0, clear: 0o2004 }, put("a", data())] {
            assert_eq!(files.attempt(refused), Err(FsError::NotPermitted));
        }
    }
}
