//! `cairnctl cluster create`, `join` and `disk add` on a machine that systemd runs: paths that need escaping, mistakes that
//! are refused, and the mounts of two clusters.

use cairn_cluster_tests::harness::own_loopback;

use crate::installed_machine::InstalledMachine;
use crate::machines::Machines;

/// Every character that has a meaning in a unit, an environment file or a shell.
const NAME: &str = r#"it's "100%n" \t $HOME ${A} `b` #;é\"#;
const WRITE: &str = r#"dd if=/dev/urandom of="/mnt/$1/file" bs=100k count=1 conv=fsync"#;

#[test]
fn units_get_paths_as_they_were_given_and_mount_two_clusters() {
    let (machine, address) = (InstalledMachine::start(NAME), own_loopback());
    let create = format!("cairnctl cluster create --name a --address {address} --replicas 1");
    machine.must("echo 127.0.1.1 own-name >>/etc/hosts; mkdir /home/private");
    machine.refuses("cairnctl cluster create --address own-name", "resolves to the loopback address 127.0.1.1");
    machine.refuses("cairnctl cluster create --address 192.0.2.77", "cannot listen on 192.0.2.77");
    machine.refuses(&format!("{create} --disk /srv/good --disk /var/tmp/disk"), "the systemd units hide /var/tmp");
    machine.refuses(&format!("{create} --disk /home/private/disk"), "cannot access /home/private");
    machine.must(&format!(r#"cd /srv; {create} --data-dir "data/$1" --disk "/home/disks/$1""#));
    machine.refuses(&create, "belongs to a cluster already");
    machine.wait_healthy();
    let said = machine.must(r#"cd /srv; cairnctl disk add --same-disk "more/$1""#);
    assert!(said.contains("the only chunk server") && said.contains("It was restarted"), "{said}");
    machine.wait_healthy();
    machine.must("cairnctl token create --for mount --uses 2 >/srv/token");
    let join = format!(r#"cd /mnt; cairnctl join --name a --address {address} --metrics --mount "$1" </srv/token"#);
    machine.must(&join);
    let options = machine.must(r#"findmnt -n -o OPTIONS --mountpoint "/mnt/$1""#);
    assert!(options.contains("nosuid,nodev"), "{options}");
    machine.must(WRITE);
    machine.must(r#"ls "/srv/data/$1/a-meta/identity.toml" "/home/disks/$1/disk.toml" "/srv/more/$1/disk.toml""#);

    machine.refuses(&join, "has already joined the cluster as a-mount");
    machine.refuses(r#"cairnctl disk add "/mnt/$1/disk""#, "it is on a Cairn mount");
    machine.refuses(r#"cairnctl meta backup "/mnt/$1/backup""#, "on a mount of this cluster");
    machine.refuses(r#"cairnctl meta backup - >>"/mnt/$1/file""#, "on a mount of this cluster");
    assert_eq!(machine.must(r#"ls -A "/mnt/$1""#), "file\n");

    machine.must("cairnctl certificate revoke --role mount --name a-mount");
    machine.must("rm /etc/cairn/a-mount.pem /etc/cairn/a-mount.key");
    machine.refuses(&format!("{join} --allow-suid"), "a-mount.env has different settings");
    machine.must(&join);
    machine.must(WRITE);

    mounts_a_second_cluster(&machine, &format!("cairnctl join --name a --address {address} --metrics"));
    machine.power_off();
}

fn mounts_a_second_cluster(machine: &InstalledMachine, join: &str) {
    let second = Machines::with_cluster(1);
    second.wait_healthy();
    let join = format!("{join} {}", second.token(&["--for", "mount"]));
    machine.must("cd /etc/cairn; sha256sum ca.pem a-*.pem a-*.key a-*.toml a-*.env >/srv/sums");
    machine.refuses(&format!(r#"{join} --mount "/mnt/$1""#), "already the mount point in /etc/cairn/a-mount.env");
    let said = machine.must(&format!("{join} --mount /mnt/second"));
    assert!(said.contains("a-mount-"), "{said}");
    machine.must("cd /etc/cairn; sha256sum -c /srv/sums; grep :9201 a-mount.env; grep :9202 a-mount-*.env");
    assert_eq!(machine.must("ls -A /mnt/second"), "");

    // Another cluster is a valid place for a backup. Both mounts start again with their own files.
    machine.must("cairnctl meta backup /mnt/second/backup");
    machine.must(r#"systemctl restart 'cairn-mount@*'; test -s /mnt/second/backup; test -s "/mnt/$1/file""#);
    machine.must("systemctl stop 'cairn-mount@*'");
}
