//! After a restore, the former metadata servers start again with their data.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Shape, program, run, said, wait_for, wait_until};

const LIMIT: Duration = Duration::from_secs(120);

fn write_durably(file: &Path) -> Option<()> {
    fs::write(file, vec![7; 100_000]).and_then(|()| File::open(file)?.sync_all()).ok()
}

/// Replaces the data of meta1, which is stopped, and starts it.
fn restore(cluster: &DevCluster, backup: &Path) {
    fs::remove_dir_all(cluster.data().join("meta1")).unwrap();
    let mut command = Command::new(program("cairn-meta"));
    run(command.arg("restore").arg(backup).arg("--config").arg(cluster.config("meta1")));
    cluster.prepare_start("meta1").go();
}

#[test]
fn former_servers_serve_nobody_and_stop_when_they_reach_the_restored_one() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::of(1) });
    let (mount, backup) = (cluster.mount(1), cluster.outside().join("backup"));
    write_durably(&mount.join("before")).unwrap();
    cluster.administer(&["meta", "backup", backup.to_str().unwrap()]);
    write_durably(&mount.join("lost")).unwrap();
    cluster.kill9_all(&cluster.metadata_servers());
    restore(&cluster, &backup);
    wait_for("the restored cluster", LIMIT, || write_durably(&mount.join("after")));
    let access_list = cluster.data().join("chunk1/access-list.json");
    let until_stored = |lineage: u64| {
        let stored = || serde_json::from_slice::<serde_json::Value>(&fs::read(&access_list).ok()?).ok();
        wait_for("the stored lineage", LIMIT, || (stored()?["lineage"] == lineage).then_some(()));
    };
    until_stored(1);

    // After a power failure, everything but the restored server starts.
    cluster.kill9_all(&["meta1", "chunk1"].map(str::to_owned));
    for name in ["meta2", "meta3", "chunk1"] {
        cluster.prepare_start(name).go();
    }
    let is_noticed = || said(&mut cluster.command(&["status"])).1.contains("restored or recovered later");
    wait_until("the status to name the restore", LIMIT, is_noticed);

    cluster.prepare_start("meta1").go();
    for name in ["meta2", "meta3"] {
        wait_until("a former server to stop", LIMIT, || cluster.pid(name).is_none());
        let (code, text) = said(Command::new(program("cairn-meta")).arg("--config").arg(cluster.config(name)));
        assert!(code == 78 && text.contains("was superseded") && text.contains("meta1"), "{code}: {text}");
    }
    let names = || {
        let entries = fs::read_dir(&mount).ok()?.map(|entry| entry.ok()?.file_name().into_string().ok());
        let mut names = entries.collect::<Option<Vec<String>>>()?;
        names.sort();
        Some(names)
    };
    assert_eq!(wait_for("the restored namespace", LIMIT, names), ["after", "before"]);

    // The same backup is restored once more, and the chunk server's list says which lineage the new group must outrank.
    cluster.kill9("meta1");
    restore(&cluster, &backup);
    until_stored(2);
    wait_for("the second restore", LIMIT, || write_durably(&mount.join("again")));
    assert_eq!(names().unwrap(), ["again", "before"]);
    assert_eq!(fs::read(mount.join("before")).unwrap(), vec![7; 100_000]);
}
