//! The rules, one by one. What they are together is checked with the leader's rules in the models.

use std::time::Duration;

use crate::cluster::LeaseTime;
use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{CommitSequence, DataVersion, InodeId, LeaseGeneration};
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::metadata::{
    AttributeChanges, Attributes, ChangeEffects, DirectoryEntry, LeaseGrant, Mutation, MutationResult, NewNode,
    NodeKind, Query, QueryResult, RenameMode, XattrMode, XattrPresence,
};
use cairn_proto::tunables::Tunables;

use super::*;
use crate::cluster::extent_page::AllExtents;
use crate::samples::{attributes_at, name};

const EPOCH: LeaseGeneration = LeaseGeneration(3);
const DIRECTORY: InodeId = InodeId(1);
const FILE: InodeId = InodeId(2);

fn time() -> LeaseTime {
    let seconds = Duration::from_secs;
    LeaseTime { generation: EPOCH, shared_expiry: seconds(10), exclusive_expiry: seconds(19), now: seconds(9) }
}

fn cache() -> LeaseCache {
    cache_for(100)
}

fn cache_for(inodes: usize) -> LeaseCache {
    let mut cache = LeaseCache::new(CacheLimits { inodes, names: 100 });
    cache.adopt(EPOCH, Duration::ZERO);
    cache
}

fn granted() -> LeaseGrant {
    LeaseGrant { generation: EPOCH, refused: Vec::new() }
}

fn attributes(inode: InodeId, size: u64) -> Attributes {
    let kind = if inode == FILE { NodeKind::File } else { NodeKind::Directory };
    Attributes { size, data_version: DataVersion(size), ..attributes_at(inode, kind, Timestamp::default()) }
}

fn facts(size: u64) -> Vec<Fact> {
    vec![Fact::Attributes(attributes(FILE, size))]
}

fn size(cache: &mut LeaseCache) -> Option<u64> {
    cache.attributes(FILE, &time()).map(|attributes| attributes.size)
}

fn learn(cache: &mut LeaseCache, sequence: u64, facts: Vec<Fact>) {
    let request = cache.begin_request();
    cache.answered(request, Some(&granted()), CommitSequence(sequence), facts);
}

fn effects(sequence: u64, changed: Vec<InodeId>, held: Vec<Attributes>) -> ChangeEffects {
    ChangeEffects { sequence: CommitSequence(sequence), changed, held, generation: EPOCH }
}

#[test]
fn answers_until_the_lease_expires_and_never_in_another_epoch() {
    let mut cache = cache();
    learn(&mut cache, 1, facts(7));
    assert_eq!(size(&mut cache), Some(7));
    assert_eq!(cache.attribute_ttl(FILE, &time()), Duration::from_millis(990));
    let over = LeaseTime { now: time().shared_expiry, ..time() };
    assert_eq!(cache.attributes(FILE, &over), None);
    assert_eq!(cache.attribute_ttl(FILE, &over), Duration::ZERO);
    assert!(cache.attributes(FILE, &LeaseTime { generation: LeaseGeneration(4), ..time() }).is_none());
    let cached = KernelCached { attributes: true, ..KernelCached::default() };
    assert_eq!(cache.adopt(LeaseGeneration(4), time().now), vec![(FILE, cached)], "the kernel may have it cached");
    assert!(cache.attributes(FILE, &LeaseTime { generation: LeaseGeneration(4), ..time() }).is_none());
}

#[test]
fn only_what_was_granted_is_kept() {
    let mut cache = cache();
    for grant in [
        None,
        Some(LeaseGrant { generation: LeaseGeneration(2), refused: Vec::new() }),
        Some(LeaseGrant { generation: EPOCH, refused: vec![FILE] }),
    ] {
        let request = cache.begin_request();
        cache.answered(request, grant.as_ref(), CommitSequence(1), facts(7));
        assert_eq!(size(&mut cache), None);
    }
    let asked_before = cache.begin_request();
    cache.adopt(LeaseGeneration(9), Duration::ZERO);
    cache.adopt(EPOCH, Duration::ZERO);
    let asked_under_another = cache.begin_request();
    cache.adopt(LeaseGeneration(9), Duration::ZERO);
    let grant = LeaseGrant { generation: LeaseGeneration(9), refused: Vec::new() };
    cache.answered(asked_under_another, Some(&grant), CommitSequence(1), facts(7));
    cache.answered(asked_before, Some(&grant), CommitSequence(1), facts(7));
    assert!(cache.is_empty());
}

