//! What administrators do with gateways: access keys, buckets, grants, joining, and the systemd unit.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant, UNIX_EPOCH};

use cairn_cluster_tests::harness::{
    DevCluster, OwnGateway, S3Connection, S3Key, Shape, TlsFiles, free_address, http, own_loopback, program, said,
    wait_for, wait_until,
};
use cairn_net::membership::RENEWED;
use cairn_proto::protocol::Role;
use cairn_runtime::config;
use cairn_runtime::telemetry::metric_names::{S3_CATALOG_FETCHES, S3_EXPIRED, S3_EXPIRY_FAILURES, S3_REQUESTS};
use serde_json::json;

use super::support::{Gateways, pass};
use crate::installed_machine::InstalledMachine;
use crate::machines::{BOUND, Machines, failed, succeeded};

/// A change of the keys or the buckets reaches every gateway within this time.
const MAX_AGE: Duration = Duration::from_secs(2);
/// The shortest time between two fetches of the keys by one gateway.
const FETCH_SPACING: Duration = Duration::from_millis(20);

/// Runs a gateway that must fail to start, and returns its exit status and its log.
fn failed_start(config: &Path, flags: &[&str]) -> (i32, String) {
    let mut command = Command::new("timeout");
    command.arg("60").arg(program("cairn-s3")).arg("--config").arg(config).args(["--metrics", "127.0.0.1:0"]);
    said(command.args(flags))
}

