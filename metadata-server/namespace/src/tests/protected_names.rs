//! What protects a directory from being removed with its last object, and snapshots from being hidden by an entry.

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, TokenId};
use cairn_proto::posix_acl::{AclEntry, AclKind, AclTag, PosixAcl};
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::catalog::{AccessKey, Credentials, KeyUser};
use cairn_proto::protocol::joining::TokenTerms;
use cairn_proto::protocol::metadata::{AttributeChanges, Mutation, NewNode, RenameMode, TimeChange, XattrMode};
use cairn_proto::protocol::publication::{
    Condition, Content, DELETED_LABEL, IMPLICIT_LABEL, IMPLICIT_UMASK, Publication,
};
use cairn_proto::protocol::quotas::{Quota, Usage};
use cairn_proto::protocol::snapshots::{SNAPSHOTS_DIRECTORY, Schedule};
use cairn_proto::protocol::{FsError, Role};

use super::model_snapshots::create as snapshot_of;
use super::tree::Files;
use crate::command::{Action, CatalogChange, RestoreChange};
use crate::migrate::rules::Rule;
use crate::read;
use crate::test_kit::builders::{ROOT, chmod, creation, link, named, remove_directory, rename, rename_in, unlink};

const LEVEL: u32 = Rule::ProtectedNames.level();

fn publication(parent: InodeId, name: &str, content: Content, label: &'static [u8]) -> Mutation {
    let (name, condition, label, xattrs) = (named(name), Condition::Any, Bytes::from_static(label), Vec::new());
    let (mode, umask, uid, gid) = (0o777, IMPLICIT_UMASK, 1, 2);
    Mutation::Publish(Box::new(Publication { parent, name, content, condition, mode, umask, uid, gid, xattrs, label }))
}

/// Makes the directory `d`, or labels it.
fn labeled(files: &mut Files, parent: InodeId, label: &'static [u8]) -> InodeId {
    files.machine.make_node(files.session, publication(parent, "d", Content::Directory, label)).unwrap().inode
}

fn prune(files: &mut Files, parent: InodeId, label: &'static [u8]) -> Result<(), FsError> {
    let condition = Condition::Labeled(Bytes::from_static(label));
    files.attempt(Mutation::RemoveIf { parent, name: named("d"), condition })
}

fn set_acl(inode: InodeId, kind: AclKind) -> Mutation {
    use AclTag::{GroupObj, Mask, Other, User, UserObj};
    let entries = [(UserObj, 7), (User(5), 0), (GroupObj, 5), (Mask, 5), (Other, 5)];
    let acl = PosixAcl::new(entries.map(|(tag, permissions)| AclEntry { tag, permissions }).to_vec()).unwrap();
    Mutation::SetAcl { inode, kind, acl: Some(acl.to_xattr()), clear_sgid: false }
}

/// Returns the changes of the directory `/d`, each with whether the directory shows it afterwards.
fn changes(inode: InodeId) -> Vec<(Vec<Mutation>, bool)> {
    let (none, set) = (AttributeChanges::default(), |changes| Mutation::SetAttributes { inode, changes });
    let xattr = Mutation::SetXattr { inode, name: "user.a".into(), value: "b".into(), mode: XattrMode::Any };
    vec![
        (vec![chmod(inode, 0o700)], true),
        (vec![chmod(inode, 0o1755)], true),
        (vec![chmod(inode, 0o2755)], true),
        (vec![set_acl(inode, AclKind::Access)], true),
        (vec![set_acl(inode, AclKind::Default)], true),
        (vec![xattr], true),
        (vec![set(AttributeChanges { uid: Some(9), ..none })], false),
        (vec![set(AttributeChanges { gid: Some(9), ..none })], false),
        (vec![set(AttributeChanges { mtime: Some(TimeChange::Now), ..none })], false),
        (vec![rename_in(ROOT, "d", "e"), rename_in(ROOT, "e", "d")], false),
    ]
}

fn bucket(directory: InodeId) -> Action {
    Action::ChangeCatalog(CatalogChange::AddBucket { name: "bucket".into(), directory, within: ROOT })
}

fn grant(folder: InodeId) -> Action {
    Action::Grant { certificate: "guest".into(), grant: Some(Grant { folder, ..Grant::ALL }) }
}

