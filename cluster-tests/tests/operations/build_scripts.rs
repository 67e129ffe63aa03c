//! The scripts that build and lint the project.

use std::fs;
use std::process::Command;

use cairn_cluster_tests::harness::{repository, said};

#[test]
fn checkouts_share_a_build_and_only_changed_contents_are_compiled() {
    let directory = tempfile::tempdir().expect("temporary directory");
    // Returns whether the program had to be compiled. Its source always has the same size and modification time.
    let compiles = |checkout: &str, code: i32| {
        let root = directory.path().join(checkout);
        fs::create_dir_all(root.join("deploy")).expect("mkdir");
        fs::copy(repository("deploy/common.sh"), root.join("deploy/common.sh")).expect("copy");
        let manifest = "[package]\nname = 'sample'\nedition = '2024'\n[[bin]]\nname = 'sample'\npath = 'main.rs'";
        fs::write(root.join("Cargo.toml"), manifest).expect("write");
        fs::write(root.join("main.rs"), format!("fn main() {{ std::process::exit({code}) }}")).expect("write");
        fs::File::open(root.join("main.rs")).and_then(|file| file.set_modified(std::time::UNIX_EPOCH)).expect("utimes");
        let mut bash = Command::new("bash");
        bash.args(["-c", "source deploy/common.sh; copy_sources; in_copy cargo run --offline"]).current_dir(root);
        let (found, log) = said(bash.env("CARGO_TARGET_DIR", directory.path().join("first/build output")));
        assert_eq!(found, code, "{log}");
        log.contains("Compiling")
    };
    let builds = [("first", 41), ("second", 41), ("first", 41), ("second", 42), ("second", 43), ("first", 41)];
    assert_eq!(builds.map(|(checkout, code)| compiles(checkout, code)), [true, false, false, true, true, true]);
}

/// Lints a directory with one file, and returns the linter's output if it rejects the file.
fn complaint(name: &str, text: &str) -> Option<String> {
    let directory = tempfile::tempdir().expect("temporary directory");
    let path = directory.path().join(name);
    fs::write(&path, text).expect("write");
    // All versions of a file have the same modification time, so a linter that relies on this time misses a change.
    fs::File::open(&path).and_then(|file| file.set_modified(std::time::UNIX_EPOCH)).expect("utimes");
    let output = Command::new(repository("deploy/lint-scripts")).arg(directory.path()).output().expect("it starts");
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

#[test]
fn tools_are_kept_only_in_the_directory_in_which_they_were_installed() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let (first, second) = (directory.path().join("first"), directory.path().join("second"));
    let keeps_tool = |target: &std::path::Path| {
        let mut bash = Command::new("bash");
        bash.args(["-c", "source deploy/common.sh; source deploy/test-tools.sh; discard_moved_tools"]);
        let (status, log) = said(bash.current_dir(repository(".")).env("CARGO_TARGET_DIR", target));
        assert_eq!(status, 0, "{log}");
        target.join("tools/bin/tool").exists()
    };
    keeps_tool(&first);
    fs::write(first.join("tools/bin/tool"), "").expect("write");
    assert!(keeps_tool(&first));
    fs::rename(&first, &second).expect("rename");
    assert!(!keeps_tool(&second));
}
