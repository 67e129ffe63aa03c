//! The access keys, buckets and certificates of S3 gateways.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, TokenId};
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::catalog::{
    AccessKey, AnonymousReads, BucketCreation, BucketSettings, Credentials, KeyUser, LifecycleRules, MAX_ACCESS_KEYS,
    MAX_BUCKETS,
};
use cairn_proto::protocol::joining::TokenTerms;
use cairn_proto::protocol::metadata::RenameMode;
use cairn_proto::protocol::{FsError, Role};

use super::tree::Files;
use crate::command::{Action, CatalogChange, Outcome};
use crate::migrate::rules::Rule;
use crate::test_kit::builders::{ROOT, chmod, move_to, named, remove_directory, rename, unlink};
use crate::{access, catalog, invariants, keys};

const USER: KeyUser = KeyUser { uid: 1000, gid: 1000, groups: Vec::new(), read_only: false };

impl Files {
    fn change_catalog(&mut self, change: CatalogChange) -> Result<(), FsError> {
        match self.machine.act(Action::ChangeCatalog(change)) {
            Outcome::Catalog(result) => result,
            other => panic!("{other:?}"),
        }
    }

    /// Creates a key whose ID is its name.
    fn create_key(&mut self, name: &str, user: KeyUser, folder: InodeId) -> Result<(), FsError> {
        let key = AccessKey { credentials: Credentials { id: name.into(), secret: "s".into() }, user, folder };
        self.change_catalog(CatalogChange::CreateKey { name: name.into(), key })
    }

    fn add_bucket(&mut self, name: &str, directory: InodeId, within: InodeId) -> Result<(), FsError> {
        self.change_catalog(CatalogChange::AddBucket { name: name.into(), directory, within })
    }

    fn create_key_with(&mut self, name: &str, creation: BucketCreation) -> Result<(), FsError> {
        let credentials = Credentials { id: name.into(), secret: "s".into() };
        let key = AccessKey { credentials, user: USER, folder: ROOT };
        self.change_catalog(CatalogChange::CreateKeyWith { name: name.into(), key, creation })
    }

    fn create_bucket(&mut self, name: &str, directory: InodeId, key: Option<&str>) -> Result<(), FsError> {
        let (name, key) = (name.into(), key.map(Into::into));
        self.change_catalog(CatalogChange::CreateBucket { name, directory, within: ROOT, key })
    }

    fn set_expiry(&mut self, bucket: &str, day_s: Option<u32>) -> Result<(), FsError> {
        self.change_catalog(CatalogChange::SetExpiry { bucket: bucket.into(), day_s })
    }

    fn open_to_everybody(&mut self, bucket: &str) -> Result<(), FsError> {
        let user = KeyUser { read_only: true, ..USER };
        let anonymous = Some(AnonymousReads { user, prefixes: vec![String::new()], may_list: false });
        self.change_catalog(CatalogChange::SetAnonymous { bucket: bucket.into(), anonymous })
    }

    /// Sets rules with the key that has this name and this ID.
    fn set_rules(&mut self, directory: InodeId, within: InodeId, [name, id]: [&str; 2]) -> Result<(), FsError> {
        let lifecycle = Some((name.into(), LifecycleRules { key: id.into(), rules: "[]".into() }));
        self.change_catalog(CatalogChange::SetLifecycle { directory, within, lifecycle })
    }

    fn bucket_settings(&self, directory: InodeId) -> BucketSettings {
        catalog::settings(&self.machine.base, directory).unwrap()
    }

    /// Returns the IDs of the keys and the names of the buckets that a gateway with this grant receives.
    fn known_to(&self, grant: Grant) -> (String, String) {
        let reply = catalog::fetch_all(&self.machine.base, &grant, None, None).unwrap();
        let (Some((_, keys)), Some((_, buckets))) = reply else { panic!() };
        let keys: Vec<_> = keys.into_iter().map(|(key, _)| key.credentials.id).collect();
        (keys.join(" "), buckets.into_iter().map(|(bucket, _)| bucket.name).collect::<Vec<_>>().join(" "))
    }
}

#[test]
fn the_catalog_needs_its_feature_level() {
    let mut files = Files::at_level(Rule::Objects.level() - 1);
    let before = files.machine.base.clone();
    assert_eq!(files.create_key("a", USER, ROOT), Err(FsError::NotSupported));
    assert_eq!(files.add_bucket("a", ROOT, ROOT), Err(FsError::NotSupported));
    assert!(files.machine.base == before);
}

