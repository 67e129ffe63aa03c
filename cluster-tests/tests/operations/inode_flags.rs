//! Immutable and append-only files on real mounts. `programs/s3/bucket_settings.py` tests them with the gateway.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, FileSystem, LoopDisk, OwnMount, Shape, SharedMapping, errno, read_log, run, said, shell, wait_until,
    write_synced,
};

use crate::containers::id_maps::AS_USER;

const ATTEMPTS: [&str; 21] = [
    "echo more >>file",
    "echo new >file",
    "echo x | dd of=file conv=notrunc",
    "truncate -s 1 file",
    "fallocate -p -l 1 file",
    "cp other file",
    "chmod 777 file",
    "chown 5 file",
    "touch -d 2001-01-01 file",
    "setfattr -n user.a -v b file",
    "setfacl -m u:5:r file",
    "ln file second",
    "mv file renamed",
    "mv other file",
    "rm -f file",
    "echo more >>directory/inner",
    "mkdir directory/new",
    "ln other directory/link",
    "mv directory/inner directory/renamed",
    "rm -f directory/inner",
    "mv directory renamed",
];

/// Sets a flag through one path, and returns what the attempts through another path achieve.
fn outcomes(flag: &str, name: &str, setter: &Path, user: &Path) -> (Vec<&'static str>, String) {
    // The user's client still buffers these files when they get their flag.
    run(&mut shell(user, &format!("mkdir -p {name}/directory; cd {name}; echo old | tee file other directory/inner")));
    run(&mut shell(&setter.join(name), &format!("chattr +{flag} file directory")));
    let allowed = ATTEMPTS.into_iter().filter(|attempt| said(&mut shell(&user.join(name), attempt)).0 == 0).collect();
    let state = r"find . -printf '%p %m %U\n' | sort; cat file; getfattr -d -m - file; lsattr -d * | tr -d e-";
    let state = run(&mut shell(&setter.join(name), state));
    run(&mut shell(setter, &format!("chattr -R -{flag} {name}")));
    run(&mut shell(user, &format!("echo new >{name}/file; rm -r {name}")));
    (allowed, state)
}

#[test]
fn the_flags_bind_every_client_as_they_do_on_ext4() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    check_flags_bind(&cluster, &[("same", cluster.mount(1)), ("second", cluster.add_mount())]);
}

/// Checks that each of the callers, in its mount, can neither set nor clear a flag.
fn check_flags_stay(cluster: &DevCluster, callers: &[(&Path, &str)]) {
    run(&mut shell(&cluster.mount(1), "touch free fixed; chown 1000 free fixed; chattr +i fixed"));
    for (directory, who) in callers {
        for change in ["chattr +a free", "chattr -i fixed", "setfattr -x system.cairn.flags fixed"] {
            assert_ne!(said(&mut shell(directory, &format!("{who} {change}"))).0, 0, "{who} {change} in {directory:?}");
        }
    }
}

fn check_flags_bind(cluster: &DevCluster, users: &[(&str, PathBuf)]) {
    let ext4 = cluster.outside().join("ext4");
    let _disk = LoopDisk::mount(FileSystem::Ext4, 16, &ext4);
    for (flag, allowed) in [("i", 1), ("a", 4)] {
        let expected = outcomes(flag, "local", &ext4, &ext4);
        assert_eq!(expected.0.len(), allowed);
        for (name, user) in users {
            assert_eq!(outcomes(flag, name, &cluster.mount(1), user), expected, "+{flag} and the {name} client");
        }
    }
    for (name, user) in users {
        let mut file = File::create(user.join(name)).expect("create");
        file.write_all(b"buffered").expect("write");
        run(&mut shell(&cluster.mount(1), &format!("chattr +i {name}")));
        assert_eq!(errno(file.write_all_at(b"late", 0)), Some(libc::EPERM), "{name}");
        for mount in [user, &cluster.mount(1)] {
            assert_eq!(fs::read_to_string(mount.join(name)).expect("read"), "buffered", "{name}");
        }
    }
}

#[test]
fn a_store_into_a_mapping_of_a_protected_file_is_not_read_and_stops_no_append() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    for flag in ["a", "i"] {
        let path = cluster.mount(1).join(flag);
        write_synced(&path, "genuine");
        let [early, mut logger, mapped] =
            [false, true, true].map(|append| File::options().read(true).append(append).open(&path).expect("open"));
        run(&mut shell(&cluster.mount(1), &format!("chattr +{flag} {flag}")));
        let mut mapping = SharedMapping::of(&mapped, 7).expect("mmap");
        mapping.bytes_mut().copy_from_slice(b"altered");
        assert_eq!(fs::read_to_string(&path).expect("read"), "genuine");
        mapping.bytes_mut().copy_from_slice(b"altered");
        assert_eq!(errno(mapping.sync()), Some(libc::EPERM));
        let mut bytes = [0; 7];
        early.read_exact_at(&mut bytes, 0).expect("read");
        assert_eq!([&bytes[..], mapping.bytes_mut()], [b"genuine"; 2], "+{flag}");
        drop((mapping, mapped));
        if flag == "a" {
            logger.write_all(b" first").expect("an append");
            assert_eq!(run(&mut shell(&cluster.mount(1), "echo ' second' >>a; cat a")).trim(), "genuine first second");
        }
    }
}

