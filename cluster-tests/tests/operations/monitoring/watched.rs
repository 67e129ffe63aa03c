//! Prometheus itself watches a cluster that works, with the rules as they are shipped.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{
    DevCluster, OwnMount, PauseMeter, Running, Shape, free_address, own_loopback, require_program, size, wait_for,
    wait_until,
};
use serde_json::{Value, json};

use crate::monitoring::files::{dashboard, folder, panel_expressions};

/// Longest time until Prometheus has seen something.
const BOUND: Duration = Duration::from_secs(60);
/// They are about the disk of the machine that tests, which others use, too. Only a long run gives them time to fire.
const OF_THE_MACHINE: [&str; 3] = ["CairnMetadataDiskFull", "CairnMetadataDiskFilling", "CairnSlowLog"];

/// Ended when dropped.
struct Prometheus {
    _process: Running,
    address: SocketAddr,
}

impl Prometheus {
    fn watch(cluster: &DevCluster) -> Self {
        let targets: Vec<SocketAddr> = cluster.everything().iter().map(|name| cluster.metrics_address(name)).collect();
        let configuration = json!({
            "global": {"scrape_interval": "3s", "evaluation_interval": "3s"},
            "rule_files": [folder().join("cairn-alerts.yaml")],
            "scrape_configs": [{"job_name": "cairn", "static_configs": [{"targets": targets}]}],
        });
        let own = cluster.outside();
        fs::write(own.join("prometheus.yml"), configuration.to_string()).expect("write");
        let address = free_address(own_loopback());
        let mut command = Command::new("prometheus");
        command.arg(format!("--config.file={}/prometheus.yml", own.display()));
        command.arg(format!("--storage.tsdb.path={}/series", own.display()));
        command.arg(format!("--web.listen-address={address}"));
        command.stderr(File::create(own.join("prometheus.log")).expect("log"));
        let prometheus = Self { _process: Running::start(&mut command), address };
        wait_for("Prometheus to reach every program", BOUND, || {
            (prometheus.try_series("up == 1")?.len() == targets.len()).then_some(())
        });
        prometheus
    }

    fn try_series(&self, expression: &str) -> Option<Vec<Value>> {
        let mut command = Command::new("promtool");
        command.args(["query", "instant", "--format=json", &format!("http://{}", self.address), expression]);
        serde_json::from_slice(&command.output().expect("promtool comes with Prometheus").stdout).ok()
    }

    fn series(&self, expression: &str) -> Vec<Value> {
        self.try_series(expression).unwrap_or_else(|| panic!("Prometheus does not answer {expression}"))
    }

    fn alerts(&self, expression: &str) -> BTreeSet<String> {
        let name = |series: &Value| series["metric"]["alertname"].as_str().expect("an alert").to_owned();
        self.series(expression).iter().map(name).collect()
    }

    /// Those whose cause is there, whether they wait or fire.
    fn active_alerts(&self) -> BTreeSet<String> {
        let mut alerts = self.alerts("ALERTS");
        alerts.retain(|alert| !OF_THE_MACHINE.contains(&alert.as_str()));
        alerts
    }
}

/// A program counts what it has done once. Chunk servers send bytes only to a mount that does not read their files.
fn move_data(cluster: &DevCluster, other: &Path) {
    let bytes = vec![7; 1 << 20];
    let far = OwnMount::with_flags(cluster, "far", &["--local-files=false"]);
    // The first mount holds the directory until another one looks.
    fs::create_dir(cluster.mount(1).join("data")).expect("mkdir");
    fs::write(cluster.mount(1).join("data/file"), &bytes).expect("write");
    for reader in [other, far.point()] {
        assert!(fs::read(reader.join("data/file")).expect("read") == bytes);
    }
}

#[test]
fn prometheus_is_silent_until_servers_die() {
    require_program("prometheus", "prometheus");
    require_program("promtool", "prometheus");
    let cluster = DevCluster::with_shape(Shape::STANDARD.on_small_disks(1024));
    let other = cluster.add_mount();
    let prometheus = Prometheus::watch(&cluster);
    move_data(&cluster, &other);
    let (begun, healthy) = (Instant::now(), Duration::from_secs(size(10, 10, 3_600) as u64));
    let mut empty = panel_expressions(&dashboard(), "");
    while begun.elapsed() < healthy || (!empty.is_empty() && begun.elapsed() < BOUND) {
        // Programs work for a while, and rest for a while.
        let meter = PauseMeter::start(&cluster.mount(1).join("work"));
        meter.wait_for_operations(750);
        meter.stop();
        std::thread::sleep(healthy / 120);
        empty.retain(|expression| prometheus.series(expression).is_empty());
    }
    assert!(empty.is_empty(), "panels that show nothing: {empty:#?}");
    assert_eq!(prometheus.alerts("count_over_time(ALERTS{alertstate=\"firing\"}[1d])"), BTreeSet::new());
    wait_until("no cause of an alert", BOUND, || prometheus.active_alerts().is_empty());
    eprintln!("no alert has fired in {:.0?}", begun.elapsed());

    cluster.kill9_all(&[cluster.follower(), "chunk1".to_owned()]);
    let down = ["CairnChunkServerDown", "CairnMetadataServerDown", "CairnProgramDown"].map(str::to_owned).into();
    wait_until("the alerts", BOUND, || prometheus.active_alerts().is_superset(&down));
    cluster.up();
    wait_until("their end", BOUND, || prometheus.active_alerts().is_empty());
}