fn token(folder: InodeId, seconds: i64) -> Action {
    let (until, grant) = (Timestamp { seconds, nanos: 0 }, Grant { folder, ..Grant::ALL });
    Action::PutToken { token: TokenId(1), terms: Some(TokenTerms { roles: vec![Role::Mount], uses: 1, until, grant }) }
}

fn attachments(directory: InodeId) -> Vec<Action> {
    let schedule = Schedule { every_s: 3600, keep_last: 1, hourly: 0, daily: 0, weekly: 0, monthly: 0 };
    let user = KeyUser { uid: 1, gid: 2, groups: Vec::new(), read_only: false };
    let key = AccessKey { credentials: Credentials { id: "id".into(), secret: "s".into() }, user, folder: directory };
    vec![
        Action::SetQuota { directory, quota: Quota { bytes: Some(1 << 20), inodes: None }, manager: None },
        Action::SetSnapshotSchedule { directory, schedule: Some(schedule) },
        Action::SetReplicas { folder: directory, replicas: Some(2) },
        Action::ChangeCatalog(CatalogChange::CreateKey { name: "key".into(), key }),
        snapshot_of(directory, "monday"),
        bucket(directory),
        grant(directory),
        token(directory, i64::MAX),
    ]
}

#[test]
fn any_change_ends_the_label_that_lets_a_directory_go_with_its_last_entry() {
    for (index, label) in (0..changes(ROOT).len()).flat_map(|at| [(at, IMPLICIT_LABEL), (at, DELETED_LABEL)]) {
        let mut files = Files::at_level(LEVEL);
        let directory = labeled(&mut files, ROOT, label);
        changes(directory).remove(index).0.into_iter().for_each(|change| files.mutate(change));
        assert_eq!(prune(&mut files, ROOT, label), Err(FsError::Stale), "change {index}");
        assert_eq!(prune(&mut files, ROOT, b""), Ok(()), "a client can still delete it by name");
        files.check();
    }
    let mut files = Files::at_level(LEVEL);
    let directory = labeled(&mut files, ROOT, b"explicit");
    changes(directory).into_iter().flat_map(|(change, _)| change).for_each(|change| files.mutate(change));
    assert_eq!(prune(&mut files, ROOT, b"explicit"), Ok(()), "other labels last");
}

#[test]
fn a_directory_that_was_changed_at_the_previous_level_is_kept() {
    for index in (0..changes(ROOT).len()).filter(|index| changes(ROOT)[*index].1) {
        for (level, expected) in [(LEVEL - 1, Ok(())), (LEVEL, Err(FsError::NotPermitted))] {
            let mut files = Files::at_level(LEVEL - 1);
            let directory = labeled(&mut files, ROOT, IMPLICIT_LABEL);
            changes(directory).remove(index).0.into_iter().for_each(|change| files.mutate(change));
            files.machine.raise_to(level);
            assert_eq!(prune(&mut files, ROOT, IMPLICIT_LABEL), expected, "change {index}");
        }
    }
}

#[test]
fn no_label_lets_a_directory_go_while_anything_is_attached_to_it() {
    for (index, label) in (0..attachments(ROOT).len()).flat_map(|at| [(at, IMPLICIT_LABEL), (at, &b""[..])]) {
        for (level, expected) in [(LEVEL - 1, Ok(())), (LEVEL, Err(FsError::NotPermitted))] {
            let mut files = Files::at_level(LEVEL - 1);
            let directory = labeled(&mut files, ROOT, label);
            files.machine.act(attachments(directory).remove(index));
            files.machine.raise_to(level);
            assert_eq!(prune(&mut files, ROOT, label), expected, "attachment {index}");
            assert_eq!(files.attempt(remove_directory(ROOT, "d")).is_ok(), expected.is_err(), "rmdir is not affected");
        }
    }
    let mut files = Files::at_level(LEVEL);
    let directory = labeled(&mut files, ROOT, DELETED_LABEL);
    files.machine.act(Action::ExpectTransfers { directory, within_s: Some(3600) });
    assert_eq!(prune(&mut files, ROOT, DELETED_LABEL), Err(FsError::NotPermitted));
    files.file(directory, "file");
    assert_eq!(prune(&mut files, ROOT, DELETED_LABEL), Err(FsError::NotEmpty));
}

