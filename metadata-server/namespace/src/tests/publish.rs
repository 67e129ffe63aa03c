//! Publications, conditional removals and listings by name, against a model of one directory.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::{DataVersion, InodeId};
use cairn_proto::limits::XATTR_VALUE_MAX_BYTES;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, Mutation, NodeKind, OpenMode, Query, QueryResult};
use cairn_proto::protocol::publication::{CONTENTS_XATTRS_MAX, Condition, Content, LABEL_MAX_BYTES, Publication};
use cairn_proto::protocol::quotas::Quota;
use cairn_proto::tunables::{Tunables, tunables};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::tree::Files;
use crate::command::{Action, Outcome};
use crate::migrate::rules::Rule;
use crate::test_kit::builders::{ROOT, named};

const NAMES: [&str; 6] = ["a", "a-b", "a.b", "ab", "b", "é"];

fn publication(name: &str, content: Content, condition: Condition) -> Publication {
    let (parent, name, (umask, xattrs, label)) = (ROOT, named(name), Default::default());
    Publication { parent, name, content, condition, mode: 0o644, umask, uid: 1, gid: 2, xattrs, label }
}

impl Files {
    fn publish(&mut self, new: Publication) -> Result<Attributes, FsError> {
        self.machine.make_node(self.session, Mutation::Publish(Box::new(new)))
    }

    fn unnamed(&mut self, may_be_named: bool) -> InodeId {
        let (parent, open, (mode, umask, uid, gid, exclusive_lease)) = (ROOT, OpenMode::Write, Default::default());
        let create = Mutation::CreateUnnamed { parent, mode, umask, uid, gid, open, exclusive_lease, may_be_named };
        let inode = self.machine.make_node(self.session, create).unwrap().inode;
        self.write(inode, 0);
        inode
    }

    /// Lists the root by name, and returns the entries and the number of pages.
    fn scan(&self, limit: u32) -> (BTreeMap<String, (InodeId, Bytes)>, usize) {
        let (mut found, mut from) = (BTreeMap::new(), Bytes::new());
        for pages in 1.. {
            let query = Query::Scan { directory: ROOT, from: from.clone(), limit };
            let Ok(QueryResult::Scanned { entries, end }) = self.machine.ask(query) else { panic!() };
            for entry in entries {
                assert!(entry.name.as_bytes() >= &from[..], "the names are in order");
                from = [entry.name.as_bytes(), b"\0"].concat().into();
                let (attributes, label) = entry.state.unwrap();
                found.insert(String::from_utf8(entry.name.as_bytes().to_vec()).unwrap(), (attributes.inode, label));
            }
            if end {
                return (found, pages);
            }
        }
        unreachable!()
    }

    fn cookies(&self) -> Vec<u64> {
        let query = Query::ReadDirectory { inode: ROOT, after: 0, up_to: u64::MAX, limit: 10, attributes: false };
        let Ok(QueryResult::Entries { entries, .. }) = self.machine.ask(query) else { panic!() };
        entries.iter().map(|entry| entry.cookie).collect()
    }
}

fn expected(condition: &Condition, old: Option<(Attributes, &Bytes)>) -> Result<(), FsError> {
    let is_met = match (condition, old) {
        (Condition::Any, _) | (Condition::Absent, None) => true,
        (Condition::Absent, Some(_)) => return Err(FsError::Exists),
        (_, None) => return Err(FsError::NotFound),
        (Condition::Unchanged { inode, data_version }, Some((old, _))) => {
            (*inode, *data_version) == (old.inode, old.data_version)
        }
        (Condition::Labeled(wanted), Some((_, label))) => wanted == label,
    };
    if is_met { Ok(()) } else { Err(FsError::Stale) }
}

