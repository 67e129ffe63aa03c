//! Searches the trash, and restores by number or by time. The pages are small, so that few entries make a large trash.

use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use cairn_client::api::Client;
use cairn_cluster_tests::harness::Seed;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::metadata::{AttributeChanges, RenameMode};
use cairn_proto::protocol::trash::TrashAdminRequest;
use cairn_proto::tunables::Tunables;
use cairn_runtime::boxed;
use cairn_transfer::trash::{self, Filter, Moment, Options, Removal, Selection};
use rand::RngExt;

use super::random_changes::RandomChanges;
use super::trash::{Scene, TREE, pass, since, to};
use crate::memory_cluster::name;

#[boxed]
pub(super) async fn lines(client: &Client, path: &str, filter: &Filter) -> Vec<Removal> {
    let mut all = Vec::new();
    let add = |line| {
        all.push(line);
        ControlFlow::Continue(())
    };
    trash::list(client, Path::new(path), filter, add).await.expect("list");
    all
}

async fn paths(scene: &Scene, path: &str, filter: Filter) -> Vec<String> {
    Vec::from_iter(lines(&scene.site.copier, path, &filter).await.iter().map(|line| line.path.display().to_string()))
}

async fn with_pages_of(server_page_entries: u32) -> Scene {
    Tunables { server_page_entries, ..Tunables::PRODUCTION }.install();
    Scene::new().await
}

fn ago(seconds: u64) -> Option<Moment> {
    Some(Moment::Ago(Duration::from_secs(seconds)))
}

fn named(pattern: &str) -> Filter {
    Filter { name: Some(pattern.parse().expect("a pattern")), ..Filter::default() }
}

/// Saves a file as `sed -i` does.
#[boxed]
async fn save(scene: &Scene, text: &str, seed: u64) {
    scene.file(scene.tree, "saving", seed).await;
    let (old, new) = ((scene.tree, name("saving")), (scene.tree, name(text)));
    scene.user.rename(old, new, RenameMode::Replace).await.expect("rename");
    scene.settle().await;
}

/// Removes one name from each of many new directories below `/top`.
#[boxed]
async fn add_unrelated(scene: &Scene, prefix: &str, count: usize) {
    for number in 0..count {
        let directory = scene.site.mkdir(scene.top, &format!("{prefix}{number}"), 0o755).await;
        scene.site.mkdir(directory, "unrelated", 0o755).await;
        scene.user.remove_directory(directory, name("unrelated")).await.expect("rmdir");
    }
    scene.settle().await;
}

