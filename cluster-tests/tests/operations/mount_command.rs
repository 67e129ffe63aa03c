//! Mounting as people do it: `mount`, `umount` and `/etc/fstab`, with the programs of this machine.

use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Write};
use std::net::UdpSocket;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{
    BootedMachine, DevCluster, OwnFiles, Running, Shape, is_alive, program, read_log, said, show_log, signal, wait_for,
    wait_until, write_config,
};
use cairn_runtime::mount_table;
use rustix::mount::mount_bind;
use rustix::process::Signal;

const BOUND: Duration = Duration::from_secs(30);
/// An ordinary user.
const USER: u32 = 1500;

/// A cluster with a second way into it, under the name `work`.
pub(crate) struct Machine {
    pub(crate) cluster: DevCluster,
    // Behind the cluster, which must be gone first.
    pub(crate) files: OwnFiles,
}

impl Machine {
    pub(crate) fn new() -> Self {
        let files = OwnFiles::with_helpers();
        let cluster = DevCluster::with_shape(Shape::of(1));
        files.configure(&cluster, "work");
        Self { cluster, files }
    }

    /// Mounts a folder of the cluster with these options.
    fn mount(&self, source: &str, options: &str) -> PathBuf {
        let point = self.files.mount_point("x");
        must(Command::new("mount").args(["-t", "cairn", "-o", options, source]).arg(&point));
        point
    }

    /// Mounts a new directory of the cluster at a place of the same name, with a log file.
    pub(crate) fn client(&self, name: &str, options: &str) -> Client {
        fs::create_dir(self.cluster.mount(1).join(name)).expect("mkdir");
        let (point, log) = (self.files.mount_point(name), self.files.path(&format!("{name}.log")));
        let (source, options) = (format!("work:/{name}"), format!("{options},log={}", log.display()));
        let text = must(Command::new("mount").args(["-v", "-t", "cairn", "-o", &options, &source]).arg(&point));
        Client { point, log, pid: process_in(&text) }
    }
}

/// A client that `mount` has started. Dropping this detaches the mount and waits until the client has exited.
pub(crate) struct Client {
    pub(crate) point: PathBuf,
    pub(crate) pid: i32,
    log: PathBuf,
}

impl Client {
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).expect("the client's log")
    }

    pub(crate) fn wait_for_exit(&self) {
        wait_until("the client to exit", 2 * BOUND, || !is_alive(self.pid));
    }

    /// Returns whether a process has the mount point as its last argument. After a handover, that may be a successor.
    fn is_running(&self) -> bool {
        let ending = format!("\0{}\0", self.point.display());
        let mut processes = fs::read_dir("/proc").expect("the processes").flatten();
        processes.any(|it| fs::read(it.path().join("cmdline")).is_ok_and(|line| line.ends_with(ending.as_bytes())))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if std::thread::panicking() {
            show_log(&self.log);
        }
        // The test may have unmounted it.
        let _ = rustix::mount::unmount(&self.point, rustix::mount::UnmountFlags::DETACH);
        // An unmount returns before the client has closed its session, for which the servers must still run.
        if !std::thread::panicking() {
            wait_until("the unmounted client to exit", 2 * BOUND, || !self.is_running());
        }
    }
}

/// It has to succeed; answers what it said.
pub(crate) fn must(command: &mut Command) -> String {
    let (status, text) = said(command);
    assert_eq!(status, 0, "{command:?}: {text}");
    text
}

/// It has to fail with this exit status; answers why.
pub(crate) fn refused(status: i32, command: &mut Command) -> String {
    let (found, text) = said(command);
    assert_eq!(found, status, "{command:?}: {text}");
    text
}

/// Returns the command that changes the options of a mount.
pub(crate) fn remount(point: &Path, options: &str) -> Command {
    let mut command = Command::new("mount");
    command.args(["-o", &format!("remount,{options}")]).arg(point);
    command
}

pub(crate) fn umount(point: &Path) {
    must(Command::new("umount").arg(point));
}

pub(crate) fn shown(point: &Path, column: &str) -> String {
    must(Command::new("findmnt").args(["-n", "-o", column]).arg(point)).trim_end().to_owned()
}