#[test]
fn a_recall_beats_every_earlier_request() {
    let mut cache = cache();
    let before = cache.begin_request();
    assert_eq!(cache.recall(FILE, false, time().now), KernelCached::default());
    let after = cache.begin_request();
    cache.answered(before, Some(&granted()), CommitSequence(1), facts(7));
    assert_eq!(size(&mut cache), None);
    cache.answered(after, Some(&granted()), CommitSequence(2), facts(8));
    assert_eq!(size(&mut cache), Some(8));
    cache.attribute_ttl(FILE, &time());
    assert!(cache.recall(FILE, false, time().now).attributes, "the kernel has it cached");
    assert_eq!(size(&mut cache), None);
    assert_eq!(cache.recall(FILE, false, time().now), KernelCached::default(), "and is notified once");
}

#[test]
fn a_local_mutation_suspends_until_its_answer_and_beats_requests_of_before_its_end() {
    let mut cache = cache();
    learn(&mut cache, 1, facts(7));
    let before = cache.begin_request();
    let change = cache.begin_mutation(MutationScope { inodes: vec![FILE], ..MutationScope::default() });
    assert_eq!(size(&mut cache), None, "in flight");
    let during = cache.begin_request();
    cache.mutation_made(change, &effects(5, vec![FILE], vec![attributes(FILE, 9)]), Vec::new());
    assert_eq!(size(&mut cache), Some(9));
    for late in [before, during] {
        cache.answered(late, Some(&granted()), CommitSequence(4), facts(7));
        assert_eq!(size(&mut cache), Some(9));
    }
    let change = cache.begin_mutation(MutationScope { inodes: vec![FILE], ..MutationScope::default() });
    cache.mutation_refused(change);
    assert_eq!(size(&mut cache), Some(9), "nothing happened");
}

#[test]
fn a_recall_during_a_local_mutation_leaves_nothing() {
    let mut cache = cache();
    learn(&mut cache, 1, facts(7));
    let change = cache.begin_mutation(MutationScope { inodes: vec![FILE], ..MutationScope::default() });
    cache.recall(FILE, false, time().now);
    cache.mutation_made(change, &effects(5, vec![FILE], vec![attributes(FILE, 9)]), Vec::new());
    assert_eq!(size(&mut cache), None);
    learn(&mut cache, 6, facts(10));
    let change = cache.begin_mutation(MutationScope { inodes: vec![FILE], ..MutationScope::default() });
    cache.mutation_made(change, &effects(7, vec![FILE], Vec::new()), Vec::new());
    assert_eq!(size(&mut cache), None, "changed, and not held any more");
}

#[test]
fn the_newest_of_two_local_mutations_wins_and_a_name_that_both_touched_is_unknown() {
    let mut cache = cache();
    learn(&mut cache, 1, vec![Fact::Attributes(attributes(DIRECTORY, 0))]);
    let touch = || MutationScope { inodes: vec![DIRECTORY], names: vec![(DIRECTORY, name("x"))], flushes: false };
    let (first, second) = (cache.begin_mutation(touch()), cache.begin_mutation(touch()));
    let made = |sequence, stands_for| {
        let names = vec![NameEffect::Name(DIRECTORY, name("x"), stands_for)];
        (effects(sequence, vec![DIRECTORY], vec![attributes(DIRECTORY, sequence)]), names)
    };
    let (later, names) = made(9, None);
    cache.mutation_made(second, &later, names);
    assert_eq!(cache.name(DIRECTORY, &name("x"), &time()), None, "in flight");
    let (earlier, names) = made(8, Some(FILE));
    cache.mutation_made(first, &earlier, names);
    assert_eq!(cache.attributes(DIRECTORY, &time()).unwrap().size, 9);
    assert_eq!(cache.name(DIRECTORY, &name("x"), &time()), None, "which came last is not known");
}

