//! What `cairnctl info` says about files whose state the test knows.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;

use cairn_cluster_tests::harness::{
    DevCluster, Locker, Seed, Shape, cairnctl, random_bytes, run, said, shell, wait_for, wait_until, write_synced,
};
use serde_json::{Value, json};

use super::{BOUND, column, guest, json_as};

#[test]
fn replicas_and_shards_are_judged_by_the_servers_that_have_them() {
    let (cluster, mut rng) = (DevCluster::with_shape(Shape { meta: 1, ..Shape::STANDARD }), Seed::new("info").rng(0));
    fs::create_dir(cluster.mount(1).join("coded")).expect("mkdir");
    for path in ["plain", "coded/file"] {
        write_synced(cluster.mount(1).join(path), random_bytes(&mut rng, 8 << 20));
    }
    cluster.administer(&["class", "set", "--wait", "/coded", "2+1"]);
    let both = || ["/plain", "/coded/file"].map(|path| cluster.json(&["info", path, "--blocks"]));
    let health = |info: Value| {
        let mut found = column(&info["data"]["blocks"], "health");
        assert_eq!(
            info["data"][found[0].as_str().expect("a word")],
            found.iter().filter(|it| **it == found[0]).count()
        );
        found.dedup();
        found
    };
    wait_until("the last replicas", BOUND, || both().map(health) == [["healthy"]; 2]);
    let [plain, coded] = both();
    assert_eq!([&plain["class"], &coded["class"]], ["3 replicas", "erasure code 2+1"]);
    assert_eq!(plain["data"]["stored_as"], json!({"3 replicas": 8 << 20}));
    assert_eq!(coded["data"]["stored_as"], json!({"erasure code 2+1": 8 << 20}));
    assert_eq!(column(&coded["data"]["blocks"][0]["parts"], "shard"), [0, 1, 2]);

    cluster.kill9("meta1");
    cluster.prepare_start("meta1").go();
    let first = wait_for("a new leader", BOUND, || cluster.try_json(&["info", "/coded/file", "--blocks"]));
    assert_eq!(health(first), ["healthy"]);

    cluster.kill9("chunk2");
    assert_eq!(both().map(health), [["degraded"]; 2]);
    let count = &plain["data"]["healthy"];
    let servers = json!({"chunk1": {"present": count}, "chunk2": {"unreachable": count}, "chunk3": {"present": count}});
    assert_eq!(both()[0]["data"]["servers"], servers);
    cluster.assert_prints(&["info", "/plain"], &format!("0 healthy, {count} degraded, 0 unreadable"));
    let frozen = cluster.freeze("chunk3");
    assert_eq!(both().map(health), [["degraded"], ["unreadable"]]);
    cluster.assert_prints(&["info", "/coded/file", "--blocks"], "unreadable (unconfirmed)");
    drop(frozen);

    fs::remove_dir_all(cluster.data().join("chunk2")).expect("wipe it");
    cluster.start_wiped("chunk2");
    cluster.up();
    wait_until("the repair", BOUND, || both().map(health) == [["healthy"]; 2]);
}

#[test]
fn each_extent_counts_once_on_both_sides_of_the_end_of_a_page() {
    let (cluster, mut rng) = (DevCluster::with_shape(Shape::of(1)), Seed::new("pages").rng(0));
    cluster.switch_defragmentation_off();
    for count in [0_u64, 255, 256, 257, 600] {
        let (file, offsets) = (File::create(cluster.mount(1).join("f")).expect("create"), (0..count).map(|n| n << 23));
        offsets.clone().for_each(|offset| file.write_all_at(&random_bytes(&mut rng, 70_000), offset).expect("write"));
        file.set_len(1 << 40).and_then(|()| file.sync_all()).expect("fsync");
        let data = &cluster.json(&["info", "/f", "--blocks"])["data"];
        let found = column(&data["blocks"], "offset");
        assert!(offsets.into_iter().all(|offset| found.contains(&offset.into())), "{count}");
        assert_eq!(data["stored_as"]["1 replica"].as_u64().unwrap_or(0), count * 70_000);
    }
}