#[test]
fn a_local_cluster_has_a_gateway_that_stops_and_starts_with_it() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    assert!(!cluster.administer(&["status"]).contains("\ns3 "));
    let s3 = cluster.start_s3();
    s3.key.request(s3.address, "PUT", "/demo", "").success();
    s3.key.request(s3.address, "PUT", "/demo/a", "text").success();
    assert_eq!(fs::read_to_string(cluster.mount(1).join("demo/a")).expect("read"), "text");
    let status = cluster.administer(&["status"]);
    assert!(status.contains("\ns3        1 gateway connected, 1 access key, 1 bucket\n"), "{status}");
    assert!(status.contains(&s3.endpoint), "{status}");
    assert_eq!(cluster.counter("gateway1", S3_REQUESTS, r#"operation="PutObject",status="200""#), 1.0);
    let state = || cluster.json(&["dev", "status"])["gateway"]["state"].clone();
    assert_eq!(state(), "up");

    cluster.down();
    assert!(state() == "down" && cluster.pid("gateway1").is_none());
    let printed = cluster.administer(&["dev", "up"]);
    assert!([&s3.endpoint, &s3.key.id, &s3.key.secret].iter().all(|part| printed.contains(*part)), "{printed}");
    assert_eq!(s3.key.request(s3.address, "GET", "/demo/a", "").success(), "text");

    let (config, tls) = (cluster.config("gateway1"), TlsFiles::create(&cluster.outside(), s3.address.ip()));
    let (code, log) = failed_start(&config, &[]);
    assert!(code == 1 && log.contains(&format!("cannot listen on {}", s3.address)), "{log}");
    let [authority, certificate, key] = [&tls.authority, &tls.certificate, &tls.key].map(|path| path.to_str().unwrap());
    for (certificate, key, wrong) in
        [(key, key, "--tls-certificate"), (certificate, "/missing", "--tls-key"), (authority, key, "--tls-key")]
    {
        let (code, log) = failed_start(&config, &["--tls-certificate", certificate, "--tls-key", key]);
        assert!(code == 78 && log.contains(&format!("cannot use {wrong}")), "{log}");
    }
    assert_eq!(cluster.json(&["status"])["s3"]["sessions"].as_array().expect("a list").len(), 1);
}

#[test]
fn keys_work_at_once_and_stop_soon_after_their_removal() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    cluster.start_s3();
    let mut command = Command::new(program("cairn-s3"));
    command.arg("--config").arg(cluster.config("gateway1")).env("CAIRN_LOG", "debug");
    let gateway = OwnGateway::start(command, &cluster.outside());
    fs::create_dir(cluster.mount(1).join("teams")).expect("mkdir");
    let key = cluster.create_s3_key("ann", &["--user", "7:8", "--groups", "9,10", "--folder", "/teams", "--read-only"]);
    key.request(gateway.address, "GET", "/", "").success();
    let mut listed = cluster.json(&["s3", "key", "list"])[0].clone();
    assert!(listed["created_s"].take().as_i64() > Some(0));
    let expected = json!({
        "name": "ann", "id": key.id, "uid": 7, "gid": 8, "groups": [9, 10], "folder": "/teams", "read_only": true,
        "created_s": null,
    });
    assert_eq!(listed, expected);
    let text = cluster.administer(&["s3", "key", "list"]);
    assert!(text.starts_with(&format!("ann  {}  /teams  user 7:8  groups 9,10  read-only\n", key.id)), "{text}");

    let create = |name, more: &[&'static str]| [&["s3", "key", "create", name, "--user", "1"], more].concat();
    cluster.assert_refused(&create("ann", &[]), "the access key ann exists");
    cluster.assert_refused(&create("a b", &[]), "must be 1 to 63 letters");
    cluster.assert_refused(&create("bob", &["--folder", "/missing"]), "missing");
    let groups = |count: usize| vec!["--groups=1"; count];
    cluster.assert_refused(&create("bob", &groups(33)), "at most 32 supplementary groups");
    cluster.administer(&create("bob", &groups(32)));

    let (begun, fetches) = (Instant::now(), || gateway.metric(S3_CATALOG_FETCHES, ""));
    let before = fetches();
    scope(|threads| {
        for client in 0..30 {
            let (unknown, address) = (S3Key { id: format!("unknown{client}"), ..key.clone() }, gateway.address);
            threads.spawn(move || {
                (0..20).for_each(|_| unknown.request(address, "GET", "/", "").assert_error(403, "InvalidAccessKeyId"));
            });
        }
    });
    let fetched = fetches() - before;
    assert!(fetched <= 1.0 + begun.elapsed().div_duration_f64(FETCH_SPACING), "{fetched} in {:?}", begun.elapsed());

    cluster.administer(&["s3", "key", "remove", "ann"]);
    sleep(MAX_AGE);
    key.request(gateway.address, "GET", "/", "").assert_error(403, "InvalidAccessKeyId");
    cluster.assert_refused(&["s3", "key", "remove", "ann"], "there is no access key");
    let logs = gateway.log() + &cluster.log("meta1");
    assert!(logs.contains("ListBuckets") && logs.contains(&key.id), "{logs}");
    assert!(!logs.contains(&key.secret) && !logs.contains("Signature="), "{logs}");
}

#[test]
fn a_bucket_is_a_name_for_a_directory() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (s3, mount) = (cluster.start_s3(), cluster.mount(1));
    let get = |key: &S3Key, path| key.request(s3.address, "GET", path, "");
    fs::create_dir_all(mount.join("teams/lake"))
        .and_then(|()| fs::write(mount.join("teams/lake/a"), "a"))
        .expect("write");
    cluster.administer(&["s3", "bucket", "add", "lake", "/teams/lake"]);
    let team = cluster.create_s3_key("team", &["--user", "0", "--folder", "/teams"]);
    assert_eq!(get(&team, "/lake/a").success(), "a");
    team.request(s3.address, "PUT", "/made", "").success();
    assert_eq!(cluster.administer(&["s3", "bucket", "list"]), "lake  /teams/lake\nmade  /teams/made\n");
    for (name, path, reason) in [
        ("lake", "/teams", "the bucket lake exists"),
        ("other", "/teams/lake", "already the bucket lake"),
        ("other", "/teams/lake/a", "not a directory"),
        ("Other", "/teams", "lowercase letters"),
    ] {
        cluster.assert_refused(&["s3", "bucket", "add", name, path], reason);
    }

    fs::rename(mount.join("teams/lake"), mount.join("moved")).expect("rename");
    fs::remove_dir(mount.join("teams/made")).expect("rmdir");
    team.request(s3.address, "PUT", "/made/a", "a").assert_error(404, "NoSuchBucket");
    get(&team, "/lake/a").assert_error(403, "AccessDenied");
    assert!(!get(&team, "/").success().contains("lake"));
    assert_eq!(get(&s3.key, "/lake/a").success(), "a");
    let listed = cluster.json(&["s3", "bucket", "list"]);
    assert_eq!(listed, json!([{ "name": "lake", "path": "/moved", "created_s": listed[0]["created_s"].as_i64() }]));

    cluster.administer(&["s3", "bucket", "remove", "lake"]);
    sleep(MAX_AGE);
    get(&s3.key, "/lake/a").assert_error(404, "NoSuchBucket");
    assert!(mount.join("moved/a").exists() && !mount.join("teams/made").exists());
    cluster.assert_refused(&["s3", "bucket", "remove", "lake"], "there is no bucket");

    a_change_of_anonymous_reads_keeps_what_it_does_not_name(&cluster);
}

