//! Control characters in paths never reach a log or a terminal.

use std::fs;
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, program, said};

const NAME: &str = "a\u{1b}[2J\u{9b}\r\u{202e}b";

fn assert_escaped(text: &str) {
    assert!(text.contains("[2J") && !text.contains(['\u{1b}', '\u{9b}', '\r', '\u{202e}']), "{text:?}");
}

#[test]
fn errors_escape_the_paths_that_they_name() {
    let directory = tempfile::tempdir().unwrap();
    for (name, before, after) in [
        ("cairn-meta", None, None),
        ("cairn-chunk", None, None),
        ("cairn-mount", None, Some(".")),
        ("cairnctl", Some("status"), None),
    ] {
        let mut command = Command::new(program(name));
        let (status, text) = said(command.current_dir(&directory).args(before).args(["--config", NAME]).args(after));
        assert_eq!(status, if name == "cairnctl" { 1 } else { 78 }, "{name}: {text}");
        assert_escaped(&text);
    }
}

#[test]
fn logs_and_reports_escape_a_mount_point() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let cairnctl = |arguments: &[&str]| {
        let output = cluster.cairnctl(Duration::from_secs(90), arguments, &[]);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success(), "{text}");
        text
    };
    let point = cluster.outside().join(format!("{NAME}\nforged"));
    assert_escaped(&cairnctl(&["mount", "--mount", point.to_str().unwrap()]));
    assert_escaped(&cairnctl(&["status", "--json"]));
    for text in [cairnctl(&["status"]), cluster.log("mount2")] {
        assert_escaped(&text);
        assert!(!text.contains("\nforged"), "{text}");
    }

    let mut command = Command::new(program("cairn-mount"));
    command.env("CAIRN_LOG_FORMAT", "json").arg("--config").arg(cluster.config("mount1"));
    let occupied = cluster.outside().join(NAME);
    fs::write(&occupied, "").unwrap();
    let (_, log) = said(command.arg(occupied));
    assert_escaped(&log);
    log.lines().for_each(|line| drop(serde_json::from_str::<serde_json::Value>(line).unwrap()));
}
