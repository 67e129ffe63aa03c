//! Servers and clients exit with 78, after which their units do not restart them, only if waiting cannot help. No
//! library replaces the exit status of a program with a signal.

use std::fs;
use std::path::Path;
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, OwnFiles, Shape, program, said, write_config};
use cairn_runtime::config::NodeConfig;

#[test]
fn only_a_broken_configuration_exits_with_78() {
    let files = OwnFiles::with_helpers();
    let cluster = DevCluster::with_shape(Shape::of(1));
    cluster.down();
    let (file, point, volume) = (files.path("broken.toml"), files.mount_point("x"), files.mount_point("volume"));
    fs::write("/etc/fstab", format!("/dev/late {} ext4 nofail 0 0\n", volume.display())).expect("fstab");
    let admin = cluster.settings("admin");
    for (name, executable) in [("meta1", "cairn-meta"), ("chunk1", "cairn-chunk"), ("mount1", "cairn-mount")] {
        let is_client = name == "mount1";
        let expect = |expected: i32, config: &Path, cause: &str| {
            let mut command = Command::new(program(executable));
            command.arg("--config").arg(config);
            if is_client {
                command.arg("--call-timeout-s=1").arg(&point);
            }
            let (status, text) = said(&mut command);
            assert!(status == expected && text.contains(cause), "{executable}: {status}: {text}");
        };
        let changed = |change: &dyn Fn(&mut NodeConfig)| {
            let mut config = cluster.settings(name);
            config.metrics = None;
            change(&mut config);
            write_config(&file, &config);
            &file
        };
        expect(78, &files.path("missing.toml"), "cannot read the configuration");
        fs::write(&file, "name = \"x\"\nno_such_key = 1\n").expect("write");
        expect(78, &file, "no_such_key");
        expect(78, changed(&|config| config.identity.key = files.path("missing.key")), "missing.key");
        expect(
            78,
            changed(&|config| config.identity.key = admin.identity.key.clone()),
            "key does not match the certificate",
        );
        expect(1, changed(&|config| config.identity.key = volume.join("late.key")), "late.key");
        if is_client {
            expect(1, changed(&|_| {}), "no session with the cluster");
        } else {
            expect(78, changed(&|config| config.identity = admin.identity.clone()), "admin");
            expect(78, changed(&|config| config.data = None), "`data`");
        }
    }
}

/// The dynamic linker reports when it runs the destructors of a program and of its libraries.
#[test]
fn no_program_runs_destructors_while_its_threads_may_run() {
    let traced = |command: &mut Command| said(command.env("LD_DEBUG", "files"));
    assert!(traced(&mut Command::new("true")).1.contains("calling fini"));
    let folder = tempfile::tempdir().expect("a directory");
    for (name, arguments) in [
        ("cairn-meta", &[][..]),
        ("cairn-chunk", &[]),
        ("cairn-mount", &["."]),
        ("cairn-s3", &[]),
        ("cairn-csi", &["controller", "--state-dir", "state", "--endpoint", "socket"]),
        ("cairnctl", &["status"]),
    ] {
        let mut command = Command::new(program(name));
        let (status, text) = traced(command.args(arguments).args(["--config", "missing.toml"]).current_dir(&folder));
        assert!(status != 0 && text.contains("cannot read the configuration"), "{name}: {status}: {text}");
        assert!(!text.contains("calling fini"), "{name} has run destructors");
    }
}
