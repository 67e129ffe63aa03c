//! The index of multipart uploads, and how an object that shares the blocks of its parts counts towards a quota.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::metadata::{Mutation, OpenMode, Query, QueryResult};
use cairn_proto::protocol::publication::{Condition, Content, Publication, UPLOADS_DIRECTORY};
use cairn_proto::protocol::quotas::Quota;
use cairn_proto::tunables::Tunables;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::tree::Files;
use crate::command::{Action, CatalogChange, Outcome};
use crate::migrate::rules::Rule;
use crate::test_kit::builders::{ROOT, allocation, copy, link, move_to, named, remove_directory, rename_in, unlink};
use crate::usage::rows;

const LEVEL: u32 = Rule::ProtectedNames.level();
const LIMIT: u64 = 8192;

/// A directory with a quota, which the only part of an upload fills completely.
struct Bucket {
    files: Files,
    root: InodeId,
    upload: InodeId,
    part: InodeId,
}

impl Bucket {
    fn new(level: u32, is_gateway: bool) -> Self {
        let (mut files, certificate) = (Files::at_level(level), "client".to_owned());
        files.machine.act(Action::Grant { certificate: certificate.clone(), grant: Some(Grant::ALL) });
        if is_gateway {
            let certificate = certificate.clone();
            files.machine.act(Action::ChangeCatalog(CatalogChange::AppointGateway { certificate }));
        }
        let opened = files.machine.act(Action::OpenSessionOf { client: "test".into(), slots: 4, certificate });
        let Outcome::Session { session, .. } = opened else { panic!("{opened:?}") };
        files.session = session;
        let root = files.directory(ROOT, "bucket");
        let uploads = files.directory(root, UPLOADS_DIRECTORY);
        let upload = files.directory(uploads, "id");
        let (part, _) = files.file(upload, "00001");
        files.mutate(allocation(part, 0, LIMIT));
        let mut bucket = Self { files, root, upload, part };
        bucket.limit(root, LIMIT);
        bucket
    }

    fn limit(&mut self, directory: InodeId, bytes: u64) {
        let quota = Quota { bytes: Some(bytes), inodes: None };
        assert_eq!(self.files.machine.act(Action::SetQuota { directory, quota, manager: None }), Outcome::Done);
    }

    fn assemble(&mut self, parent: InodeId) -> Result<InodeId, FsError> {
        let (open, (mode, umask, uid, gid, exclusive_lease)) = (OpenMode::Write, Default::default());
        let create =
            Mutation::CreateUnnamed { parent, mode, umask, uid, gid, open, exclusive_lease, may_be_named: true };
        let file = self.files.machine.make_node(self.files.session, create)?.inode;
        self.files.attempt(copy(self.part, file, 0, LIMIT)).map(|()| file)
    }

    fn publish(&mut self, file: InodeId, name: &str) -> Result<(), FsError> {
        let (parent, name, content, condition) = (self.root, named(name), Content::Unnamed(file), Condition::Any);
        let (mode, umask, uid, gid, xattrs, label) = Default::default();
        let new = Publication { parent, name, content, condition, mode, umask, uid, gid, xattrs, label };
        self.files.attempt(Mutation::Publish(Box::new(new)))
    }

    fn used(&self) -> u64 {
        self.files.check();
        rows::get(&self.files.machine.base, self.root).unwrap().unwrap().total.usage().bytes
    }
}

#[test]
fn an_object_fits_wherever_its_parts_fit() {
    let mut bucket = Bucket::new(LEVEL, true);
    let [abandoned, file, second] = [(); 3].map(|()| bucket.assemble(bucket.root).unwrap());
    assert_eq!(bucket.used(), LIMIT);
    bucket.files.mutate(Mutation::Release { opens: vec![(abandoned, OpenMode::Write)] });
    assert_eq!(bucket.files.attempt(link(file, bucket.root, "object")), Err(FsError::QuotaExceeded));
    assert_eq!(bucket.publish(file, "object"), Err(FsError::QuotaExceeded), "the part still counts");
    bucket.files.mutate(unlink(bucket.upload, "00001"));
    assert_eq!((bucket.publish(file, "object"), bucket.used()), (Ok(()), LIMIT));
    assert_eq!(bucket.publish(second, "second"), Err(FsError::QuotaExceeded), "the same part pays only once");
}

