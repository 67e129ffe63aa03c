//! `--version` shows the commit that a program was built from, and a new commit recompiles no library.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use cairn_cluster_tests::harness::{program, require_program, run};

/// Runs a command that must succeed, and returns its standard output.
fn output_of(command: &mut Command) -> String {
    run(command).trim_end().to_owned()
}

#[test]
fn every_program_and_mount_helper_shows_the_release_and_the_commit() {
    let has_repository = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(".git").exists();
    let programs =
        ["cairn-meta", "cairn-chunk", "cairn-mount", "cairn-s3", "cairn-csi", "cairnctl"].map(|name| (name, name));
    let helpers = ["mount.cairn", "mount.fuse.cairn", "umount.fuse.cairn"].map(|name| ("cairn-mount", name));
    for (file, called_as) in programs.into_iter().chain(helpers) {
        let shown = output_of(Command::new(program(file)).arg0(called_as).arg("--version"));
        let rest = shown.strip_prefix(&format!("{file} {}", env!("CARGO_PKG_VERSION")));
        if has_repository {
            let commit = rest.and_then(|rest| rest.strip_prefix(" (")?.strip_suffix(')')).unwrap_or_default();
            assert!(commit.len() >= 7 && commit.chars().all(|c| c.is_ascii_hexdigit()), "{called_as}: {shown}");
        } else {
            assert_eq!(rest, Some(""), "{called_as}: {shown}");
        }
    }
}

/// Writes a workspace with the macro and a package that has a library and a program, as Cairn's packages do.
fn write_workspace(root: &Path) {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("common").join("commit-id/src/lib.rs");
    let package = |name: &str, rest: &str| format!("[package]\nname = \"{name}\"\nedition = \"2024\"\n{rest}\n");
    let files = [
        ("Cargo.toml", "[workspace]\nresolver = \"3\"\nmembers = [\"sample\"]\n".to_owned()),
        ("commit/Cargo.toml", package("commit", "[lib]\nproc-macro = true")),
        ("commit/src/lib.rs", fs::read_to_string(source).expect("the source of the macro")),
        ("sample/Cargo.toml", package("sample", "[dependencies]\ncommit.path = \"../commit\"")),
        ("sample/src/lib.rs", String::new()),
        ("sample/src/main.rs", "fn main() { print!(\"{}\", commit::commit_id!().unwrap_or(\"none\")) }".to_owned()),
    ];
    for (name, text) in files {
        fs::create_dir_all(root.join(name).parent().expect("a directory")).expect("mkdir");
        fs::write(root.join(name), text).expect("write");
    }
}

/// Builds the workspace. Returns what its program prints and the kinds of the targets that were compiled.
fn build(root: &Path) -> (String, Vec<String>) {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(root).args(["build", "--offline", "--message-format=json", "--target-dir=target"]);
    let messages = output_of(&mut cargo);
    let messages = messages.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
    let compiled = messages.filter(|message| message["fresh"] == false);
    let kinds = compiled.map(|message| message["target"]["kind"][0].as_str().expect("a kind").to_owned()).collect();
    (output_of(&mut Command::new(root.join("target/debug/sample"))), kinds)
}

fn git(root: &Path, arguments: &[&str]) -> String {
    let mut git = Command::new("git");
    git.current_dir(root).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    output_of(git.args(["-c", "user.name=Test", "-c", "user.email=test@example.invalid"]).args(arguments))
}

fn commit(root: &Path) -> String {
    git(root, &["commit", "--allow-empty", "--message=Change"]);
    git(root, &["rev-parse", "--short=7", "HEAD"])
}

#[test]
fn a_new_commit_recompiles_only_the_program() {
    require_program("git", "git");
    let directory = tempfile::tempdir().expect("a directory");
    let [main, linked] = ["main", "linked"].map(|name| directory.path().join(name));
    write_workspace(&main);
    git(&main, &["init"]);
    git(&main, &["add", "."]);
    commit(&main);
    git(&main, &["worktree", "add", "../linked"]);
    git(&main, &["pack-refs", "--all"]);
    for root in [&main, &linked] {
        let first = git(root, &["rev-parse", "--short=7", "HEAD"]);
        assert_eq!(build(root).0, first);
        assert_eq!(build(root), (first.clone(), vec![]), "nothing has changed");
        let second = commit(root);
        assert_eq!(build(root), (second, vec!["bin".to_owned()]));
        git(root, &["checkout", "--detach", &first]);
        assert_eq!(build(root), (first, vec!["bin".to_owned()]));
    }
}

#[test]
fn a_source_archive_does_not_show_the_commit_of_a_repository_around_it() {
    require_program("git", "git");
    let directory = tempfile::tempdir().expect("a directory");
    git(directory.path(), &["init"]);
    commit(directory.path());
    let root = directory.path().join("unpacked");
    write_workspace(&root);
    assert_eq!(build(&root).0, "none");
    assert_eq!(build(&root), ("none".to_owned(), vec![]), "nothing has changed");
}
