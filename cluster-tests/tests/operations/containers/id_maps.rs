//! Owners, privileges and the audit log on mounts with the option `idmap`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, FileSystem, LoopDisk, OwnMount, Shape, read_log, repository, run, said, shell, wait_until,
};

pub(crate) const AS_USER: &str = "setpriv --reuid 1000 --regid 2000 --clear-groups";

/// Returns a command that runs a script in a user namespace, on an ID-mapped mount of the directory.
pub(crate) fn container(directory: &Path, first_id: u32, script: &str) -> Command {
    let mut command = Command::new(repository("cluster-tests/programs/mapped-container"));
    command.arg(directory).args([&first_id.to_string(), script]);
    command
}

#[test]
fn owners_and_setuid_bits_are_as_on_ext4_and_the_audit_log_names_the_user_on_the_host() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (audit_log, ext4) = (cluster.enable_audit_log(), cluster.outside().join("ext4"));
    let (mount, _disk) =
        (OwnMount::with_flags(&cluster, "m", &["--idmap"]), LoopDisk::mount(FileSystem::Ext4, 16, &ext4));
    let script = format!(
        "touch root given doomed; chown 5:6 given; setfacl -m u:9:r root; mkdir -m 2777 shared; chgrp 7 shared
        {AS_USER} sh -ec 'touch file shared/file; mkdir directory; ln -s x link; mkfifo fifo; rm -f doomed'
        for group in 0 2000; do
            touch acl-$group; mkdir acl-$group.d; chown 1000:$group acl-$group*; chmod 2755 acl-$group*
            {AS_USER} setfacl -m u:9:r acl-$group*
        done
        for who in '{AS_USER}' env; do
            $who sh -ec 'cd setuid-$(id -u); echo >>written; truncate -s 9 truncated; fallocate -l 9 allocated; : >opened'
        done
        if chattr +i root || {AS_USER} chmod 0 root || {AS_USER} test -w root; then exit 1; fi"
    );
    let prepare = "chmod 777 .; for who in 0 1000 host; do mkdir setuid-$who
        (cd setuid-$who; seq 9 | tee written truncated allocated opened; chmod 6777 *); done
        cd setuid-host; echo >>written; truncate -s 9 truncated; fallocate -l 9 allocated; : >opened";
    let [expected, found] = [(&*ext4, &*ext4), (mount.point(), &cluster.mount(1))].map(|(directory, observer)| {
        run(&mut shell(directory, prepare));
        run(&mut container(directory, 100_000, &script));
        run(&mut shell(observer, r"find . -printf '%p %U:%G %m\n' | sort; getfacl -n root"))
    });
    assert_eq!(found, expected);
    assert!(found.contains("./file 1000:2000") && found.contains("./setuid-host/allocated 0:0 6777"), "{found}");
    let is_logged = |line: &str| line.contains("removed \"/doomed\"") && line.contains(" user=101000 ");
    wait_until("the audit log", Duration::from_secs(30), || read_log(&audit_log).lines().any(is_logged));
    assert!(said(&mut container(&cluster.mount(1), 100_000, "true")).1.contains("mount_setattr: Invalid argument"));
}

#[test]
fn a_grant_limits_the_stored_ids() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    run(&mut shell(&cluster.mount(1), "chmod 777 .; echo x >secret; chmod 600 secret; sync ."));
    let config = cluster.issue("guest");
    cluster.administer(&["grant", "add", "--unused", "guest", "--users", "1000-2000"]);
    let mount = OwnMount::nearby(&cluster, "guest", &config, &["--idmap"]);
    let script = format!(": >root; {AS_USER} touch user; if cat secret || chown 0 user; then exit 1; fi");
    run(&mut container(mount.point(), 100_000, &script));
    assert_eq!(run(&mut shell(&cluster.mount(1), "echo $(stat -c %u root user)")).trim(), "65534 1000");
}
