# Which tests run when, as filters for cargo-nextest. deploy/test sources this file.
# shellcheck shell=bash disable=SC2034

# The packages that a plain `cargo test` leaves out.
FURTHER_PACKAGES=(cairn-cluster-tests cairn-linked cairn-models cairn-simulator cairn-stand-ins)
PLAIN_TESTS="all()$(printf ' - package(=%s)' "${FURTHER_PACKAGES[@]}")"
# The executables that start programs and need root.
MOUNTED_EXECUTABLES='semantics|faults|operations|linked|scale'
MOUNTED_TESTS="binary(/^($MOUNTED_EXECUTABLES)\$/)"

# What deploy/test adds: a test for each promise, and one for the main path of each feature.
MAIN_NAMES=(
    two_mounts::each_mount_sees_the_others_last_step
    kernel_caches::the_other_mounts_last_call_is_seen_at_once
    fsync_survives_kill::fsync_survives_power_loss
    kill_during_copy::kill_of_the_leader
    kill_during_copy::kill_of_a_chunk_server
    bit_rot::flipped_bytes_are_read_around_shown_and_repaired
    stopped_mount::a_stopped_mount_holds_nobody_up_and_never_shows_the_past
    locks::locks_hold_across_mounts_and_end_with_their_owner
    authentication::wrong_certificates_and_roles_are_refused_with_the_reason
    grants::a_mount_opens_the_folder_that_it_was_granted_and_nothing_else
    grants::a_revoked_certificate_is_worthless_at_once_and_a_new_one_is_not
    joining::machines_join_with_a_token_and_nothing_else
    copy_tree::smallest_cluster_keeps_a_tree
    ext4_conformance::system_calls_do_what_they_do_on_ext4
    ranges::ranges_change_for_both_mounts
    acls::lists_do_what_they_do_on_a_local_file_system
    lost_server::wiped_chunk_server_is_filled_again
    drained_server::a_chunk_server_is_drained_and_removed_under_programs
    metadata_group::the_metadata_group_grows_and_shrinks_under_programs
    losses::crashes::a_crash_of_a_supervised_client_loses_nothing
    losses::conflicts::a_conflicting_write_is_kept_aside_and_reported_after_a_revocation
    handover::planned::every_kind_of_handover_keeps_files_listings_mappings_and_locks
    mount_command::a_line_in_fstab_is_mounted_and_umount_waits_until_everything_is_stored
    snapshots::files_are_recovered_from_snapshots_also_after_a_restore_of_the_metadata
    snapshots::a_schedule_follows_changes_and_deletes_only_its_own_snapshots
    snapshot_copies::clones::a_snapshot_is_compared_cloned_and_rolled_back
    snapshot_copies::outcomes::a_send_file_is_received_from_a_pipe
    snapshot_copies::watch::a_consumer_gets_the_same_batch_after_a_failure_and_a_kill
    trash::commands::a_removed_tree_is_listed_restored_and_purged
    backups::a_backup_passes_through_pipes
    quotas::quotas_are_shown_and_enforced_and_survive_a_restore_of_the_metadata
    folder_replicas::a_folder_with_two_copies_does_without_a_server_and_heals
    storage_classes::files_are_converted_in_both_directions_and_fail_clearly_beyond_their_parity
    storage_classes::text_is_stored_compressed_unless_the_mount_declines_and_survives_a_restart
    defrag::cut_and_overwritten_files_take_only_the_space_of_their_data
    disk_cache::warming::after_warming_a_new_mount_fetches_nothing_but_what_has_changed
    encryption::encrypted_directories_show_nothing_and_servers_wait_for_them
    s3::administration::a_local_cluster_has_a_gateway_that_stops_and_starts_with_it
    csi::node::volumes_are_staged_and_published_as_the_specification_requires
    containers::overlays::every_kind_of_change_to_a_lower_layer_has_the_same_result
    inode_flags::the_flags_bind_every_client_as_they_do_on_ext4
    inspection::info::locks_quotas_and_snapshots_are_shown_as_far_as_the_certificate_allows
    inspection::top::a_client_sees_only_its_own_load_and_an_administrator_sees_all
    block_locations::files_of_any_size_have_locations_and_bad_requests_are_refused
    monitoring::a_healthy_cluster_tells_all_that_alerts_look_at
)
MAIN_TESTS="package(=cairn-cluster-tests) & (none()$(printf ' + test(=%s)' "${MAIN_NAMES[@]}"))"