fn mounts_of_work() -> usize {
    mount_table::all().expect("the mount table").iter().filter(|mount| mount.source == "work:/").count()
}

fn error_of<T>(result: std::io::Result<T>) -> ErrorKind {
    result.err().expect("it must fail").kind()
}

#[test]
fn a_line_in_fstab_is_mounted_and_umount_waits_until_everything_is_stored() {
    let machine = Machine::new();
    let (point, whole) = (machine.files.mount_point("x"), machine.cluster.mount(1));
    let log = machine.files.path("log");
    let options = format!("_netdev,nofail,x-systemd.automount,noatime,nosuid,call_timeout_s=20,log={}", log.display());
    fs::write("/etc/fstab", format!("work:/ {} cairn {options} 0 0\n", point.display())).expect("fstab");
    let text = must(Command::new("mount").arg("-v").arg(&point));
    assert!(text.contains("its log:"), "{text}");
    assert_eq!(shown(&point, "SOURCE,FSTYPE"), "work:/ fuse.cairn");
    let flags = shown(&point, "VFS-OPTIONS");
    assert!(flags.contains("nosuid") && flags.contains("noatime") && flags.contains("nodev"), "{flags}");
    // It knows that this one is mounted.
    must(Command::new("mount").args(["-a", "-t", "cairn"]));
    assert_eq!(mounts_of_work(), 1);
    let process = process_in(&text);
    assert!(is_alive(process));
    let mut file = File::create(point.join("file")).expect("create");
    let busy = refused(32, Command::new("umount").arg(&point));
    assert!(busy.contains("fuser -vm"), "{busy}");
    file.write_all(&vec![7; 3_000_000]).expect("write");
    drop(file);
    umount(&point);
    // The client logs this after it has stored everything.
    let logged = fs::read_to_string(&log).expect("the client's log");
    assert!(logged.contains("lost_bytes=0"), "umount returned before the client had finished:\n{logged}");
    wait_until("the end of the mount's process", BOUND, || !is_alive(process));
    assert!(fs::read(whole.join("file")).expect("read") == vec![7; 3_000_000], "what was written is lost");
    assert!(fs::read_dir(&point).expect("readdir").next().is_none(), "nothing is mounted there any more");
    assert_eq!(error_of(fs::write(point.join("local"), b"x")), ErrorKind::PermissionDenied, "it is in fstab");

    // mount(8) calls the helper of umount only if it has written down options such as `_netdev`. Without it nobody
    // waits for the process, and yet nothing needs it any more.
    let text = must(Command::new("mount").args(["-v", "-t", "cairn", "work:/"]).arg(&point));
    assert!(text.contains("its log:"), "{text}");
    let process = process_in(&text);
    fs::write(point.join("second"), vec![8; 100_000]).expect("write");
    umount(&point);
    // The process may have exited already.
    signal(process, Signal::KILL);
    assert!(fs::read(whole.join("second")).expect("read") == vec![8; 100_000], "what was written is lost");
}

/// The number of the mount's process in what `mount -v` says.
fn process_in(text: &str) -> i32 {
    let number = text.split("by process ").nth(1).and_then(|rest| rest.split(';').next());
    number.and_then(|number| number.parse().ok()).unwrap_or_else(|| panic!("no process in {text}"))
}

#[test]
fn a_machine_mounts_when_it_starts_and_has_stored_everything_when_it_is_off() {
    let machine = Machine::new();
    let point = machine.files.mount_point("x");
    let shown = point.to_str().expect("paths of tests are UTF-8");
    fs::write("/etc/fstab", format!("work:/ {shown} cairn _netdev,nofail,nosuid 0 0\n")).expect("fstab");
    let mut booted = BootedMachine::start(&machine.files);
    let run = |command: &[&str]| {
        let (status, text) = booted.run(command);
        assert_eq!(status, 0, "{command:?}: {text}");
        text
    };
    assert_eq!(run(&["findmnt", "-n", "-o", "SOURCE,FSTYPE", shown]).trim_end(), "work:/ fuse.cairn");
    let unit = run(&["systemd-escape", "-p", "--suffix=mount", shown]);
    let order = run(&["systemctl", "show", "-p", "After", "-p", "WantedBy", unit.trim_end()]);
    for word in ["network-online.target", "remote-fs-pre.target", "WantedBy=remote-fs.target"] {
        assert!(order.contains(word), "{order}");
    }
    // The journal reads the client's output asynchronously.
    wait_until("the client's log in the unit's journal", BOUND, || {
        run(&["journalctl", "--no-pager", "-u", unit.trim_end()]).contains("session opened")
    });
    run(&["sh", "-c", "head -c 20000000 /dev/zero > \"$0/file\"", shown]);
    booted.power_off();
    drop(booted);
    assert_eq!(fs::metadata(machine.cluster.mount(1).join("file")).expect("stat").len(), 20_000_000);
}