fn a_change_of_anonymous_reads_keeps_what_it_does_not_name(cluster: &DevCluster) {
    cluster.administer(&["s3", "bucket", "add", "site", "/"]);
    for (options, (uid, groups, prefix, list)) in [
        ("--user 7 --groups 8 --prefix img/", (7, vec![8], "img/", false)),
        ("--user 9 --list", (9, vec![8], "img/", true)),
        ("--prefix css/ --no-groups", (9, vec![], "css/", true)),
        ("--all-keys --no-list", (9, vec![], "", false)),
    ] {
        cluster.administer(&Vec::from_iter(format!("s3 bucket allow-anonymous site {options}").split(' ')));
        let expected =
            serde_json::json!({ "uid": uid, "gid": uid, "groups": groups, "prefixes": [prefix], "list": list });
        assert_eq!(cluster.json(&["s3", "bucket", "list"])[0]["anonymous"], expected, "{options}");
    }
    cluster.administer(&["s3", "bucket", "deny-anonymous", "site"]);
    cluster.assert_refused(&["s3", "bucket", "allow-anonymous", "site", "--list"], "give --user");
}

#[test]
fn a_metadata_backup_restores_keys_and_buckets_under_a_running_gateway() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (s3, backup) = (cluster.start_s3(), cluster.outside().join("backup"));
    let list = |key: &S3Key| key.request(s3.address, "GET", "/", "");
    s3.key.request(s3.address, "PUT", "/before", "").success();
    s3.key.request(s3.address, "PUT", "/before/a", "a").success();
    let anonymous = || http(s3.address, "GET", "/before/a").expect("the gateway responds").0;
    cluster.administer(&["s3", "bucket", "allow-expiry", "before"]);
    cluster.administer(&["s3", "bucket", "allow-anonymous", "before", "--user", "0"]);
    assert_eq!(anonymous(), 200);
    let removed = cluster.create_s3_key("removed", &["--user", "0"]);
    cluster.administer(&["meta", "backup", backup.to_str().unwrap()]);
    cluster.administer(&["s3", "bucket", "deny-anonymous", "before"]);
    cluster.administer(&["s3", "key", "remove", "removed"]);
    let later = cluster.create_s3_key("later", &["--user", "0"]);
    later.request(s3.address, "PUT", "/after", "").success();

    cluster.lose_metadata();
    cluster.restore_metadata(&backup);
    let buckets = wait_for("the gateway", BOUND, || Some(list(&s3.key)).filter(|listed| listed.status == 200)).body;
    assert!(buckets.contains("before") && !buckets.contains("after"), "{buckets}");
    list(&later).assert_error(403, "InvalidAccessKeyId");
    list(&removed).assert_error(403, "InvalidAccessKeyId");
    assert_eq!(anonymous(), 403);
    assert_eq!(cluster.administer(&["s3", "bucket", "list"]), "before  /before  expiry allowed, no rules\n");
}

#[test]
fn anonymous_readers_and_new_buckets_reach_only_what_an_administrator_serves() {
    pass(Gateways::start().python("bucket_settings.Anonymous").arg("bucket_settings.Creation"));
}

#[test]
fn lifecycle_rules_delete_only_what_their_key_may_delete() {
    pass(Gateways::start().python("bucket_settings.Rules").arg("bucket_settings.Expiry"));
}

