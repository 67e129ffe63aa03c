//! The simulation finds each planted bug within a stated number of seeds. Only the release tier runs these searches.

use crate::simulation::simulate;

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
fn a_flush_after_the_end_of_its_session_is_found() {
    is_found("flush-after-session-end", "10");
}

#[test]
fn a_request_that_builds_on_a_loss_is_found() {
    is_found("gate-skipped", "20");
}

#[test]
fn a_marker_that_overtakes_its_data_is_found() {
    is_found("close-out-of-order", "5");
}

#[test]
fn a_truncation_that_is_stored_without_its_data_is_found() {
    is_found("truncation-at-once", "5");
}

#[test]
fn an_expiry_before_the_lease_timeout_is_found() {
    is_found("expiry-before-timeout", "5");
}

#[test]
fn an_append_that_is_lost_in_an_absence_is_found() {
    is_found("appends-at-offsets", "20");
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