#[test]
fn only_root_changes_flags_and_the_audit_log_records_it() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (audit_log, mount) = (cluster.enable_audit_log(), cluster.mount(1));
    let squashed = OwnMount::with_grant(&cluster, "guest", &["--squash-root"]);
    check_flags_stay(&cluster, &[(&mount, AS_USER), (&mount, "unshare -r"), (squashed.point(), "")]);
    assert!(said(&mut shell(&mount, "chattr +d free")).1.contains("Operation not supported"));
    assert_eq!(run(&mut shell(&mount, "echo $(lsattr fixed free | tr -d -); chattr -i fixed")).trim(), "i fixed free");
    wait_until("the audit log", Duration::from_secs(30), || {
        let log = read_log(&audit_log);
        [r#"gave "/fixed" to "the flags i""#, r#"gave "/fixed" to "no flags""#].iter().all(|line| log.contains(line))
    });
}

#[test]
fn a_rollback_changes_nothing_if_it_would_change_a_protected_file() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let sh = |script: &str| run(&mut shell(&cluster.mount(1), script));
    sh("mkdir -p d/sub; echo old | tee d/changed d/constant d/a d/z; chattr +i d/constant");
    cluster.administer(&["snapshot", "create", "/d", "before"]);
    sh("echo new | tee d/changed d/added d/sub/added d/a d/z");
    let state = sh("grep -r . d | sort");
    for (flag, name) in [("i", "changed"), ("a", "changed"), ("i", "added"), ("a", "sub")] {
        sh(&format!("chattr +{flag} d/{name}"));
        cluster.assert_refused(
            &["snapshot", "rollback", "/d", "before"],
            &format!("{name}\" is immutable or append-only"),
        );
        assert_eq!(sh(&format!("chattr -{flag} d/{name}; grep -r . d | sort")), state);
    }
    cluster.administer(&["snapshot", "rollback", "/d", "before"]);
    cluster.administer(&["snapshot", "clone", "/d", "before", "--to", "/clone"]);
    let flags = "diff -r d clone; echo $(lsattr d/constant d/.snapshots/before/constant clone/constant | tr -d -)";
    assert_eq!(sh(flags).trim(), "i d/constant i d/.snapshots/before/constant clone/constant");
}

#[test]
fn a_transfer_changes_nothing_if_it_would_change_a_protected_file() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (sh, file) = (|script: &str| run(&mut shell(&cluster.mount(1), script)), cluster.outside().join("changes"));
    sh(
        "mkdir -p d/sub/deep d/gone d/still; cd d; echo old | tee a z moved linked still/constant gone/x sub/deep/changed",
    );
    cluster.administer(&["snapshot", "create", "/d", "one"]);
    cluster.administer(&["snapshot", "send", "/d", "one", "--to", "/copy"]);
    sh("cd d; echo new | tee a z sub/deep/changed sub/added; rm -r gone; mv moved new; ln linked second");
    cluster.administer(&["snapshot", "create", "/d", "two"]);
    let file = file.to_str().expect("UTF-8");
    cluster.administer(&["snapshot", "send", "/d", "two", "--base", "one", "--file", file]);
    let commands = [
        &["snapshot", "send", "/d", "two", "--to", "/copy", "--yes"][..],
        &["snapshot", "receive", file, "/copy", "--yes"],
    ];
    // A destination that has changed is first rolled back to the base.
    for change in ["true", "rm copy/a; echo local >copy/z"] {
        sh(change);
        let state = sh("grep -r . copy | sort");
        for (flag, name) in [("i", "sub/deep/changed"), ("a", "sub"), ("i", "gone/x"), ("a", "moved"), ("i", "linked")]
        {
            sh(&format!("chattr +{flag} copy/{name}"));
            for command in commands {
                cluster.assert_refused(command, &format!("\"{name}\" is immutable or append-only"));
            }
            assert_eq!(sh(&format!("chattr -{flag} copy/{name}; grep -r . copy | sort")), state, "{name}");
        }
    }
    sh("chattr +i copy/still copy/still/constant copy/sub/deep");
    cluster.administer(commands[0]);
    sh("diff -r d copy; mkdir empty; chattr +a empty");
    for verb in ["send", "clone"] {
        cluster.assert_refused(&["snapshot", verb, "/d", "two", "--to", "/empty"], "destination is immutable");
    }
    assert_eq!(sh("ls -A empty; chattr +i empty"), "");
    cluster.assert_refused(&["snapshot", "clone", "/d", "two", "--to", "/empty/new"], "parent of the destination is");
}
