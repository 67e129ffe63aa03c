//! Names that stay what they are stay known to the kernel while names beside them change, by this mount or by
//! another: what is mounted on them, lies above them or runs from them notices nothing.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, Running, Shape, size, wait_until};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

/// Something that is mounted for the test, and is not afterwards.
struct Mounted(PathBuf);

impl Mounted {
    fn new(kind: &str, at: PathBuf, options: &str) -> Self {
        fs::create_dir_all(&at).expect("mkdir");
        let options = std::ffi::CString::new(options).expect("no NUL");
        mount(kind, &at, kind, MountFlags::empty(), Some(options.as_c_str()))
            .unwrap_or_else(|error| panic!("{kind} cannot be mounted at {}: {error}", at.display()));
        Self(at)
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // It may be gone: then the test has said so.
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

/// Changes names beside those that stay, in one of the ways there are.
fn change_a_name_beside(round: usize, here: &Path, there: &Path) {
    let name = format!("beside-{round}");
    match round % 5 {
        0 => drop(File::create(there.join(&name)).expect("create on the other mount")),
        1 => fs::create_dir(there.join(&name)).expect("mkdir on the other mount"),
        2 => fs::rename(here.join(format!("beside-{}", round - 2)), here.join("elsewhere").join(&name))
            .expect("rename here"),
        3 => fs::rename(there.join("elsewhere").join(format!("beside-{}", round - 1)), there.join(&name))
            .expect("rename on the other mount"),
        _ => fs::remove_file(there.join(format!("beside-{}", round - 1))).expect("unlink on the other mount"),
    }
}

/// Returns how often the expiry of entries has ended a wait on the first mount: for a TTL, and for a slow call.
fn waits(cluster: &DevCluster) -> [f64; 2] {
    [("cairn_mount_name_waits_total", ""), ("cairn_mount_kernel_timeouts_total", r#"wait="directory""#)]
        .map(|(metric, label)| cluster.counter("mount1", metric, label))
}

#[test]
fn what_lies_on_a_name_stays_while_others_change() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (here, there) = (cluster.mount(1).join("shared"), cluster.add_mount().join("shared"));
    for folder in ["", "elsewhere", "image", "root"] {
        fs::create_dir(here.join(folder)).expect("mkdir");
    }
    fs::write(here.join("image/file"), "of the image").expect("write");
    fs::copy("/bin/sleep", here.join("program")).expect("copy");

    // A container: its image is a lower layer, its /proc lies inside, and a program runs from the mount.
    let upper = Mounted::new("tmpfs", cluster.outside().join("upper"), "");
    for folder in ["up", "work"] {
        fs::create_dir(upper.0.join(folder)).expect("mkdir");
    }
    let layers =
        format!("lowerdir={},upperdir={1}/up,workdir={1}/work", here.join("image").display(), upper.0.display());
    let overlay = Mounted::new("overlay", cluster.outside().join("container"), &layers);
    let inside = Mounted::new("proc", here.join("root/proc"), "");
    let running = Running::start(Command::new(here.join("program")).arg("1000").stdin(Stdio::null()));
    // `spawn` can return while the process still shows the executable of this test.
    let name = || fs::read_to_string(format!("/proc/{}/comm", running.pid())).expect("it runs");
    wait_until("the start of the program", Duration::from_secs(60), || name() == "program\n");
    let open = File::open(here.join("image/file")).expect("open");
    let path_of_open = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&open));

    for round in 0..size(60, 60, 1_000) {
        change_a_name_beside(round, &here, &there);
        let read = fs::read_to_string(overlay.0.join("file"));
        assert_eq!(read.expect("a file of the lower layer"), "of the image", "round {round}");
        assert!(inside.0.join("self").exists(), "round {round}: what was mounted inside is gone");
        assert!(here.join("program").exists());
        let program = fs::read_link(format!("/proc/{}/exe", running.pid())).expect("it runs");
        assert_eq!(program, here.join("program"), "round {round}: the path of a running program");
        assert!(here.join("image/file").exists());
        let open = fs::read_link(&path_of_open).expect("readlink");
        assert_eq!(open, here.join("image/file"), "round {round}: the path of an open file");
    }
    assert_eq!(waits(&cluster), [0.0; 2], "nobody held a directory for long");
}

/// A lookup waits for a stopped client, and has the directory's lock meanwhile. That blocks the invalidation of a name
/// beside it. A round shows nothing if a lease or a TTL happens to end first.
#[test]
fn a_path_that_waits_behind_a_slow_call_is_current_and_counts_as_no_wait_for_a_ttl() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (here, there, holder) = (cluster.mount(1), cluster.add_mount(), cluster.add_mount());
    let has_waited = || waits(&cluster) != [0.0; 2];
    for name in (0..4).map(|round| round.to_string()).take_while(|_| !has_waited()) {
        let (seen, changed, held) = (here.join(&name), there.join(&name), format!("held-{name}"));
        fs::create_dir_all(changed.join("old")).expect("mkdir");
        fs::write(there.join(&held), "").expect("write");
        fs::hard_link(there.join(&held), changed.join("slow")).expect("link");
        assert!(seen.exists());
        fs::write(holder.join(&held), "buffered").expect("write");
        thread::scope(|scope| {
            let _stopped = cluster.freeze("mount3");
            scope.spawn(|| assert!(seen.join("slow").exists()));
            thread::sleep(Duration::from_millis(100));
            assert!(seen.join("old").exists());
            fs::remove_dir(changed.join("old")).expect("rmdir");
            let look = scope.spawn(|| assert!(!seen.join("old").exists(), "a removed name"));
            wait_until("the end of the wait", Duration::from_secs(60), || look.is_finished() || has_waited());
        });
    }
    assert_eq!(waits(&cluster)[0], 0.0);
}