#[test]
fn anonymous_reads_and_expiry_obey_the_grant_and_expiry_is_counted() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (s3, file) = (cluster.start_s3(), cluster.mount(1).join("logs/a"));
    s3.key.request(s3.address, "PUT", "/logs", "").success();
    s3.key.request(s3.address, "PUT", "/logs/a", "a").success();
    cluster.administer(&["s3", "bucket", "allow-anonymous", "logs", "--user", "0"]);
    cluster.administer(&["s3", "bucket", "allow-expiry", "logs"]);
    let rule = "<Rule><Status>Enabled</Status><Filter/><Expiration><Days>1</Days></Expiration></Rule>";
    let rules = format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>");
    let head = s3.key.head("PUT", "/logs?lifecycle", rules.len()).replace("lifecycle?", "lifecycle&");
    let mut connection = S3Connection::open(s3.address);
    connection.send(&format!("{head}\r\n{rules}"));
    connection.response().success();
    let anonymous = || http(s3.address, "GET", "/logs/a").expect("the gateway responds").0;
    assert_eq!(anonymous(), 200);

    cluster.administer(&["grant", "add", "gateway1", "--gateway", "--squash-root"]);
    wait_until("the new grant", BOUND, || anonymous() == 403);
    cluster.assert_refused(&["s3", "bucket", "allow-expiry", "logs", "--day-seconds", "1"], "--yes");
    cluster.administer(&["s3", "bucket", "allow-expiry", "logs", "--day-seconds", "1", "--yes"]);
    cluster.assert_prints(&["s3", "bucket", "allow-expiry", "logs"], "with a day of 1 s");
    wait_until("some passes", BOUND, || cluster.counter("gateway1", S3_EXPIRY_FAILURES, "no_key") >= 4.0);
    assert!(file.exists());

    cluster.administer(&["grant", "add", "gateway1", "--no-squash-root"]);
    wait_until("the expiry", BOUND, || cluster.counter("gateway1", S3_EXPIRED, r#"kind="object""#) == 1.0);
    assert!(!file.exists());
}

/// A gateway sees the same after the clocks have jumped ahead.
#[test]
fn an_upload_is_not_idle_merely_because_its_timestamp_is_old() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let s3 = cluster.start_s3();
    let [place, empty] = ["first", "second"].map(|bucket| {
        s3.key.request(s3.address, "PUT", &format!("/{bucket}"), "").success();
        cluster.mount(1).join(bucket).join(".cairn-uploads")
    });
    let head = s3.key.head("POST", "/first/k?uploads", 0).replace("uploads?", "uploads&");
    let mut connection = S3Connection::open(s3.address);
    connection.send(&format!("{head}\r\n"));
    connection.response().success();
    let upload = fs::read_dir(place).expect("opendir").next().expect("an upload").expect("readdir").path();
    fs::File::open(&upload).and_then(|directory| directory.set_modified(UNIX_EPOCH)).expect("futimens");
    fs::create_dir(&empty).expect("mkdir");

    // A gateway examines the buckets at its start, in the order of their names, and removes such an empty directory.
    let _gateway = cluster.another_gateway(&[]);
    wait_until("the examination of the buckets", BOUND, || !empty.try_exists().expect("stat"));
    assert!(upload.exists());
}

#[test]
fn only_a_gateway_reads_secrets_and_only_within_its_grant() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let s3 = cluster.start_s3();
    let (code, log) = failed_start(&cluster.config("mount1"), &["--listen", &free_address(own_loopback()).to_string()]);
    assert!(code == 1 && log.contains("run `cairnctl grant add mount1 --gateway`"), "{log}");

    fs::create_dir_all(cluster.mount(1).join("teams")).expect("mkdir");
    let team = cluster.create_s3_key("team", &["--user", "0", "--folder", "/teams"]);
    cluster.administer(&["grant", "add", "gateway1", "--gateway", "--folder", "/teams"]);
    assert_eq!(cluster.administer(&["grant", "list"]), "gateway1  /teams  S3 gateway\n");
    sleep(MAX_AGE);
    s3.key.request(s3.address, "GET", "/", "").assert_error(403, "InvalidAccessKeyId");
    team.request(s3.address, "PUT", "/lake", "").success();
    team.request(s3.address, "PUT", "/lake/a", "a").success();
    assert_eq!(fs::read_to_string(cluster.mount(1).join("teams/lake/a")).expect("read"), "a");

    let readiness = || http(s3.metrics, "GET", "/readyz").expect("the gateway responds");
    assert_eq!(readiness().0, 200);
    cluster.administer(&["grant", "add", "gateway1", "--no-gateway"]);
    assert!(!cluster.output(&["dev", "up"]).status.success(), "it must not lift the restriction");
    assert_eq!(cluster.administer(&["grant", "list"]), "gateway1  /teams\n");
    sleep(MAX_AGE);
    assert!(team.request(s3.address, "GET", "/lake/a", "").status >= 400);
    let refused = readiness();
    assert!(refused.0 == 503 && refused.1.contains("is not a gateway"), "{refused:?}");
    cluster.administer(&["grant", "add", "gateway1", "--gateway", "--folder", "/teams"]);
    wait_until("readiness", BOUND, || readiness().0 == 200);
    assert_eq!(team.request(s3.address, "GET", "/lake/a", "").success(), "a");

    cluster.administer(&["grant", "add", "gateway1", "--no-gateway", "--folder", "//"]);
    cluster.assert_refused(&["dev", "up"], "does not allow a gateway");
}