#[test]
fn a_lease_with_a_response_does_not_cover_what_another_client_has_changed_before_it() {
    let (mut cache, new) = (cache(), InodeId(9));
    let moved = Attributes { ctime: Timestamp { seconds: 1, nanos: 0 }, ..attributes(new, 0) };
    for changed in [attributes(new, 1), moved] {
        let change = cache.begin_mutation(MutationScope::default());
        let made = NameEffect::New { inode: new, parent: DIRECTORY, node: NewNode::Directory };
        cache.mutation_made(change, &effects(1, vec![new], vec![changed]), vec![made]);
        assert_eq!((cache.name(new, &name("theirs"), &time()), cache.parent(new, &time())), (None, None));
    }

    let xattrs = XattrPresence { others: true, ..XattrPresence::default() };
    let mutation = Mutation::SetXattr { inode: FILE, name: "user.x".into(), value: "1".into(), mode: XattrMode::Any };
    let change = cache.begin_mutation(MutationScope::of(&mutation, &cache));
    let held = Attributes { xattrs, ..attributes(FILE, 1) };
    let names = NameEffect::of(&mutation, &MutationResult::Attributes(held), (None, None));
    cache.mutation_made(change, &effects(2, vec![FILE], vec![held]), names);
    assert_eq!((size(&mut cache), cache.xattr(FILE, b"user.x", &time())), (Some(1), None));
}

#[test]
fn names_in_a_directory_that_was_made_here_are_all_known() {
    let mut cache = cache();
    let new = InodeId(9);
    let mutation = Mutation::Create {
        parent: DIRECTORY,
        name: name("new"),
        node: NewNode::Directory,
        mode: 0o755,
        umask: 0,
        uid: 0,
        gid: 0,
        exclusive: true,
        open: None,
        exclusive_lease: false,
    };
    let change = cache.begin_mutation(MutationScope::of(&mutation, &cache));
    let result = MutationResult::Node { attributes: attributes(new, 0), created: true, exclusive: false };
    let held = vec![attributes(DIRECTORY, 1), attributes(new, 0)];
    let names = NameEffect::of(&mutation, &result, (None, None));
    cache.mutation_made(change, &effects(1, vec![DIRECTORY, new], held), names);
    assert_eq!(cache.name(DIRECTORY, &name("new"), &time()), Some(KnownName::Present(new)));
    assert_eq!(cache.name(DIRECTORY, &name("other"), &time()), None);
    assert_eq!(cache.name(new, &name("x"), &time()), Some(KnownName::Absent));
    let nothing = WholeListing::ByCookie(ListingEntries::default());
    assert_eq!(cache.whole_listing(new, 0, &time()), Some(nothing));
    assert_eq!(cache.xattr(new, b"user.x", &time()), Some(None));
    assert_eq!(cache.parent(new, &time()), Some(DIRECTORY));
    let touch = || MutationScope { inodes: vec![new], names: vec![(new, name("x"))], flushes: false };
    let change = cache.begin_mutation(touch());
    assert_eq!(cache.name(new, &name("x"), &time()), None);
    assert_eq!(cache.name(new, &name("y"), &time()), Some(KnownName::Absent), "other names are not suspended");
    let names = vec![NameEffect::Name(new, name("x"), Some(FILE))];
    cache.mutation_made(change, &effects(2, vec![new, FILE], vec![attributes(new, 1), attributes(FILE, 0)]), names);
    assert_eq!(cache.name(new, &name("x"), &time()), Some(KnownName::Present(FILE)));
    assert_eq!(cache.name(new, &name("y"), &time()), Some(KnownName::Absent));
    assert_eq!(cache.whole_listing(new, 0, &time()), None, "too long");
    let entry = ListingEntry { name: name("x"), inode: FILE, kind: NodeKind::File, cookie: 3 };
    let x = by_name_hash(vec![entry.clone()]);
    assert_eq!(
        cache.whole_listing(new, 1, &time()),
        Some(WholeListing::ByNameHash(x.clone())),
        "where it is is not known, but it is all"
    );
    assert_eq!(cache.whole_listing(DIRECTORY, 9, &time()), None, "not all names are known");
    let ttl = Duration::from_millis(990);
    let listed = |cache: &mut LeaseCache, entries: &ListingEntries| cache.listed(new, entries, 0..1, &time())[0];
    assert_eq!(listed(&mut cache, &x), (Some(attributes(FILE, 0)), ttl), "each name by itself");
    let cached = KernelCached { attributes: true, ..KernelCached::default() };
    assert_eq!(cache.recall(FILE, false, time().now), cached, "the kernel has it cached");
    assert_eq!(listed(&mut cache, &x), (None, Duration::ZERO));
    let Some(WholeListing::ByNameHash(shared)) = cache.whole_listing(new, 9, &time()) else {
        panic!("kinds do not change")
    };
    assert_eq!(listed(&mut cache, &shared), (None, Duration::ZERO));
    learn(&mut cache, 3, facts(1));
    assert_eq!(listed(&mut cache, &shared), (Some(attributes(FILE, 1)), ttl), "all at once");
    let other = ListingEntries::new(vec![ListingEntry { name: name("y"), ..entry }]);
    assert_eq!(listed(&mut cache, &other).1, Duration::ZERO, "the name is not there");
    let change = cache.begin_mutation(touch());
    assert_eq!(listed(&mut cache, &shared).1, Duration::ZERO, "the name is being changed");
    let names = vec![NameEffect::Name(new, name("x"), None)];
    cache.mutation_made(change, &effects(4, vec![new], vec![attributes(new, 2)]), names);
    assert_eq!(listed(&mut cache, &shared).1, Duration::ZERO, "the listing is of before");
    assert_eq!(cache.whole_listing(new, 9, &time()), Some(WholeListing::ByNameHash(ListingEntries::default())));
    let cached = cache.recall(new, false, time().now);
    assert!(cached.names, "the kernel has names in it cached");
    assert_eq!(cache.whole_listing(new, 9, &time()), None);
    assert_eq!(listed(&mut cache, &shared), (Some(attributes(FILE, 1)), Duration::ZERO));
}

