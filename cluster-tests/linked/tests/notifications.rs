//! What the kernel does with notifications, on a real mount: it may believe everything for an hour,
//! things change behind its back, and after a notification it must ask. Needs root, as mounting does.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::pin::pin;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::support_kernel::{Mounted, SOON};
use cairn_mount::fuse_adapter::caches::notifier::{InvalidateResult, MAX_PAGE_THREADS};
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use futures::future::join_all;
use rustix::fs::{AtFlags, StatxFlags, statx};

fn size(mounted: &Mounted, name: &str) -> Option<u64> {
    match fs::metadata(mounted.path(name)) {
        Ok(metadata) => Some(metadata.len()),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => panic!("stat of {name}: {error}"),
    }
}

/// Has the kernel look these names up again; returns when it has heard.
fn forget(mounted: &Mounted, names: &[&str]) {
    let names = names.iter().map(|name| Name::new(name.as_bytes().to_vec()).unwrap()).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(mounted.notifier.expire_names(InodeId::ROOT, names, Vec::new())).unwrap();
}

#[test]
fn attributes_are_asked_for_again() {
    let mounted = Mounted::new();
    mounted.shared.put("file", 10, b"12345");
    assert_eq!(size(&mounted, "file"), Some(5));
    mounted.shared.put("file", 10, b"123");
    assert_eq!(size(&mounted, "file"), Some(5), "the kernel believes for an hour");
    let asked = mounted.shared.asked("getattr");
    assert_eq!(mounted.notifier.invalidate_attributes(InodeId(10)).unwrap(), InvalidateResult::Known);
    assert_eq!(size(&mounted, "file"), Some(3));
    assert_eq!((mounted.shared.asked("lookup"), mounted.shared.asked("getattr")), (1, asked + 1));
    assert_eq!(mounted.notifier.invalidate_attributes(InodeId(77)).unwrap(), InvalidateResult::Unknown);
}

#[test]
fn a_notification_after_the_unmount_is_no_error() {
    let mut mounted = Mounted::new();
    mounted.shared.put("file", 10, b"12345");
    assert_eq!(size(&mounted, "file"), Some(5));
    mounted.unmount();
    assert_eq!(mounted.notifier.invalidate_attributes(InodeId(10)).unwrap(), InvalidateResult::Unknown);
}

#[test]
fn names_are_asked_for_again_whether_present_or_absent() {
    let mounted = Mounted::new();
    mounted.shared.put("goes", 10, b"1");
    assert_eq!((size(&mounted, "goes"), size(&mounted, "comes")), (Some(1), None));
    mounted.shared.remove("goes");
    mounted.shared.put("comes", 11, b"22");
    assert_eq!((size(&mounted, "goes"), size(&mounted, "comes")), (Some(1), None), "the kernel believes for an hour");
    forget(&mounted, &["goes", "comes", "was never there"]);
    assert_eq!((size(&mounted, "goes"), size(&mounted, "comes")), (None, Some(2)));
    // And it believes again what it was told after the notification.
    let asked = mounted.shared.asked("lookup");
    assert_eq!((size(&mounted, "goes"), size(&mounted, "comes")), (None, Some(2)));
    assert_eq!(mounted.shared.asked("lookup"), asked);
}

/// A name that stands for the same is not taken away from under those who use it.
#[test]
fn a_name_that_is_looked_up_again_stays() {
    let mounted = Mounted::new();
    mounted.shared.put("stays", 10, b"1");
    let file = File::open(mounted.path("stays")).unwrap();
    let path = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&file));
    forget(&mounted, &["stays"]);
    let asked = mounted.shared.asked("lookup");
    assert_eq!(size(&mounted, "stays"), Some(1));
    assert_eq!(mounted.shared.asked("lookup"), asked + 1);
    assert_eq!(fs::read_link(path).unwrap(), mounted.path("stays"));
}

/// Why no recall waits for names: while a create waits for the servers, the directory's lock is held. Its
/// attributes can be told, and are asked for before a name is used.
#[test]
fn names_wait_for_a_create_in_the_directory_and_its_attributes_do_not() {
    let mounted = Mounted::new();
    mounted.shared.put("goes", 10, b"1");
    assert_eq!(size(&mounted, "goes"), Some(1));
    mounted.shared.hold_back("create");
    std::thread::scope(|scope| {
        let create = scope.spawn(|| File::create(mounted.path("new")).map(|_| ()));
        mounted.shared.wait_until_held();
        mounted.shared.remove("goes");
        let ((told, is_told), mount) = (mpsc::channel(), &mounted);
        scope.spawn(move || told.send(mount.notifier.invalidate_attributes(InodeId::ROOT)));
        let told = is_told.recv_timeout(SOON).inspect_err(|_| mounted.shared.release());
        told.expect("the attributes do not wait for the create").unwrap();
        assert!(!create.is_finished(), "the create still holds the directory");
        let asked = mounted.shared.asked("getattr");
        assert_eq!(size(&mounted, "goes"), Some(1), "the name itself is believed still");
        assert_eq!(mounted.shared.asked("getattr"), asked + 1, "of the directory");
        let (done, is_done) = mpsc::channel();
        scope.spawn(move || {
            forget(mount, &["goes"]);
            done.send(())
        });
        let early = is_done.recv_timeout(Duration::from_millis(300));
        mounted.shared.release();
        create.join().unwrap().unwrap();
        assert!(early.is_err(), "the notification did not wait: a recall could use it");
        is_done.recv_timeout(SOON).expect("it ends when the create does");
    });
    assert_eq!(size(&mounted, "goes"), None);
}

