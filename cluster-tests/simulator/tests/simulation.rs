//! Simulated clusters survive random faults and every story. Tests that must reach certain paths always use the same
//! seeds, and the others start at `CAIRN_SEED`.

use std::process::Command;

use cairn_cluster_tests::harness::size;

/// The stories that have a test of their own below.
const WITH_OWN_TEST: &[&str] = &[
    "folder-replicas",
    "defragmentation",
    "handovers",
    "silent-client",
    "crashed-client",
    "server-outage",
    "file-locks",
    "contested-files",
    "jobs",
    "trash",
    "full-metadata-disks",
    "quotas",
    "swapped-files",
];

/// Returns whether this run has the small size of CI.
fn is_small() -> bool {
    size(1, 10, 100) == 1
}

/// Runs the simulator, and returns whether it succeeded and what it printed.
pub(crate) fn simulate(arguments: &[&str]) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_cairn-simulate")).args(arguments).output().expect("it starts");
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    eprintln!("cairn-simulate {}\n{said}{}", arguments.join(" "), String::from_utf8_lossy(&output.stderr));
    (output.status.success(), said)
}

fn first_seed() -> usize {
    std::env::var("CAIRN_SEED").map_or(100, |seed| seed.parse().expect("CAIRN_SEED is a number"))
}

/// Each seed selects its own story. The first ones are run twice, and must leave the same trace.
#[test]
fn a_batch_of_seeds_breaks_nothing() {
    let (first, seeds) = (first_seed().to_string(), size(2, 60, 10_000).to_string());
    let (well, said) = simulate(&["run", "--first", &first, "--seeds", &seeds, "--twice", &size(1, 3, 3).to_string()]);
    assert!(well, "violations, or a seed whose runs differ; see above");
    assert!(said.contains("no violation"), "it says so");
}

/// Plays every third story, so that three tests share the work. The list comes from the simulator, so it includes every
/// new story.
fn a_third_of_the_stories_is_survived(third: usize) {
    let (listed, stories) = simulate(&["stories"]);
    assert!(listed && stories.lines().any(|story| story == "plain"), "the stories are not listed");
    let (seeds, mut failed) = (size(1, 4, 100), Vec::new());
    let due = stories.lines().enumerate().filter(|(_, story)| !(is_small() && WITH_OWN_TEST.contains(story)));
    for (number, story) in due.skip(third).step_by(3) {
        // A seed also selects the limits, so different seeds for each story cover more of them.
        let first = (first_seed() + number * seeds).to_string();
        let (well, said) =
            simulate(&["run", "--first", &first, "--seeds", &seeds.to_string(), "--twice", "0", "--story", story]);
        if !(well && said.contains("no violation")) {
            failed.push(story);
        }
    }
    assert!(failed.is_empty(), "violations in {failed:?}; see above");
}

#[test]
fn the_first_third_of_the_stories_is_survived() {
    a_third_of_the_stories_is_survived(0);
}

#[test]
fn the_second_third_of_the_stories_is_survived() {
    a_third_of_the_stories_is_survived(1);
}

#[test]
fn the_last_third_of_the_stories_is_survived() {
    a_third_of_the_stories_is_survived(2);
}

/// Checks that the first `seeds` seeds reach these paths. At the small size, no seed follows the one that completes the
/// paths. With `twice` set to 1, the first seed must also be deterministic.
fn reaches(options: &[&str], seeds: usize, twice: &str, paths: &[&str]) {
    let (at_once, mut missing) = (if is_small() { 1 } else { seeds }, paths.to_vec());
    for first in (1..=seeds).step_by(at_once) {
        let twice = if first == 1 { twice } else { "0" };
        let run = ["run", "--first", &first.to_string(), "--seeds", &at_once.to_string(), "--twice", twice];
        let (well, said) = simulate(&[&run[..], options].concat());
        assert!(well && said.contains("no violation"), "see above");
        missing.retain(|path| !said.contains(path));
        if missing.is_empty() {
            return;
        }
    }
    panic!("no seed has reached these paths: {missing:?}");
}

fn plays(story: &str, seeds: usize, twice: &str, paths: &[&str]) {
    assert!(WITH_OWN_TEST.contains(&story), "add {story} to the list");
    reaches(&["--story", story], seeds, twice, paths);
}

fn is_survived(story: &str, paths: &[&str]) {
    plays(story, size(3, 60, 1000), "0", paths);
}

#[test]
fn numbers_of_replicas_change_and_nothing_is_lost() {
    plays("folder-replicas", size(3, 60, 60), "1", &[]);
}

#[test]
fn files_are_defragmented_and_nothing_is_lost() {
    plays("defragmentation", size(3, 60, 60), "1", &[]);
}

#[test]
fn sessions_are_handed_over_and_nothing_is_lost() {
    let paths = ["handover that succeeded", "handover that was refused"];
    plays("handovers", size(4, 60, 1000), "1", &paths);
}

#[test]
fn a_silent_client_loses_only_what_conflicts() {
    is_survived("silent-client", &["revoked lease", "expired session", "resumed session"]);
}

#[test]
fn a_supervised_client_that_crashes_loses_only_what_conflicts() {
    is_survived("crashed-client", &["recovery from a journal"]);
}

#[test]
fn an_outage_of_the_servers_costs_no_client_its_leases() {
    is_survived("server-outage", &[]);
}

#[test]
fn a_file_lock_has_one_holder_while_clients_and_leaders_fail() {
    is_survived("file-locks", &["granted file lock", "refused file lock", "interrupted wait for a lock"]);
}

#[test]
fn a_client_that_returns_overrules_nobody() {
    is_survived("contested-files", &["synced update under a lock", "published directory", "loss that a program saw"]);
}

#[test]
fn markers_rewrites_and_appends_survive_pauses_and_crashes() {
    let paths = ["stored marker", "prompt rewrite", "append after an expiry", "recovery from a journal"];
    plays("jobs", size(8, 60, 1000), "1", &paths);
}

#[test]
fn removed_trees_return_from_the_trash_until_they_expire() {
    plays("trash", size(3, 60, 1000), "1", &["restored tree"]);
}

#[test]
fn full_metadata_disks_discard_nothing() {
    is_survived("full-metadata-disks", &["full metadata"]);
}

#[test]
fn a_full_quota_discards_nothing() {
    is_survived("quotas", &["full quota", "publish"]);
}

#[test]
fn clients_that_swap_files_release_them_promptly() {
    is_survived("swapped-files", &["kernel with locked pages"]);
}

#[test]
fn the_workload_reaches_the_paths_for_large_directories_and_default_acls() {
    let of_names = ["query for neighbors", "local create under a default ACL", "contents of a new file"];
    let of_snapshots = ["repeated read of a snapshot", "unchanged file in a snapshot"];
    let of_caches = ["shared acknowledgment", "hit in a disk cache", "corrupt cache file", "dropped cache write"];
    reaches(&[], 12, "0", &[&of_names[..], &of_snapshots, &of_caches].concat());
}

#[test]
fn the_same_seed_leaves_the_same_trace() {
    let first = simulate(&["replay", "7"]);
    assert!(first.1.contains("trace"), "it prints the hash");
    assert_eq!(first, simulate(&["replay", "7"]));
    assert_ne!(first, simulate(&["replay", "8"]));
}