#[test]
fn what_a_directory_inherits_or_contains_does_not_keep_it() {
    for is_inherited in [true, false] {
        let mut files = Files::at_level(LEVEL);
        let parent = files.directory(ROOT, "parent");
        let earlier = (!is_inherited).then(|| labeled(&mut files, parent, IMPLICIT_LABEL));
        files.mutate(chmod(parent, 0o2770));
        files.mutate(set_acl(parent, AclKind::Default));
        attachments(parent).into_iter().for_each(|action| _ = files.machine.act(action));
        let directory = earlier.unwrap_or_else(|| labeled(&mut files, parent, IMPLICIT_LABEL));
        files.machine.act(token(directory, files.machine.clock + 2));
        files.file(directory, "file");
        files.mutate(unlink(directory, "file"));
        assert_eq!(prune(&mut files, parent, IMPLICIT_LABEL), Ok(()));
    }
}

/// Returns every way to add the name of the snapshots to a directory that contains the file `file`.
fn additions(parent: InodeId, file: InodeId) -> Vec<Mutation> {
    let (name, other) = (SNAPSHOTS_DIRECTORY, (ROOT, "other"));
    vec![
        creation(parent, name, NewNode::Directory),
        creation(parent, name, NewNode::File),
        creation(parent, name, NewNode::Symlink("forged".into())),
        link(file, parent, name),
        rename_in(parent, "file", name),
        rename(other, (parent, name), RenameMode::NoReplace),
        publication(parent, name, Content::Directory, IMPLICIT_LABEL),
        publication(parent, name, Content::Inline("forged".into()), b""),
    ]
}

#[test]
fn no_new_entry_hides_snapshots() {
    type Case = (u32, fn(InodeId) -> Vec<Action>, bool);
    let cases: [Case; 7] = [
        (LEVEL, |own| vec![snapshot_of(own, "s")], false),
        (LEVEL, |own| vec![snapshot_of(ROOT, "s"), bucket(own)], false),
        (LEVEL, |own| vec![snapshot_of(ROOT, "s"), grant(own)], false),
        (LEVEL, |_| vec![snapshot_of(ROOT, "s")], true),
        (LEVEL, |own| vec![bucket(own), grant(own)], true),
        (LEVEL, |_| Vec::new(), true),
        (LEVEL - 1, |own| vec![snapshot_of(own, "s")], true),
    ];
    for (case, (level, actions, is_allowed)) in cases.into_iter().enumerate() {
        for (index, is_batch) in (0..additions(ROOT, ROOT).len()).flat_map(|at| [(at, false), (at, true)]) {
            let mut files = Files::at_level(level);
            let (parent, _) = (files.directory(ROOT, "parent"), files.directory(ROOT, "other"));
            let (file, _) = files.file(parent, "file");
            actions(parent).into_iter().for_each(|action| _ = files.machine.act(action));
            let addition = additions(parent, file).remove(index);
            match is_batch {
                true => files.batch(vec![addition]),
                false => assert_eq!(files.attempt(addition).err(), (!is_allowed).then_some(FsError::NotPermitted)),
            }
            let entry = read::entry(&files.machine.base, parent, SNAPSHOTS_DIRECTORY.as_bytes()).unwrap();
            assert_eq!(entry.is_some(), is_allowed, "case {case}, addition {index}");
        }
    }
}

#[test]
fn an_older_entry_with_the_name_of_the_snapshots_stays_usable_and_can_be_restored() {
    let (mut files, name) = (Files::at_level(LEVEL), SNAPSHOTS_DIRECTORY);
    let (directory, other) = (files.directory(ROOT, "directory"), files.directory(ROOT, "other"));
    files.file(directory, name);
    files.file(directory, "new");
    files.snapshot(directory);
    files.mutate(rename_in(directory, "new", name));
    files.mutate(publication(directory, name, Content::Inline("newer".into()), b""));
    files.mutate(rename_in(directory, name, "aside"));
    for (restored, expected) in [(other, Err(FsError::NotPermitted)), (directory, Ok(()))] {
        let (session, growth) = (files.session, Usage::default());
        let begin = RestoreChange::Begin { session, directory: restored, granted: ROOT, growth };
        files.machine.act(Action::ChangeRestore(begin));
        assert_eq!(files.attempt(rename_in(directory, "aside", name)), expected);
    }
    files.check();
}
