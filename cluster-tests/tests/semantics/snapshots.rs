//! What applications see below `.snapshots` on real mounts.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, OwnMount, Seed, Shape, drop_cached_pages, errno, names, wait_for, wait_until,
};
use cairn_cluster_tests::oracle::{listing, tree};
use cairn_proto::posix_acl::{AclEntry, AclTag, PosixAcl};
use rustix::fs::{CWD, FileType, FlockOperation, Mode, XattrFlags, fcntl_lock, flock, mknodat, setxattr};

const BOUND: Duration = Duration::from_secs(30);
const USER: u32 = 1000;

/// Describes everything in a tree except for the inode numbers, which are the third field of each line.
fn description(root: &Path) -> Vec<String> {
    let without_number = |line: String| {
        let mut fields = Vec::from_iter(line.split(' '));
        fields.remove(2);
        fields.join(" ")
    };
    listing::lines(root).unwrap().into_iter().map(without_number).collect()
}

fn mapped(file: &File, length: usize) -> Vec<u8> {
    // SAFETY: The mapping is new, is read only within its length, and is removed after its bytes have been copied.
    unsafe {
        let address = libc::mmap(std::ptr::null_mut(), length, libc::PROT_READ, libc::MAP_SHARED, file.as_raw_fd(), 0);
        assert_ne!(address, libc::MAP_FAILED);
        let bytes = std::slice::from_raw_parts(address.cast::<u8>(), length).to_vec();
        libc::munmap(address, length);
        bytes
    }
}

#[test]
fn a_snapshot_keeps_every_kind_of_file() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (top, source) = (cluster.mount(1).join("top"), cluster.outside().join("source"));
    let (live, kept) = (top.join("tree"), top.join(".snapshots/s/tree"));
    tree::generate(&source, 100, &mut Seed::new("snapshots").rng(0)).unwrap();
    let large = Vec::from_iter((0..9u32 << 20).map(|number| (number % 251) as u8));
    fs::write(source.join("large"), &large).unwrap();
    fs::create_dir_all(top.join("special")).unwrap();
    assert_eq!(tree::copy(&source, &live), (true, String::new()));
    let kinds = [FileType::Fifo, FileType::Socket, FileType::CharacterDevice, FileType::BlockDevice];
    for (number, kind) in kinds.into_iter().enumerate() {
        mknodat(CWD, top.join(format!("special/{number}")), kind, Mode::RUSR, 0x103).unwrap();
    }
    setxattr(top.join("special"), "user.note", b"kept", XattrFlags::empty()).unwrap();
    // Neither the kernel nor the client may remember this result once the snapshot exists.
    assert_eq!(errno(fs::metadata(top.join(".snapshots"))), Some(libc::ENOENT));
    let mut unflushed = File::create(top.join("open")).unwrap();
    unflushed.write_all(b"buffered").unwrap();

    cluster.administer(&["snapshot", "create", "/top", "s"]);
    assert_eq!(names(&top.join(".snapshots")), ["s"]);
    assert_eq!(names(&top), ["open", "special", "tree"]);
    let before = description(&top);
    unflushed.write_all_at(b"replaced", 0).unwrap();
    drop(unflushed);
    fs::write(live.join("large"), b"overwritten").unwrap();
    fs::remove_dir_all(&live).unwrap();
    fs::remove_dir_all(top.join("special")).unwrap();

    assert_eq!(fs::read(top.join(".snapshots/s/open")).unwrap(), b"buffered");
    assert_eq!(description(&top.join(".snapshots/s")), before);
    tree::assert_same(&source, &kept, "in the snapshot");
    let (old, new) = (fs::metadata(top.join(".snapshots/s/open")).unwrap(), fs::metadata(top.join("open")).unwrap());
    assert!(old.dev() == new.dev() && old.ino() != new.ino());
    assert_eq!(old.accessed().unwrap(), old.modified().unwrap());

    let path = kept.join("large");
    drop_cached_pages(&path);
    assert!(mapped(&File::open(&path).unwrap(), large.len()) == large, "mmap");
    let mut direct = Vec::new();
    OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(&path).unwrap().read_to_end(&mut direct).unwrap();
    assert!(direct == large, "direct I/O");
    let (file, copy) = (File::open(&path).unwrap(), File::create(top.join("copy")).unwrap());
    assert_eq!(rustix::fs::copy_file_range(&file, None, &copy, None, 5000), Ok(5000));
    assert!(fs::read(top.join("copy")).unwrap() == large[..5000]);
    file.sync_all().unwrap();
    assert!(rustix::fs::fstatvfs(&file).unwrap().f_blocks > 0);
    assert_eq!(tree::copy(&kept, &live), (true, String::new()));
    tree::assert_same(&source, &live, "after the restore");
}

#[test]
fn snapshots_are_read_only_confined_and_stale_after_deletion() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    refuses_changes(&cluster);
    enforces_permissions(&cluster);
    refuses_privileged_programs(&cluster);
    shows_only_the_past_of_a_chosen_root(&cluster);
    becomes_stale(&cluster);
}

