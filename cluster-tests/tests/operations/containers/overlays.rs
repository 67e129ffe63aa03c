//! An overlay whose upper layer is on Cairn must equal one whose upper layer is on ext4.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, FileSystem, LoopDisk, OwnMount, Shape, repository, run, shell};

use super::id_maps::AS_USER;

/// Prints everything about a tree except its times and inode numbers.
const DESCRIBE: &str = r"{
    find . -type d -printf '%p %m %U:%G\n' -o -printf '%p %y %m %U:%G %n %s %l\n'
    find . -type f -exec sha256sum {} +
    getfattr -RhP -d -m - .
} | sort";

/// Mounts the overlay in a mount namespace of its own, runs a script in it, and describes the result.
fn after(script: &str, lower: &Path, layers: &Path, options: &str) -> String {
    let mount = format!("mount -t overlay overlay -o lowerdir=$0,upperdir=upper,workdir=work{options} merged");
    let isolate = format!("{:?} {lower:?} {layers:?}", repository("cluster-tests/programs/drop-other-mounts"));
    let script = format!("{isolate}; mkdir -p upper work merged; {mount}; cd merged; ({script}) >&2; {DESCRIBE}");
    run(Command::new("unshare").args(["--mount", "sh", "-ec", &script]).arg(lower).current_dir(layers))
}

/// Returns the description of the result.
fn compare_with_ext4(cluster: &DevCluster, lower: &Path, script: &str, options: &str) -> String {
    let ext4 = cluster.outside().join("ext4");
    let _disk = LoopDisk::mount(FileSystem::Ext4, 256, &ext4);
    let expected = after(script, lower, &ext4, options);
    let check = |script: &str, mount: &Path, when: &str| {
        let found = after(script, lower, &mount.join(format!("layers{options}")), options);
        assert!(found == expected, "{when}: {:?}", found.lines().zip(expected.lines()).find(|(one, two)| one != two));
    };
    fs::create_dir(cluster.mount(1).join(format!("layers{options}"))).expect("mkdir");
    check(script, &cluster.mount(1), "at first");
    check("true", OwnMount::with_flags(cluster, "second", &[]).point(), "on a second client");
    cluster.down();
    cluster.up();
    check("true", &cluster.mount(1), "after a restart of the client and the servers");
    expected
}

#[test]
fn every_kind_of_change_to_a_lower_layer_has_the_same_result() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let fill = "mkdir lower; cd lower; mkdir -p gone/deep opaque moved/deep
        for name in flagged a b c d e f g gone/deep/x opaque/x moved/deep/x; do echo $name >$name; done
        seq 300000 >large; ln -s a link; setfattr -n user.note -v kept e
        for name in su ping given both; do echo x >$name; chown 3:4 $name; done
        chmod 6755 su given both; for name in ping given both; do setcap cap_net_raw+p $name; done";
    run(&mut shell(&cluster.outside(), fill));
    let script = "rm a; mv b new; mv c d; echo more >>large; chmod 600 e; chown 7:8 f; ln g second; mv link a
        rm -r gone opaque; mkdir opaque; mv moved opaque/here; mv new b; mkfifo c
        touch su; chmod 700 ping; chown 5:6 given; mv both renamed; chattr +i flagged";
    for options in ["", ",userxattr", ",redirect_dir=on,metacopy=on"] {
        let found = compare_with_ext4(&cluster, &cluster.outside().join("lower"), script, options);
        assert!(found.contains("./opaque/here/deep/x f") && !found.contains("./gone"), "{found}");
    }
}