#[test]
fn a_retry_succeeds_and_another_use_of_a_name_fails() {
    let mut files = Files::new();
    let (one, two, (file, _)) = (files.directory(ROOT, "one"), files.directory(ROOT, "two"), files.file(ROOT, "file"));
    for _ in 0..2 {
        assert_eq!((files.create_key("a", USER, one), files.add_bucket("a", one, ROOT)), (Ok(()), Ok(())));
    }
    assert_eq!(files.create_key("a", USER, two), Err(FsError::Exists));
    assert_eq!(files.create_key("b", USER, file), Err(FsError::NotDirectory));
    assert_eq!(files.add_bucket("a", two, ROOT), Err(FsError::Exists));
    assert_eq!(files.add_bucket("b", one, ROOT), Err(FsError::Exists));
    assert_eq!(files.add_bucket("b", file, ROOT), Err(FsError::NotDirectory));
    assert_eq!(files.add_bucket("b", two, one), Err(FsError::NotFound), "the directory is outside the grant");
    assert_eq!(files.known_to(Grant::ALL), ("a".into(), "a".into()));
    for expected in [Ok(()), Err(FsError::NotFound)] {
        assert_eq!(files.change_catalog(CatalogChange::RemoveKey { name: "a".into() }), expected);
        assert_eq!(files.change_catalog(CatalogChange::RemoveBucket { name: "a".into() }), expected);
    }
    assert_eq!(files.known_to(Grant::ALL), Default::default());
    files.machine.attributes(one).unwrap();
    files.machine.check();
}

#[test]
fn a_bucket_follows_its_directory_and_ends_with_it() {
    let mut files = Files::new();
    let [moved, removed, above] = ["moved", "removed", "above"].map(|name| files.directory(ROOT, name));
    let replaced = files.directory(above, "moved");
    for (name, directory) in [("moved", moved), ("removed", removed), ("replaced", replaced)] {
        files.add_bucket(name, directory, ROOT).unwrap();
    }
    files.create_key("a", USER, removed).unwrap();
    files.mutate(remove_directory(ROOT, "removed"));
    files.mutate(move_to(ROOT, "moved", above));
    let listed = catalog::buckets_after(&files.machine.base, "", usize::MAX).unwrap();
    let listed: Vec<_> = listed.into_iter().map(|(bucket, path)| (bucket.name, path)).collect();
    assert_eq!(listed, [("moved".to_owned(), Some(b"/above/moved".to_vec()))]);
    assert_eq!(files.add_bucket("removed", removed, ROOT), Err(FsError::NotFound));
    assert_eq!(files.add_bucket("removed", above, ROOT), Ok(()));
    assert_eq!(catalog::keys_after(&files.machine.base, "", usize::MAX).unwrap()[0].path, None);
    files.machine.check();
}

#[test]
fn a_gateway_learns_only_what_its_grant_covers() {
    let mut files = Files::new();
    let (inside, outside) = (files.directory(ROOT, "inside"), files.directory(ROOT, "outside"));
    files.add_bucket("inside", inside, ROOT).unwrap();
    files.add_bucket("outside", outside, ROOT).unwrap();
    files.create_key("above", USER, ROOT).unwrap();
    files.create_key("group", KeyUser { groups: vec![5], ..USER }, inside).unwrap();
    files.create_key("reader", KeyUser { read_only: true, ..USER }, inside).unwrap();
    files.create_key("root", KeyUser { uid: 0, ..USER }, inside).unwrap();
    let confined = Grant { folder: inside, ..Grant::ALL };
    assert_eq!(files.known_to(Grant::ALL), ("above group reader root".into(), "inside outside".into()));
    assert_eq!(files.known_to(confined), ("group reader root".into(), "inside".into()));
    assert_eq!(files.known_to(Grant { users: (1000, 1000), ..confined }).0, "reader");
    assert_eq!(files.known_to(Grant { read_only: true, ..confined }).0, "reader");
}