/// The kernel holds the directory until it has read these answers.
#[test]
fn answers_that_bring_names_late_have_been_read_when_the_notifier_says_so() {
    for operation in ["lookup", "readdirplus"] {
        let mounted = Mounted::new();
        mounted.shared.put("goes", 10, b"1");
        mounted.shared.hold_back(operation);
        std::thread::scope(|scope| {
            let mount = &mounted;
            scope.spawn(move || {
                if operation == "lookup" {
                    size(mount, "goes");
                } else {
                    fs::read_dir(mount.path("")).unwrap().for_each(|_| ());
                }
            });
            mounted.shared.wait_until_held();
            mounted.shared.remove("goes");
            let (done, is_done) = mpsc::channel();
            scope.spawn(move || {
                forget(mount, &["goes"]);
                done.send(())
            });
            assert!(is_done.recv_timeout(Duration::from_millis(300)).is_err(), "{operation} has not been answered");
            mounted.shared.release();
            is_done.recv_timeout(SOON).expect("the answer was read");
        });
        assert_eq!(size(&mounted, "goes"), None, "{operation}");
    }
}

/// The response to a revalidation has a new size, so the kernel waits for a locked page before it renews the entry.
#[test]
fn a_revalidation_that_waits_for_a_page_is_not_overtaken() {
    let mounted = Mounted::new();
    mounted.shared.put("goes", 10, b"1");
    let file = File::open(mounted.path("goes")).unwrap();
    mounted.shared.hold_back("read");
    std::thread::scope(|scope| {
        scope.spawn(|| file.read_at(&mut [0], 0));
        mounted.shared.wait_until_held();
        mounted.shared.put("goes", 10, b"12");
        forget(&mounted, &["goes"]);
        let ((started, thread), mount) = (mpsc::channel(), &mounted);
        scope.spawn(move || {
            started.send(rustix::thread::gettid().as_raw_nonzero().get().cast_unsigned()).unwrap();
            fs::metadata(mount.path("goes"))
        });
        let (thread, begun) = (thread.recv().unwrap(), Instant::now());
        while !fs::read_to_string(format!("/proc/{thread}/stat")).unwrap().contains(") D ") && begun.elapsed() < SOON {
            std::thread::sleep(Duration::from_millis(1));
        }
        mounted.shared.put("moved", 10, b"12");
        mounted.shared.put("goes", 11, b"123");
        scope.spawn(move || {
            let names = vec![Name::new(b"goes".to_vec()).unwrap()];
            futures::executor::block_on(mount.notifier.expire_names(InodeId::ROOT, names, vec![thread])).unwrap();
        });
        std::thread::sleep(Duration::from_millis(20));
        mounted.shared.release();
    });
    assert_eq!(size(&mounted, "goes"), Some(3), "the kernel has used the replaced entry");
}

/// The kernel believes what a create brings, whatever it was told before it has read it.
#[test]
fn a_create_that_is_answered_late_has_been_read_when_the_notifier_says_so() {
    let mounted = Mounted::new();
    let made = InodeId(1000);
    mounted.shared.hold_back("create");
    std::thread::scope(|scope| {
        let create = scope.spawn(|| File::create(mounted.path("new")).unwrap());
        mounted.shared.wait_until_held();
        mounted.shared.put("new", made.0, b"123");
        assert_eq!(mounted.notifier.invalidate_attributes(made).unwrap(), InvalidateResult::Unknown);
        let (done, is_done) = mpsc::channel();
        let mount = &mounted;
        scope.spawn(move || {
            forget(mount, &["another"]);
            done.send(())
        });
        assert!(is_done.recv_timeout(Duration::from_millis(300)).is_err(), "the create has not even been answered");
        mounted.shared.release();
        is_done.recv_timeout(SOON).expect("the answer was read");
        let file = create.join().unwrap();
        assert_eq!(file.metadata().unwrap().len(), 0, "it was told too early");
        assert_eq!(mounted.notifier.invalidate_attributes(made).unwrap(), InvalidateResult::Known);
        assert_eq!(file.metadata().unwrap().len(), 3);
    });
    assert_eq!(size(&mounted, "new"), Some(3));
}

