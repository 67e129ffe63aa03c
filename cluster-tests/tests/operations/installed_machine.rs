//! A machine that systemd runs, with the programs and the shipped units installed, and a strict umask.

use std::fs;
use std::path::Path;

use cairn_cluster_tests::harness::{BootedMachine, OwnFiles, program, wait_until};

use crate::machines::BOUND;

/// Does what the packages do, in directories that only this machine sees. `$1` is the directory of the programs.
const INSTALL: &str = r#"
mount --bind "$1" /usr/local/bin
for directory in /var/lib /srv /mnt /home; do mount -t tmpfs -o mode=755 tmpfs $directory; done
getent passwd cairn || useradd --system cairn
rm -rf /etc/cairn
install -d -o cairn -g cairn -m 700 /var/lib/cairn
"#;

pub(crate) struct InstalledMachine {
    machine: BootedMachine,
    /// What scripts get as `$1`.
    argument: String,
    _files: OwnFiles,
}

impl InstalledMachine {
    /// Boots the machine. Every script will get `argument` as `$1`.
    pub(crate) fn start(argument: &str) -> Self {
        let files = OwnFiles::with_helpers();
        let shipped = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/systemd")).expect("readdir");
        for unit in shipped.flatten().filter(|entry| entry.file_name().to_string_lossy().ends_with(".service")) {
            fs::copy(unit.path(), Path::new("/etc/systemd/system").join(unit.file_name())).expect("copy");
        }
        let programs = program("cairnctl").parent().and_then(Path::to_str).expect("a directory").to_owned();
        let mut installed = Self { machine: BootedMachine::start(&files), argument: programs, _files: files };
        installed.must(INSTALL);
        argument.clone_into(&mut installed.argument);
        installed
    }

    /// Runs a script, and returns its exit code and its output.
    pub(crate) fn run(&self, script: &str) -> (i32, String) {
        let script = format!("PATH=/usr/local/bin:/usr/sbin:$PATH; umask 077; {script}");
        self.machine.run(&["sh", "-ec", &script, "sh", &self.argument])
    }

    /// Returns the output of a script that must succeed.
    #[track_caller]
    pub(crate) fn must(&self, script: &str) -> String {
        let (code, said) = self.run(script);
        assert_eq!(code, 0, "{script}: {said}\n{}", self.run("journalctl -n 40 -u 'cairn-*'").1);
        said
    }

    /// Waits for a condition. `check` succeeds once the condition holds, and must change nothing.
    pub(crate) fn wait_until(&self, condition: &str, check: &str) {
        wait_until(condition, BOUND, || {
            let (code, said) = self.run(check);
            eprint!("{said}");
            code == 0
        });
    }

    pub(crate) fn wait_healthy(&self) {
        self.wait_until("a healthy cluster", "cairnctl status --check");
    }

    /// Checks that a script fails for this cause, and leaves configurations, units and directories as they were.
    #[track_caller]
    pub(crate) fn refuses(&self, script: &str, cause: &str) {
        // Programs that run may store the addresses of the metadata servers at any time. The mount points are only
        // listed, because the client of a mount loses access at some time after its certificate is revoked.
        let state = "find /etc/cairn /etc/systemd/system ! -name '*.servers*' -type f -exec cksum {} + 2>&1 | sort
                     find /etc/cairn /srv /home /var/lib/cairn -maxdepth 1 -type d 2>&1 | sort
                     ls -A /mnt";
        let before = self.must(state);
        let (code, said) = self.run(script);
        assert_ne!(code, 0, "{script}: {said}");
        assert!(said.contains(cause), "{script}: {said}");
        assert_eq!(self.must(state), before, "{script}");
    }

    pub(crate) fn power_off(mut self) {
        self.machine.power_off();
    }
}