#[test]
fn the_contents_of_a_file_have_the_named_attributes_and_all_extents_or_none() {
    let mut files = Files::new();
    let (name, value) = (Bytes::from("user.a"), Bytes::from("value"));
    let new = publication("a", Content::Inline("data".into()), Condition::Any);
    let inode = files.publish(Publication { xattrs: vec![(name.clone(), value.clone())], ..new }).unwrap().inode;
    let ask = |files: &Files, xattrs| files.machine.ask(Query::Contents { inode, xattrs });
    let Ok(QueryResult::Contents { values, extents, .. }) = ask(&files, vec!["user.b".into(), name.clone()]) else {
        panic!()
    };
    assert_eq!(values, [None, Some(value)]);
    assert!(matches!(&extents.unwrap()[..], [only] if only.content == ExtentContent::Inline("data".into())));
    assert!(ask(&files, vec![name.clone(); CONTENTS_XATTRS_MAX]).is_ok());
    assert_eq!(ask(&files, vec![name; CONTENTS_XATTRS_MAX + 1]), Err(FsError::Invalid));

    let inode = files.unnamed(true);
    let ask = |files: &Files| files.machine.ask(Query::Contents { inode, xattrs: Vec::new() });
    assert!(matches!(ask(&files), Ok(QueryResult::Contents { extents: Some(_), .. })));
    files.write(inode, 1 << 30);
    assert!(matches!(ask(&files), Ok(QueryResult::Contents { extents: None, .. })));
}

#[test]
fn publications_and_removals_follow_the_model() {
    for seed in 0..cairn_testing::size(40, 80, 4000) as u64 {
        eprintln!("seed {seed}");
        let (mut files, rng) = (Files::new(), &mut StdRng::seed_from_u64(seed));
        let mut model: BTreeMap<String, (InodeId, Bytes)> = BTreeMap::new();
        for _ in 0..150 {
            let name = *NAMES.choose(rng).unwrap();
            let old = model.get(name).map(|(inode, label)| (files.machine.attributes(*inode).unwrap(), label));
            let (inode, version) = old.map_or((ROOT, 0), |(old, _)| (old.inode, old.data_version.0));
            let conditions = [
                Condition::Any,
                Condition::Absent,
                Condition::Unchanged { inode, data_version: DataVersion(version) },
                Condition::Unchanged { inode, data_version: DataVersion(version + 1) },
                Condition::Unchanged { inode: ROOT, data_version: DataVersion(version) },
                Condition::Labeled("x".into()),
            ];
            let condition = conditions.choose(rng).unwrap().clone();
            let (checked, kind) = (expected(&condition, old), old.map(|(old, _)| old.kind));
            match rng.random_range(0..12) {
                0 if kind == Some(NodeKind::File) => {
                    files.write(inode, 0);
                    model.insert(name.to_owned(), (inode, Bytes::new()));
                }
                1 => drop(files.snapshot(ROOT)),
                2..5 => {
                    let removal = Mutation::RemoveIf { parent: ROOT, name: named(name), condition };
                    let result = files.attempt(removal);
                    assert_eq!(result, checked.and(kind.map(drop).ok_or(FsError::NotFound)));
                    result.iter().for_each(|()| _ = model.remove(name));
                }
                _ => {
                    let content = match rng.random_range(0..4) {
                        0 => Content::Directory,
                        1 => Content::Unnamed(files.unnamed(true)),
                        _ => Content::Inline(vec![7; rng.random_range(0..3)].into()),
                    };
                    let clash = match (kind, &content) {
                        (Some(NodeKind::File), Content::Directory) => Err(FsError::NotDirectory),
                        (Some(NodeKind::Directory), Content::Inline(_) | Content::Unnamed(_)) => {
                            Err(FsError::IsDirectory)
                        }
                        _ => Ok(()),
                    };
                    let label = Bytes::from(*["", "x", "y"].choose(rng).unwrap());
                    let result =
                        files.publish(Publication { label: label.clone(), ..publication(name, content, condition) });
                    assert_eq!(result.map(drop), checked.and(clash));
                    model.extend(result.ok().map(|new| (name.to_owned(), (new.inode, label))));
                }
            }
            Tunables { server_page_entries: 1 + seed as u32 % 9, ..Tunables::PRODUCTION }.install();
            let limit = rng.random_range(1..8);
            let page = limit.min(tunables().server_page_entries.div_ceil(2)) as usize;
            assert_eq!(files.scan(limit), (model.clone(), model.len().div_ceil(page).max(1)));
            // The model of snapshots reads each directory in one page.
            Tunables::PRODUCTION.install();
        }
        files.check();
    }
}