#[test]
fn no_sequence_of_calls_during_completions_exceeds_a_quota() {
    let mut published = 0;
    for seed in 0..cairn_testing::size(40, 80, 4000) as u64 {
        let (mut bucket, mut assembled, rng) =
            (Bucket::new(LEVEL, true), Vec::<InodeId>::new(), &mut StdRng::seed_from_u64(seed));
        let (root, upload, part) = (bucket.root, bucket.upload, bucket.part);
        let calls = [
            move_to(upload, "00001", root),
            move_to(root, "00001", upload),
            link(part, root, "kept"),
            unlink(root, "kept"),
            unlink(upload, "00001"),
            allocation(part, 0, LIMIT),
            Mutation::Open { inode: part, mode: OpenMode::Read, exclusive_lease: false },
            Mutation::Release { opens: vec![(part, OpenMode::Read)] },
        ];
        for step in 0..30 {
            match (rng.random_range(0..4), assembled.choose(rng).copied()) {
                (0, _) | (_, None) => assembled.extend(bucket.assemble(root).ok()),
                (1, Some(file)) => published += u32::from(bucket.publish(file, &step.to_string()).is_ok()),
                _ => _ = bucket.files.attempt(calls.choose(rng).unwrap().clone()),
            }
            assert!(bucket.used() <= LIMIT, "seed {seed}, step {step}");
        }
    }
    assert!(published > 0);
}

#[test]
fn any_other_copy_counts_in_full() {
    let refused = Err(FsError::QuotaExceeded);
    for (level, is_gateway) in [(LEVEL, false), (LEVEL - 1, true)] {
        let mut bucket = Bucket::new(level, is_gateway);
        assert_eq!(bucket.assemble(bucket.root), refused);
    }
    let changes: [fn(&mut Bucket) -> Mutation; 3] = [
        |bucket| move_to(bucket.upload, "00001", bucket.root),
        |bucket| link(bucket.part, bucket.upload, "00002"),
        |bucket| rename_in(bucket.root, UPLOADS_DIRECTORY, "other"),
    ];
    for change in changes {
        let mut bucket = Bucket::new(LEVEL, true);
        let change = change(&mut bucket);
        bucket.files.mutate(change);
        assert_eq!(bucket.assemble(bucket.root), refused);
    }
    // The parts have not passed the inner quota.
    let mut bucket = Bucket::new(LEVEL, true);
    let inner = bucket.files.directory(bucket.root, "inner");
    bucket.limit(bucket.root, 10 * LIMIT);
    bucket.limit(inner, LIMIT - 1);
    assert_eq!(bucket.assemble(inner), refused);
}

#[test]
fn the_index_lists_the_uploads_below_a_directory_in_pages() {
    let mut files = Files::at_level(LEVEL);
    let (bucket, outside) = (files.directory(ROOT, "bucket"), files.directory(ROOT, "outside"));
    let near = files.directory(bucket, "near");
    let far = files.directory(near, "far");
    [bucket, outside, near, far].into_iter().for_each(|holder| _ = files.directory(holder, UPLOADS_DIRECTORY));
    let list = |files: &Files| {
        let (mut all, mut position, mut pages) = (Vec::new(), Some(0), 0);
        while let Some(from) = position {
            let page = files.machine.ask(Query::UploadHolders { directory: bucket, from });
            let Ok(QueryResult::UploadHolders { found, next }) = page else { panic!("{page:?}") };
            all.extend(found);
            (position, pages) = (next, pages + 1);
        }
        (all, pages)
    };
    for (server_page_entries, pages) in [(1, 4), (3, 2), (4, 1)] {
        Tunables { server_page_entries, ..Tunables::PRODUCTION }.install();
        assert_eq!(list(&files), (vec![(near, 1), (far, 2)], pages));
    }
    Tunables::PRODUCTION.install();
    files.mutate(remove_directory(near, UPLOADS_DIRECTORY));
    files.mutate(move_to(ROOT, "outside", near));
    assert_eq!(list(&files), (vec![(outside, 2), (far, 2)], 1));
    files.check();
}
