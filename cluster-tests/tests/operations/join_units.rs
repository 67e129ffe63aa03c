//! `cairnctl cluster create`, `join` and `disk add` on a machine that systemd runs, with the shipped units, a strict umask
//! and paths that need escaping.

use std::fs;
use std::path::Path;

use cairn_cluster_tests::harness::{BootedMachine, OwnFiles, own_loopback, program, wait_for};

use crate::machines::BOUND;

/// Does what the packages do, in directories that only this machine sees. `$1` is the directory of the programs.
const INSTALL: &str = r#"
mount --bind "$1" /usr/local/bin
for directory in /var/lib /srv /mnt /home; do mount -t tmpfs -o mode=755 tmpfs $directory; done
getent passwd cairn || useradd --system cairn
rm -rf /etc/cairn
install -d -o cairn -g cairn -m 700 /var/lib/cairn
"#;
/// Every character that has a meaning in a unit, an environment file or a shell.
const NAME: &str = r#"it's "100%n" \t $HOME ${A} `b` #;é\"#;

#[test]
fn units_get_paths_as_they_were_given() {
    let files = OwnFiles::with_helpers();
    for unit in ["cairn-meta@.service", "cairn-chunk@.service", "cairn-mount@.service"] {
        let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/systemd").join(unit);
        fs::copy(shipped, Path::new("/etc/systemd/system").join(unit)).expect("copy");
    }
    let machine = BootedMachine::start(&files);
    let run = |script: &str, argument: &str| {
        machine.run(&[
            "sh",
            "-ec",
            &format!("PATH=/usr/local/bin:/usr/sbin:$PATH; umask 077; {script}"),
            "sh",
            argument,
        ])
    };
    let must = |script: &str, argument: &str| {
        let (code, said) = run(script, argument);
        assert_eq!(code, 0, "{script}: {said}\n{}", machine.run(&["journalctl", "-n", "40", "-u", "cairn-*"]).1);
        said
    };
    must(INSTALL, program("cairnctl").parent().and_then(Path::to_str).expect("a directory"));

    let create = format!("cairnctl cluster create --name a --address {} --replicas 1", own_loopback());
    let (_, said) = run(&format!("{create} --disk /home/$1"), "disk");
    assert!(said.contains("the units hide /home"), "{said}");
    must(&format!(r#"cd /srv; {create} --data-dir "data/$1" --disk "disks/$1""#), NAME);
    must(r#"cd /srv; cairnctl disk add --same-disk "more/$1""#, NAME);
    // On a busy machine, the leader may not answer while it computes partition tables.
    let soon = |script: &str| wait_for(script, BOUND, || (run(script, NAME).0 == 0).then_some(()));
    soon("cairnctl status --check && cairnctl token create --for mount --uses 2 >/srv/token");
    let join = r#"cd /mnt; cairnctl join --name a --mount "$1" </srv/token"#;
    must(join, NAME);
    let options = must(r#"findmnt -n -o OPTIONS --mountpoint "/mnt/$1""#, NAME);
    assert!(options.contains("nosuid,nodev"), "{options}");
    let write = r#"dd if=/dev/urandom of="/mnt/$1/file" bs=100k count=1 conv=fsync"#;
    soon(write);
    must(r#"ls "/srv/data/$1/a-meta/identity.toml" "/srv/disks/$1/disk.toml" "/srv/more/$1/disk.toml""#, NAME);

    soon("cairnctl certificate revoke --role mount --name a-mount");
    must("rm /etc/cairn/a-mount.pem /etc/cairn/a-mount.key", "");
    let (_, said) = run(&format!("{join} --allow-suid"), NAME);
    assert!(said.contains("a-mount.env is kept"), "{said}");
    must(join, NAME);
    must(write, NAME);
    machine.power_off();
}
