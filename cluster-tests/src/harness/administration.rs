//! `cairnctl` as an administrator calls it for a local cluster.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use cairn_runtime::config::JoiningFiles;
use serde_json::Value;

use super::cluster::DevCluster;
use super::files::write_config;
use super::programs::{cairnctl, run, said};
use super::wait::wait_until;

impl DevCluster {
    /// Restarts the only metadata server with an audit log, and returns the log's path.
    pub fn enable_audit_log(&self) -> std::path::PathBuf {
        let (path, mut settings) = (self.outside().join("audit.log"), self.settings("meta1"));
        settings.audit_log = Some(path.clone());
        super::write_config(self.config("meta1"), &settings);
        self.kill9("meta1");
        self.prepare_start("meta1").go();
        self.wait_healthy();
        path
    }

    /// The command, not started.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = cairnctl(arguments);
        command.arg("--data").arg(self.data());
        command
    }

    /// Runs a command that may fail.
    pub fn output(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("cairnctl starts")
    }

    /// Runs a command that must succeed, and returns all of its output.
    #[track_caller]
    pub fn administer(&self, arguments: &[&str]) -> String {
        let (code, text) = said(&mut self.command(arguments));
        assert_eq!(code, 0, "{arguments:?}: {text}");
        text
    }

    /// Runs a command that must succeed with `--json`, and returns its result.
    #[track_caller]
    pub fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&run(self.command(arguments).arg("--json"))).expect("JSON")
    }

    /// Runs a command with `--json`, and returns its result if it has printed one.
    pub fn try_json(&self, arguments: &[&str]) -> Option<Value> {
        serde_json::from_slice(&self.output(&[arguments, &["--json"]].concat()).stdout).ok()
    }

    /// Runs a command that must succeed and print this text.
    #[track_caller]
    pub fn assert_prints(&self, arguments: &[&str], part: &str) {
        let printed = self.administer(arguments);
        assert!(printed.contains(part), "{arguments:?} did not print {part:?}: {printed}");
    }

    /// Switches defragmentation off, for a test that counts blocks or measures space. On a busy machine, even a
    /// sequentially written file can consist of several extents, which the leader would merge 10 s later.
    pub fn switch_defragmentation_off(&self) {
        self.administer(&["defrag", "--off"]);
    }

    /// Runs a command that must fail for this reason.
    #[track_caller]
    pub fn assert_refused(&self, arguments: &[&str], reason: &str) {
        let (code, text) = said(&mut self.command(arguments));
        assert!(code != 0 && text.contains(reason), "{arguments:?}: {text}");
    }

    /// Lets the only metadata server accept tokens.
    pub fn enable_joining(&self) {
        let pki = self.data().join("pki");
        run(cairnctl(&["cluster", "joining", "--dir"]).arg(&pki));
        let mut config = self.settings("meta1");
        config.joining = Some(JoiningFiles { certificate: pki.join("joining.pem"), key: pki.join("joining.key") });
        write_config(self.config("meta1"), &config);
        self.kill9("meta1");
        self.prepare_start("meta1").go();
        self.wait_healthy();
    }

    /// Starts a chunk server whose data directory was removed, and confirms the loss.
    pub fn start_wiped(&self, name: &str) {
        let refusals = || self.log(name).matches("cairnctl node wiped").count();
        let before = refusals();
        self.prepare_start(name).go();
        wait_until("the server to ask for a confirmation", Duration::from_secs(60), || refusals() > before);
        self.administer(&["node", "wiped", name]);
    }

    /// Kills all metadata servers and removes their data.
    pub fn lose_metadata(&self) {
        let lost = self.metadata_servers();
        self.kill9_all(&lost);
        lost.iter().for_each(|name| fs::remove_dir_all(self.data().join(name)).expect("its disk is lost"));
    }

    /// Restores `meta1` from a backup and starts it. Returns the output of `cairnctl meta restore`.
    pub fn restore_metadata(&self, backup: &Path) -> String {
        let text = run(cairnctl(&["meta", "restore", "--config"]).arg(self.config("meta1")).arg(backup));
        self.prepare_start("meta1").go();
        text
    }
}
