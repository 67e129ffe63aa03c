//! A fresh batch of simulated clusters, and proof that the simulation finds bugs: each planted one within a stated
//! number of seeds. `CAIRN_SIMULATED_SEEDS` sets the size of the batch, and `CAIRN_SEED` its first seed.

use std::process::Command;

use cairn_cluster_tests::harness::size;

fn simulate(arguments: &[&str]) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_cairn-simulate")).args(arguments).output().expect("it starts");
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    eprintln!("cairn-simulate {}\n{said}{}", arguments.join(" "), String::from_utf8_lossy(&output.stderr));
    (output.status.success(), said)
}

/// Prints its seeds; three of them are run twice, and must leave the same trace.
#[test]
fn a_fresh_batch_of_seeds_breaks_nothing() {
    let seeds = size(20, 60, 10_000).to_string();
    let mut arguments = vec!["run", "--seeds", &seeds];
    let first = std::env::var("CAIRN_SEED");
    if let Ok(first) = &first {
        arguments.extend(["--first", first]);
    }
    let (well, said) = simulate(&arguments);
    assert!(well, "violations, or a seed whose runs differ; see above");
    assert!(said.contains("no violation"), "it says so");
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

/// A fresh batch rarely has this story, and it is the only one with folder pools.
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
        .chain(["hit in a disk cache", "corrupt cache file", "dropped cache write"])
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

/// A planted bug and the seeds within which it must be found.
fn is_found(planted: &str, seeds: &str) {
    let mut arguments = vec!["run", "--first", "1", "--seeds", seeds, "--planted", planted];
    // A short search ends at one of its first seeds, so a parallel job would only run a seed that is not needed.
    if seeds.parse().is_ok_and(|seeds: u32| seeds <= 10) {
        arguments.extend(["--jobs", "1"]);
    }
    let (found, said) = simulate(&arguments);
    assert!(found && said.contains("found by seed"), "{planted} was not found within {seeds} seeds");
}

#[test]
fn a_chunk_server_that_acknowledges_before_fdatasync_is_found() {
    is_found("ack-before-sync", "5");
}

#[test]
fn a_raft_log_that_acknowledges_before_the_sync_is_found() {
    is_found("log-ack-before-sync", "5");
}

#[test]
fn a_fenced_flush_that_is_accepted_is_found() {
    is_found("fenced-flush-accepted", "10");
}

#[test]
fn a_grant_between_check_and_apply_is_found() {
    is_found("grant-between-check-and-apply", "10");
}

#[test]
fn a_lifetime_longer_than_the_lease_is_found() {
    is_found("ttl-longer-than-lease", "120");
}

#[test]
fn a_recall_that_is_answered_before_the_flush_is_found() {
    is_found("recall-answered-early", "10");
}

#[test]
fn a_turn_that_is_taken_without_recalls_is_found() {
    is_found("turn-without-recalls", "20");
}

#[test]
fn an_empty_disk_that_is_believed_to_be_full_is_found() {
    is_found("empty-disk-believed", "5");
}

#[test]
fn metadata_servers_that_do_not_compare_their_clocks_are_found() {
    is_found("clocks-not-compared", "10");
}

#[test]
fn names_that_are_told_of_before_their_inodes_are_found() {
    is_found("names-before-creates", "5");
}

#[test]
fn a_batch_that_is_carried_out_twice_is_found() {
    is_found("batch-twice", "20");
}

#[test]
fn inode_numbers_that_are_given_out_twice_are_found() {
    is_found("numbers-given-twice", "20");
}

#[test]
fn a_delete_without_a_generation_is_found() {
    is_found("delete-without-generation", "5");
}

#[test]
fn a_condemned_replica_that_counts_is_found() {
    is_found("condemned-is-held", "5");
}

#[test]
fn space_that_is_given_back_before_the_index_knows_is_found() {
    is_found("space-before-index", "30");
}

/// These searches take many seeds or long ones, so only the release tier runs them.
mod long_searches {
    use super::is_found;

    #[test]
    fn a_chunk_server_that_trusts_the_cache_after_a_failed_sync_is_found() {
        is_found("disk-trusts-cache", "20");
    }

    #[test]
    fn a_commit_that_skips_the_floor_is_found() {
        is_found("commit-skips-floor", "5");
    }

    #[test]
    fn defragmentation_that_undoes_a_write_is_found() {
        is_found("defrag-without-comparison", "20");
    }

    #[test]
    fn a_directory_that_is_removed_under_its_holder_is_found() {
        is_found("removed-under-holder", "30");
    }

    #[test]
    fn a_lease_that_ends_without_a_recall_is_found() {
        is_found("lease-ends-silently", "60");
    }

    #[test]
    fn a_metadata_server_that_trusts_the_cache_after_a_failed_sync_is_found() {
        is_found("log-trusts-cache", "60");
    }

    #[test]
    fn a_new_leader_that_does_not_wait_is_found() {
        is_found("no-wait-after-failover", "200");
    }

    #[test]
    fn a_slow_leader_that_keeps_its_lease_is_found() {
        // One in some two hundred seeds finds it, and any change of timing makes that another one.
        is_found("handover-keeps-lease", "1000");
    }

    #[test]
    fn a_wiped_metadata_server_that_takes_part_again_is_found() {
        is_found("past-forgotten", "20");
    }

    #[test]
    fn a_snapshot_without_slots_is_found() {
        is_found("snapshot-without-slots", "20");
    }

    #[test]
    fn repair_that_revives_is_found() {
        is_found("repair-revives", "5");
    }
}
