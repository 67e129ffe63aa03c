//! An overlay whose upper layer is on Cairn must equal one whose upper layer is on ext4.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, FileSystem, LoopDisk, OwnMount, Shape, run, shell};

/// Prints everything about a tree except its times and inode numbers.
const DESCRIBE: &str = r"{
    find . -type d -printf '%p %m %U:%G\n' -o -printf '%p %y %m %U:%G %n %s %l\n'
    find . -type f -exec sha256sum {} +
    getfattr -RhP -d -m - .
} | sort";

/// Mounts the overlay in a mount namespace of its own, runs a script in it, and describes the result.
fn after(script: &str, lower: &Path, layers: &Path, options: &str) -> String {
    let mount = format!("mount -t overlay overlay -o lowerdir=$0,upperdir=upper,workdir=work{options} merged");
    let script = format!("mkdir -p upper work merged; {mount}; cd merged; ({script}) >&2; {DESCRIBE}");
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