#[test]
fn pages_and_extents_follow_local_commits_only() {
    let mut cache = cache();
    learn(&mut cache, 1, facts(7));
    let extents = |length: usize| {
        let content = ExtentContent::Inline(vec![0; length].into());
        AllExtents::complete(vec![Extent { offset: 0, length: length as u64, content }])
    };
    assert!(!cache.opened(FILE, DataVersion(7), &time()), "whatever pages there are, nobody knows of what version");
    cache.wrote(FILE, DataVersion(7), DataVersion(8), Some(extents(10)));
    assert_eq!(cache.extents(FILE, DataVersion(8), &time()), Some(extents(10)));
    assert_eq!(cache.extents(FILE, DataVersion(7), &time()), None);
    assert!(cache.opened(FILE, DataVersion(8), &time()));
    cache.wrote(FILE, DataVersion(9), DataVersion(10), None);
    assert!(!cache.opened(FILE, DataVersion(10), &time()), "somebody else made version 9");
    cache.lost_bytes(FILE);
    assert!(!cache.opened(FILE, DataVersion(10), &time()), "the pages show what was lost");
}

#[test]
fn remembered_bytes_are_bounded() {
    let mut cache = cache();
    for inode in 50..60 {
        let inode = InodeId(inode);
        learn(&mut cache, 1, vec![Fact::Attributes(attributes(inode, 1))]);
        let content = ExtentContent::Inline(vec![0; 16 << 20].into());
        let extents = AllExtents::complete(vec![Extent { offset: 0, length: 16 << 20, content }]);
        cache.wrote(inode, DataVersion(1), DataVersion(2), Some(extents));
    }
    assert_eq!(cache.len(), 4, "64 MiB");
}

#[test]
fn a_listing_is_complete_when_its_pages_follow_each_other() {
    let mut cache = cache();
    let entry = |cookie: u64| DirectoryEntry {
        name: name(format!("n{cookie}")),
        inode: InodeId(100 + cookie),
        kind: NodeKind::File,
        cookie,
        attributes: Some(attributes(InodeId(100 + cookie), cookie)),
    };
    let page = |after, cookies: &[u64], end| {
        let entries: Vec<_> = cookies.iter().map(|cookie| entry(*cookie)).collect();
        vec![Fact::Page { inode: DIRECTORY, after, entries, end }]
    };
    assert_eq!(cache.place_of(DIRECTORY, &name("n4"), &time()), Some((0, 0)), "nothing is known");
    learn(&mut cache, 1, page(0, &[3, 4], false));
    assert_eq!(cache.name(DIRECTORY, &name("n4"), &time()), Some(KnownName::Present(InodeId(104))));
    assert_eq!(cache.name(DIRECTORY, &name("n5"), &time()), None, "it may be on another page");
    assert_eq!(cache.place_of(DIRECTORY, &name("n4"), &time()), Some((3, 4)));
    assert_eq!(cache.place_of(DIRECTORY, &name("n5"), &time()), Some((4, 5)), "the next page");
    learn(&mut cache, 1, page(5, &[6], true));
    assert_eq!(cache.whole_listing(DIRECTORY, 10, &time()), None, "a gap");
    learn(&mut cache, 1, page(4, &[5], true));
    let Some(WholeListing::ByCookie(entries)) = cache.whole_listing(DIRECTORY, 0, &time()) else {
        panic!("the cookies are the cluster's")
    };
    assert_eq!(entries.iter().map(|entry| entry.cookie).collect::<Vec<_>>(), [3, 4, 5]);
    assert_eq!(cache.listed(DIRECTORY, &entries, 0..1, &time())[0].0, None, "entries need leases of their own");
    assert_eq!(cache.name(DIRECTORY, &name("zz"), &time()), Some(KnownName::Absent));
    learn(&mut cache, 1, page(0, &[3, 4], false));
    assert!(cache.whole_listing(DIRECTORY, 0, &time()).is_some(), "the first page again");
}