TIMING="$MOUNTED_TESTS & test(/_in_time\$/)"
OLD_KERNELS='test(/(^|::)old_kernels::/)'
KUBERNETES='test(/^kubernetes::/) - test(=kubernetes::chart::the_version_is_that_of_the_programs)'
LARGE_TOOLS='test(/^(status_page|hadoop|nfs_and_smb|s3::clients::large_tools|monitoring::watched)::/)
    + test(/^losses::database_servers::/)
    + test(=containers::overlays::packages_are_installed_and_removed_in_a_debian_system)
    + test(=databases::postgresql_recovers_from_a_clone_of_every_snapshot)
    + test(=monitoring::each_alert_fires_when_it_should_and_only_then)
    + test(=monitoring::panels::state_panels_have_no_good_value_for_what_has_vanished)
    + test(=monitoring::prometheus_reads_the_example_and_every_panel)
    + test(=s3::clients::pyarrow_and_delta_lake_work)'
LARGE_WORKLOADS='test(=soak::nothing_grows_but_the_data)
    + test(=background_space::an_application_overwrites_its_files_during_all_background_work_at_85_percent)
    + test(=differential::two_mounts_behave_like_ext4_beyond_the_largest_limits)
    + test(=differential::two_mounts_behave_like_ext4_with_an_erasure_code)
    + test(=disk_cache::bad_disks::a_frozen_disk_blocks_no_read_handover_unmount_or_mount)
    + test(=s3::calls::memory_stays_below_512_mib_with_64_uploads)
    + test(/^protocols::programs_cooperate_on_(two|four)_mounts$/)
    + test(=mixed_access::the_ways_around_the_exceptions_are_safe)
    + test(=space_returns::a_file_that_is_overwritten_for_long_takes_little_more_than_its_size)
    + test(=space_returns::removed_files_leave_nothing_on_the_disks)
    + test(=trash::failures::several_times_the_capacity_is_written_and_removed)
    + test(=storage_classes::eight_plus_three_takes_its_share_of_space_and_survives_three_lost_servers)'
# CI runs other tests with the same assertions.
REPEATS='test(=s3::clients::the_aws_cli_exchanges_odd_keys) + test(=s3::races::exactly_one_conditional_writer_wins)'

# CI runs all but these. `kernel_races` tests Linux, and not Cairn.
CI_TESTS="all() - ($TIMING) - ($KUBERNETES) - ($LARGE_TOOLS) - ($LARGE_WORKLOADS) - ($REPEATS)
    - ($OLD_KERNELS) - test(/^(planted_bugs|kernel_races)::/)"

# The parts of the release tier, after `lints`, `cargo-test`, `packages`, `package-upgrade` and `artifacts`. A test
# belongs to the first part that matches it.
RELEASE_PARTS=(
    "crates $PLAIN_TESTS"
    'models binary(models)'
    'planted-bugs test(/^planted_bugs::/)'
    'simulation binary(simulator)'
    'rolling-upgrade test(/^rolling_upgrade::/)'
    "timing $TIMING"
    "old-kernels $OLD_KERNELS"
    "kubernetes $KUBERNETES"
    "large-tools $LARGE_TOOLS"
    "large-workloads $LARGE_WORKLOADS"
    'semantics binary(semantics)'
    'faults binary(faults)'
    's3-and-csi test(/^(s3|csi)::/)'
    'operations all()'
)
# The last part, `large-machine`, repeats the mounted tests of CI with the defaults for these cores and GiB of memory.
LARGE_MACHINE=64,256