#[test]
fn a_replacement_has_its_own_data_and_attributes_and_the_position_of_the_old_file() {
    let mut files = Files::new();
    let ((old, block), _) = (files.file(ROOT, "a"), files.file(ROOT, "b"));
    let cookies = files.cookies();
    let (xattrs, label) = (vec![("user.a".into(), "value".into())], "label".into());
    let new = Publication { xattrs, label, ..publication("a", Content::Inline("new".into()), Condition::Any) };
    let Attributes { inode, size, uid, gid, mtime, .. } = files.publish(new).unwrap();
    assert_eq!((size, uid, gid, mtime.seconds), (3, 1, 2, files.machine.clock));
    let Ok(QueryResult::Extents { extents, .. }) = files.machine.ask(Query::Extents { inode, from: 0, to: 9 }) else {
        panic!()
    };
    assert_eq!(extents[0].content, ExtentContent::Inline("new".into()));
    assert_eq!(files.machine.ask(Query::Xattrs { inode }), Ok(QueryResult::Names(vec!["user.a".into()])));
    assert_eq!((files.machine.attributes(old), files.is_retained(&block)), (Err(FsError::Stale), false));
    let unnamed = files.unnamed(true);
    files.publish(publication("a", Content::Unnamed(unnamed), Condition::Any)).unwrap();
    assert_eq!(files.cookies(), cookies);
    files.check();
}

#[test]
fn a_publication_beyond_a_limit_or_a_right_changes_nothing() {
    let mut files = Files::new();
    let inline = |bytes: usize| publication("a", Content::Inline(vec![1; bytes].into()), Condition::Any);
    let labeled = |bytes: usize| Publication { label: vec![1; bytes].into(), ..inline(1) };
    let with = |name: &'static str, bytes: usize| Publication {
        xattrs: vec![(name.into(), vec![1; bytes - name.len()].into())],
        ..inline(1)
    };
    for new in [inline(tunables().inline_bytes), labeled(LABEL_MAX_BYTES), with("user.a", XATTR_VALUE_MAX_BYTES)] {
        files.publish(new).unwrap();
    }
    let (linked, private) = (files.file(ROOT, "b").0, files.unnamed(false));
    // Usage is counted in units of 512 bytes, so the three files fill this quota.
    let quota = Quota { bytes: Some(3 * 512), inodes: None };
    assert_eq!(files.machine.act(Action::SetQuota { directory: ROOT, quota, manager: None }), Outcome::Done);
    files.publish(inline(512)).unwrap();
    let before = files.scan(9);
    let refusals = [
        (inline(tunables().inline_bytes + 1), FsError::Invalid),
        (inline(513), FsError::QuotaExceeded),
        (labeled(LABEL_MAX_BYTES + 1), FsError::TooBig),
        (with("user.a", XATTR_VALUE_MAX_BYTES + 1), FsError::TooBig),
        (with("security.capability", 40), FsError::NotSupported),
        (publication("a", Content::Unnamed(linked), Condition::Any), FsError::Invalid),
        (publication("a", Content::Unnamed(private), Condition::Any), FsError::NotFound),
        (Publication { parent: InodeId(999), ..inline(1) }, FsError::NotFound),
    ];
    for (new, error) in refusals {
        assert_eq!(files.publish(new), Err(error));
        assert_eq!(files.scan(9), before);
    }
    files.check();
    assert_eq!(Files::at_level(Rule::Objects.level() - 1).publish(inline(1)), Err(FsError::NotSupported));
}
