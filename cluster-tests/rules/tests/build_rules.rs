//! What the build promises: which crates the product contains, and that none is compiled again without need.

use std::collections::BTreeSet;
use std::process::Command;

use crate::house_rules::root;

/// Lists the crates that `cargo build` compiles for a selection of packages, one on each line with its features.
fn crates_built(selection: &[&str]) -> String {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--edges", "normal", "--prefix", "none", "--format", "{p} {f}"])
        .args(selection)
        .current_dir(root())
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("cargo prints text")
}

#[test]
fn the_product_is_built_without_test_code() {
    assert!(crates_built(&["--workspace"]).contains("test-util"), "the listing shows features");
    for selection in [&[][..], &["-p", "cairn"], &["-p", "cairn-meta", "-p", "cairn-chunk", "-p", "cairn-mount"]] {
        let crates = crates_built(selection);
        for unwanted in ["test-util", "cairn-cluster-tests", "proptest", "fake", "in-memory"] {
            assert!(!crates.contains(unwanted), "cargo build {selection:?} includes {unwanted}");
        }
    }
}

#[test]
fn a_machine_that_only_mounts_needs_no_rocksdb() {
    assert!(crates_built(&["-p", "cairn"]).contains("rocksdb"));
    assert!(!crates_built(&["-p", "cairn-mount", "-p", "cairn-s3", "-p", "cairn-control"]).contains("rocksdb"));
}

#[test]
fn a_change_to_the_client_or_the_servers_does_not_rebuild_the_process_tests() {
    let crates = crates_built(&["-p", "cairn-cluster-tests", "--edges", "dev"]);
    assert!(crates.contains("cairn-proto"));
    for unwanted in ["cairn-client", "cairn-meta", "cairn-chunk"] {
        assert!(!crates.contains(unwanted), "the process tests depend on {unwanted}");
    }
}

#[test]
fn the_tests_of_the_namespace_need_neither_rocksdb_nor_quic() {
    let crates = crates_built(&["-p", "cairn-meta-namespace", "--edges", "dev"]);
    assert!(crates.contains("proptest") && !crates.contains("rocksdb") && !crates.contains("quinn"), "{crates}");
}

/// Returns the names of the crates that the first selection builds with other features than the second.
fn built_again(first: &[&str], second: &[&str]) -> BTreeSet<String> {
    let [first, second] = [first, second].map(|selection| {
        let crates = crates_built(&[selection, &["--edges", "build"]].concat());
        crates.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect::<BTreeSet<_>>()
    });
    first.difference(&second).filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect()
}

#[test]
fn the_programs_and_all_selections_of_tests_share_their_dependencies() {
    let all_tests = ["--workspace", "--edges", "dev"];
    let mut for_tests = built_again(&[], &all_tests);
    for_tests.retain(|name| !name.starts_with("cairn-"));
    assert_eq!(Vec::from_iter(for_tests), ["tokio"], "give the programs the features that the tests switch on");
    assert_eq!(built_again(&["--edges", "dev"], &all_tests), BTreeSet::new());
    // deploy/test adds these packages to every selection.
    let fewest_tests = ["-pcairn-in-process", "-pcairn-linked", "-pcairn-models", "--edges", "dev"];
    assert_eq!(built_again(&fewest_tests, &all_tests), BTreeSet::new());
}