#[test]
fn a_mount_that_does_not_come_says_why() {
    let machine = Machine::new();
    let point = machine.files.mount_point("x");
    let attempt = |status, source: &str, options: &str| {
        refused(status, Command::new("mount").args(["-t", "cairn", "-o", options, source]).arg(&point))
    };
    assert!(attempt(32, "other:/", "ro").contains("/etc/cairn/other.toml"));
    assert!(attempt(1, "work:/", "vers=4").contains("\"vers=4\" is not known"));
    assert!(attempt(1, "work:/", "dirty_limit_mib=much").contains("dirty-limit-mib"));
    assert!(attempt(1, "work:/", "dirty_limit_mib=7").contains("expected 8 to"));
    assert!(attempt(1, "work:/", "soft,call_timeout_s=0").contains("contradicts soft"));
    assert!(attempt(32, "work:/absent", "ro").contains("no directory /absent"));
    assert!(attempt(1, "/etc", "ro").contains("write etc:/"));
    fs::write(point.join("file"), b"hidden").expect("write");
    assert!(attempt(32, "work:/", "rw").contains("is not empty"));
    fs::remove_file(point.join("file")).expect("remove");

    let process = process_in(&must(Command::new("mount").args(["-v", "-t", "cairn", "work:/"]).arg(&point)));
    assert!(signal(process, Signal::KILL));
    wait_for("the mount to be dead", BOUND, || fs::metadata(&point).err());
    assert!(attempt(32, "work:/", "rw").contains("run 'umount -l"));
    must(Command::new("umount").arg("-l").arg(&point));

    let text = fs::read_to_string("/etc/cairn/work.toml").expect("read");
    let silent = UdpSocket::bind("127.0.0.1:0").expect("a socket that never responds");
    let address = silent.local_addr().expect("its address");
    let servers = format!("metadata = [\"{address}\"]");
    let nobody = text.lines().map(|line| if line.starts_with("metadata") { &servers } else { line });
    fs::write("/etc/cairn/away.toml", nobody.collect::<Vec<_>>().join("\n")).expect("write");
    let text = attempt(32, "away:/", "call-timeout-s=2");
    assert!(text.contains(&format!("no session with the cluster at {address}")), "{text}");
    // Everything but the mount.
    must(Command::new("mount").args(["-f", "-t", "cairn", "work:/"]).arg(&point));
    assert_eq!(mounts_of_work(), 0);
}