#[test]
fn only_the_parts_that_have_changed_are_sent_again() {
    let (mut files, mut known) = (Files::new(), (None, None));
    let mut changed = |files: &Files| {
        let (keys, buckets) = catalog::fetch_all(&files.machine.base, &Grant::ALL, known.0, known.1).unwrap();
        let (keys, buckets) = (keys.map(|(version, _)| version), buckets.map(|(version, _)| version));
        known = (keys.or(known.0), buckets.or(known.1));
        (keys.is_some(), buckets.is_some())
    };
    assert_eq!(changed(&files), (true, true));
    let directory = files.directory(ROOT, "a");
    assert_eq!(changed(&files), (false, false));
    files.create_key("a", USER, ROOT).unwrap();
    assert_eq!(changed(&files), (true, false));
    files.change_catalog(CatalogChange::RemoveKey { name: "a".into() }).unwrap();
    assert_eq!(changed(&files), (true, false));
    files.add_bucket("a", directory, ROOT).unwrap();
    assert_eq!(changed(&files), (false, true));
    files.mutate(remove_directory(ROOT, "a"));
    assert_eq!(changed(&files), (false, true));
    files.machine.act(Action::Grant { certificate: "a".into(), grant: None });
    assert_eq!(changed(&files), (true, true));
}

#[test]
fn the_numbers_of_keys_and_buckets_are_limited_and_listings_have_pages() {
    let mut files = Files::new();
    for number in 0..MAX_ACCESS_KEYS {
        files.create_key(&format!("k{number}"), USER, ROOT).unwrap();
    }
    for number in 0..MAX_BUCKETS {
        let directory = files.directory(ROOT, &format!("b{number}"));
        files.add_bucket(&format!("b{number}"), directory, ROOT).unwrap();
    }
    assert_eq!(files.create_key("more", USER, ROOT), Err(FsError::NoSpace));
    assert_eq!(files.add_bucket("more", ROOT, ROOT), Err(FsError::NoSpace));
    files.change_catalog(CatalogChange::RemoveKey { name: "k1".into() }).unwrap();
    files.mutate(remove_directory(ROOT, "b1"));
    assert_eq!((files.create_key("more", USER, ROOT), files.add_bucket("more", ROOT, ROOT)), (Ok(()), Ok(())));
    files.machine.check();

    let view = &files.machine.base;
    let count = |page: &dyn Fn(&str) -> Vec<String>| {
        let pages = std::iter::successors(Some(page("")), |names| names.last().map(|last| page(last)));
        let sizes: Vec<u64> = pages.map(|names| names.len() as u64).collect();
        assert!(sizes.len() > 3, "{sizes:?}");
        sizes.iter().sum::<u64>()
    };
    let keys = |after: &str| catalog::keys_after(view, after, 1 << 20).unwrap();
    let buckets = |after: &str| catalog::buckets_after(view, after, 1 << 20).unwrap();
    assert_eq!(count(&|after| keys(after).into_iter().map(|key| key.name).collect()), MAX_ACCESS_KEYS);
    assert_eq!(count(&|after| buckets(after).into_iter().map(|(bucket, _)| bucket.name).collect()), MAX_BUCKETS);
}

#[test]
fn a_certificate_is_a_gateway_until_its_grant_changes() {
    let mut files = Files::new();
    let is_gateway = |files: &Files| access::gateway_grant(&files.machine.base, "a").unwrap().is_some();
    let appoint = || CatalogChange::AppointGateway { certificate: "a".into() };
    assert_eq!(files.change_catalog(appoint()), Err(FsError::NotFound));
    for (grant, expected) in [(Some(Grant::ALL), true), (None, false), (Some(Grant::ALL), true)] {
        files.machine.act(Action::Grant { certificate: "a".into(), grant });
        assert!(!is_gateway(&files));
        assert_eq!((files.change_catalog(appoint()).is_ok(), is_gateway(&files)), (expected, expected));
    }

    let until = Timestamp { seconds: i64::MAX, nanos: 0 };
    let terms = TokenTerms { roles: vec![Role::Mount], uses: 2, until, grant: Grant::ALL };
    files.machine.act(Action::PutToken { token: TokenId(1), terms: Some(terms.clone()) });
    files.change_catalog(CatalogChange::PutToken { token: TokenId(2), terms }).unwrap();
    assert_eq!(catalog::summary(&files.machine.base).unwrap().tokens, [TokenId(2)]);
    for (token, expected) in [(1, false), (2, true), (1, false), (2, true)] {
        files.machine.act(Action::UseToken { token: TokenId(token), mounts: vec!["a".into()] });
        assert_eq!(is_gateway(&files), expected);
    }
}

