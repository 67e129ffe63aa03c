//! A restore leaves out the locks, logs and working files of programs, and lists them.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use cairn_cluster_tests::harness::Seed;
use cairn_meta::namespace::command::{Action, TrashChange};
use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::metadata::{NewNode, RenameMode};
use cairn_proto::protocol::trash::TrashPressure;
use cairn_runtime::boxed;
use cairn_transfer::trash::{LeftOut, Options, Reason, Restored, Selection, select_for_purge};
use rand::RngExt;
use rand::rngs::StdRng;

use super::site::data;
use super::trash::{BYTES, Scene, TREE, pass, since, to};
use crate::memory_cluster::name;

fn left_out(restored: &Restored) -> Vec<(&str, Reason)> {
    let paths = restored.left_out.iter().map(|left| (left.path.strip_prefix(TREE).expect("in the tree"), left.reason));
    let mut all = Vec::from_iter(paths.map(|(path, reason)| (path.to_str().expect("UTF-8"), reason)));
    all.sort_by_key(|(path, _)| *path);
    all
}

impl Scene {
    /// Creates files, and lets them grow old.
    #[boxed]
    async fn old_files(&self, names: &[&str]) {
        for text in names {
            self.file(self.tree, text, 1).await;
        }
        pass(60).await;
    }

    #[boxed]
    async fn store(&self, text: &str, seed: u64) {
        self.site.write(self.tree, text, 0, data(seed, BYTES)).await;
        self.user.sync().await.expect("sync");
    }

    async fn rename(&self, old: &str, new: &str) {
        self.user.rename((self.tree, name(old)), (self.tree, name(new)), RenameMode::Replace).await.expect("rename");
    }

    /// Does what the printed command does.
    #[boxed]
    async fn fetch(&self, left: &LeftOut) {
        let options = Options { selection: Selection::Id(left.id), to: left.to.clone(), ..Options::default() };
        self.restore(left.path.to_str().expect("UTF-8"), options).await;
    }
}

