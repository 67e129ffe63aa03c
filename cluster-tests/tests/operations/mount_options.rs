//! An option of `mount` takes effect or is refused, both for a new mount and for a remount.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use cairn_cluster_tests::harness::sync;

use crate::mount_command::{Machine, must, refused, remount, shown, umount};

#[test]
fn options_take_effect_or_are_refused() {
    let machine = Machine::new();
    let client = machine.client("options", "sync,lazytime,nodiratime,nosymfollow,nosuid,call_timeout_s=40");
    let point = &client.point;
    fs::create_dir(point.join("directory")).expect("mkdir");
    fs::write(point.join("directory/file"), b"x").expect("write");
    std::os::unix::fs::symlink("directory/file", point.join("link")).expect("symlink");
    // A remount keeps the options that it does not name.
    must(&mut remount(point, "noexec,dirsync,call_timeout_s=40"));
    assert_eq!(fs::read(point.join("link")).unwrap_err().raw_os_error(), Some(libc::ELOOP));
    let accessed = || fs::metadata(point.join("directory")).and_then(|found| found.accessed()).expect("stat");
    let before = accessed();
    assert_eq!(fs::read_dir(point.join("directory")).expect("readdir").count(), 1);
    assert_eq!(accessed(), before);

    // With `sync`, writes and new names wait for the cluster.
    let outputs = ["a", "b", "c", "d"].map(|name| File::create(point.join(name)).expect("create"));
    let script = "read go; echo written";
    let mut waiting = Vec::from(outputs.map(|output| {
        Command::new("sh").args(["-c", script]).stdin(Stdio::piped()).stdout(output).spawn().expect("sh starts")
    }));
    let stopped = machine.cluster.freeze("meta1");
    waiting.iter_mut().for_each(|writer| drop(writer.stdin.take()));
    waiting.push(Command::new("mkdir").arg(point.join("directory/new")).spawn().expect("mkdir starts"));
    std::thread::sleep(Duration::from_millis(500));
    for application in &mut waiting {
        assert_eq!(application.try_wait().unwrap(), None, "it did not wait for the cluster");
        application.kill().unwrap();
    }
    drop(stopped);
    for application in &mut waiting {
        application.wait().unwrap();
    }

    for option in ["async", "delay_names", "call_timeout_s=41", "log=/dev/null"] {
        let text = refused(32, &mut remount(point, option));
        assert!(text.contains("cannot change") && text.contains("mount it again"), "{text}");
    }
    let in_use = File::open(point).expect("open");
    must(Command::new("/sbin/umount.fuse.cairn").arg("-r").arg(point));
    drop(in_use);
    let options = shown(point, "OPTIONS");
    for kept in ["ro", "sync", "nodiratime", "nosymfollow", "nosuid", "noexec"] {
        assert!(options.split(',').any(|option| option == kept), "{options}");
    }
    umount(point);
    assert!(!client.log().contains("ERROR"), "applications that were killed are no error");

    let plain = machine.client("plain", "rw");
    for option in ["dirsync", "sync", "strictatime"] {
        let text = refused(32, &mut remount(&plain.point, option));
        assert!(text.contains(option), "{text}");
    }
    umount(&plain.point);
}

#[test]
fn with_strictatime_every_read_updates_the_access_time() {
    let machine = Machine::new();
    let client = machine.client("strict", "strictatime");
    let (point, elsewhere) = (&client.point, machine.cluster.mount(1).join("strict"));
    let times = |path: &Path| {
        let found = fs::symlink_metadata(path).expect("stat");
        ((found.atime(), found.atime_nsec()), (found.ctime(), found.ctime_nsec()))
    };
    fs::create_dir(point.join("directory")).expect("mkdir");
    std::os::unix::fs::symlink("file", point.join("link")).expect("symlink");
    fs::write(point.join("file"), b"x").expect("write");
    let file = File::open(point.join("file")).expect("open");
    sync(point);
    let reads: [(&str, &dyn Fn()); 4] = [
        ("file", &|| assert_eq!(file.read_at(&mut [0], 0).expect("read"), 1)),
        ("file", &|| assert_eq!(file.read_at(&mut [0], 1).expect("read at the end"), 0)),
        ("directory", &|| assert_eq!(fs::read_dir(point.join("directory")).expect("readdir").count(), 0)),
        ("link", &|| assert_eq!(fs::read_link(point.join("link")).expect("readlink"), Path::new("file"))),
    ];
    for (name, read) in reads.iter().cycle().take(3 * reads.len()) {
        let before = times(&point.join(name));
        read();
        let after = times(&point.join(name));
        assert!(after.0 > before.0 && after.1 == before.1, "{name}: {before:?}, then {after:?}");
    }

    must(&mut remount(point, "noexec"));
    must(&mut remount(point, "strictatime"));
    assert!(!shown(point, "OPTIONS").contains("atime"), "the mount table names only the other rules");
    assert!(refused(32, &mut remount(point, "relatime")).contains("cannot change relatime"));

    // Another client sees the times once they are stored. It has not cached any earlier ones.
    let names = ["file", "directory", "link"];
    let last = names.map(|name| times(&point.join(name)));
    drop(file);
    umount(point);
    client.wait_for_exit();
    assert_eq!(names.map(|name| times(&elsewhere.join(name)).0), last.map(|(accessed, _)| accessed));
}