fn refuses_changes(cluster: &DevCluster) {
    let top = cluster.mount(1).join("changes");
    fs::create_dir_all(top.join("directory")).unwrap();
    fs::create_dir(top.join("empty")).unwrap();
    fs::write(top.join("file"), b"data").unwrap();
    cluster.administer(&["snapshot", "create", "/changes", "s"]);
    let (hidden, kept) = (top.join(".snapshots"), top.join(".snapshots/s"));
    let (file, new) = (kept.join("file"), kept.join("new"));
    let changes = [
        OpenOptions::new().write(true).open(&file).map(drop),
        OpenOptions::new().read(true).custom_flags(libc::O_TRUNC).open(&file).map(drop),
        File::create(&new).map(drop),
        fs::create_dir(&new),
        fs::create_dir(hidden.join("new")),
        symlink("file", &new),
        mknodat(CWD, &new, FileType::Fifo, Mode::RUSR, 0).map_err(Into::into),
        fs::set_permissions(&file, Permissions::from_mode(0o600)),
        fs::set_permissions(&hidden, Permissions::from_mode(0o700)),
        setxattr(&file, "user.a", b"b", XattrFlags::empty()).map_err(Into::into),
        rustix::fs::removexattr(&file, "user.a").map_err(Into::into),
        fs::remove_file(&file),
        fs::remove_dir(kept.join("directory")),
        fs::remove_dir(&kept),
        fs::remove_dir(&hidden),
        fs::rename(&file, &new),
        fs::rename(&hidden, top.join("new")),
        fs::rename(top.join("empty"), &hidden),
        fs::hard_link(top.join("file"), &new),
    ];
    assert_eq!(changes.map(errno), [Some(libc::EROFS); 19]);
    let moves =
        [fs::rename(&file, top.join("new")), fs::rename(top.join("file"), &new), fs::hard_link(&file, top.join("new"))];
    assert_eq!(moves.map(errno), [Some(libc::EXDEV); 3]);

    // The lock on the live file would conflict if locks in a snapshot reached the cluster.
    let (live, old) = (OpenOptions::new().write(true).open(top.join("file")).unwrap(), File::open(&file).unwrap());
    flock(&live, FlockOperation::NonBlockingLockExclusive).unwrap();
    flock(&old, FlockOperation::NonBlockingLockShared).unwrap();
    fcntl_lock(&old, FlockOperation::NonBlockingLockShared).unwrap();
    fcntl_lock(&old, FlockOperation::NonBlockingUnlock).unwrap();
    assert_eq!(flock(&old, FlockOperation::NonBlockingLockExclusive), Err(rustix::io::Errno::NOLCK));
    assert_eq!(fs::read(&file).unwrap(), b"data");

    fs::write(top.join("directory/.snapshots"), b"real").unwrap();
    let hidden = "in place of the snapshots";
    cluster.assert_refused(&["snapshot", "schedule", "/changes/directory", "--every=1h", "--keep-last=1"], hidden);
    cluster.assert_refused(&["snapshot", "create", "/changes/directory", "s"], hidden);
    cluster.administer(&["snapshot", "create", "/changes/directory", "s", "--yes"]);
    cluster.administer(&["snapshot", "create", "/changes/directory", "unattended"]);
    assert_eq!(fs::read(top.join("directory/.snapshots")).unwrap(), b"real");
    fs::remove_file(top.join("directory/.snapshots")).unwrap();
    assert_eq!(fs::read(top.join("directory/.snapshots/s/.snapshots")).unwrap(), b"real");
}

fn enforces_permissions(cluster: &DevCluster) {
    let top = cluster.mount(1).join("permissions");
    fs::create_dir(&top).unwrap();
    fs::set_permissions(&top, Permissions::from_mode(0o755)).unwrap();
    let files = [
        ("public", 0o644, None, true),
        ("private", 0o600, None, false),
        ("allowed", 0o640, Some(4), true),
        ("denied", 0o644, Some(0), false),
    ];
    for (name, mode, of_user, _) in files {
        fs::write(top.join(name), name).unwrap();
        fs::set_permissions(top.join(name), Permissions::from_mode(mode)).unwrap();
        if let Some(of_user) = of_user {
            let other = if mode & 4 == 0 { 0 } else { 4 };
            let entries = [
                (AclTag::UserObj, 6),
                (AclTag::User(USER), of_user),
                (AclTag::GroupObj, 4),
                (AclTag::Mask, 4),
                (AclTag::Other, other),
            ];
            let acl = PosixAcl::new(entries.map(|(tag, permissions)| AclEntry { tag, permissions }).to_vec()).unwrap();
            setxattr(top.join(name), "system.posix_acl_access", &acl.to_xattr(), XattrFlags::empty()).unwrap();
        }
    }
    cluster.administer(&["snapshot", "create", "/permissions", "s"]);
    for (name, _, _, may_read) in files {
        fs::remove_file(top.join(name)).unwrap();
        // The path starts at an open directory, so the permissions of the directories above the mount do not matter.
        let mut cat = Command::new("cat");
        cat.arg(format!("/proc/self/fd/0/.snapshots/s/{name}")).stdin(Stdio::from(File::open(&top).unwrap()));
        let output = cat.env("LC_ALL", "C").uid(USER).gid(USER).output().unwrap();
        let is_denied = String::from_utf8_lossy(&output.stderr).contains("Permission denied");
        assert_eq!((output.stdout == name.as_bytes(), is_denied), (may_read, !may_read), "{name}: {output:?}");
    }
}