#[test]
fn locks_quotas_and_snapshots_are_shown_as_far_as_the_certificate_allows() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let mount = cluster.mount(1);
    run(&mut shell(&mount, "mkdir -p guest/private; chmod 700 guest/private; touch guest/private/x outside; sync ."));
    cluster.administer(&["snapshot", "create", "/guest", "early"]);
    write_synced(mount.join("guest/file"), "12345");
    for path in ["/", "/guest"] {
        cluster.administer(&["quota", "set", path, "--inodes", "100"]);
        cluster.administer(&["snapshot", "create", path, "late"]);
    }
    let (config, _guest) = guest(&cluster);
    let mut holder = Locker::with("f", "w", &mount.join("guest/file"));
    holder.expect("flock f ex try", "ok");
    wait_until("the client's lock", BOUND, || cluster.json(&["info", "/guest/file"])["current"] == true);
    let (all, own) = (cluster.json(&["info", "/guest/file"]), json_as(&config, &["info", "/file"]));
    assert_eq!([&all["size"], &all["data"]["inline_bytes"], &own["size"]], [5; 3]);
    assert_eq!([&all, &own].map(|info| column(&info["locks"]["held"], "pid")), [[holder.pid()], [0]]);
    assert_eq!([&all, &own].map(|info| info.to_string().contains(mount.to_str().expect("text"))), [true, false]);
    assert_eq!([&all, &own].map(|info| column(&info["quotas"], "path")), [vec!["/guest", "/"], vec!["/"]]);
    assert_eq!(column(&all["snapshots"], "name"), ["late", "late"]);
    assert_eq!(column(&own["snapshots"], "directory"), [json!("/"), Value::Null]);
    for (path, reason) in [("/../outside", "there is no file"), ("/private/x", "grant"), ("/private/y", "grant")] {
        let (code, text) = said(cairnctl(&["info", path, "--client-config"]).arg(&config));
        assert!(code != 0 && text.contains(reason), "{path}: {text}");
    }
}

#[test]
fn a_client_that_hangs_is_named_and_a_file_name_stays_text() {
    let (cluster, name) = (DevCluster::with_shape(Shape::of(1)), "a\n\x1b[2J");
    let path = format!("/{name}");
    write_synced(cluster.mount(1).join(name), "");
    assert!(!cluster.administer(&["info", &path]).contains('\x1b'));
    let second = cluster.add_mount();
    let file = File::options().write(true).open(second.join(name)).expect("open");
    file.write_all_at(b"buffered", 0).expect("write");
    // A child would inherit the descriptor, and wait for the frozen client when it closes it.
    let mut asker = shell(&cluster.outside(), "kill -STOP $0; trap \"kill -CONT $0\" EXIT; \"$@\"; sleep 16; \"$@\"");
    let command = cluster.command(&["info", &path, "--json"]);
    asker.arg(cluster.pid("mount2").expect("a client").to_string()).arg(command.get_program()).args(command.get_args());
    // The second answer comes after the lease timeout, and must not end the lease.
    for info in serde_json::Deserializer::from_str(&run(&mut asker)).into_iter::<Value>() {
        let info = info.expect("JSON");
        assert!(info["current"] == false && info["leases"][0]["kind"] == "exclusive", "{info}");
        assert!(info["leases"][0]["client"].to_string().contains(second.to_str().expect("text")), "{info}");
    }
}

#[test]
fn a_name_that_a_hanging_client_may_have_created_is_not_called_absent() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    // The loop keeps the directory delegated until the client stops.
    let script =
        "mkdir $M/d; for n in $(seq 300); do : >$M/d/$n; done; kill -STOP $0; \"$@\" 2>&1 || true; kill -CONT $0";
    let (mut asker, command) = (shell(&cluster.outside(), script), cluster.command(&["info", "/d/301"]));
    asker.env("M", cluster.mount(1)).arg(cluster.pid("mount1").expect("a client").to_string());
    let text = run(asker.arg(command.get_program()).args(command.get_args()));
    assert!(text.contains("cannot find out whether") && text.contains("(mount1)"), "{text}");
    wait_until("the client's return", BOUND, || {
        cluster.try_json(&["info", "/d"]).is_some_and(|d| d["current"] == true)
    });
    cluster.assert_refused(&["info", "/d/301"], "there is no file");
}

#[test]
fn the_output_has_the_full_path_and_earlier_files_and_is_not_lost_silently() {
    let (cluster, name) = (DevCluster::with_shape(Shape::of(1)), OsStr::from_bytes(b"./n\xff"));
    write_synced(cluster.mount(1).join(name), "1");
    cluster.administer(&["snapshot", "create", "/", "monday"]);
    run(&mut shell(&cluster.mount(1), "sed -i s/1/2/ n*; sync ."));
    let text = run(cluster.command(&["info"]).arg(name).current_dir(cluster.mount(1)));
    assert!(text.starts_with(r"/n\xff: file") && text.contains("monday of /") && text.contains("an earlier"), "{text}");

    let (full, closed) = (File::create("/dev/full").expect("open"), std::io::pipe().expect("a pipe").1);
    let info = || cluster.command(&["info", "/"]);
    let results = [info().stdout(full).status(), info().stdout(closed).status()];
    assert_eq!(results.map(|status| status.expect("cairnctl starts").code()), [Some(1), Some(0)]);
}
