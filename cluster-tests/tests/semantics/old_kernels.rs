//! The tests of mixed access, locks, two mounts and protocols on Debian's kernels, as root and as an ordinary user.

use cairn_cluster_tests::harness::pass_in_guest;

const TESTS: [&str; 4] = [
    "locks::locks_hold_across_mounts_and_end_with_their_owner",
    "locks::counters::nothing_is_lost_under_a_lock",
    "mixed_access::no_byte_is_invented_or_lost_on_two_mounts",
    "two_mounts::each_mount_sees_the_others_last_step",
];
/// These get guests of their own, because a guest has a time limit.
const PROTOCOLS: [&str; 1] = ["protocols::programs_cooperate_on_two_mounts"];

#[test]
fn linux_6_1_as_root() {
    pass_in_guest("6.1", 0, &TESTS);
}

#[test]
fn linux_6_1_as_a_user() {
    pass_in_guest("6.1", 1001, &TESTS);
}

#[test]
fn linux_6_12_as_root() {
    pass_in_guest("6.12", 0, &TESTS);
}

#[test]
fn linux_6_12_as_a_user() {
    pass_in_guest("6.12", 1001, &TESTS);
}

/// This is the last release that ignores some invalidations of directory entries.
#[test]
fn linux_7_1_3_shows_no_old_names() {
    let tests = [
        "kernel_caches::the_other_mounts_last_call_is_seen_at_once",
        "two_mounts::each_mount_sees_the_others_last_step",
    ];
    pass_in_guest("7.1.3", 0, &tests);
}

#[test]
fn protocols_on_linux_6_1() {
    pass_in_guest("6.1", 0, &PROTOCOLS);
}

#[test]
fn protocols_on_linux_6_1_as_a_user() {
    pass_in_guest("6.1", 1001, &PROTOCOLS);
}

#[test]
fn protocols_on_linux_6_12() {
    pass_in_guest("6.12", 0, &PROTOCOLS);
}
