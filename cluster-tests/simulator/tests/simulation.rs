//! Simulated clusters survive random faults and every story. Tests that must reach certain paths always use the same
//! seeds, and the others start at `CAIRN_SEED`.

use std::process::Command;

use cairn_cluster_tests::harness::size;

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

/// Each seed selects its own story. Three of them are run twice, and must leave the same trace.
#[test]
fn a_batch_of_seeds_breaks_nothing() {
    let (first, seeds) = (first_seed().to_string(), size(3, 60, 10_000).to_string());
    let (well, said) = simulate(&["run", "--first", &first, "--seeds", &seeds]);
    assert!(well, "violations, or a seed whose runs differ; see above");
    assert!(said.contains("no violation"), "it says so");
}

/// The list comes from the simulator, so it includes every new story.
#[test]
fn every_story_is_survived() {
    let (listed, stories) = simulate(&["stories"]);
    assert!(listed && stories.lines().any(|story| story == "plain"), "the stories are not listed");
    let (seeds, mut failed) = (size(1, 4, 100), Vec::new());
    for (number, story) in stories.lines().enumerate() {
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

/// Plays a story, and checks that its seeds reach these paths. The first `twice` seeds must also be deterministic.
fn plays(story: &str, seeds: usize, twice: &str, paths: &[&str]) {
    let (well, said) =
        simulate(&["run", "--first", "1", "--seeds", &seeds.to_string(), "--twice", twice, "--story", story]);
    assert!(well && said.contains("no violation"), "see above");
    for path in paths {
        assert!(said.contains(path), "no seed has reached this path: {path}");
    }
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
    let (well, said) = simulate(&["run", "--first", "1", "--seeds", "12", "--twice", "0"]);
    assert!(well, "see above");
    let of_snapshots = ["repeated read of a snapshot", "unchanged file in a snapshot"];
    for path in ["query for neighbors", "local create under a default ACL", "shared acknowledgment"]
        .into_iter()
        .chain(of_snapshots)
        .chain(["hit in a disk cache", "corrupt cache file", "dropped cache write", "contents of a new file"])
    {
        assert!(said.contains(path), "no seed has reached this path: {path}");
    }
}

#[test]
fn the_same_seed_leaves_the_same_trace() {
    let first = simulate(&["replay", "7"]);
    assert!(first.1.contains("trace"), "it prints the hash");
    assert_eq!(first, simulate(&["replay", "7"]));
    assert_ne!(first, simulate(&["replay", "8"]));
}