fn refuses_privileged_programs(cluster: &DevCluster) {
    let top = cluster.mount(1).join("programs");
    fs::create_dir(&top).unwrap();
    let programs = [
        ("plain", 0o755, None),
        ("locking", 0o2745, None),
        ("setuid", 0o4755, Some(libc::EACCES)),
        ("setgid", 0o2755, Some(libc::EACCES)),
        ("capable", 0o755, Some(libc::EACCES)),
    ];
    for (name, mode, _) in programs {
        fs::write(top.join(name), "#!/bin/sh\n").unwrap();
        fs::set_permissions(top.join(name), Permissions::from_mode(mode)).unwrap();
    }
    // This is revision 2 of the format, with CAP_NET_BIND_SERVICE as the only permitted capability.
    let capability = [0x0200_0000u32, 1 << 10, 0, 0, 0].map(u32::to_le_bytes).concat();
    setxattr(top.join("capable"), "security.capability", &capability, XattrFlags::empty()).unwrap();
    cluster.administer(&["snapshot", "create", "/programs", "s"]);
    assert_eq!(tree::copy(&top.join(".snapshots/s"), &top.join("restored")), (true, String::new()));
    for (name, mode, refusal) in programs {
        let outcome = Command::new(top.join(".snapshots/s").join(name)).status();
        assert_eq!(
            outcome.map(|status| status.success()).map_err(|error| error.raw_os_error()),
            refusal.map_or(Ok(true), |errno| Err(Some(errno))),
            "{name}"
        );
        assert_eq!(fs::metadata(top.join("restored").join(name)).unwrap().mode() & 0o7777, mode, "{name}");
    }
}

fn shows_only_the_past_of_a_chosen_root(cluster: &DevCluster) {
    let top = cluster.mount(1).join("home");
    fs::create_dir(&top).unwrap();
    cluster.administer(&["snapshot", "create", "/home", "too-early"]);
    fs::create_dir(top.join("ann")).unwrap();
    fs::write(top.join("ann/own"), b"own").unwrap();
    fs::write(top.join("foreign"), b"foreign").unwrap();
    cluster.administer(&["snapshot", "create", "/home", "s"]);
    fs::remove_file(top.join("ann/own")).unwrap();
    assert_eq!(errno(fs::metadata(top.join("ann/.snapshots"))), Some(libc::ENOENT));

    let mount = OwnMount::with_flags(cluster, "ann", &["--folder", "/home/ann"]);
    let hidden = mount.point().join(".snapshots");
    assert_eq!((names(&hidden), names(&hidden.join("s"))), (vec!["s".to_owned()], vec!["own".to_owned()]));
    assert_eq!(fs::read(hidden.join("s/own")).unwrap(), b"own");
    assert_eq!(names(&hidden.join("s/..")), ["s"]);
}

fn becomes_stale(cluster: &DevCluster) {
    let top = cluster.mount(1).join("stale");
    let (path, first, second) = (top.join(".snapshots/s/file"), vec![1; 100_000], vec![2; 100_000]);
    fs::create_dir(&top).unwrap();
    fs::write(top.join("file"), &first).unwrap();
    cluster.administer(&["snapshot", "create", "/stale", "s"]);
    // The kernel treats an open directory like a working directory.
    let (file, directory) = (File::open(&path).unwrap(), File::open(top.join(".snapshots/s")).unwrap());
    let relative = format!("/proc/self/fd/{}/file", directory.as_raw_fd());
    assert!(fs::read(&relative).unwrap() == first);
    fs::write(top.join("file"), &second).unwrap();
    cluster.administer(&["snapshot", "delete", "/stale", "s"]);
    cluster.administer(&["snapshot", "create", "/stale", "s"]);

    let is_stale = |read: io::Result<Vec<u8>>| match read {
        Ok(bytes) => {
            assert!(bytes == first, "a deleted snapshot shows other bytes");
            None
        }
        Err(error) => (error.raw_os_error() == Some(libc::ESTALE)).then_some(()),
    };
    wait_for("the new snapshot", BOUND, || (fs::read(&path).ok()? == second).then_some(()));
    wait_for("ESTALE from the open file", BOUND, || {
        let mut bytes = vec![0; first.len()];
        is_stale(file.read_exact_at(&mut bytes, 0).map(|()| bytes))
    });
    wait_for("ESTALE from the open directory", BOUND, || is_stale(fs::read(&relative)));
    cluster.administer(&["snapshot", "delete", "/stale", "s"]);
    wait_until("the end of .snapshots", BOUND, || errno(fs::metadata(top.join(".snapshots"))) == Some(libc::ENOENT));
}