#[test]
fn a_read_only_mount_writes_nothing_and_can_be_made_one_and_back() {
    let machine = Machine::new();
    let whole = machine.cluster.mount(1);
    for file in ["first", "second", "third"] {
        fs::write(whole.join(file), file).expect("write");
    }
    let atimes = |mount: &Path| {
        let of = |file| fs::metadata(mount.join(file)).map(|it| (it.atime(), it.atime_nsec())).expect("stat");
        ["first", "second", "third"].map(of)
    };
    let before = atimes(&whole);
    let (point, log) = (machine.files.mount_point("x"), machine.files.path("log"));
    let options = format!("ro,log={}", log.display());
    let process =
        process_in(&must(Command::new("mount").args(["-v", "-t", "cairn", "-o", &options, "work:/"]).arg(&point)));
    let wait_until_noticed = |option: &str| {
        wait_for("the client to notice the remount", BOUND, || {
            let logged = fs::read_to_string(&log).expect("the client's log");
            logged.lines().rfind(|line| line.contains("mounted with other options"))?.contains(option).then_some(())
        });
    };
    assert_eq!(fs::read(point.join("first")).expect("read"), b"first");
    assert_eq!(error_of(fs::write(point.join("new"), b"x")), ErrorKind::ReadOnlyFilesystem);
    assert_eq!(error_of(fs::remove_file(point.join("first"))), ErrorKind::ReadOnlyFilesystem);
    assert_eq!(error_of(fs::set_permissions(&point, Permissions::from_mode(0o700))), ErrorKind::ReadOnlyFilesystem);

    let remount = |options: &str| said(&mut remount(&point, options));
    assert_eq!(remount("rw"), (0, String::new()));
    wait_until_noticed("read_only=false");
    assert_eq!(fs::read(point.join("second")).expect("read"), b"second");
    let mut file = File::create(point.join("new")).expect("it can be written");
    file.write_all(b"written").expect("write");
    let (status, busy) = remount("ro");
    assert!(status == 32 && busy.contains("open for writing"), "{status}: {busy}");
    drop(file);
    assert_eq!(remount("ro"), (0, String::new()));
    let stored = Instant::now();
    assert_eq!(error_of(File::create(point.join("more"))), ErrorKind::ReadOnlyFilesystem);
    assert_eq!(fs::read(whole.join("new")).expect("read"), b"written");
    eprintln!("read by another mount after {} ms", stored.elapsed().as_millis());
    wait_until_noticed("read_only=true");
    assert_eq!(fs::read(point.join("third")).expect("read"), b"third");
    wait_until("the access time to reach the cluster", BOUND, || {
        machine.cluster.counter("meta1", "cairn_namespace_commands_total", "accessed") > 0.0
    });
    // A client sends all remaining access times before it ends. Only a new mount has no cached attributes.
    umount(&point);
    wait_until("the end of the mount's process", BOUND, || !is_alive(process));
    let after = atimes(&machine.cluster.add_mount());
    assert_eq!([after[0], after[2]], [before[0], before[2]]);
    assert_ne!(after[1], before[1], "it was read while that counted");
}

#[test]
fn a_folder_is_the_root_of_a_mount_wherever_it_goes() {
    let machine = Machine::new();
    let whole = machine.cluster.mount(1);
    fs::create_dir_all(whole.join("projects/a/deep")).expect("mkdir");
    fs::write(whole.join("projects/a/file"), b"inside").expect("write");
    fs::write(whole.join("outside"), b"outside").expect("write");
    std::os::unix::fs::symlink("../../outside", whole.join("projects/a/link")).expect("symlink");
    let point = machine.mount("work:/projects/a", "rw");
    assert_eq!(fs::read(point.join("file")).expect("read"), b"inside");
    assert_eq!(shown(&point, "SOURCE"), "work:/projects/a");
    // `..` and symlinks lead to what lies beside the mount point here.
    let beside = point.parent().expect("a folder");
    assert_eq!(fs::metadata(point.join("..")).expect("stat").ino(), fs::metadata(beside).expect("stat").ino());
    assert_eq!(error_of(fs::read(point.join("link"))), ErrorKind::NotFound);
    let listed = must(Command::new("ls").arg("-ia").arg(&point));
    assert!(listed.contains(" 1 .\n") || listed.starts_with("1 ."), "{listed}");

    fs::create_dir(point.join("deep/new")).expect("mkdir");
    fs::rename(point.join("file"), point.join("deep/new/moved")).expect("rename");
    fs::rename(point.join("deep/new"), point.join("new")).expect("rename to the root");
    assert_eq!(fs::read(whole.join("projects/a/new/moved")).expect("read"), b"inside");
    fs::write(whole.join("projects/a/new/moved"), b"of another").expect("write");
    assert_eq!(fs::read(point.join("new/moved")).expect("read"), b"of another");
    let size = |path: &Path| must(Command::new("df").args(["--output=size"]).arg(path));
    assert_eq!(size(&point), size(&whole));

    fs::rename(whole.join("projects"), whole.join("renamed")).expect("rename");
    fs::write(point.join("after"), b"still works").expect("write");
    assert_eq!(fs::read(whole.join("renamed/a/after")).expect("read"), b"still works");
    fs::remove_dir_all(whole.join("renamed/a")).expect("remove");
    let gone = wait_for("the removal to be seen", BOUND, || fs::write(point.join("file"), b"x").err());
    assert!(matches!(gone.raw_os_error(), Some(libc::ENOENT | libc::ESTALE)), "{gone}");
    fs::create_dir(whole.join("renamed/a")).expect("mkdir");
    assert!(fs::write(point.join("file"), b"x").is_err(), "another folder is another folder");
    umount(&point);
}

