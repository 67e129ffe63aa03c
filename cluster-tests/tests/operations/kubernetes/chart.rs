//! What the chart renders and what it refuses, without a node.

use std::fs;
use std::path::Path;
use std::process::Command;

use cairn_cluster_tests::harness::{repository, run, said};

use super::node::{CHART, build_directory};

/// Renders a chart with the given options and the given content of a values file.
fn render(chart: &Path, options: &str, values: &str) -> (i32, String) {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    fs::write(&file, values).expect("write");
    let mut helm = Command::new(build_directory().join("tools/kubernetes/conda/bin/helm"));
    helm.args(["template", "cairn"]).arg(chart).args(["--set", "sidecars.registry=localhost", "--values"]);
    said(helm.arg(file.path()).args(options.split_whitespace()))
}

fn template(options: &str) -> (i32, String) {
    render(&repository(CHART), options, "")
}

fn with_values(values: &str) -> (i32, String) {
    render(&repository(CHART), &servers(1, 1, 0), values)
}

fn servers(meta: u32, chunk: u32, replicas: u32) -> String {
    format!(
        "--set servers.enabled=true,servers.meta.count={meta},servers.chunk.count={chunk},servers.replicas={replicas}"
    )
}

#[test]
fn the_version_is_that_of_the_programs() {
    let chart = fs::read_to_string(repository(CHART).join("Chart.yaml")).expect("the chart");
    assert!(chart.contains(&format!("\n  cairn/protocol: {}\n", cairn_proto::protocol::PROTOCOL)), "{chart}");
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
        ("--set tokenSecret=own,storageclass.name=a".to_owned(), "Its name is storageClass"),
        ("--set tokenSecret=own,storageClass.mountOptions={ro,suid}".to_owned(), "refuses the mount option suid"),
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

#[test]
fn numbers_keep_their_meaning_or_are_refused() {
    let parameter = |given: &str| format!("storageClass: {{parameters: {{{given}}}}}");
    for (values, expected) in [
        (parameter("inodes: 1000000"), r#"inodes: "1000000""#),
        (parameter("uid: 1000680000"), r#"uid: "1000680000""#),
        (parameter("mode: '0777'"), r#"mode: "0777""#),
        (parameter("mode: 777"), r#"mode: "777""#),
        (parameter("mode: 2770"), r#"mode: "2770""#),
        (parameter("mode: 555"), r#"mode: "555""#),
        ("image: {tag: 20260101}".to_owned(), "cairn:20260101"),
        ("image: {tag: 24.04}".to_owned(), "cairn:24.04"),
        ("node: {nodeSelector: {fast: true, rack: 1000000}}".to_owned(), r#"{"fast":"true","rack":"1000000"}"#),
        ("servers: {chunk: {capacityBytes: 4000000000000}}".to_owned(), r#"BYTES, value: "4000000000000""#),
        ("servers: {chunk: {keepFreePercent: 0}}".to_owned(), r#"PERCENT, value: "0""#),
        ("servers: {chunk: {keepFreePercent: 90}}".to_owned(), r#"PERCENT, value: "90""#),
    ] {
        let (status, text) = with_values(&values);
        assert!(status == 0 && text.contains(expected), "{values}: {text}");
    }
    let modes = ["0777", "0770", "0755", "0700", "0555", "0400", "01777", "02770", "02775"];
    let ambiguous = modes.map(|mode| parameter(&format!("mode: {mode}")));
    for values in ambiguous.iter().map(String::as_str).chain(["image: {tag: 1.10}"]) {
        let (status, text) = with_values(values);
        assert!(status != 0 && text.contains("Put it in quotes"), "{values}: {text}");
    }
}

#[test]
fn the_schema_names_a_wrong_value() {
    for (values, name) in [
        ("servers: {enable: true}", "enable"),
        ("storageClass: {create: 'false'}", "create"),
        ("storageClass: {reclaimPolicy: retain}", "reclaimPolicy"),
        ("storageClass: {parameters: {mode: '0778'}}", "mode"),
        ("storageClass: {parameters: {inodes: 1.5}}", "inodes"),
        ("storageClass: {parameters: {owner: '1'}}", "owner"),
        ("servers: {chunk: {keepFreePercent: 91}}", "keepFreePercent"),
        ("servers: {chunk: {capacityBytes: 100Gi}}", "capacityBytes"),
        ("servers: {meta: {directory: cairn}}", "directory"),
        ("mounts: {resources: {request: {cpu: 1}}}", "request"),
    ] {
        let (status, text) = with_values(values);
        assert!(status != 0 && text.contains("schema") && text.contains(name), "{values}: {text}");
    }
}

#[test]
fn only_the_mounts_get_the_cache_and_a_volume_cannot_move_it() {
    let cache = |more: &str| format!("cache: {{directory: /mnt/fast, {more}}}");
    let option = |option: &str| format!("storageClass: {{mountOptions: ['{option}']}}");
    assert!(!with_values("").1.contains("cache"));
    for (values, expected) in [
        (cache("size: 500Gi"), "- --cache-dir=/var/cache/cairn-csi/volumes\n"),
        (cache("size: 500Gi"), r#"{name: cache, hostPath: {path: "/mnt/fast","#),
        (cache("size: 1.5T"), "- --cache-size=1.5T\n"),
        (cache("size: 17MB"), "- --cache-size=17MB\n"),
        (option("read_memory_mib=9Gi"), "read_memory_mib=9Gi"),
        (cache("size: 16M"), "- --cache-free=20%\n"),
        (cache("size: 1G, free: 0"), "- --cache-free=0\n"),
        (cache("size: 1G, free: 90%"), "- --cache-free=90%\n"),
        (option("nocache,cached_files=10000"), "nocache,cached_files=10000"),
        (option("dirty_limit_mib=8,read_memory_mib=9999"), "dirty_limit_mib=8,read_memory_mib=9999"),
        (option("cached_files=1048576"), "cached_files=1048576"),
    ] {
        let (status, text) = with_values(&values);
        assert_eq!((status, text.matches(expected).count()), (0, 1), "{values}: {text}");
    }
    for (values, reason) in [
        (cache(""), "set both cache.directory and cache.size"),
        ("cache: {size: 1G}".to_owned(), "set both cache.directory and cache.size"),
        ("cache: {directory: fast, size: 1G}".to_owned(), "schema"),
        (cache("size: 500"), "schema"),
        (cache("size: 16MB"), "schema"),
        (option("dirty_limit_mib=7"), "at least 8 MiB"),
        (option("read_memory_mib=10Gi"), "refuses the mount option"),
        (cache("size: 15M"), "schema"),
        (cache("size: 1G, free: 91%"), "schema"),
        (option("cache_dir=/etc"), "refuses the mount option"),
        (option("cache_size=1T"), "refuses the mount option"),
        (option("cached_files=9999"), "from 10000 to 1048576"),
        (option("cached_files=1048577"), "from 10000 to 1048576"),
    ] {
        let (status, text) = with_values(&values);
        assert!(status != 0 && text.contains(reason), "{values}: {text}");
    }
}

#[test]
fn rate_limits_are_parameters_or_mount_options() {
    let (status, text) = with_values("storageClass: {parameters: {op_limit: 2000}, mountOptions: [read_limit=200Mi]}");
    assert!(status == 0 && text.contains("op_limit: \"2000\"") && text.contains("read_limit=200Mi"), "{text}");
}

#[test]
fn the_values_of_the_first_chart_stay_valid() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    // This is the commit of release 0.3.0, the first with a chart.
    let extract = format!("git archive a51d6af3 {CHART} | tar -x -C {}", directory.path().display());
    run(Command::new("sh").args(["-ec", &extract]).current_dir(repository("")));
    let (released, current) = (directory.path().join(CHART), repository(CHART));
    for values in [
        "{tokenSecret: own, global: {a: 1}, shared: &any [{operator: Exists}], controller: {tolerations: *any}}",
        "{tokenSecret: own, imagePullSecrets: null, image: {tag: 7, pullPolicy: ''}, mounts: {resources: null}}",
        "{tokenSecret: own, node: {metricsPort: '9500', priorityClassName: '', tolerations: null}}",
        "{tokenSecret: own, storageClass: {create: 'true', isDefault: 'true', mountOptions: null, parameters: null}}",
        "{tokenSecret: own, storageClass: {mountOptions: [noatime, 'rw,nosuid']}}",
        "{tokenSecret: own, storageClass: {parameters: {uid: 0, gid: '7', csi.storage.k8s.io/fstype: cairn}}}",
        "servers: {enabled: 'true', replicas: '', tolerations: null, meta: {count: '3'}, chunk: {count: 2}}",
    ] {
        for chart in [&released, &current] {
            let (status, text) = render(chart, "", values);
            assert_eq!(status, 0, "{values}: {text}");
        }
    }

    // With --reuse-values, Helm takes the defaults from the previous chart.
    let reused = directory.path().join("reused");
    run(Command::new("cp").arg("-R").arg(&current).arg(&reused));
    fs::copy(released.join("values.yaml"), reused.join("values.yaml")).expect("copy");
    let options = format!("{},sidecars.provisioner=a:1,sidecars.resizer=b:1", servers(3, 3, 0));
    assert_eq!(render(&reused, &options, ""), (0, template(&options).1));
}

#[test]
fn a_rollback_runs_no_server() {
    for (value, rolls_back) in [("true", true), ("'true'", true), ("1", true), ("false", false), ("0", false)] {
        let (status, text) = with_values(&format!("servers: {{rollBack: {value}}}"));
        let parts = ["command: [cairn-pod, roll-back]", "replicas: 0\n  serviceName: cairn-chunk", "[cairn-pod, meta]"];
        let found = parts.map(|part| text.contains(part));
        assert_eq!((status, found), (0, [rolls_back, rolls_back, !rolls_back]), "{value}: {text}");
    }
}

#[test]
fn a_server_may_be_evicted_only_if_a_quorum_remains() {
    for ((meta, chunk, replicas), expected) in [
        ((1, 1, 0), ["0", "0"]),
        ((3, 2, 0), ["1", "0"]),
        ((1, 3, 0), ["0", "1"]),
        ((5, 9, 1), ["1", "0"]),
        ((3, 9, 2), ["1", "0"]),
        ((3, 9, 3), ["1", "1"]),
    ] {
        let (_, text) = template(&servers(meta, chunk, replicas));
        let budget = |role: &str| {
            let start = format!("kind: PodDisruptionBudget\nmetadata:\n  name: cairn-{role}\n");
            text.split_once(&start)?.1.split_once("maxUnavailable: ")?.1.lines().next()
        };
        assert_eq!(["meta", "chunk"].map(budget), expected.map(Some), "{meta}, {chunk} and {replicas}");
    }
}

#[test]
fn the_servers_are_protected_from_the_oom_killer_unless_the_values_say_otherwise() {
    for (values, expected) in [
        ("{}", "system-node-critical"),
        ("servers: {oomProtection: false}", "system-cluster-critical"),
        ("servers: {priorityClassName: own}", "own"),
        ("servers: {priorityClassName: ''}", ""),
    ] {
        let (_, text) = with_values(values);
        let servers = Vec::from_iter(text.split("\n---").filter(|object| object.contains("\nkind: StatefulSet\n")));
        let count = |part: &str| servers.iter().filter(|object| object.contains(part)).count();
        assert_eq!(count(&format!(" priorityClassName: \"{expected}\"\n")), 2, "{values}: {text}");
        assert_eq!(count("{name: MEMORY_REQUEST_MIB, valueFrom: {resourceFieldRef:"), 1, "{text}");
    }
}

#[test]
fn every_pod_has_a_critical_priority_and_resource_requests() {
    let (_, text) = template(&format!("{} -a snapshot.storage.k8s.io/v1", servers(3, 3, 0)));
    let count = |part: &str| text.matches(part).count();
    assert_eq!((count("\n  template:"), count("priorityClassName: \"system-")), (7, 7), "{text}");
    assert_eq!((count(" image: "), count("resources: {\"requests\"")), (10, 10), "{text}");
}
