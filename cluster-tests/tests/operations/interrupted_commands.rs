//! The commands that change a machine, on one that systemd runs: each is interrupted at every step and repeated. The same
//! cluster then has its server restarted, loses disks, and is restored from a backup.

use cairn_cluster_tests::harness::own_loopback;

use crate::installed_machine::InstalledMachine;

/// Stands in for `systemctl` and `chown`. Each distinct call fails the first time. The second time it succeeds, and its
/// caller is killed before it can take the next step.
const UNRELIABLE: &str = r#"#!/bin/sh
call="${0##*/} $*"
seen=$(grep -cxF -- "$call" /srv/calls)
echo "$call" >>/srv/calls
[ "$seen" = 0 ] && echo "made to fail" >&2 && exit 1
[ "$seen" = 1 ] || exec "/usr/bin/${0##*/}" "$@"
"/usr/bin/${0##*/}" "$@"
kill -KILL $PPID
"#;
/// More attempts than any command needs.
const MAX_ATTEMPTS: usize = 100;
const CHUNK: &str = "cairn-chunk@a-chunk";
const SERVER: &str = "--server /etc/cairn/a-chunk.toml";

/// Repeats a command until it succeeds, while each of its calls and each write of these files in `/etc/cairn` fails in
/// turn. Returns its last output, and the calls that it has made.
fn persist(machine: &InstalledMachine, command: &str, files: &str) -> (String, String) {
    // A directory in the place of its temporary file keeps a file from being written.
    machine.must(&format!(": >/srv/calls; for file in {files}; do mkdir /etc/cairn/$file.tmp; done"));
    let mut last = String::new();
    for _ in 0..MAX_ATTEMPTS {
        let (code, said) = machine.run(&format!("PATH=/srv/bin:$PATH; {command}"));
        if code == 0 {
            let left =
                machine.must("find /etc/cairn -name '*.unfinished' -o -name '*.restart' -o -type d -name '*.tmp'");
            assert_eq!(left, "", "{command}");
            return (said, machine.must("cat /srv/calls"));
        }
        if let Some(obstacle) = said.split([' ', ':']).find(|word| word.ends_with(".tmp")) {
            machine.must(&format!("rmdir {obstacle}"));
        }
        last = said;
    }
    panic!("{command} never succeeds: {last}");
}

fn main_process(machine: &InstalledMachine) -> String {
    machine.must(&format!("systemctl show --value -p MainPID {CHUNK}"))
}

#[test]
fn commands_continue_after_an_interruption_at_every_step() {
    let machine = InstalledMachine::start(UNRELIABLE);
    machine.must(
        r#"umask 022; mkdir /etc/cairn /srv/bin /srv/store-a /srv/store-b /srv/a /srv/b
           for name in systemctl chown; do printf %s "$1" >/srv/bin/$name; chmod +x /srv/bin/$name; done
           mount --bind /srv/store-a /srv/a; mount --bind /srv/store-b /srv/b"#,
    );
    let create = format!("cairnctl cluster create --name a --address {} --replicas 1", own_loopback());
    let create = format!("{create} --data-dir /srv/data --disk /srv/first --disk /srv/a/cairn");
    machine.must("mkdir /etc/cairn/ca.pem.tmp");
    assert!(machine.run(&create).1.contains("run the same command again"));
    machine.refuses(&format!("{create} --metrics"), "it had different options: `--replicas 1 --name a");
    machine.must("rmdir /etc/cairn/ca.pem.tmp");
    let files =
        "ca.pem joining.key joining.pem a-meta.key a-meta.pem a-meta.toml a-chunk.key a-admin.toml a-meta.members";
    let (said, calls) = persist(&machine, &create, files);
    assert!(said.contains("On each client") && calls.matches("systemctl start").count() >= 3, "{said}{calls}");

    let (_, calls) = persist(&machine, "cairnctl disk add --same-disk /srv/b", "a-chunk.restart a-chunk.toml");
    assert!(calls.matches("systemctl restart").count() >= 3, "{calls}");
    machine.must("test -e /srv/b/disk.toml; cairnctl disk add --same-disk --no-start /srv/unused");
    let (_, calls) = persist(&machine, "cairnctl disk remove /srv/unused", "a-chunk.restart a-chunk.toml");
    assert!(calls.matches("systemctl restart").count() >= 3, "{calls}");
    machine.refuses("cairnctl disk remove /srv/unused", "it is not a disk of a-chunk");
    starts_without_some_disks(&machine);

    // Each token can be used once.
    machine.must("cairnctl token create --for mount >/srv/token");
    let files = "a-mount.key a-mount.pem a-mount.toml a-mount.env";
    persist(&machine, "cairnctl join --name a --mount /mnt/cairn </srv/token", files);
    machine.must("findmnt /mnt/cairn; systemctl disable --now cairn-mount@a-mount");
    machine.wait_healthy();
    machine.must("cairnctl token create --for server >/srv/token");
    let join = format!("cairnctl join --name b --address {} </srv/token", own_loopback());
    persist(&machine, &join, "b-meta.key b-meta.pem b-meta.toml b-chunk.pem b-chunk.toml b-meta.members");
    machine.wait_until("both new servers", "cairnctl node list | grep b-meta && cairnctl node list | grep b-chunk");
    machine.refuses(&join, "has already joined the cluster as b-meta and b-chunk");
    asks_before_a_restart(&machine);
    restores_and_joins_again(&machine, &join);
    machine.power_off();
}

