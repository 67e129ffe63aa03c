//! What a search of the trash finds, and how many keys it reads.

use std::cell::Cell;

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::NewNode;
use cairn_proto::protocol::trash::{MAX_PATTERN_BYTES, TrashReply, TrashRequest, TrashSearch};
use cairn_proto::tunables::Tunables;

use super::model_trash::with_trash;
use super::tree::Files;
use crate::migrate::rules::Rule;
use crate::storage::{ReadView, StorageError, Visit};
use crate::test_kit::builders::{ROOT, named, remove_directory, unlink};
use crate::trash;

const PAGE: u32 = 8;

/// Counts the seeks and the keys that are read.
struct Counting<'v>(&'v dyn ReadView, Cell<u64>);

impl Counting<'_> {
    fn count(&self) {
        self.1.set(self.1.get() + 1);
    }
}

impl ReadView for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.count();
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.count();
        self.0.scan(from, to, &mut |key, value| {
            self.count();
            visit(key, value)
        })
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.count();
        self.0.scan_reverse(from, to, &mut |key, value| {
            self.count();
            visit(key, value)
        })
    }
}

fn start() -> Files {
    Tunables { server_page_entries: PAGE, ..Tunables::PRODUCTION }.install();
    let mut files = with_trash(86_400);
    files.machine.raise_to(Rule::LastVersions.level());
    files
}

fn ask(files: &Files, granted: InodeId, request: &TrashRequest) -> (Result<TrashReply, FsError>, u64) {
    let view = Counting(&files.machine.base, Cell::new(0));
    (trash::answer(&view, trash::Viewer::within(granted), files.machine.now(), request).unwrap(), view.1.get())
}

/// Returns the IDs of all results, and the number of keys that each page has read.
fn search(files: &Files, granted: InodeId, mut wanted: TrashSearch) -> Result<(Vec<u64>, Vec<u64>), FsError> {
    let (mut ids, mut costs) = (Vec::new(), Vec::new());
    loop {
        let (reply, cost) = ask(files, granted, &TrashRequest::Search(Box::new(wanted.clone())));
        let TrashReply::Finds(finds) = reply? else { panic!("another reply") };
        ids.extend(finds.entries.iter().map(|(entry, _)| entry.key.id));
        costs.push(cost);
        wanted.position = finds.next;
        if finds.next.is_none() {
            return Ok((ids, costs));
        }
    }
}

fn all() -> TrashSearch {
    TrashSearch::at(Vec::new())
}

fn make_and_remove(files: &mut Files, parent: InodeId, name: &str) {
    files.make(parent, name, NewNode::File);
    files.mutate(unlink(parent, name));
}

#[test]
fn every_number_is_found_even_if_the_clock_has_stepped_back() {
    let mut files = start();
    for number in 0..60 {
        files.machine.clock += if number == 40 { -100 } else { number % 3 };
        make_and_remove(&mut files, ROOT, &(number % 25).to_string());
    }
    for id in 0..=61 {
        let expected = Vec::from_iter((1..=60).contains(&id).then_some(id));
        assert_eq!(search(&files, ROOT, TrashSearch { id: Some(id), ..all() }).unwrap().0, expected);
    }
    let mut ids = search(&files, ROOT, all()).unwrap().0;
    ids.sort_unstable();
    assert_eq!(ids, Vec::from_iter(1..=60));
}

#[test]
fn a_search_reads_few_keys_of_unrelated_entries() {
    let mut files = start();
    let [other, small] = ["other", "small"].map(|name| files.directory(ROOT, name));
    for number in 0..1000 {
        let directory = files.directory(other, &number.to_string());
        make_and_remove(&mut files, directory, "unrelated");
    }
    files.machine.clock += 10;
    let (since, inner) = (Some(files.machine.now()), files.directory(small, "inner"));
    make_and_remove(&mut files, inner, "wanted");
    for (wanted, id) in [
        (TrashSearch { since, ..all() }, 1001),
        (TrashSearch { id: Some(1001), ..all() }, 1001),
        (TrashSearch { id: Some(377), ..all() }, 377),
    ] {
        let (ids, costs) = search(&files, ROOT, wanted).unwrap();
        assert!(ids == [id] && costs.len() == 1 && costs[0] < 100, "{ids:?} {costs:?}");
    }
    let (ids, costs) = search(&files, ROOT, TrashSearch { pattern: Some("w*e?".into()), ..all() }).unwrap();
    assert!(ids == [1001] && costs.iter().all(|cost| *cost < 60), "{ids:?} {costs:?}");
    // The name of a removed directory is found without a visit of its removed siblings.
    (0..300).for_each(|number| make_and_remove(&mut files, small, &number.to_string()));
    files.mutate(remove_directory(small, "inner"));
    let (ids, costs) = search(&files, ROOT, TrashSearch { id: Some(1001), ..all() }).unwrap();
    assert!(ids == [1001] && costs[0] < 200, "{ids:?} {costs:?}");
    let (reply, cost) = ask(&files, ROOT, &TrashRequest::Directories { top: small, after: None });
    assert!(matches!(&reply, Ok(TrashReply::Directories(page, None)) if page.len() == 1), "{reply:?}");
    assert!(cost < 40, "{cost} keys");
}