#[test]
fn setuid_programs_and_devices_work_only_on_request() {
    let machine = Machine::new();
    let whole = machine.cluster.mount(1);
    fs::copy("/usr/bin/id", whole.join("id")).expect("copy");
    fs::set_permissions(whole.join("id"), Permissions::from_mode(0o4755)).expect("chmod");
    must(Command::new("mknod").args(["-m", "666"]).arg(whole.join("null")).args(["c", "1", "3"]));
    let of_user = |program: &Path| {
        let user = USER.to_string();
        said(Command::new("setpriv").args(["--reuid", &user, "--clear-groups"]).arg(program).arg("-u"))
    };
    let with = |options: &str, look: &dyn Fn(&Path)| {
        let point = machine.mount("work:/", options);
        // Others must reach it.
        look(&point);
        umount(&point);
    };
    let works = |point: &Path| {
        let device = File::options().write(true).open(point.join("null")).and_then(|mut null| null.write_all(b"x"));
        let (status, user) = of_user(&point.join("id"));
        assert_eq!(status, 0, "{user}");
        [user == "0\n", device.is_ok()]
    };
    assert_eq!(works(&whole), [false, false], "the mount of a local cluster");
    with("suid,dev,nosuid,nosymfollow", &|point| assert_eq!(works(point), [false, true]));
    with("defaults", &|point| {
        assert_eq!(works(point), [false, false]);
        // With this line, mount(8) does not repeat the present options in a remount.
        fs::write("/etc/fstab", format!("work:/ {} cairn noauto 0 0\n", point.display())).expect("fstab");
        for (options, expected) in
            [("noatime", [false, false]), ("suid", [true, false]), ("dev", [true, true]), ("nosuid", [false, true])]
        {
            must(&mut remount(point, options));
            assert_eq!(works(point), expected, "{options}");
        }
    });
    let point = machine.files.mount_point("x");
    fs::write("/etc/fstab", format!("work:/ {} cairn noauto,suid 0 0\n", point.display())).expect("fstab");
    must(Command::new("mount").arg(&point));
    assert_eq!(works(&point), [true, false]);
    umount(&point);
    with("rw", &|point| assert_eq!(works(point), [false, false], "mount(8) does not use fstab for this call"));
    with("noexec", &|point| {
        assert_eq!(error_of(Command::new(point.join("id")).output()), ErrorKind::PermissionDenied);
        assert!(fs::read(point.join("id")).is_ok(), "it can be read");
    });
    fs::write(machine.files.path("x/local"), b"x").expect("a directory that is not in fstab stays writable");
}

#[test]
fn an_ordinary_user_can_write_to_a_local_cluster_of_their_own() {
    let files = OwnFiles::with_helpers();
    files.open_fuse_to_users();
    let (home, programs) = (tempfile::tempdir().expect("a directory"), files.mount_point("programs"));
    mount_bind(program("cairnctl").parent().expect("a directory"), &programs).expect("a bind mount");
    let line = format!("tester:x:{USER}:{USER}::/:/bin/sh\n");
    File::options().append(true).open("/etc/passwd").and_then(|mut it| it.write_all(line.as_bytes())).expect("passwd");
    chown(&home, Some(USER), Some(USER)).expect("chown");
    let script = r#"trap '"$0" dev down --data data' EXIT
        "$0" dev up --data data --mount x --meta 1 --chunk 1; cp -a /etc/passwd x; cmp /etc/passwd x/passwd"#;
    let (mut command, user) = (Command::new("setpriv"), USER.to_string());
    command.args(["--reuid", &user, "--regid", &user, "--clear-groups", "sh", "-ec", script]);
    command.arg(programs.join("cairnctl")).current_dir(&home).env("HOME", home.path());
    must(command.env("CAIRN_RECOVERY_DIR", home.path().join("recovery")).env("CAIRN_TEST_PARTITIONS", "2048"));
}