#[test]
fn a_machine_joins_as_a_gateway_and_renews_its_certificate() {
    let mut machines = Machines::with_cluster(1);
    let token = machines.token(&["--for", "gateway"]);
    assert!(machines.administer(&["token", "list"]).contains("  gateway  1 left"));
    let join = |more: &[&str]| machines.try_join(2, &[&[&*token], more].concat());
    assert!(failed(&join(&["--mount", machines.path("point").to_str().unwrap()])).contains("--for mount"));
    let printed = succeeded(&join(&[]));
    assert!(failed(&join(&[])).contains("m2-s3"));
    let address = config::load(&machines.path("m2/etc/m2-s3.toml")).expect("configuration").listen.expect("an address");
    assert!(address.port() == 9000 && printed.contains(&format!("http://{address}")), "{printed}");
    machines.start(&printed);
    wait_for("the gateway", BOUND, || TcpStream::connect(address).ok());
    let key = machines.administer(&["s3", "key", "create", "a", "--user", "0", "--json"]);
    serde_json::from_str::<S3Key>(&key).expect("a key").request(address, "PUT", "/lake", "").success();

    let mount = machines.token(&["--for", "mount"]);
    succeeded(&machines.try_join(2, &[&mount]));
    assert_eq!(machines.administer(&["grant", "list"]), "m2-mount  /\nm2-s3  /  S3 gateway\n");

    // A certificate that has lived for more than half of its time is renewed into the state directory.
    let (config, state) = (machines.path("m2/etc/m2-s3.toml"), machines.path("m2/state"));
    machines.stop(&config);
    machines.shorten(Role::Mount, "m2-s3", &config);
    let configured = || fs::read(config.with_extension("pem")).expect("read");
    let before = configured();
    fs::create_dir(&state).expect("mkdir");
    let mut command = Command::new(program("cairn-s3"));
    command.arg("--config").arg(&config).arg("--state-dir").arg(&state);
    let _gateway = OwnGateway::start(command, &machines.path("m2"));
    wait_until("the renewed certificate", BOUND, || state.join(RENEWED).exists());
    assert_eq!(configured(), before);
}

#[test]
fn the_unit_runs_a_gateway_without_privileges() {
    let (machine, host) = (InstalledMachine::start(""), own_loopback());
    let gateway = SocketAddr::new(host, 9000);
    machine.must("getent passwd cairn-s3 || useradd --system cairn-s3");
    machine.must(&format!("cairnctl cluster create --name a --address {host} --replicas 1"));
    machine.wait_healthy();
    machine.must("cairnctl token create --for gateway >/srv/token");
    machine.must(&format!("cairnctl join --name a --address {host} --metrics </srv/token"));
    let key = machine.must("cairnctl s3 key create a --user 0 --json");
    let key: S3Key = serde_json::from_str(&key).expect("a key");
    let content = "0123456789".repeat(1 << 20);
    key.request(gateway, "PUT", "/lake", "").success();
    key.request(gateway, "PUT", "/lake/a", &content).success();
    let process = machine.must(
        r#"cd "/proc/$(systemctl show -P MainPID cairn-s3@a-s3)"; stat -c %U .; grep CapBnd status; ls root/dev"#,
    );
    assert!(process.starts_with("cairn-s3\nCapBnd:\t0000000000000000\n") && !process.contains("fuse"), "{process}");
    machine
        .must("systemctl restart cairn-s3@a-s3; systemctl is-enabled cairn-s3@a-s3; grep :9301 /etc/cairn/a-s3.toml");
    assert!(key.request(gateway, "GET", "/lake/a", "").success() == content);
    assert_eq!(machine.must("journalctl -q -p warning -t cairn-s3"), "");
    machine.power_off();
}