#[test]
fn the_permissions_that_the_overlay_shows_are_those_that_it_enforces() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (lower, ext4) = (cluster.outside().join("lower"), cluster.outside().join("ext4"));
    let _disk = LoopDisk::mount(FileSystem::Ext4, 16, &ext4);
    run(&mut shell(&cluster.outside(), "mkdir -p lower/tree/d; cd lower; echo x | tee tree/d/file old edited"));
    let plain = format!(
        "echo x | tee new listed stripped cut opened written kept; mkdir closed; cp new closed
        setfacl -m o::- new old closed; sed -i s/x/y/ edited; cp -a tree copy
        chmod 600 stripped; setfacl -m u:1000:r stripped; touch stripped; setfacl -b stripped
        chmod 6777 cut opened kept; chmod 2767 written; truncate -s 1 kept
        {AS_USER} sh -ec 'truncate -s 1 cut; : >opened; echo >>written'"
    );
    let probe = format!(
        "for name in new old closed/new edited copy/d/file listed stripped; do
            if {AS_USER} cat $name; then touch readable-$(echo $name | tr / -); fi
        done"
    );
    // Only a client that can open files by their handles keeps up with entries for single users.
    let named = "chmod 600 listed; setfacl -m u:1000:r listed";
    for (name, flags, more) in [("handles", &[][..], named), ("none", &["--noexport"], "true")] {
        let (mount, script) = (OwnMount::with_flags(&cluster, name, flags), format!("{plain}\n{more}\n{probe}"));
        let [expected, found] = [&*ext4, mount.point()].map(|parent| {
            fs::create_dir(parent.join(name)).expect("mkdir");
            after(&script, &lower, &parent.join(name), "")
        });
        assert_eq!(found, expected, "{name}");
        assert!(found.contains("readable-edited") && !found.contains("readable-old") && found.contains("./cut f 777"));
    }
}

#[test]
fn the_cached_mode_of_a_directory_follows_its_acl_as_fuse_overlayfs_expects() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let script = "mkdir -m 755 d; setfacl -m o::- d; stat --cached=always -c %a d";
    assert_eq!(run(&mut shell(&cluster.mount(1), script)).trim(), "750");
}

#[test]
fn an_overlay_sees_what_has_changed_in_its_layers_just_before_it_is_mounted() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (here, there) = (cluster.mount(1), cluster.add_mount());
    let check = format!("cp a copy-a; cp b copy-b; cmp a copy-a; cmp b copy-b; ! {AS_USER} sh -c 'cat a || cat b'");
    // With the upper layer elsewhere, only a STATFS tells the client about the overlay.
    for (name, layers) in [("both", here.join("both")), ("lower", cluster.outside().join("layers"))] {
        let (files, local) = (if name == "both" { "lower/a upper/b" } else { "lower/a lower/b" }, here.join(name));
        run(&mut shell(
            &here,
            &format!("mkdir -p {layers:?} {name}/lower {name}/upper; cd {name}; seq 9 | tee {files}"),
        ));
        let change =
            format!("sync .; cat {files}; cd {:?}; seq 9999 | tee -a {files}; chmod 600 {files}", there.join(name));
        run(&mut shell(&local, &change));
        let found = after(&check, &local.join("lower"), &layers, "");
        assert!(found.contains("./copy-b f 600 0:0 1 48906"), "{name}: {found}");
    }
}

#[test]
fn an_application_that_changes_an_unnamed_file_still_clears_its_privileges() {
    let cluster = DevCluster::shared();
    let script = "exec 3>given 4>cut; setcap cap_net_raw+p given cap_net_raw+p cut; rm given cut; chmod 6755 /dev/fd/3
        chown 5:6 /dev/fd/3; truncate -s 9 /dev/fd/4; stat -L -c %a /dev/fd/3; getfattr -d -m - /dev/fd/3 /dev/fd/4";
    assert_eq!(run(&mut shell(&cluster.mount(1), script)).trim(), "755");
}

#[test]
fn all_layers_can_be_on_a_mount_without_file_handles() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    run(&mut shell(&cluster.mount(1), "mkdir -p lower/d; echo old >lower/d/file"));
    let [first, cold] = [("first", "echo new >>d/file"), ("cold", "cat d/file d/file")].map(|(name, script)| {
        let mount = OwnMount::with_flags(&cluster, name, &["--noexport"]);
        let found = after(script, &mount.point().join("lower"), mount.point(), "");
        run(&mut shell(mount.point(), "sync ."));
        found
    });
    assert!(first == cold && cold.contains(" 0:0 1 8 "), "{cold}");
}

#[test]
fn packages_are_installed_and_removed_in_a_debian_system() {
    let lower = PathBuf::from(std::env::var_os("CAIRN_DEBIAN_ROOT").expect("deploy/test --release creates the system"));
    let script = "chroot . dpkg --log=/dev/null --install manpages_*.deb var/cache/apt/archives/coreutils_*.deb
        chroot . dpkg --log=/dev/null --purge tzdata";
    assert!(lower.join("usr/share/zoneinfo/Europe").exists() && !lower.join("usr/share/doc/manpages").exists());
    let found = compare_with_ext4(&DevCluster::start(), &lower, script, "");
    assert!(found.contains("usr/share/doc/manpages") && !found.contains("usr/share/zoneinfo/Europe"));
}