#[test]
fn a_listing_that_leaves_newer_entries_out_is_not_complete() {
    let entry = DirectoryEntry { name: name("a"), inode: FILE, kind: NodeKind::File, cookie: 3, attributes: None };
    let answered = |up_to, last_cookie| {
        let query = Query::ReadDirectory { inode: DIRECTORY, after: 0, up_to, limit: 100, attributes: false };
        let answer = QueryResult::Entries { entries: vec![entry.clone()], end: true, last_cookie };
        let mut cache = cache();
        learn(&mut cache, 1, Fact::of(&query, &Ok(answer)));
        cache.name(DIRECTORY, &name("b"), &time())
    };
    assert_eq!(answered(u64::MAX, 3), Some(KnownName::Absent));
    assert_eq!(answered(3, 3), Some(KnownName::Absent), "nothing has come since the listing began");
    assert_eq!(answered(3, 4), None, "it may be the newer one");
}

#[test]
fn the_cache_is_bounded_and_keeps_what_is_used_or_open() {
    let mut cache = cache_for(4);
    cache.pin(InodeId(50));
    for inode in 50..60 {
        learn(&mut cache, 1, vec![Fact::Attributes(attributes(InodeId(inode), 1))]);
    }
    assert_eq!(cache.len(), 4);
    assert!(cache.attributes(InodeId(50), &time()).is_some(), "open");
    let surplus = cache.take_surplus(100, time().now);
    assert_eq!(surplus.len(), 6);
    let gone = surplus[0];
    learn(&mut cache, 2, vec![Fact::Attributes(attributes(gone, 1))]);
    assert!(cache.attributes(gone, &time()).is_none(), "the leader may forget the lease any moment");
    cache.returned(LeaseGeneration(2), &surplus);
    learn(&mut cache, 2, vec![Fact::Attributes(attributes(gone, 1))]);
    assert!(cache.attributes(gone, &time()).is_none(), "that was the response to a return in an earlier epoch");
    let overtaken = cache.begin_request();
    cache.returned(EPOCH, &surplus);
    cache.answered(overtaken, Some(&granted()), CommitSequence(2), vec![Fact::Attributes(attributes(gone, 1))]);
    assert!(cache.attributes(gone, &time()).is_none(), "the leader may have granted it before it took it back");
    learn(&mut cache, 2, vec![Fact::Attributes(attributes(gone, 1))]);
    assert!(cache.attributes(gone, &time()).is_some());
}

#[test]
fn what_the_kernel_forgot_leaves_first() {
    let mut cache = cache_for(4);
    for inode in 50..54 {
        learn(&mut cache, 1, vec![Fact::Attributes(attributes(InodeId(inode), 1))]);
    }
    assert!(!cache.unused(InodeId(52)));
    learn(&mut cache, 1, vec![Fact::Attributes(attributes(InodeId(54), 1))]);
    assert_eq!(cache.take_surplus(100, time().now), [InodeId(52)]);
}

