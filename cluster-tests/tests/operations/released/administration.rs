//! Checks of what an administrator had set up in the stored clusters.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use cairn_cluster_tests::harness::{DevCluster, OwnMount, cairnctl, said, sync, wait_for, wait_until, write_config};
use cairn_cluster_tests::oracle::listing;
use cairn_net::identity::{ClusterAuthority, Validity};
use cairn_net::transport::request;
use cairn_proto::charge::VOLUME_XATTR;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest};
use cairn_proto::protocol::{Role, Service};
use cairn_runtime::config;
use serde_json::json;

use super::{BOUND, same};
use crate::authentication::transport;

/// When the certificates of the mount `stolen` were revoked, in seconds since 1970.
const REVOKED_S: i64 = 1_798_282_524;
/// The listing of a file that was removed after the backup. The cluster keeps its block for the backup only.
const ONLY_IN_BACKUP: &str = "/kept 100644 65541 1 0:0 300000 586 1798282524.712858057 1798282524.712858057 \
                              1798282524.689182312 0555c5046da791d1450e9663dabe44ef";

/// Writes the configuration of a mount whose certificate dates from a minute before the revocation.
fn configure_mount(cluster: &DevCluster, name: &str) -> PathBuf {
    let authority = cluster.authority();
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs().cast_signed();
    let from_s = REVOKED_S - 60 - now_s + Validity::MEMBER.from_s;
    let issued = authority.issue_for(Role::Mount, name, Validity { from_s, ..Validity::MEMBER }).expect("certificate");
    let [certificate, key, path] = ["pem", "key", "toml"].map(|end| cluster.outside().join(format!("{name}.{end}")));
    issued.write(&certificate, &key).expect("write");
    let mut config = cluster.settings("mount1");
    (config.name, config.metrics) = (name.to_owned(), None);
    (config.identity.certificate, config.identity.key) = (certificate, key);
    write_config(&path, &config);
    path
}

/// The files in `/late` were written just before the servers were killed, and are only in the Raft log.
pub(super) fn check_replayed_log(cluster: &DevCluster) {
    let late = cluster.mount(1).join("late");
    assert_eq!(fs::read_dir(&late).expect("list").count(), 200);
    for number in 1..=200 {
        let name = if number == 1 { "first".to_owned() } else { number.to_string() };
        assert_eq!(fs::read_to_string(late.join(name)).expect("read"), format!("{number}\n"));
    }
}

/// Release 0.2.0 recorded no keys, so the cluster admits its machines at their first use until the administrator ends that.
pub(super) fn check_key_records(cluster: &DevCluster) {
    cluster.enable_joining();
    let pki = cluster.data().join("pki");
    let joining = ClusterAuthority::load(&pki.join("joining.pem"), &pki.join("joining.key")).expect("the joining CA");
    let [present, absent] = ["present", "absent"].map(|name| {
        let [certificate, key, path] =
            ["pem", "key", "toml"].map(|end| cluster.outside().join(format!("{name}.{end}")));
        let issued = joining.issue_for(Role::Admin, name, Validity::MEMBER).expect("certificate");
        issued.write(&certificate, &key).expect("write");
        let mut config = cluster.settings("admin");
        (config.name, config.identity.certificate, config.identity.key) = (name.to_owned(), certificate, key);
        write_config(&path, &config);
        path
    });
    let is_admitted = |config: &Path| said(cairnctl(&["token", "list", "--config"]).arg(config)).0 == 0;
    assert_eq!(cluster.json(&["status"])["access"]["admits_first_use"], true);
    assert!(is_admitted(&present));
    cluster.administer(&["certificate", "require-records"]);
    assert_eq!(cluster.json(&["status"])["access"]["admits_first_use"], false);
    assert_eq!([&present, &absent].map(|config| is_admitted(config)), [true, false]);
    cluster.administer(&["certificate", "admit", &absent.with_extension("pem").to_string_lossy()]);
    assert!(is_admitted(&absent));
}

/// `/t/kinds` has two replicas, and all of them are on the disks.
pub(super) fn check_pool(cluster: &DevCluster) {
    // The leader works through the conversion queue in the background.
    let replicas = wait_for("an empty conversion queue", BOUND, || {
        Some(cluster.json(&["replicas", "list"])).filter(|replicas| replicas["pending"] == 0)
    });
    assert_eq!(replicas["folders"].as_array().map(Vec::len), Some(1), "{replicas}");
    let pool = &replicas["folders"][0];
    assert_eq!([&pool["folder"], &pool["replicas"]], [&json!("/t/kinds"), &json!(2)]);
    assert_eq!(cluster.json(&["status"])["copies"]["folder_replicas"], json!([2]));
    let report = cluster.json(&["fsck"]);
    assert!(report["sound"] == true && report["under_replicated"] == 0, "{report}");
}

