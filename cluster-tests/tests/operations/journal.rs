//! A real journal gets the priority of every line, from a service and from a mount in the background.

use std::fs;

use cairn_cluster_tests::harness::{BootedMachine, OwnFiles, program, wait_for};

use crate::machines::BOUND;

/// A configuration that is valid, but whose files do not exist. The programs end before they use the address.
const CONFIG: &str = r#"
name = "lost"
metadata = ["127.0.0.1:1"]
data = "/run/lost"
listen = "127.0.0.1:1"
[identity]
ca = "/run/no-ca.pem"
certificate = "/run/no-certificate.pem"
key = "/run/no.key"
"#;

#[test]
fn journalctl_selects_errors_by_their_priority() {
    let files = OwnFiles::with_helpers();
    fs::create_dir_all("/etc/cairn").expect("mkdir");
    fs::write("/etc/cairn/lost.toml", CONFIG).expect("write");
    let machine = BootedMachine::start(&files);
    let lines = |identifier: &str, priority: &str, expected: &str| {
        let range = format!("{priority}..{priority}");
        wait_for(&format!("{expected} from {identifier} as {priority}"), BOUND, || {
            let (_, lines) = machine.run(&["journalctl", "-q", "-o", "cat", "-t", identifier, "-p", &range]);
            lines.contains(expected).then_some(lines)
        })
    };
    let start = |name: &str, identifier: &str, arguments: &[&str]| {
        let (path, identifier) = (program(name), format!("--property=SyslogIdentifier={identifier}"));
        let service = ["systemd-run", "--wait", &identifier, path.to_str().expect("UTF-8")];
        assert_ne!(machine.run(&[&service, arguments].concat()).0, 0);
    };
    let point = files.mount_point("x");
    let point = point.to_str().expect("UTF-8");

    for name in ["cairn-meta", "cairn-chunk", "cairn-mount"] {
        let (identifier, more) = (format!("early-{name}"), Vec::from_iter((name == "cairn-mount").then_some(point)));
        start(name, &identifier, &[&["--config", "/run/no\x1b.toml"], &more[..]].concat());
        lines(&identifier, "err", "/run/no\\u{1b}.toml");
        // This covers what libraries print, which has no priority.
        let unit = fs::read_to_string(format!("{}/../deploy/systemd/{name}@.service", env!("CARGO_MANIFEST_DIR")));
        assert!(unit.expect("a unit").contains("\nSyslogLevel=err\n"), "{name}");
    }
    start("cairn-chunk", "service", &["--config", "/etc/cairn/lost.toml"]);
    assert_ne!(machine.run(&["mount", "-t", "cairn", "lost:/", point]).0, 0);
    for identifier in ["service", "cairn-mount"] {
        let (errors, notices) =
            (lines(identifier, "err", "no-certificate.pem"), lines(identifier, "info", "name=\"lost\""));
        assert!(!errors.contains(" INFO ") && !notices.contains("no-certificate.pem"), "{errors}{notices}");
        assert!(!errors.contains("<3>") && !notices.contains("<6>"), "{errors}{notices}");
    }
}
