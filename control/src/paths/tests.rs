//! Checks the types of all path arguments, and the walk through local directories.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use cairn_runtime::mount_table;
use clap::Command;
use clap::builder::ValueParser;

use super::ClusterPath;
use super::local::{MAX_LINKS, walk};

/// The commands whose paths all belong to this machine.
const LOCAL_COMMANDS: [&str; 7] = ["dev", "cluster", "join", "disk", "cache", "meta", "certificate"];

/// Returns the arguments that look like paths in a cluster, but have another type.
fn left_out(command: &Command) -> Vec<String> {
    let (local, cluster) = (ValueParser::path_buf().type_id(), clap::value_parser!(ClusterPath).type_id());
    let mut found = Vec::from_iter(command.get_subcommands().flat_map(left_out));
    for argument in command.get_arguments().filter(|argument| argument.get_action().takes_values()) {
        let (id, kind) = (argument.get_id().as_str(), argument.get_value_parser().type_id());
        let name = argument.get_value_names().map_or("", |names| names[0].as_str());
        let is_path = kind == local || ["DIR", "PATH", "FOLDER"].iter().any(|word| name.contains(word));
        if is_path && kind != cluster && !["FILE", "PROGRAM"].contains(&name) && id != "data" {
            found.push(format!("{} {id}", command.get_name()));
        }
    }
    found
}

#[test]
fn no_command_reads_a_path_of_the_cluster_in_its_own_way() {
    let program = crate::command();
    let commands = program.get_subcommands().filter(|command| !LOCAL_COMMANDS.contains(&command.get_name()));
    // This path lies within a snapshot.
    assert_eq!(Vec::from_iter(commands.flat_map(left_out)), ["clone path"], "declare the others as ClusterPath");
    assert!(crate::command().try_get_matches_from(["cairnctl", "snapshot", "rollback", "", "a"]).is_err());
}

#[test]
fn a_path_is_followed_through_links_and_mounts_as_far_as_it_exists() {
    let directory = tempfile::tempdir().unwrap();
    let top: PathBuf = directory.path().canonicalize().unwrap();
    for path in ["m/a/b", "m/tmp", "m2", "bound/c"] {
        fs::create_dir_all(top.join(path)).unwrap();
    }
    for (link, target) in [("in", "./m/a/b"), ("m/out", "../m2"), ("m/dangling", "a/gone"), ("m/0", "a")] {
        symlink(target, top.join(link)).unwrap();
    }
    for number in 1..=MAX_LINKS {
        symlink(top.join(format!("m/{}", number - 1)), top.join(format!("m/{number}"))).unwrap();
    }
    let lines = [("/", "m", "fuse.cairn"), ("/", "m/tmp", "tmpfs"), ("/x/y", "bound", "fuse.cairn")]
        .map(|(root, point, kind)| format!("2 1 0:9 {root} {}/{point} rw - {kind} s rw\n", top.display()));
    let mounts = mount_table::parse(lines.concat().as_bytes());
    for (path, follows_last, expected) in [
        ("m", false, "|"),
        ("m/a/b", true, "a/b|"),
        ("m/a/b", false, "a|b"),
        ("m/a/gone/too", true, "a|gone/too"),
        ("m/a/gone/..", true, "error"),
        ("in", false, "a|b"),
        ("in/..", true, "a|"),
        ("m/out", true, "outside"),
        ("m/out", false, "|out"),
        ("m/dangling/f", false, "a|gone/f"),
        ("m/39", true, "a|"),
        ("m/40", true, "error"),
        ("m/..", true, "outside"),
        ("m/tmp/f", false, "outside"),
        ("m2/f", true, "outside"),
        ("bound/c/f", true, "x/y/c|f"),
    ] {
        let found = match walk(&mounts, &top.join(path), follows_last) {
            Ok(Some(place)) => format!("{}|{}", place.inside.display(), place.rest.display()),
            Ok(None) => "outside".to_owned(),
            Err(_) => "error".to_owned(),
        };
        assert_eq!(found, expected, "{path} {follows_last}");
    }
}
