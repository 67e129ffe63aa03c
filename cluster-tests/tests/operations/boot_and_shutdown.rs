//! The shipped units on a machine that has both servers and mounts: the order at shutdown, and the mount point while the
//! client is not running.

use std::fs;
use std::path::Path;
use std::process::Command;

use cairn_cluster_tests::harness::{BootedMachine, OwnFiles, own_loopback, program, wait_until};

use crate::machines::BOUND;
use crate::mount_command::must;

/// Does what the packages do, in directories that only this test sees. `$1` has the programs, and `$2` the units.
const INSTALL: &str = r#"
mount --bind "$1" /usr/local/bin
cp "$2"/*.service /etc/systemd/system
for directory in /var/lib /mnt; do mount -t tmpfs -o mode=755 tmpfs $directory; done
mkdir /var/lib/systemd
getent passwd cairn || /usr/sbin/useradd --system cairn
rm -rf /etc/cairn
install -d -o cairn -g cairn -m 700 /var/lib/cairn
"#;
/// A service that writes to a mount of a unit and to one of /etc/fstab while it stops. Servers that stop too early have
/// time to exit.
const SERVICE: &str = r#"[Unit]
After=cairn-mount@a-mount.service
RequiresMountsFor=/mnt/fstab
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/true
ExecStop=/bin/sh -ec 'sleep 3; for at in unit fstab; do mkdir /mnt/$$at/$$at; seq 50000 >/mnt/$$at/$$at/state; done'
"#;
const UNIT: &str = "cairn-mount@a-mount";

struct Machine(BootedMachine);

impl Machine {
    fn run(&self, script: &str) -> (i32, String) {
        self.0.run(&["sh", "-ec", &format!("PATH=/usr/local/bin:/usr/sbin:$PATH; {script}")])
    }

    fn must(&self, script: &str) -> String {
        let (status, text) = self.run(script);
        assert_eq!(status, 0, "{script}: {text}");
        text
    }

    /// Waits for a condition. `check` succeeds once the condition holds, and must change nothing.
    fn wait_until(&self, condition: &str, check: &str) {
        wait_until(condition, BOUND, || self.run(check).0 == 0);
    }

    fn assert_protected(&self) {
        assert_eq!(self.must("! touch /mnt/unit/local 2>/dev/null && ls -A /mnt/unit"), "");
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.run("journalctl -n 60 -u 'cairn-*'").1);
        }
    }
}

#[test]
fn a_shutdown_loses_nothing_and_the_mount_point_is_never_a_writable_local_directory() {
    let files = OwnFiles::with_helpers();
    let units = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/systemd");
    must(Command::new("sh").args(["-ec", INSTALL, "sh"]).arg(program("cairnctl").parent().unwrap()).arg(units));
    fs::write("/etc/systemd/system/application.service", SERVICE).expect("write");
    fs::write("/etc/fstab", "a-mount:/ /mnt/fstab cairn _netdev,nofail,noauto 0 0\n").expect("write");

    let mut machine = Machine(BootedMachine::start(&files));
    machine.must(&format!("cairnctl cluster create --name a --address {} --replicas 1", own_loopback()));
    machine.wait_until("a healthy cluster", "cairnctl status --check");
    machine.must("cairnctl token create --for mount >/run/token");
    machine.must("cairnctl join --name a --mount /mnt/unit </run/token");
    machine.must("systemctl start application");
    machine.0.power_off();
    drop(machine);

    // No unit is enabled at this boot, so the client can start before its cluster.
    let machine = Machine(BootedMachine::start(&files));
    machine.assert_protected();
    machine.must(&format!("systemctl start --no-block {UNIT}"));
    machine.wait_until("the start of the client", &format!("journalctl -u {UNIT} | grep starting"));
    machine.must("systemctl start cairn-meta@a-meta cairn-chunk@a-chunk");
    machine.wait_until("the mount", &format!("systemctl is-active {UNIT}"));
    machine.must("for at in unit fstab; do seq 50000 | cmp - /mnt/unit/$at/state; done");

    open_files_survive_their_client(&machine);
    a_crash_leaves_no_local_file(&machine);
    a_refused_start_leaves_another_file_system_mounted(&machine);

    machine.must(&format!("echo no_such_key = 1 >/etc/cairn/a-mount.toml; ! systemctl start {UNIT}"));
    machine.wait_until("the failure of the unit", &format!("systemctl is-failed {UNIT}"));
    machine.assert_protected();
    machine.must("chattr -i /mnt/unit; rmdir /mnt/unit");

    // A directory with files is not a mount point, and ramfs has no immutable attribute.
    machine.must("cairn-mount --protect /mnt; touch /mnt/writable");
    machine.must("mkdir /mnt/ram; mount -t ramfs ramfs /mnt/ram; cairn-mount --protect /mnt/ram/new");
    machine.must("cairn-mount --protect /mnt/ram/new; ! touch /mnt/ram/new/local");
    machine.must("umount /mnt/ram/new; rmdir /mnt/ram/new");
}

fn open_files_survive_their_client(machine: &Machine) {
    let replaces = |at: &str, action: &str| {
        // The client is the newest process of its mount.
        let client = format!("$(pgrep -n -f '^[^ ]*cairn-mount .*--config .* /mnt/{at}$')");
        machine.must(&format!(
            "old={client}; exec 3>/mnt/{at}/kept; echo before >&3; sync /mnt/{at}/kept; {action}
             while [ -e /proc/$old/fd/0 ]; do sleep 0.1; done
             echo after >&3; [ \"$(xargs </mnt/{at}/kept)\" = 'before after' ]"
        ));
    };
    let supervisor = format!("systemctl show -P MainPID {UNIT}");
    let first = machine.must(&supervisor);
    replaces("unit", &format!("systemctl reload {UNIT}"));
    replaces("unit", "kill -KILL $old");
    assert_eq!(machine.must(&supervisor), first, "the unit was not restarted");
    replaces("unit", &format!("kill -KILL {first}"));
    machine.wait_until("the mount", &format!("systemctl is-active {UNIT}"));

    machine.must("mount /mnt/fstab");
    replaces("fstab", "cairn-mount --reload /mnt/fstab");
    machine.must("mount -o remount,noatime /mnt/fstab; umount /mnt/fstab");
}

fn a_crash_leaves_no_local_file(machine: &Machine) {
    let restarts = machine.must(&format!("systemctl show -P NRestarts {UNIT}"));
    let restarts = restarts.trim();
    machine.must("systemd-run --unit writer sh -c 'while :; do date >>/mnt/unit/log; sleep 0.05; done'");
    machine.must(&format!("kill -KILL $(systemctl show -P MainPID {UNIT})"));
    machine.wait_until(
        "the restart of the unit",
        &format!("[ $(systemctl show -P NRestarts {UNIT}) -gt {restarts} ] && systemctl is-active {UNIT}"),
    );
    machine.must(&format!("systemctl stop writer; systemctl stop {UNIT}"));
    machine.assert_protected();
}

fn a_refused_start_leaves_another_file_system_mounted(machine: &Machine) {
    let refusals = format!("journalctl -u {UNIT} | grep 'something is mounted' | wc -l");
    for other in ["-t tmpfs other", "-t cairn a-mount:/"] {
        let before = machine.must(&format!("journalctl --sync; {refusals}"));
        machine.must(&format!("mount {other} /mnt/unit; systemctl start --no-block {UNIT}"));
        machine.wait_until("another refusal", &format!("[ $({refusals}) -gt {} ]", before.trim()));
        machine.must(&format!("systemctl stop {UNIT}; echo other >/mnt/unit/other; umount /mnt/unit"));
    }
}