#[test]
fn the_check_finds_a_damaged_catalog() {
    let mut files = Files::new();
    files.create_key("a", USER, ROOT).unwrap();
    files.add_bucket("a", ROOT, ROOT).unwrap();
    for (lost, violation) in [
        (keys::access_key("a"), "there are 0 access keys, but the counter is 1"),
        (keys::bucket("a"), "maps to bucket a, which does not refer to it"),
        (keys::bucket_by_directory(ROOT), "bucket a is not indexed"),
    ] {
        let mut damaged = files.machine.base.clone();
        damaged.0.remove(&lost[..]);
        let found = invariants::check(&damaged).unwrap();
        assert!(found.iter().any(|text| text.contains(violation)), "{found:?}");
    }
}

#[test]
fn settings_and_restricted_keys_need_their_feature_level() {
    let mut files = Files::at_level(6);
    let directory = files.directory(ROOT, "a");
    files.create_key("k", USER, ROOT).unwrap();
    files.add_bucket("a", directory, ROOT).unwrap();
    let before = files.machine.base.clone();
    let results = [
        files.create_key_with("other", BucketCreation::Refused),
        files.create_bucket("a", directory, None),
        files.open_to_everybody("a"),
        files.set_expiry("a", Some(1)),
        files.set_rules(directory, ROOT, ["k", "k"]),
    ];
    assert_eq!(results, [Err(FsError::NotSupported); 5]);
    assert!(files.machine.base == before);
}

#[test]
fn a_client_creates_a_bucket_only_from_an_empty_directory_and_with_a_key_that_may() {
    let mut files = Files::at_level(7);
    let [full, empty, expiring] = ["full", "empty", "expiring"].map(|name| files.directory(ROOT, name));
    files.file(full, "private");
    files.create_key("plain", USER, ROOT).unwrap();
    files.create_key("elsewhere", USER, full).unwrap();
    files.create_key_with("refused", BucketCreation::Refused).unwrap();
    files.create_key_with("tests", BucketCreation::WithExpiry { day_s: 5 }).unwrap();
    assert_eq!(files.create_key("refused", USER, ROOT), Err(FsError::Exists));
    for key in [None, Some("plain")] {
        assert_eq!(files.create_bucket("full", full, key), Err(FsError::Exists));
    }
    for key in ["refused", "elsewhere", "missing"] {
        assert_eq!(files.create_bucket("empty", empty, Some(key)), Err(FsError::AccessDenied), "{key}");
    }
    assert_eq!(catalog::fetch_all(&files.machine.base, &Grant::ALL, None, None).unwrap().0.unwrap().1.len(), 4);

    files.create_bucket("empty", empty, Some("plain")).unwrap();
    files.create_bucket("expiring", expiring, Some("tests")).unwrap();
    files.file(empty, "uploaded");
    assert_eq!(files.create_bucket("empty", empty, Some("tests")), Ok(()), "a repetition changes nothing");
    assert_eq!([empty, expiring].map(|directory| files.bucket_settings(directory).day_s), [None, Some(5)]);
    files.machine.check();
}

#[test]
fn rules_need_an_administrators_permission_and_a_key_that_may_write() {
    let mut files = Files::at_level(7);
    let (bucket, other) = (files.directory(ROOT, "a"), files.directory(ROOT, "other"));
    files.add_bucket("a", bucket, ROOT).unwrap();
    files.create_key("k", USER, bucket).unwrap();
    files.create_key("reader", KeyUser { read_only: true, ..USER }, ROOT).unwrap();
    files.create_key("elsewhere", USER, other).unwrap();
    assert_eq!(files.set_rules(bucket, ROOT, ["k", "k"]), Err(FsError::NotPermitted));
    assert_eq!(files.set_expiry("missing", Some(1)), Err(FsError::NotFound));
    files.set_expiry("a", Some(1)).unwrap();
    for key in [["reader"; 2], ["elsewhere"; 2], ["missing"; 2], ["k", "reader"]] {
        assert_eq!(files.set_rules(bucket, ROOT, key), Err(FsError::AccessDenied), "{key:?}");
    }
    assert_eq!(files.set_rules(bucket, other, ["k", "k"]), Err(FsError::NotFound), "outside the grant");
    assert_eq!(files.set_rules(other, ROOT, ["elsewhere"; 2]), Err(FsError::NotFound), "no bucket");
    files.set_rules(bucket, ROOT, ["k", "k"]).unwrap();
    for (day_s, has_rules) in [(Some(2), true), (None, false), (Some(2), false)] {
        files.set_expiry("a", day_s).unwrap();
        assert_eq!(files.bucket_settings(bucket).lifecycle.is_some(), has_rules);
        files.machine.check();
    }
}