#[tokio::test(start_paused = true)]
async fn locks_and_logs_neither_return_into_a_live_directory_nor_hide_the_removal() {
    let scene = Scene::new().await;
    scene.old_files(&["db", "db-wal", "server.pid", "notes", "Cargo.lock"]).await;
    for text in ["db-wal", "notes", "Cargo.lock"] {
        scene.unlink(scene.tree, text).await;
    }
    pass(120).await;
    scene.unlink(scene.tree, "server.pid").await;
    for text in ["index.lock", "unknown"] {
        scene.store(text, 2).await;
        scene.unlink(scene.tree, text).await;
    }
    for options in [Options::default(), since(600)] {
        let restored = scene.attempt(TREE, options).await.expect("restore");
        assert_eq!(scene.names(TREE).await, ["Cargo.lock", "db", "notes"]);
        let (lock, pid) = (("index.lock", Reason::Temporary), ("server.pid", Reason::Temporary));
        assert_eq!(left_out(&restored), [("db-wal", Reason::Log), lock, pid, ("unknown", Reason::Young)]);
        let unknown = restored.left_out.iter().find(|left| left.reason == Reason::Young);
        assert!(unknown.is_some_and(|left| left.is_missing), "it may be the file that the user wants");
    }
    for left in &scene.attempt(TREE, Options::default()).await.expect("restore").left_out {
        scene.fetch(left).await;
    }
    assert_eq!(scene.names(TREE).await.len(), 7);
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_finds_only_a_lock_is_incomplete() {
    let scene = Scene::new().await;
    scene.file(scene.tree, "index.lock", 1).await;
    scene.unlink(scene.tree, "index.lock").await;
    let restored = scene.attempt(TREE, Options::default()).await.expect("restore");
    assert_eq!((restored.entries, restored.is_complete()), (0, false));
    assert_eq!(left_out(&restored), [("index.lock", Reason::Temporary)]);
    scene.restore("/top/tree/index.lock", Options::default()).await;
    assert!(scene.has_data(TREE, "index.lock", 1).await);
}

#[tokio::test(start_paused = true)]
async fn a_log_returns_only_with_the_version_of_the_database_that_it_fits() {
    for (case, log, returns, is_complete) in [
        ("crashed", "db-wal", true, true),
        ("crashed", "db-journal", true, true),
        ("committed", "db-journal", false, false),
        ("open", "db-wal", false, false),
        ("overwritten", "db-wal", false, true),
        ("replaced", "db-wal", false, true),
    ] {
        let (scene, mut writers) = (Scene::new().await, Vec::new());
        scene.old_files(&["db", "other", log]).await;
        match case {
            "committed" => _ = scene.file(scene.tree, "db", 2).await,
            "open" => writers.push(scene.user.open(scene.file(scene.tree, log, 1).await, true).await.expect("open")),
            "overwritten" | "replaced" => {
                scene.unlink(scene.tree, log).await;
                pass(2).await;
                if case == "replaced" {
                    scene.rename("other", "db").await
                } else {
                    scene.store("db", 2).await
                }
                scene.settle().await;
            }
            _ => {}
        }
        scene.remove(usize::MAX).await;
        for (path, copy) in [(TREE, "/top/whole"), ("/top/tree/db", "/top/single")] {
            let restored = scene.attempt(path, to(copy)).await.expect("restore");
            let is_listed = left_out(&restored).contains(&(log, Reason::Log));
            let found = (scene.names(copy).await.iter().any(|text| text == log), !is_listed, restored.is_complete());
            assert_eq!(found, (returns, returns, is_complete), "{case}, {log}, {path}: {restored:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_tree_brings_no_lock_or_log_into_its_successor() {
    let scene = Scene::new().await;
    scene.old_files(&["db", "db-wal", "notes", "server.pid"]).await;
    scene.remove(usize::MAX).await;
    scene.restore(TREE, to("/top/copy")).await;
    assert_eq!(scene.names("/top/copy").await, ["db", "db-wal", "notes", "server.pid"]);

    scene.file(scene.site.mkdir(scene.top, "tree", 0o751).await, "db", 2).await;
    let restored = scene.attempt(TREE, Options::default()).await.expect("restore");
    assert_eq!(scene.names(TREE).await, ["db", "notes"]);
    let expected = [("db", Reason::Taken), ("db-wal", Reason::Log), ("server.pid", Reason::Temporary)];
    assert_eq!(left_out(&restored), expected);
    let taken = restored.left_out.iter().find(|left| left.reason == Reason::Taken).expect("the database");
    scene.fetch(taken).await;
    assert_eq!(scene.names(&format!("{TREE}/restored-{}", taken.id)).await, ["db", "db-wal"]);
}

#[tokio::test(start_paused = true)]
async fn a_lock_returns_with_its_tree_only_if_it_is_old_and_no_pause_followed() {
    // A lock that went after another file of the tree is a part of the removal, so the result lacks it.
    for case @ (age, pause_ms, is_first, returns, is_complete) in [
        (60, 800, true, true, true),
        (60, 1200, true, false, true),
        (60, 1200, false, false, false),
        (50, 0, true, false, false),
    ] {
        let scene = Scene::new().await;
        scene.old_files(&["a", "b"]).await;
        scene.file(scene.tree, "index.lock", 1).await;
        pass(age).await;
        if !is_first {
            scene.unlink(scene.tree, "a").await;
        }
        scene.unlink(scene.tree, "index.lock").await;
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        scene.remove(usize::MAX).await;
        let restored = scene.attempt(TREE, Options::default()).await.expect("restore");
        let found = (scene.names(TREE).await.len() == 3, left_out(&restored).is_empty(), restored.is_complete());
        assert_eq!(found, (returns, returns, is_complete), "{case:?}: {restored:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_tree_lacks_an_empty_lock_only_if_that_went_after_another_file() {
    for order in [["index.lock", "a"], ["a", "index.lock"]] {
        let scene = Scene::new().await;
        scene.old_files(&["a"]).await;
        scene.user.make_node(scene.tree, name("index.lock"), NewNode::File, 0o644).await.expect("create");
        for text in order {
            scene.unlink(scene.tree, text).await;
        }
        scene.remove(usize::MAX).await;
        let restored = scene.attempt(TREE, Options::default()).await.expect("restore");
        assert_eq!(left_out(&restored), [("index.lock", Reason::Temporary)]);
        assert_eq!(restored.is_complete(), order[1] == "a", "{order:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn new_and_saved_files_return_with_their_tree_in_spite_of_pauses() {
    let scene = Scene::new().await;
    scene.old_files(&["old", "saved"]).await;
    scene.file(scene.tree, "new", 2).await;
    scene.file(scene.tree, "draft", 3).await;
    scene.rename("draft", "saved").await;
    scene.unlink(scene.tree, "new").await;
    pass(2).await;
    scene.unlink(scene.tree, "saved").await;
    pass(8).await;
    scene.remove(usize::MAX).await;
    scene.restore(TREE, Options::default()).await;
    assert!(scene.has_data(TREE, "new", 2).await && scene.has_data(TREE, "saved", 3).await);
}

#[tokio::test(start_paused = true)]
async fn new_names_return_into_a_live_directory_only_without_older_ones_and_without_a_pause() {
    // The file `saved` is as old as the one that it has replaced.
    for case @ (age, pause_ms, expected) in [
        (0, 800, &["new", "saved"][..]),
        (0, 1200, &["new"][..]),
        (50, 0, &["new", "saved"][..]),
        (60, 0, &["saved"][..]),
    ] {
        let scene = Scene::new().await;
        scene.file(scene.tree, "saved", 1).await;
        pass(age).await;
        scene.file(scene.tree, "draft", 2).await;
        scene.rename("draft", "saved").await;
        scene.file(scene.tree, "new", 3).await;
        scene.unlink(scene.tree, "saved").await;
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        scene.unlink(scene.tree, "new").await;
        let restored = scene.attempt(TREE, Options::default()).await.expect("restore");
        assert_eq!(scene.names(TREE).await, expected, "{case:?}");
        assert_eq!(restored.is_complete(), expected.len() == 2, "{case:?}: {restored:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_knows_what_has_expired_early_and_takes_no_earlier_version_for_it() {
    // The removal includes the directory itself if it takes three names.
    for case @ (pressure, count) in
        [(TrashPressure::Space, 3), (TrashPressure::Space, 2), (TrashPressure::Entries, 3), (TrashPressure::Entries, 2)]
    {
        let (scene, lost) = (Scene::new().await, Path::new("/top/tree/lost"));
        let (other, is_named) = (scene.site.mkdir(scene.top, "other", 0o755).await, pressure == TrashPressure::Space);
        if is_named {
            scene.old_files(&["lost"]).await;
            scene.unlink(scene.tree, "lost").await;
        }
        for (parent, text) in [(scene.tree, "kept"), (scene.tree, "lost"), (other, "a")] {
            scene.file(parent, text, 2).await;
        }
        scene.unlink(other, "a").await;
        scene.remove(count).await;
        let mut versions = select_for_purge(&scene.site.copier, lost, None).await.expect("select").entries;
        let (entries, now) = (Vec::from_iter(versions.pop()), Timestamp::default());
        scene.site.cluster.propose(Action::ChangeTrash(TrashChange::Evict { now, entries, pressure })).await;

        let restored = scene.attempt(TREE, Options::default()).await.expect("restore");
        assert_eq!(scene.names(TREE).await, ["kept"], "{case:?}: {restored:?}");
        let is_reported =
            if is_named { restored.unavailable == [lost] } else { restored.expired_in == [Path::new(TREE)] };
        assert!(is_reported && !restored.is_complete() && restored.left_out.is_empty(), "{case:?}: {restored:?}");
        scene.restore("/top/other", Options::default()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_restore_of_one_file_knows_that_its_log_or_a_later_copy_may_have_expired_early() {
    for (wanted, lost) in [("db", "db-wal"), ("notes", "notes")] {
        let scene = Scene::new().await;
        scene.old_files(&["notes"]).await;
        scene.remove(usize::MAX).await;
        let (tree, other) =
            (scene.site.mkdir(scene.top, "tree", 0o751).await, scene.site.mkdir(scene.top, "other", 0o755).await);
        for (parent, text) in [(tree, "db"), (tree, lost), (other, "a")] {
            scene.file(parent, text, 2).await;
        }
        scene.unlink(other, "a").await;
        scene.remove(usize::MAX).await;
        let versions = select_for_purge(&scene.site.copier, &Path::new(TREE).join(lost), None).await.expect("select");
        let entries = Vec::from_iter(versions.entries.into_iter().max_by_key(|key| key.id));
        let (now, pressure) = (Timestamp::default(), TrashPressure::Entries);
        scene.site.cluster.propose(Action::ChangeTrash(TrashChange::Evict { now, entries, pressure })).await;

        let restored = scene.attempt(&format!("{TREE}/{wanted}"), Options::default()).await.expect("restore");
        assert!(restored.expired_in == [Path::new(TREE)] && !restored.is_complete(), "{wanted}: {restored:?}");
        scene.restore("/top/other/a", Options::default()).await;
    }
}

/// Makes the calls of Git, SQLite or an editor. `files` has the seeds of the contents of the files that should exist.
#[boxed]
async fn run_a_program(scene: &Scene, rng: &mut StdRng, files: &mut BTreeMap<&'static str, u64>) {
    let (seed, pause) = (rng.random(), [0, 0, 3, 70][rng.random_range(0..4_usize)]);
    let document = ["a", "b"][rng.random_range(0..2_usize)];
    let (changed, removed): (_, &[&str]) = match rng.random_range(0..6) {
        0 => (None, &["index.lock"]),
        1 => (Some("db"), &["db-journal"]),
        2 => (Some("db"), &["db-shm", "db-wal"]),
        3 => {
            scene.store("index.lock", seed).await;
            scene.rename("index.lock", "index").await;
            files.insert("index", seed);
            return;
        }
        _ if !files.contains_key(document) => return,
        4 => {
            scene.store("sedXq3", seed).await;
            scene.rename("sedXq3", document).await;
            files.insert(document, seed);
            return;
        }
        _ => {
            scene.rename(document, "backup~").await;
            (Some(document), &["backup~", ".text.swp"])
        }
    };
    for text in removed.iter().filter(|text| !text.ends_with('~')) {
        scene.store(text, seed).await;
    }
    pass(pause).await;
    if let Some(text) = changed {
        scene.store(text, seed).await;
        files.insert(text, seed);
    }
    for text in removed {
        scene.unlink(scene.tree, text).await;
    }
}

#[tokio::test(start_paused = true)]
async fn among_the_work_of_programs_a_removal_returns_or_is_listed_and_nothing_else_returns() {
    let seed = Seed::new("trash among programs");
    for round in 0..3 * cairn_testing::scale() as u64 {
        let (scene, mut rng, is_whole) = (Scene::new().await, seed.rng(round), round % 3 == 0);
        let mut files = BTreeMap::from(["a", "b", "db", "index"].map(|text| (text, 1)));
        scene.old_files(&["a", "b", "db", "index"]).await;
        let (moment, mut removed) = (if is_whole { 8 } else { rng.random_range(0..8) }, BTreeMap::new());
        for step in 0..8 {
            run_a_program(&scene, &mut rng, &mut files).await;
            pass([0, 2, 30][rng.random_range(0..3_usize)]).await;
            if step == moment {
                scene.settle().await;
                for text in ["a", "b"].into_iter().take(rng.random_range(1..3)) {
                    scene.unlink(scene.tree, text).await;
                    removed.extend(files.remove_entry(text));
                }
            }
        }
        scene.settle().await;
        if is_whole {
            scene.remove(usize::MAX).await;
        }
        pass(rng.random_range(0..90)).await;
        let options = if round % 3 == 1 { since(10_000) } else { Options::default() };
        let restored = scene.attempt(TREE, options).await.expect("restore");
        for left in &restored.left_out {
            if removed.keys().any(|text| left.path == Path::new(TREE).join(text)) {
                assert!(!restored.is_complete(), "round {round}: {restored:?}");
                scene.fetch(left).await;
            }
        }
        files.extend(removed);
        let mut names = scene.names(TREE).await;
        // A log that returns with its tree must be the last one, which changes nothing in its database.
        if is_whole && names.iter().any(|text| text == "db-wal") {
            files.insert("db-wal", files["db"]);
        }
        names.retain(|text| !is_whole || text != "db-shm");
        assert_eq!(names, Vec::from_iter(files.keys().copied()), "round {round}: {restored:?}");
        for (text, seed) in files {
            assert!(scene.has_data(TREE, text, seed).await, "round {round}, {text}: {restored:?}");
        }
    }
}