#[test]
fn a_lease_goes_back_only_when_the_kernel_keeps_no_list_of_it() {
    let mut cache = cache_for(1);
    learn(&mut cache, 1, vec![Fact::Attributes(attributes(FILE, 1))]);
    let name = AclKind::Access.xattr_name().as_bytes();
    assert!(cache.let_kernel_cache_acl(FILE, name, None, &time()));
    cache.unpin(FILE);
    for inode in 50..60 {
        learn(&mut cache, 3, vec![Fact::Attributes(attributes(InodeId(inode), 1))]);
    }
    assert!(cache.attributes(FILE, &time()).is_none(), "it had to go");
    assert!(!cache.let_kernel_cache_acl(FILE, name, None, &time()));
    assert!(cache.take_surplus(1, time().now).is_empty(), "the kernel still has it");
    assert_eq!(cache.surplus_acls(100), [FILE]);
    assert_eq!(cache.take_surplus(1, time().now), [FILE]);
    assert!(cache.surplus_acls(100).is_empty());
}

#[test]
fn lists_are_cached_as_attributes_say() {
    let mut cache = cache();
    let xattrs = XattrPresence { access_acl: true, ..XattrPresence::default() };
    let with_list = Attributes { xattrs, ..attributes(FILE, 1) };
    let (access, default) = (AclKind::Access.xattr_name().as_bytes(), AclKind::Default.xattr_name().as_bytes());
    learn(&mut cache, 1, vec![Fact::Attributes(with_list)]);
    assert_eq!(cache.xattr(FILE, access, &time()), None, "there is one; which, the cluster has to say");
    assert_eq!(cache.xattr(FILE, default, &time()), Some(None));
    assert_eq!(cache.xattr(FILE, b"user.a", &time()), Some(None));
    assert_eq!(cache.xattr_names(FILE, &time()), None);
    let value = Some(Bytes::from_static(b"list"));
    learn(&mut cache, 1, vec![Fact::Xattr { inode: FILE, name: access.into(), value: value.clone() }]);
    assert_eq!(cache.xattr(FILE, access, &time()), Some(value.clone()));
    assert!(cache.let_kernel_cache_acl(FILE, access, value.as_ref(), &time()));
    assert_eq!(cache.kernel_cached_among(&[FILE], time().now), [FILE], "also without attributes");
    let changes = AttributeChanges { mode: Some(0o600), ..AttributeChanges::default() };
    let mutation = Mutation::SetAttributes { inode: FILE, changes };
    let change = cache.begin_mutation(MutationScope::of(&mutation, &cache));
    assert!(!cache.let_kernel_cache_acl(FILE, access, value.as_ref(), &time()), "it changes");
    let result = MutationResult::Attributes(with_list);
    let names = NameEffect::of(&mutation, &result, (None, None));
    cache.mutation_made(change, &effects(2, vec![FILE], vec![with_list]), names);
    assert_eq!(cache.xattr(FILE, access, &time()), None, "chmod has changed it");
    assert_eq!(cache.recall(FILE, false, time().now), KernelCached { acls: true, ..KernelCached::default() });
    assert_eq!(cache.recall(FILE, false, time().now), KernelCached::default());
}

#[test]
fn a_lease_that_a_change_did_not_renew_is_given_back_some_day() {
    let mut cache = cache_for(4);
    learn(&mut cache, 1, vec![Fact::Attributes(attributes(FILE, 1))]);
    let change = cache.begin_mutation(MutationScope { inodes: vec![FILE], ..MutationScope::default() });
    cache.mutation_made(change, &effects(2, vec![FILE], Vec::new()), Vec::new());
    assert!(cache.attributes(FILE, &time()).is_none(), "it changed, and the answer did not say to what");
    for inode in 50..60 {
        learn(&mut cache, 3, vec![Fact::Attributes(attributes(InodeId(inode), 1))]);
    }
    assert!(cache.take_surplus(100, time().now).contains(&FILE), "the leader may count it as held");
}