#[test]
fn an_ordinary_user_mounts_and_is_told_where_that_is_not_allowed() {
    let machine = Machine::new();
    let home = machine.files.mount_point("home");
    let line = format!("tester:x:{USER}:{USER}::{}:/bin/sh\n", home.display());
    File::options().append(true).open("/etc/passwd").and_then(|mut it| it.write_all(line.as_bytes())).expect("passwd");
    let point = home.join("x");
    fs::create_dir(&point).expect("mkdir");
    // The user's own copy of the identity.
    let config = machine.cluster.settings("mount1");
    let (mut own, identity) = (config.clone(), &config.identity);
    own.metrics = None;
    for (from, to) in [
        (&identity.ca, &mut own.identity.ca),
        (&identity.certificate, &mut own.identity.certificate),
        (&identity.key, &mut own.identity.key),
    ] {
        *to = home.join(from.file_name().expect("a name"));
        fs::copy(from, &to).expect("copy");
    }
    write_config(home.join("own.toml"), &own);
    for entry in fs::read_dir(&home).expect("readdir") {
        chown(entry.expect("entry").path(), Some(USER), Some(USER)).expect("chown");
    }
    chown(&home, Some(USER), Some(USER)).expect("chown");
    let as_user = |program: &str| {
        let mut command = Command::new("setpriv");
        let user = USER.to_string();
        command.args(["--reuid", &user, "--regid", &user, "--clear-groups", "--inh-caps=-all"]);
        command.arg(program).env("HOME", &home);
        command
    };
    let source = home.join("own.toml").display().to_string();
    let mount =
        || as_user("/sbin/mount.cairn").arg(&source).arg(&point).args(["-o", "rw"]).output().expect("it starts");

    if fs::metadata("/dev/fuse").expect("stat").mode() & 0o6 == 0 {
        let refusal = String::from_utf8_lossy(&mount().stderr).into_owned();
        assert!(refusal.contains("chmod 666 /dev/fuse"), "{refusal}");
    }
    machine.files.open_fuse_to_users();
    for option in ["suid", "dev", "read_ahead_kb=512"] {
        let refusal = refused(32, as_user("/sbin/mount.cairn").arg(&source).arg(&point).args(["-o", option]));
        assert!(refusal.contains("only root can mount with"), "{refusal}");
    }
    let done = mount();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    fs::set_permissions(machine.cluster.mount(1), Permissions::from_mode(0o777)).expect("chmod");
    must(as_user("sh").arg("-c").arg("echo mine > \"$0/file\"").arg(&point));
    assert_eq!(fs::metadata(machine.cluster.mount(1).join("file")).expect("stat").uid(), USER);
    assert_eq!(error_of(fs::read(point.join("file"))), ErrorKind::PermissionDenied, "it is the user's alone");
    must(as_user("umount").arg(&point));
    assert!(fs::read_dir(&point).expect("readdir").next().is_none());

    // The user has no login session, and therefore no directory in /run/user.
    let (log, mut supervisor) = (home.join("log"), as_user(&machine.files.path("cairn-mount").to_string_lossy()));
    supervisor.args(["--supervise", "--config", &source]).arg(&point).stderr(File::create(&log).expect("create"));
    let mut supervisor = Running::start(&mut supervisor);
    wait_until("the supervisor", BOUND, || read_log(&log).contains("holding the descriptors"));
    must(as_user("umount").arg(&point));
    assert!(supervisor.exit(BOUND).success(), "{}", read_log(&log));
    let _ = fs::remove_dir_all(format!("/tmp/cairn-{USER}"));

    let text = refused(32, as_user("/sbin/mount.cairn").arg(&source).arg(&point).args(["-o", "allow_other"]));
    assert!(text.contains("/etc/fuse.conf"), "{text}");
    let text = refused(32, as_user("/sbin/mount.cairn").arg(&source).arg(&point).args(["-o", "nosymfollow"]));
    assert!(text.contains("only root"), "{text}");
    let text = refused(32, as_user("/sbin/mount.cairn").arg(&source).arg("/mnt"));
    assert!(text.contains("a directory of your own") || text.contains("not empty"), "{text}");
}