#[tokio::test(start_paused = true)]
async fn the_leader_finds_the_same_lines_as_a_client_that_reads_each_directory() {
    let seed = Seed::new("trash search");
    for round in 0..2 * cairn_testing::scale() as u64 {
        let mut rng = seed.rng(round);
        let small = rng.random_range(1..6);
        let scene = with_pages_of(small).await;
        add_unrelated(&scene, "other", 3).await;
        RandomChanges { rng, directories: vec![scene.tree] }.make(&scene.site.user, 100).await;
        scene.settle().await;
        pass(100).await;
        scene.remove(if round % 2 == 0 { usize::MAX } else { 8 }).await;
        let whole = lines(&scene.site.copier, "/", &Filter::default()).await;
        let (last, recursive) = (whole.last().expect("a line"), Filter { recursive: true, ..Filter::default() });
        let names = lines(&scene.site.copier, "/", &recursive).await.len();
        assert_eq!(whole.iter().map(|line| line.entries).sum::<u64>(), names as u64);
        for filter in [
            Filter::default(),
            Filter { since: ago(50), ..Filter::default() },
            Filter { since: Some(Moment::At(last.removed)), ..Filter::default() },
            Filter { before: ago(50), ..recursive.clone() },
            Filter { uid: Some(last.uid), ..Filter::default() },
            named("*[1-5e]*"),
            recursive,
        ] {
            for path in ["/", TREE] {
                let mut answers = Vec::new();
                // With large pages, the client reads the directories of the tree itself.
                for server_page_entries in [Tunables::PRODUCTION.server_page_entries, small] {
                    Tunables { server_page_entries, ..Tunables::PRODUCTION }.install();
                    answers.push(lines(&scene.site.copier, path, &filter).await);
                }
                assert_eq!(answers[0], answers[1], "{path} {filter:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn names_inside_a_tree_are_found_and_only_dispensable_ones_are_short_lived() {
    let scene = Scene::new().await;
    scene.file(scene.tree, "old.lock", 1).await;
    let owned = scene.file(scene.tree, "budget.ods", 1).await;
    let root = scene.user.as_user(0, 0);
    root.set_attributes(owned, AttributeChanges { uid: Some(77), ..AttributeChanges::default() }).await.expect("chown");
    pass(60).await;
    for text in ["new.lock", "db-journal", "only", "twice", "twice"] {
        scene.file(scene.tree, text, 1).await;
        scene.unlink(scene.tree, text).await;
    }
    save(&scene, "old.lock", 2).await;
    pass(120).await;
    scene.remove(usize::MAX).await;
    for path in ["/", TREE] {
        assert_eq!(paths(&scene, path, named("bud*.ods")).await, ["/top/tree/budget.ods"]);
        assert_eq!(paths(&scene, path, Filter { uid: Some(77), ..Filter::default() }).await, ["/top/tree/budget.ods"]);
        let earlier = lines(&scene.site.copier, path, &Filter { before: ago(60), ..Filter::default() }).await;
        let flags = Vec::from_iter(earlier.iter().map(|line| (line.is_short_lived, line.replaced)));
        assert_eq!(flags, [(true, false), (true, false), (false, false), (true, false), (false, false), (false, true)]);
    }
}

#[tokio::test(start_paused = true)]
async fn requests_follow_the_answer_and_not_the_size_of_the_trash() {
    let scene = with_pages_of(32).await;
    let inner = scene.site.mkdir(scene.tree, "inner", 0o755).await;
    let mut costs = Vec::new();
    for (text, unrelated) in [("a", 50), ("b", 450)] {
        scene.file(inner, text, 1).await;
        add_unrelated(&scene, text, unrelated).await;
        pass(100).await;
        scene.unlink(inner, text).await;
        scene.settle().await;
        let (cluster, expected) = (&scene.site.cluster, format!("/top/tree/inner/{text}"));
        let mut counts = vec![cluster.calls()];
        let id = lines(&scene.site.copier, TREE, &Filter::default()).await.last().expect("a line").id;
        counts.push(cluster.calls());
        for path in ["/", "/top"] {
            assert_eq!(paths(&scene, path, Filter { since: ago(10), ..Filter::default() }).await, [&*expected]);
            counts.push(cluster.calls());
        }
        let by_id = Options { selection: Selection::Id(id), ..Options::default() };
        for (path, options) in [("/", by_id), ("/", since(10)), (TREE, Options::default())] {
            let restored = scene.restore(path, Options { dry_run: true, ..options }).await;
            assert_eq!(restored.paths, [Path::new(&expected)]);
            counts.push(cluster.calls());
        }
        assert_eq!(
            trash::select_for_purge(&scene.site.copier, Path::new("/"), Some(id)).await.unwrap().entries.len(),
            1
        );
        counts.push(cluster.calls());
        costs.push(Vec::from_iter(counts.windows(2).map(|pair| pair[1] - pair[0])));
    }
    assert!(costs[0].iter().zip(&costs[1]).all(|(small, large)| *large <= small + 3), "{costs:?}");
}

#[tokio::test(start_paused = true)]
async fn a_restore_of_a_period_counts_all_earlier_removals_on_request() {
    let scene = with_pages_of(4).await;
    add_unrelated(&scene, "earlier", 20).await;
    scene.file(scene.tree, "recent", 1).await;
    pass(100).await;
    scene.unlink(scene.tree, "recent").await;
    scene.settle().await;
    for (counts_all, expected) in [(true, 20), (false, 0)] {
        let restored = scene.restore("/", Options { dry_run: true, counts_all, ..since(10) }).await;
        assert_eq!((restored.entries, restored.older), (1, expected));
    }
}

#[tokio::test(start_paused = true)]
async fn a_period_that_ends_before_it_begins_is_refused() {
    let scene = Scene::new().await;
    for (since, is_refused) in [(60, false), (59, true)] {
        let filter = Filter { since: ago(since), before: ago(60), ..Filter::default() };
        let listed = trash::list(&scene.site.copier, Path::new("/"), &filter, |_| ControlFlow::Continue(())).await;
        assert_eq!(listed.err().map(|error| error.to_string().contains("swap them")), is_refused.then_some(true));
    }
}

#[tokio::test(start_paused = true)]
async fn before_selects_the_versions_of_that_time() {
    // With small pages, the restore reads only the period.
    for page in [4096, 2] {
        let scene = with_pages_of(page).await;
        for text in ["a", "b", "removed", "removed earlier"] {
            scene.file(scene.tree, text, 1).await;
        }
        pass(100).await;
        save(&scene, "a", 2).await;
        scene.unlink(scene.tree, "removed earlier").await;
        pass(100).await;
        for seed in [3, 4] {
            save(&scene, "a", seed).await;
            save(&scene, "b", seed).await;
        }
        scene.site.mkdir(scene.tree, "new", 0o755).await;
        scene.file(scene.tree, "newer", 5).await;
        pass(100).await;
        scene.user.remove_directory(scene.tree, name("new")).await.expect("rmdir");
        scene.unlink(scene.tree, "newer").await;
        scene.unlink(scene.tree, "removed").await;
        let listed = lines(&scene.site.copier, TREE, &Filter::default()).await;
        let before = Selection::Before(Moment::At(listed[2].removed));

        let in_place =
            scene.attempt(TREE, Options { selection: before, dry_run: true, ..Options::default() }).await.unwrap();
        assert_eq!(in_place.taken, [Path::new("/top/tree/a"), Path::new("/top/tree/b")]);
        scene.restore(TREE, Options { selection: before, ..to("/then") }).await;
        assert_eq!(scene.names("/then").await, ["a", "b", "removed"]);
        assert!(scene.has_data("/then", "a", 2).await && scene.has_data("/then", "b", 1).await);
        scene.restore("/", Options { selection: Selection::Id(listed[0].id), ..to("/first") }).await;
        assert!(scene.has_data("/first", "a", 1).await);

        // The version between the two runs can expire first, and no other may take its place.
        let between = Selection::Before(Moment::At(listed[3].removed));
        save(&scene, "a", 6).await;
        let gone = trash::select_for_purge(&scene.site.copier, Path::new("/"), Some(listed[4].id)).await.unwrap();
        let purge = AdminRequest::Trash(TrashAdminRequest::Purge(gone.entries));
        scene.site.cluster.administer(&purge).await.expect("purge");
        let late = scene.attempt(TREE, Options { selection: between, ..to("/between") }).await.expect("restore");
        assert_eq!(late.unavailable, [Path::new("/top/tree/a")]);
        assert_eq!(scene.names("/between").await, ["b", "removed"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_young_file_of_an_earlier_state_returns_or_counts_as_missing() {
    let scene = Scene::new().await;
    scene.file(scene.tree, "old", 1).await;
    pass(60).await;
    scene.file(scene.tree, "saved", 1).await;
    scene.file(scene.tree, "young", 1).await;
    pass(5).await;
    scene.unlink(scene.tree, "young").await;
    save(&scene, "saved", 2).await;
    pass(5).await;
    scene.unlink(scene.tree, "old").await;
    let time = lines(&scene.site.copier, TREE, &Filter::default()).await[0].removed;
    let options = Options { selection: Selection::Before(Moment::At(time)), ..to("/then") };
    let restored = scene.attempt(TREE, options).await.expect("restore");
    assert_eq!(scene.names("/then").await, ["old", "saved"]);
    assert!(restored.left_out.iter().any(|left| left.is_missing && left.path.ends_with("young")), "{restored:?}");
}

#[tokio::test(start_paused = true)]
async fn a_period_in_a_large_trash_includes_a_log_that_went_just_before_it() {
    let scene = with_pages_of(2).await;
    scene.file(scene.tree, "db", 1).await;
    scene.file(scene.tree, "db-wal", 2).await;
    pass(60).await;
    for text in ["db-wal", "db"] {
        scene.unlink(scene.tree, text).await;
        pass(10).await;
    }
    let error = scene.attempt(TREE, since(5)).await.expect_err("nothing is so recent").to_string();
    assert!(error.contains("no removal matches"), "{error}");
    scene.restore(TREE, since(15)).await;
    assert_eq!(scene.names(TREE).await, ["db", "db-wal"]);
}

#[tokio::test(start_paused = true)]
async fn the_restore_of_a_file_that_was_overwritten_in_place_points_to_snapshots() {
    let scene = Scene::new().await;
    scene.file(InodeId::ROOT, "a", 1).await;
    scene.file(InodeId::ROOT, "a", 2).await;
    for (path, exists) in [("/a", true), ("/b", false)] {
        let error = scene.attempt(path, Options::default()).await.expect_err("nothing was removed").to_string();
        assert_eq!(error.contains("snapshot"), exists, "{error}");
    }
}