#[test]
fn an_exclusive_lease_that_was_recalled_before_its_answer_is_given_up() {
    let mut cache = cache();
    let mut lease = FileLease::default();
    let request = cache.begin_exclusive_request();
    cache.recall(FILE, true, Duration::ZERO);
    let recalled = cache.exclusive_answered(request, Some(FILE));
    assert!(lease.answered(true, recalled, Duration::ZERO));
    assert!(!lease.may_buffer(&time()) && lease.may_ask(Duration::ZERO));
    let request = cache.begin_exclusive_request();
    cache.recall(FILE, false, Duration::ZERO);
    let recalled = cache.exclusive_answered(request, Some(FILE));
    assert!(!lease.answered(true, recalled, Duration::ZERO) && lease.is_held());
    assert!(lease.may_buffer(&time()));
    assert!(!lease.may_buffer(&LeaseTime { now: time().exclusive_expiry, ..time() }));
    assert!(lease.covers_pages(&time()));
    lease.apply(LeaseEvent::Announced);
    assert!(lease.may_buffer(&time()) && !lease.covers_pages(&time()), "pages of from here on may be left");
    lease.apply(LeaseEvent::StopBuffering);
    assert!(lease.is_ending() && !lease.may_buffer(&time()) && lease.may_answer(&time()));
    lease.apply(LeaseEvent::Begin(ReleasePhase::Sending));
    assert!(lease.is_ending() && !lease.may_answer(&time()) && !lease.may_ask(Duration::from_secs(9)));
    let request = cache.begin_exclusive_request();
    assert!(!lease.answered(true, false, Duration::ZERO) && !lease.owns_memory(), "it may be over already");
    cache.gave_up(FILE);
    lease.apply(LeaseEvent::End(ReleasePhase::Sending));
    let recalled = cache.exclusive_answered(request, Some(FILE));
    assert!(lease.answered(true, recalled, Duration::ZERO), "requested before it was given up");
    assert!(!lease.answered(false, false, Duration::ZERO) && !lease.owns_memory());
    assert!(!lease.may_ask(Duration::from_millis(99)) && lease.may_ask(Duration::from_millis(100)));
}

/// What a rename did is known only as far as it is known what both names stood for: two names of one inode
/// both stay.
#[test]
fn a_rename_to_an_unknown_name_leaves_the_old_one_unknown() {
    let (from, to) = (name("from"), name("to"));
    let rename = Mutation::Rename {
        parent: DIRECTORY,
        name: from.clone(),
        new_parent: DIRECTORY,
        new_name: to,
        mode: RenameMode::Replace,
    };
    let old_name = |before| NameEffect::of(&rename, &MutationResult::Done, before).swap_remove(0);
    let file = Some(KnownName::Present(FILE));
    assert_eq!(old_name((file, Some(KnownName::Absent))), NameEffect::Name(DIRECTORY, from.clone(), None));
    for unsure in [(file, None), (None, file), (file, file)] {
        assert_eq!(old_name(unsure), NameEffect::Unknown(DIRECTORY, from.clone()), "{unsure:?}");
    }
}

#[test]
fn a_rename_takes_along_what_its_old_name_stood_for_unless_others_may_have_changed_that() {
    const FOLDER: InodeId = InodeId(5);
    let rename = Mutation::Rename {
        parent: DIRECTORY,
        name: name("from"),
        new_parent: FOLDER,
        new_name: name("to"),
        mode: RenameMode::Replace,
    };
    let moved = |meanwhile: fn(&mut LeaseCache)| {
        let mut cache = cache();
        let directories = || vec![attributes(DIRECTORY, 0), attributes(FOLDER, 0)];
        learn(&mut cache, 1, directories().into_iter().map(Fact::Attributes).collect());
        let change = cache.begin_mutation(MutationScope::of(&rename, &cache));
        meanwhile(&mut cache);
        let before = (Some(KnownName::Present(FILE)), Some(KnownName::Absent));
        let names = NameEffect::of(&rename, &MutationResult::Done, before);
        cache.mutation_made(change, &effects(2, vec![DIRECTORY, FOLDER], directories()), names);
        cache.name(FOLDER, &name("to"), &time())
    };
    assert_eq!(moved(|_| ()), Some(KnownName::Present(FILE)));
    let recalled = |cache: &mut LeaseCache| {
        cache.recall(DIRECTORY, false, Duration::ZERO);
    };
    assert_eq!(moved(recalled), None, "another mount has put something else there, perhaps");
    let contested = |cache: &mut LeaseCache| {
        let unlink = Mutation::Unlink { parent: DIRECTORY, name: name("from") };
        let other = cache.begin_mutation(MutationScope::of(&unlink, cache));
        cache.mutation_refused(other);
    };
    assert_eq!(moved(contested), None, "or another program on this mount");
}

#[test]
fn equal_inherited_acls_share_memory_among_the_last_four() {
    let acl = |number: u8| Bytes::from(vec![number; 28]);
    for (different, is_shared) in [(4, true), (5, false)] {
        let mut cache = cache();
        let inherited: Vec<Bytes> = (0..different).map(|number| cache.shared_acl(acl(number))).collect();
        assert!(inherited.iter().cloned().eq((0..different).map(acl)));
        let again = cache.shared_acl(acl(0));
        assert_eq!(again, acl(0));
        assert_eq!(again.as_ptr() == inherited[0].as_ptr(), is_shared, "after {different} different ACLs");
    }
}

