//! `cairnctl` as an administrator calls it for a local cluster.

use std::process::Command;

use super::{DevCluster, program};

impl DevCluster {
    /// The command, not started.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(program("cairnctl"));
        command.args(arguments).arg("--data").arg(self.data());
        command
    }

    /// Calls it; it must succeed. Answers what it has said.
    pub fn administer(&self, arguments: &[&str]) -> String {
        let (is_done, said) = self.outcome(arguments);
        assert!(is_done, "{arguments:?}: {said}");
        said
    }

    /// Switches defragmentation off, for a test that counts blocks or measures space. On a busy machine, even a
    /// sequentially written file can consist of several extents, which the leader would merge 10 s later.
    pub fn switch_defragmentation_off(&self) {
        self.administer(&["defrag", "--off"]);
    }

    /// Calls it; it must fail and say this.
    pub fn assert_refused(&self, arguments: &[&str], reason: &str) {
        let (is_done, said) = self.outcome(arguments);
        assert!(!is_done && said.contains(reason), "{arguments:?}: {said}");
    }

    fn outcome(&self, arguments: &[&str]) -> (bool, String) {
        let output = self.command(arguments).output().expect("cairnctl starts");
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }
}
