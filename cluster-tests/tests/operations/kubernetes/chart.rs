//! What the chart renders and what it refuses, without a node.

use std::fs;
use std::process::Command;

use cairn_cluster_tests::harness::{repository, said};

use super::node::{CHART, build_directory};

fn template(options: &str) -> (i32, String) {
    let mut helm = Command::new(build_directory().join("tools/kubernetes/conda/bin/helm"));
    helm.args(["template", "cairn", CHART, "--set", "sidecars.registry=localhost"]);
    said(helm.args(options.split_whitespace()).current_dir(repository("")))
}

fn servers(meta: u32, chunk: u32, replicas: u32) -> String {
    format!(
        "--set servers.enabled=true,servers.meta.count={meta},servers.chunk.count={chunk},servers.replicas={replicas}"
    )
}

#[test]
fn the_version_is_that_of_the_programs() {
    let chart = fs::read_to_string(repository(CHART).join("Chart.yaml")).expect("the chart");
    assert!(chart.contains(&format!("\nversion: {0}\nappVersion: {0}\n", env!("CARGO_PKG_VERSION"))), "{chart}");
}

#[test]
fn unusable_values_are_refused() {
    for (options, reason) in [
        (String::new(), "set exactly one of"),
        (format!("--set token=cairn1-a {}", servers(1, 1, 0)), "set exactly one of"),
        ("--set token=cairn1-a,tokenSecret=own".to_owned(), "set exactly one of"),
        ("--set tokenSecret=own,nodeToken=cairn1-a".to_owned(), "nodeToken has no effect"),
        ("--set token=secret".to_owned(), "a token begins with"),
        ("--set token=cairn1-a,sidecars.registry=".to_owned(), "set sidecars.registry"),
        (servers(0, 1, 0), "no node has the labels"),
        (servers(2, 3, 0), "Label 1, 3 or 5 nodes"),
        (servers(7, 3, 0), "Label 1, 3 or 5 nodes"),
        (servers(1, 2, 3), "servers.replicas must be"),
        (servers(1, 9, 9), "servers.replicas must be"),
    ] {
        let (status, text) = template(&options);
        assert!(status != 0 && text.contains(reason), "{options}: {text}");
    }
}

#[test]
fn optional_parts_appear_only_where_they_can_work() {
    let token = || "--set tokenSecret=own".to_owned();
    for (with, without, part) in [
        (servers(5, 9, 8), format!("{} --is-upgrade", servers(5, 9, 8)), "kind: Job"),
        (servers(3, 1, 0), servers(1, 3, 0), "await-stop, meta"),
        (servers(1, 3, 0), servers(1, 2, 0), "await-stop, chunk"),
        (servers(1, 4, 0), servers(1, 2, 0), "REPLICAS, value: \"3\""),
        (token() + " -a snapshot.storage.k8s.io/v1", token(), "kind: VolumeSnapshotClass"),
        (token() + " -a snapshot.storage.k8s.io/v1", token(), "name: snapshotter"),
        ("--set token=cairn1-a".to_owned(), token(), "kind: Secret"),
    ] {
        for (options, is_expected) in [(with, true), (without, false)] {
            let (status, text) = template(&options);
            assert_eq!((status, text.contains(part)), (0, is_expected), "{part} with {options}: {text}");
        }
    }
}