/// The certificate `guest` may only read `/t/names`.
pub(super) fn check_grant(cluster: &DevCluster) {
    let guest = OwnMount::nearby(cluster, "guest", &configure_mount(cluster, "guest"), &[]);
    assert_eq!(fs::read(guest.point().join("plain")).expect("read"), b"plain");
    assert!(!guest.point().join("t").exists());
    let refused = fs::write(guest.point().join("new"), "x").expect_err("the grant is read-only");
    assert_eq!(refused.kind(), ErrorKind::ReadOnlyFilesystem);
}

/// A certificate of the mount `stolen` from before the revocation opens no session.
pub(super) fn check_revocation(cluster: &DevCluster) {
    let listed = &cluster.json(&["certificate", "revoked"])[0];
    assert!(listed["name"] == "stolen" && listed["revoked_s"] == REVOKED_S, "{listed}");
    let config = config::load(&configure_mount(cluster, "stolen")).expect("configuration");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let _entered = runtime.enter();
    let transport = transport(&config.identity);
    let message = MetadataRequest::OpenSession { client: "stolen".into() };
    wait_until("the leader to refuse the revoked certificate", BOUND, || {
        let leader = cluster.settings(&cluster.leader()).listen.expect("an address");
        let id = RequestId::random();
        let call = request::<_, MetadataReply>(&transport, leader, Service::Metadata, id, BOUND, &message, Vec::new());
        let error = runtime.block_on(call).expect_err("the certificate is revoked");
        error.to_string().contains("revoked")
    });
}

/// Replaces all metadata servers by one that is restored from the stored backup, and returns a new mount.
pub(super) fn restore_backup(cluster: &DevCluster) -> OwnMount {
    cluster.lose_metadata();
    cluster.restore_metadata(&cluster.data().join("metadata.backup"));
    wait_for("the restored server to lead", BOUND, || cluster.try_status()?.leader);
    OwnMount::with_flags(cluster, "restored", &[])
}

/// The backup of release 0.2.0 was made before `/late`. The restored tree must include the data that was overwritten or
/// removed since.
pub(super) fn check_backup(cluster: &DevCluster, stored: &[String]) {
    let mount = restore_backup(cluster);
    let restored = wait_for("the chunk servers to return", BOUND, || listing::lines(mount.point()).ok());
    let mut expected: Vec<String> = stored.iter().filter(|line| !line.starts_with("/late")).cloned().collect();
    expected.push(ONLY_IN_BACKUP.to_owned());
    same("after the restore", &expected, &restored, |path| path == "/");
    assert_eq!(cluster.json(&["replicas", "list"])["folders"][0]["folder"], "/t/kinds");
    assert_eq!(cluster.json(&["grant", "list"])[0]["certificate"], "guest");
    assert_eq!(cluster.json(&["certificate", "revoked"])[0]["name"], "stolen");
}

/// Returns the length of the names and values of the extended attributes that count towards quotas.
fn attribute_bytes(path: &Path) -> u64 {
    let (mut names, mut value) = (vec![0_u8; 1 << 16], vec![0_u8; 1 << 16]);
    let length = rustix::fs::llistxattr(path, &mut names[..]).expect("listxattr");
    let mut bytes = 0;
    for name in names[..length].split(|byte| *byte == 0) {
        if !name.is_empty() && name != VOLUME_XATTR.as_bytes() {
            bytes += name.len() + rustix::fs::lgetxattr(path, name, &mut value[..]).expect("getxattr");
        }
    }
    bytes as u64
}

/// After the upgrade, `du` agrees with a walk over the files that the release has stored.
pub(super) fn check_usage(cluster: &DevCluster) {
    let (mut bytes_of, mut directories) = (BTreeMap::new(), vec![cluster.mount(1)]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).expect("list").map(|entry| entry.expect("an entry")) {
            let metadata = entry.metadata().expect("stat");
            let data = if metadata.is_file() { metadata.blocks() * 512 } else { 0 };
            let target = if metadata.is_symlink() { metadata.len() } else { 0 };
            bytes_of.insert(metadata.ino(), data + target + attribute_bytes(&entry.path()));
            directories.extend(metadata.is_dir().then(|| entry.path()));
        }
    }
    let walked = json!([bytes_of.values().sum::<u64>() + attribute_bytes(&cluster.mount(1)), bytes_of.len()]);
    // The totals of very deep directories reach the root in the background.
    wait_until(&format!("`du` to show {walked}"), BOUND, || {
        let usage = cluster.json(&["du", "/"]);
        eprintln!("du: {usage}");
        usage["counting"] == false && json!([usage["used_bytes"], usage["used_inodes"]]) == walked
    });
}

/// A snapshot preserves a file that the release has stored.
pub(super) fn check_snapshot(cluster: &DevCluster) {
    let tree = cluster.mount(1).join("t");
    cluster.administer(&["snapshot", "create", "/t", "upgraded"]);
    fs::remove_file(tree.join("names/plain")).expect("unlink");
    sync(&tree);
    let old =
        wait_for("the file in the snapshot", BOUND, || fs::read(tree.join(".snapshots/upgraded/names/plain")).ok());
    assert_eq!(old, b"plain");
}