fn learn_inodes(cache: &mut LeaseCache, numbers: std::ops::Range<u64>) {
    learn(cache, 1, numbers.map(|number| Fact::Attributes(attributes(InodeId(number), 7))).collect());
}

#[test]
fn large_responses_do_not_exceed_the_limit_of_inodes() {
    let mut cache = cache_for(5000);
    for page in 1..20 {
        (page * 2000..page * 2000 + 10).for_each(|number| cache.pin(InodeId(number)));
        learn_inodes(&mut cache, page * 2000..(page + 1) * 2000);
        assert!(cache.len() <= 5000, "{} inodes after {page} pages", cache.len());
    }
}

#[test]
fn eviction_pauses_after_a_long_run_of_open_files_and_continues_with_the_next_response() {
    for (open, left) in [(100, 0), (300, 10)] {
        let mut cache = cache_for(1);
        (10..10 + open).for_each(|number| cache.pin(InodeId(number)));
        learn_inodes(&mut cache, 10..20 + open);
        assert_eq!(cache.len() as u64, open + left);
        (0..2).for_each(|_| learn(&mut cache, 1, Vec::new()));
        assert_eq!(cache.len() as u64, open);
    }
}

#[test]
fn an_evicted_file_keeps_its_pages_until_it_changes_or_the_kernel_forgets_it() {
    let keeps_pages = |remembered: usize, version: u64, meanwhile: fn(&mut LeaseCache)| {
        Tunables { evicted_page_versions: remembered, ..Tunables::PRODUCTION }.install();
        let mut cache = cache_for(1);
        learn(&mut cache, 1, facts(7));
        assert!(!cache.opened(FILE, DataVersion(7), &time()));
        learn_inodes(&mut cache, 10..11);
        let returned = cache.take_surplus(9, Duration::ZERO);
        assert_eq!(returned, [FILE]);
        cache.returned(EPOCH, &returned);
        meanwhile(&mut cache);
        cache.pin(FILE);
        learn(&mut cache, 2, facts(version));
        cache.opened(FILE, DataVersion(version), &time())
    };
    assert_eq!(
        [(1, 7), (0, 7), (1, 8)].map(|(most, version)| keeps_pages(most, version, |_| {})),
        [true, false, false]
    );
    assert!(!keeps_pages(1, 7, |cache| _ = cache.unused(FILE)));
    assert!(!keeps_pages(1, 7, |cache| cache.lost_bytes(FILE)));
}

#[test]
fn a_recall_of_entries_leaves_the_others_only_while_they_are_used() {
    let (mut cache, now) = (cache(), time().now);
    let all = || Fact::Neighbors { inode: DIRECTORY, names: vec![(name("old"), FILE)], start: true, end: true };
    learn(&mut cache, 1, vec![Fact::Attributes(attributes(DIRECTORY, 1)), all()]);
    assert_eq!(cache.clone().recall_entries(DIRECTORY, &[name("new")], now), None, "nothing has been used");
    assert_eq!(cache.serve_name(DIRECTORY, &name("new"), &time()), Some(KnownName::Absent));
    let mut changing = cache.clone();
    let _change = changing.begin_mutation(MutationScope { inodes: vec![DIRECTORY], ..MutationScope::default() });
    assert_eq!(changing.recall_entries(DIRECTORY, &[name("new")], now), None);
    let late = cache.begin_request();
    assert!(cache.recall_entries(DIRECTORY, &[name("new")], now).is_some());
    cache.answered(late, Some(&granted()), CommitSequence(1), vec![all()]);
    assert_eq!(cache.name(DIRECTORY, &name("new"), &time()), None);
    assert_eq!(cache.name(DIRECTORY, &name("old"), &time()), Some(KnownName::Present(FILE)));
    assert_eq!(cache.clone().recall_entries(DIRECTORY, &[name("newer")], now), None, "one lookup pays once");
    assert_eq!((cache.attributes(DIRECTORY, &time()), cache.names_known), (None, 1));
    assert_eq!(cache.xattr(DIRECTORY, b"user.x", &time()), Some(None));
}