/// One disk is a directory below its mount point, and the other is the mount point itself.
fn starts_without_some_disks(machine: &InstalledMachine) {
    let released = format!(
        "systemctl stop {CHUNK}
         printf '[Service]\\nReadWritePaths=/srv/first\\nReadWritePaths=/srv/a/cairn\\nReadWritePaths=/srv/b\\n' \
             >/etc/systemd/system/{CHUNK}.service.d/disks.conf
         systemctl daemon-reload; if systemctl start {CHUNK}; then exit 1; fi; systemctl stop {CHUNK}"
    );
    let script = include_str!("../../../deploy/debian/cairn-server.postinst");
    let upgrade = script.lines().find(|line| line.contains("disks.conf")).expect("the package repairs drop-ins");
    machine.must(&format!("systemctl stop {CHUNK}; umount /srv/a /srv/b; systemctl start {CHUNK}"));
    for repair in [&format!("{upgrade}; systemctl daemon-reload"), "cairnctl disk add /srv/first"] {
        machine.must(&released);
        machine.must(&format!("{repair}; systemctl start {CHUNK}"));
    }
    machine.wait_until("the report of the missing disks", "cairnctl status --json | grep disk-failed");
    assert_eq!(machine.must("find /srv/a /srv/b -mindepth 1"), "", "the empty mount points are not written to");
    machine.must(&format!(
        "mount --bind /srv/store-a /srv/a; mount --bind /srv/store-b /srv/b; systemctl restart {CHUNK}"
    ));
}

/// With one replica and two servers, the answer is no.
fn asks_before_a_restart(machine: &InstalledMachine) {
    let (add, before) = (format!("cairnctl disk add {SERVER} --same-disk"), main_process(machine));
    machine.refuses(&format!("{add} /srv/c"), "a-chunk cannot be restarted safely");
    machine.refuses(&format!("{add} /srv/c --force --no-start"), "cannot be used with");
    machine.refuses("cairnctl disk add --server /etc/cairn/a-meta.toml /srv/c", "does not configure a chunk server");
    machine.must(&format!("{add} /srv/unused --no-start"));
    machine.refuses(&format!("cairnctl disk remove {SERVER} /srv/unused"), "a-chunk cannot be restarted safely");
    assert_eq!(main_process(machine), before);
    machine.must(&format!("cairnctl disk remove {SERVER} /srv/unused --force"));
    assert_ne!(main_process(machine), before);
    machine.must(&format!("systemctl stop {CHUNK}; {add} /srv/c; test -e /srv/c/disk.toml"));
}

fn restores_and_joins_again(machine: &InstalledMachine, join: &str) {
    let manual = include_str!("../../../docs/operations/backup.md");
    let restore = manual.lines().find(|line| line.contains("meta restore /backup/cairn-DATE")).expect("the command");
    let restore = restore.replace("/backup/cairn-DATE", "/srv/backup").replace("meta1.toml", "a-meta.toml");
    machine.wait_until("the new access list", "grep b-chunk /srv/data/a-chunk/access-list.json");
    machine.must("cairnctl meta backup /srv/backup");
    machine.must(&format!(
        "systemctl disable --now cairn-meta@a-meta cairn-meta@b-meta; find /srv/data/a-meta -mindepth 1 -delete
         {restore}
         systemctl start cairn-meta@a-meta"
    ));
    machine.wait_until("the restored server to serve", "cairnctl token list");
    machine.must("cairnctl token create --for server >/srv/token");
    machine.refuses(join, "move /var/lib/cairn/b-meta elsewhere");
    machine.must(&format!("mv /var/lib/cairn/b-meta /srv/former; {join}"));
    machine.must("cairnctl node lead b-meta");
}
