//! Lines on standard error begin with their priority if it is connected to the journal, and only then.

use std::fs::{self, File};
use std::process::Command;

use cairn_runtime::telemetry::{self, JOURNAL_STREAM};

/// Set in the process that writes the log.
const IS_CHILD: &str = "CAIRN_TEST_WRITES_LOG";

fn write_log() {
    telemetry::print_error("early-1\nearly-2\u{1b}");
    telemetry::init("cairn-test", "test");
    tracing::error!(path = %"a\n<0>b", "an-error");
    tracing::warn!("a-warning");
    tracing::info!("a-notice");
    tracing::debug!("a-detail");
    std::thread::spawn(|| panic!("a-panic")).join().unwrap_err();
}

/// Runs the test below in another process, and returns its standard error.
fn log(is_journal: bool, format: &str) -> String {
    let (log, other) = (tempfile::NamedTempFile::new().unwrap(), tempfile::tempfile().unwrap());
    let stream: &File = if is_journal { log.as_file() } else { &other };
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "--nocapture", "log_priorities::every_line_has_its_priority_in_the_journal"]);
    command.envs([(IS_CHILD, "1"), ("CAIRN_LOG", "debug"), ("CAIRN_LOG_FORMAT", format)]);
    command.env(JOURNAL_STREAM, telemetry::stream_id(stream).unwrap()).stderr(log.reopen().unwrap());
    assert!(command.output().unwrap().status.success());
    fs::read_to_string(log.path()).unwrap()
}

#[test]
fn every_line_has_its_priority_in_the_journal() {
    if std::env::var_os(IS_CHILD).is_some() {
        return write_log();
    }
    for format in ["text", "json"] {
        let log = log(true, format);
        let errors = ["early-1", "early-2\\u{1b}", "an-error", "a\\n<0>b", "a-panic", " 0: "].map(|text| (text, "<3>"));
        for (text, priority) in
            errors.into_iter().chain([("a-warning", "<4>"), ("a-notice", "<6>"), ("a-detail", "<7>")])
        {
            let line = log.lines().find(|line| line.contains(text));
            assert!(line.is_some_and(|line| line.starts_with(priority)), "{text}: {log}");
        }
        assert!(log.lines().all(|line| ["<3>", "<4>", "<6>", "<7>"].contains(&&line[..3])), "{log}");
        if format == "json" {
            log.lines().skip(2).for_each(|line| drop(serde_json::from_str::<serde_json::Value>(&line[3..]).unwrap()));
        }
    }
    let redirected = log(false, "text");
    assert!(redirected.contains("an-error") && !redirected.lines().any(|line| line.starts_with('<')), "{redirected}");
}