#[test]
fn the_directories_of_a_subtree_are_found_whether_it_is_small_or_not() {
    for (names, is_small) in [(4 * PAGE, true), (4 * PAGE + 1, false)] {
        let mut files = start();
        let [other, top] = ["other", "top"].map(|name| files.directory(ROOT, name));
        for number in 0..50 {
            let directory = files.directory(other, &number.to_string());
            make_and_remove(&mut files, directory, "unrelated");
        }
        let last = (0..names).fold(top, |_, number| files.directory(top, &number.to_string()));
        make_and_remove(&mut files, last, "wanted");
        let (mut found, mut after, mut pages) = (Vec::new(), None, 0);
        while pages == 0 || after.is_some() {
            let reply = ask(&files, ROOT, &TrashRequest::Directories { top, after }).0;
            let Ok(TrashReply::Directories(page, next)) = reply else { panic!("{reply:?}") };
            found.extend(page.into_iter().map(|found| found.directory));
            (after, pages) = (next, pages + 1);
        }
        assert_eq!((found, pages == 1), (vec![last], is_small));
    }
}

#[test]
fn the_pages_of_a_confined_client_do_not_depend_on_the_names_of_others() {
    let mut files = start();
    let [own, other] = ["own", "other"].map(|name| files.directory(ROOT, name));
    for _ in 0..PAGE {
        let gone = files.directory(other, "gone");
        make_and_remove(&mut files, gone, "secret");
        files.mutate(remove_directory(other, "gone"));
    }
    let [hit, miss] = ["s*", "x*"].map(|pattern| {
        let wanted = TrashSearch { top: own, pattern: Some(pattern.into()), ..all() };
        ask(&files, own, &TrashRequest::Search(Box::new(wanted))).0
    });
    assert!(hit.is_ok() && hit == miss, "{hit:?} {miss:?}");
}

#[test]
fn a_search_stays_within_its_path_and_its_grant() {
    let mut files = start();
    let [own, other] = ["own", "other"].map(|name| files.directory(ROOT, name));
    for parent in [own, other] {
        let gone = files.directory(parent, "gone");
        make_and_remove(&mut files, gone, "a");
        files.mutate(remove_directory(parent, "gone"));
    }
    let ids = |granted, wanted| search(&files, granted, wanted).map(|(ids, _)| ids);
    assert_eq!(ids(own, TrashSearch { top: own, ..all() }), Ok(vec![1, 2]));
    assert_eq!(ids(own, TrashSearch { top: own, id: Some(3), ..all() }), Ok(Vec::new()));
    for top in [ROOT, other] {
        assert_eq!(ids(own, TrashSearch { top, ..all() }), Err(FsError::Stale));
    }
    for (path, expected) in [("other", vec![3, 4]), ("other gone a", vec![3]), ("other a", vec![]), ("ot", vec![])] {
        assert_eq!(ids(ROOT, TrashSearch::at(path.split(' ').map(named).collect())), Ok(expected), "{path}");
    }
    let with = |pattern: String| ids(ROOT, TrashSearch { pattern: Some(pattern), ..all() });
    assert_eq!(with("?".repeat(MAX_PATTERN_BYTES)), Ok(Vec::new()));
    assert_eq!([with("?".repeat(MAX_PATTERN_BYTES + 1)), with("[a".into())], [const { Err(FsError::Invalid) }; 2]);
}