/// Names the folder in which the process that is to be killed says how far it is.
const KILLED: &str = "CAIRN_TEST_KILLED_MOUNT";

/// A program holds a directory, a notification waits for it, and the mount that would answer the program is killed.
#[test]
fn a_killed_mount_lets_programs_go_also_while_a_name_is_told() {
    if let Some(folder) = std::env::var_os(KILLED) {
        return wait_to_be_killed(folder.as_ref());
    }
    let folder = tempfile::tempdir().unwrap();
    let test = "notifications::a_killed_mount_lets_programs_go_also_while_a_name_is_told";
    let mut mount = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test])
        .env(KILLED, folder.path())
        .spawn()
        .unwrap();
    let said = |what: &str| {
        let begun = Instant::now();
        loop {
            match fs::read_to_string(folder.path().join(what)) {
                Ok(said) if !said.is_empty() => return said,
                _ => assert!(begun.elapsed() < SOON, "the mount does not say: {what}"),
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    let at = std::path::PathBuf::from(said("mounted"));
    let ((done, is_done), new) = (mpsc::channel(), at.join("new"));
    std::thread::spawn(move || done.send(File::create(new).map(|_| ())));
    said("waits");
    mount.kill().unwrap();
    let created = is_done.recv_timeout(SOON);
    // Force the unmount, because a failure of this test would otherwise hang forever.
    let _ = std::process::Command::new("umount").arg("-f").arg(&at).status();
    let _ = std::process::Command::new("umount").arg("-l").arg(&at).status();
    mount.wait().unwrap();
    let _ = fs::remove_dir(at);
    assert!(created.expect("the program is let go").is_err());
}

fn wait_to_be_killed(folder: &std::path::Path) {
    // Whole files: they are read while they are written.
    let say = |what: &str, text: &str| {
        fs::write(folder.join("new"), text).unwrap();
        fs::rename(folder.join("new"), folder.join(what)).unwrap();
    };
    let mounted = Mounted::new();
    mounted.shared.hold_back("create");
    say("mounted", mounted.path("").to_str().unwrap());
    mounted.shared.wait_until_held();
    std::thread::scope(|scope| {
        scope.spawn(|| forget(&mounted, &["any"]));
        let waits = || {
            let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
            let mut states = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
            states.any(|state| state.contains("(notify-names") && state.contains(") D "))
        };
        while !waits() {
            std::thread::sleep(Duration::from_millis(5));
        }
        say("waits", "yes");
        std::thread::sleep(Duration::from_secs(3600));
    });
}

#[test]
fn attributes_that_are_answered_late_are_not_believed() {
    let mounted = Mounted::new();
    mounted.shared.put("file", 10, b"12345");
    let file = File::open(mounted.path("file")).unwrap();
    mounted.notifier.invalidate_attributes(InodeId(10)).unwrap();
    mounted.shared.hold_back("getattr");
    std::thread::scope(|scope| {
        let look = scope.spawn(|| file.metadata().unwrap().len());
        mounted.shared.wait_until_held();
        mounted.shared.put("file", 10, b"123");
        mounted.notifier.invalidate_attributes(InodeId(10)).unwrap();
        mounted.shared.release();
        assert_eq!(look.join().unwrap(), 5, "the call itself began before the change");
    });
    assert_eq!(file.metadata().unwrap().len(), 3);
}

#[tokio::test]
async fn pages_go_and_mapped_changes_come_before_they_do() {
    let mounted = Mounted::new();
    mounted.shared.put("file", 10, b"old");
    let file = File::options().read(true).write(true).open(mounted.path("file")).unwrap();
    let read = || {
        let mut bytes = [0; 3];
        file.read_exact_at(&mut bytes, 0).unwrap();
        bytes
    };
    assert_eq!(&read(), b"old");
    // Same size, same times: nothing but a notification tells the kernel.
    mounted.shared.put("file", 10, b"new");
    assert_eq!(&fs::read(mounted.path("file")).unwrap(), b"old", "the kernel keeps its pages over an open");
    mounted.notifier.invalidate_pages(InodeId(10)).await.unwrap();
    assert_eq!(&read(), b"new");

    let mapping = Mapping::new(&file);
    mapping.set(0, b'N');
    assert_eq!(mounted.shared.contents("file"), b"new");
    mounted.notifier.invalidate_pages(InodeId(10)).await.unwrap();
    assert_eq!(mounted.shared.contents("file"), b"New", "a mapped change is written back first");
    mounted.shared.put("file", 10, b"two");
    mounted.notifier.invalidate_pages(InodeId(10)).await.unwrap();
    assert_eq!(mapping.get(0), b't', "a mapping reads the new page");
}

#[tokio::test]
async fn a_size_is_raised_without_a_request_or_a_write_to_a_page() {
    for old in [5, 70_000] {
        let mounted = Mounted::new();
        mounted.shared.put("file", 10, &vec![1; old]);
        let file = File::open(mounted.path("file")).unwrap();
        let mut bytes = vec![9; old + 2];
        assert_eq!(file.read_at(&mut bytes, 0).unwrap(), old);
        let asked = mounted.shared.asked("getattr");
        for (raised_to, expected) in [(old - 2, old), (old + 2, old + 2)] {
            mounted.notifier.raise_size(InodeId(10), raised_to as u64).await.unwrap();
            let cached = statx(&file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::SIZE).unwrap();
            assert_eq!((cached.stx_size as usize, mounted.shared.asked("getattr")), (expected, asked));
        }
        mounted.shared.put("file", 10, &vec![2; old + 2]);
        assert_eq!(file.read_at(&mut bytes, 0).unwrap(), old + 2);
        // The first page of a small file is dropped. A large file keeps all of its pages.
        let expected = if old == 5 { vec![2; 7] } else { [vec![1; old], vec![0; 2]].concat() };
        assert!(bytes == expected, "a file of {old} bytes");
    }
}

/// Blocks this many invalidations on a locked page, and then invalidates the modified page of another file, which may
/// start within `limit`. Returns the result of that invalidation and the stored contents of the other file.
async fn invalidate_behind(blocked: usize, limit: Duration) -> (Option<InvalidateResult>, Vec<u8>) {
    let mounted = Mounted::new();
    mounted.shared.put("locked", 10, b"old");
    mounted.shared.put("mapped", 11, b"old");
    // The file is closed at once. A new notifier thread would close its copy, and that would write the page back.
    let mapping = Mapping::new(&File::options().read(true).write(true).open(mounted.path("mapped")).unwrap());
    mapping.set(0, b'O');
    mounted.shared.hold_back("read");
    let locked = mounted.path("locked");
    let reader = std::thread::spawn(|| fs::read(locked));
    mounted.shared.wait_until_held();
    let blocking = join_all((0..blocked).map(|_| mounted.notifier.invalidate_pages(InodeId(10))));
    let behind = async {
        // The blocked invalidations enter the queue first.
        tokio::time::sleep(Duration::from_millis(200)).await;
        let mut result = pin!(mounted.notifier.invalidate_pages_unless_late(InodeId(11), Instant::now() + limit));
        let in_time = tokio::time::timeout(limit, &mut result).await;
        mounted.shared.release();
        match in_time {
            Ok(result) => result,
            Err(_) => result.await,
        }
    };
    let (_, result) = tokio::join!(blocking, behind);
    reader.join().unwrap().unwrap();
    (result.unwrap(), mounted.shared.contents("mapped"))
}

#[tokio::test]
async fn blocked_invalidations_delay_other_files_only_if_they_occupy_all_threads() {
    let outcome = invalidate_behind(MAX_PAGE_THREADS - 1, SOON).await;
    assert_eq!(outcome, (Some(InvalidateResult::Known), b"Old".to_vec()));
    let outcome = invalidate_behind(MAX_PAGE_THREADS, Duration::from_millis(500)).await;
    assert_eq!(outcome, (None, b"old".to_vec()), "a notification is never sent late");
}

/// One page of a file, shared and writable.
struct Mapping {
    at: *mut u8,
}

impl Mapping {
    const LENGTH: usize = 4096;

    fn new(file: &File) -> Self {
        use std::os::fd::AsRawFd;
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: a new mapping at an address of the kernel's choice; the result is checked.
        let at = unsafe {
            libc::mmap(std::ptr::null_mut(), Self::LENGTH, protection, libc::MAP_SHARED, file.as_raw_fd(), 0)
        };
        assert_ne!(at, libc::MAP_FAILED);
        Self { at: at.cast() }
    }

    fn set(&self, index: usize, byte: u8) {
        assert!(index < Self::LENGTH);
        // SAFETY: inside of the mapping, which lives as long as self.
        unsafe { self.at.add(index).write_volatile(byte) }
    }

    fn get(&self, index: usize) -> u8 {
        assert!(index < Self::LENGTH);
        // SAFETY: inside of the mapping, which lives as long as self.
        unsafe { self.at.add(index).read_volatile() }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: mapped by `new` with this length, and used by nobody from here on.
        unsafe { libc::munmap(self.at.cast(), Self::LENGTH) };
    }
}
