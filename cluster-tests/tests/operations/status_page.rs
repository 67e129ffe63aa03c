//! The status page in a real browser: every metadata server shows the cluster, what is wrong with it, and names as text.

use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, program, require_program, wait_until};

/// What a browser would run if it took a name for markup.
const MARKUP: &str = "<img src=x onerror=document.title=1>";

/// The page of a metadata server after its scripts have run, as the browser has it.
fn seen(cluster: &DevCluster, server: &str) -> String {
    let address = cluster.metrics_address(server);
    let profile = tempfile::tempdir().expect("a folder");
    let mut browser = Command::new("chromium");
    browser.args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"]);
    browser.args(["--disable-background-networking", "--disable-component-update", "--virtual-time-budget=3000"]);
    browser.arg(format!("--user-data-dir={}", profile.path().display()));
    if rustix::process::geteuid().is_root() {
        // Its sandbox needs another user.
        browser.arg("--no-sandbox");
    }
    let output = browser.arg("--dump-dom").arg(format!("http://{address}/")).output().expect("chromium is installed");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn every_metadata_server_shows_the_cluster() {
    require_program("chromium", "chromium");
    let cluster = DevCluster::start();
    let (name, mut client) = ("secret", Command::new("unshare"));
    let (point, log) = (cluster.outside().join(name), cluster.outside().join("client.log"));
    client.args(["--uts", "sh", "-c", r#"echo "$0" >/proc/sys/kernel/hostname && exec "$@""#, MARKUP]);
    client.arg(program("cairn-mount")).arg("--config").arg(cluster.issue("marked")).arg(&point);
    let _mount = OwnMount::start(point, log, client, |mut client| client.spawn().expect("unshare starts"));
    cluster.wait_healthy();
    cluster.administer(&["snapshot", "create", "/"]);
    let limited = cluster.mount(1).join(name);
    std::fs::create_dir(&limited).and_then(|()| std::fs::File::open(&limited)?.sync_all()).expect("mkdir");
    cluster.administer(&["quota", "set", &format!("/{name}"), "--inodes", "0"]);
    let follower = cluster.follower();
    for server in [cluster.leader(), follower.clone()] {
        let page = seen(&cluster, &server);
        for part in ["chunk3", "meta2", ">leader", "Replication factor", "Metadata commits per second"] {
            assert!(page.contains(part), "{part} is not on the page of {server}: {page}");
        }
        assert!(page.contains("<dt>Snapshots</dt><dd>1</dd>"), "{page}");
        assert!(page.contains("<dt>Quotas full</dt><dd>1</dd>") && page.contains("there: directory "), "{page}");
        assert!(!page.contains(name), "anybody can read {page}");
        assert!(page.contains("&lt;img src=x") && !page.contains("<img"), "a name is text: {page}");
        assert!(page.contains("<title>Cairn") || page.contains("<title>⚠ Cairn"), "{page}");
    }
    cluster.kill9("chunk2");
    let finding = "chunk2 is down, so the replicas stored there are unavailable; for some of the data, other servers \
                   cannot take over";
    wait_until("the page to say what is wrong", Duration::from_secs(60), || {
        seen(&cluster, &follower).contains(finding)
    });
    cluster.kill9_all(&cluster.metadata_servers_except(&follower));
    wait_until("the page to say that nobody leads", Duration::from_secs(60), || {
        seen(&cluster, &follower).contains("no metadata server is the leader")
    });
}