#[test]
fn settings_obey_the_grant_and_end_with_their_bucket() {
    let mut files = Files::at_level(7);
    let [kept, removed] = ["kept", "removed"].map(|name| files.directory(ROOT, name));
    files.create_key("k", USER, ROOT).unwrap();
    for (name, directory) in [("kept", kept), ("removed", removed)] {
        files.add_bucket(name, directory, ROOT).unwrap();
        files.open_to_everybody(name).unwrap();
    }
    let view = &files.machine.base;
    for (grant, expected) in [
        (Grant::ALL, true),
        (Grant { users: (1, 999), ..Grant::ALL }, false),
        (Grant { folder: removed, ..Grant::ALL }, false),
    ] {
        assert_eq!(catalog::settings_within(view, &grant, kept).unwrap().anonymous.is_some(), expected);
        assert_eq!(catalog::key_name_within(view, &grant, "k").unwrap().is_some(), expected);
    }
    let page = |after, bytes| catalog::settings_after(view, after, bytes).unwrap().len();
    assert_eq!([page("", usize::MAX), page("", 1), page("kept", 1), page("removed", 1)], [2, 1, 1, 0]);

    let revision =
        |files: &Files| catalog::fetch_all(&files.machine.base, &Grant::ALL, None, None).unwrap().1.unwrap().1[0].1;
    let first = revision(&files);
    files.mutate(remove_directory(ROOT, "removed"));
    assert_eq!(revision(&files), first);
    files.set_expiry("kept", Some(1)).unwrap();
    let second = revision(&files);
    files.machine.act(Action::Grant { certificate: "a".into(), grant: None });
    assert!(first != second && second != revision(&files));

    files.change_catalog(CatalogChange::RemoveBucket { name: "kept".into() }).unwrap();
    files.add_bucket("kept", kept, ROOT).unwrap();
    assert_eq!([kept, removed].map(|directory| files.bucket_settings(directory)), <[BucketSettings; 2]>::default());
    files.machine.check();
}

#[test]
fn a_file_has_moved_only_if_its_directory_was_renamed_and_never_earlier_than_that() {
    let level = Rule::RenameTimes.level();
    for (level, is_recorded) in [(level - 1, false), (level, true)] {
        let mut files = Files::at_level(level);
        let bucket = files.directory(ROOT, "bucket");
        files.add_bucket("bucket", bucket, ROOT).unwrap();
        let [a, b, c] = ["a", "b", "c"].map(|name| files.directory(bucket, name));
        for directory in [a, b, c] {
            files.file(directory, "old");
        }
        files.mutate(rename((bucket, "a"), (bucket, "b"), RenameMode::Exchange));
        let renamed = files.machine.now();
        files.mutate(chmod(bucket, 0o700));
        let expected = Ok(Some(if is_recorded { renamed } else { files.machine.now() }));
        for directory in [a, b, c] {
            files.file(directory, "new");
        }
        let ask = |folder: InodeId, path: [&str; 2]| {
            catalog::last_move(&files.machine.base, &Grant { folder, ..Grant::ALL }, bucket, &path.map(named)).unwrap()
        };
        assert_eq!([ask(ROOT, ["a", "old"]), ask(ROOT, ["b", "old"])], [expected; 2]);
        assert_eq!([ask(ROOT, ["a", "new"]), ask(ROOT, ["c", "old"])], [Ok(None); 2]);
        assert_eq!([ask(ROOT, ["a", "none"]), ask(c, ["a", "old"])], [Err(FsError::NotFound); 2]);
        // The new parent is younger than the file, but was never renamed.
        let trash = files.directory(bucket, "trash");
        files.mutate(move_to(bucket, "c", trash));
        let moved = files.machine.now();
        files.mutate(chmod(bucket, 0o755));
        files.file(trash, "busy");
        let found = catalog::last_move(&files.machine.base, &Grant::ALL, bucket, &["trash", "c", "old"].map(named));
        assert_eq!(found.unwrap(), Ok(Some(moved)));
        for removal in [unlink(a, "old"), unlink(a, "new"), remove_directory(bucket, "b")] {
            files.mutate(removal);
        }
        files.check();
    }
}
