//! What the build promises: which crates the product contains, and which scripts are linted.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::house_rules::root;

/// Lists the crates that `cargo build` compiles for a selection of packages, one on each line with its features.
fn crates_built(selection: &[&str]) -> String {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--offline", "--edges", "normal", "--prefix", "none", "--format", "{p} {f}"])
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
fn what_another_checkout_has_built_without_a_record_is_built_again() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let target = directory.path().join("target");
    let [own, dependency] = ["cairn-proto-1", "tokio-1"].map(|name| target.join("release/.fingerprint").join(name));
    let keeps_own_crates = |checkout: &str| {
        let script = directory.path().join(checkout).join("deploy/common.sh");
        for path in [script.parent().expect("deploy"), &own, &dependency] {
            fs::create_dir_all(path).expect("mkdir");
        }
        fs::copy(root().join("deploy/common.sh"), &script).expect("copy");
        let mut bash = Command::new("bash");
        bash.args(["-c", r#"source "$0" && claim_build_directory"#]).arg(script).env("CARGO_TARGET_DIR", &target);
        assert!(bash.status().expect("bash starts").success() && dependency.exists());
        own.exists()
    };
    assert_eq!(["one", "one", "two", "one"].map(keeps_own_crates), [false, true, false, false]);
}

/// A copy of a small package that shares its build directory with other copies.
struct Checkout(PathBuf);

impl Checkout {
    /// Creates a copy whose program prints `expression`.
    fn new(parent: &Path, name: &str, expression: &str) -> Self {
        let checkout = Self(parent.join(name));
        fs::create_dir_all(checkout.0.join("deploy")).expect("mkdir");
        fs::copy(root().join("deploy/common.sh"), checkout.0.join("deploy/common.sh")).expect("copy");
        let manifest = "[package]\nname = 'cairn-sample'\nedition = '2024'\n[[bin]]\nname = 'sample'\npath = 'main.rs'";
        fs::write(checkout.0.join("Cargo.toml"), manifest).expect("write");
        checkout.edit(expression);
        checkout
    }

    fn edit(&self, expression: &str) {
        fs::write(self.0.join("main.rs"), format!("fn main() {{ print!(\"{{}}\", {expression}) }}")).expect("write");
    }

    /// Runs commands that may use the shared functions, and returns their standard output and standard error.
    fn run(&self, commands: &str) -> [String; 2] {
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("source deploy/common.sh; {commands}")]).current_dir(&self.0);
        let output = bash.env("CARGO_TARGET_DIR", self.0.with_file_name("target")).output().expect("bash starts");
        let texts = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("text"));
        assert!(output.status.success(), "{texts:?}");
        texts
    }

    /// Returns what the program prints, and whether it had to be compiled.
    fn build(&self) -> (String, bool) {
        let [printed, log] = self.run(&format!("claim_build_directory; '{}' run --offline", env!("CARGO")));
        (printed, log.contains("Compiling"))
    }
}

#[test]
fn another_checkout_uses_a_crate_only_if_it_was_built_from_the_same_sources() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let checkout = |name, expression| Checkout::new(directory.path(), name, expression);
    let (compiled, reused) = (|text: &str| (text.to_owned(), true), |text: &str| (text.to_owned(), false));
    let (older, first) = (checkout("older", "2"), checkout("first", "1"));
    assert_eq!(first.build(), compiled("1"));
    first.run("record_built_sources");
    let newer = checkout("newer", "1");
    assert_eq!([newer.build(), first.build()], [reused("1"), reused("1")]);
    assert_eq!(older.build(), compiled("2"), "other contents with an older modification time");

    older.run("record_built_sources");
    older.edit("3");
    assert_eq!(older.build(), compiled("3"));
    let unchanged = checkout("unchanged", "2");
    assert_eq!(unchanged.build(), compiled("2"), "a build after the record");

    unchanged.edit("1");
    unchanged.run("record_built_sources");
    assert_eq!(first.build(), compiled("1"), "a record of sources that were never compiled");

    for name in ["here", "there"] {
        let located = checkout(name, r#"env!("CARGO_MANIFEST_DIR")"#);
        assert!(located.build().0.ends_with(name));
        located.run("record_built_sources");
    }
}

#[test]
fn a_checkout_notices_a_change_to_a_source_outside_the_package_that_another_checkout_has_built() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let checkouts = ["first", "second"].map(|name| {
        let checkout = Checkout::new(directory.path(), name, r#"include_str!("../text")"#);
        let workspace = "echo \"workspace = { members = ['member'], resolver = '3' }\" >Cargo.toml";
        checkout.run(&format!("mkdir member; mv Cargo.toml main.rs member; {workspace}; printf old >text"));
        assert_eq!(checkout.build().0, "old");
        checkout.run("record_built_sources");
        checkout
    });
    checkouts[1].run("printf new >text");
    assert_eq!(checkouts[1].build().0, "new");
}

/// Lints a directory with one file, and returns the linter's output if it rejects the file.
fn complaint(name: &str, text: &str) -> Option<String> {
    let directory = tempfile::tempdir().expect("temporary directory");
    let path = directory.path().join(name);
    fs::write(&path, text).expect("write");
    // All versions of a file have the same modification time, so a linter that relies on this time misses a change.
    fs::File::open(&path).and_then(|file| file.set_modified(std::time::UNIX_EPOCH)).expect("utimes");
    let output = Command::new(root().join("deploy/lint-scripts")).arg(directory.path()).output().expect("it starts");
    (!output.status.success()).then(|| String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn new_scripts_are_linted_whatever_their_name() {
    for (name, start, bad, good, rule) in [
        ("a script", "#!/usr/bin/env bash\n", "echo $1\n", "echo \"$1\"\n", "SC2086"),
        ("hook", "#!/bin/sh -e\n", "echo $1\n", "echo \"$1\"\n", "SC2086"),
        ("sourced.sh", "# shellcheck shell=bash\n", "echo $1\n", "echo \"$1\"\n", "SC2086"),
        ("module.py", "", "import os\n", "ONE = 1\n", "F401"),
        ("typed.py", "", "ONE: str = 1\n", "ONE: int = 1\n", "[assignment]"),
    ] {
        let said = complaint(name, &format!("{start}{bad}")).unwrap_or_else(|| panic!("{name} was accepted"));
        assert!(said.contains(rule), "{name}: {said}");
        assert_eq!(complaint(name, &format!("{start}{good}")), None, "{name}");
    }
    let said = complaint("tool", "#!/usr/bin/env python3\nimport os\n").expect("the unused import is rejected");
    assert!(said.contains("F401"), "{said}");
    assert_eq!(complaint("notes.txt", "echo $1\nimport os\n"), None);
}
