//! The cache on a real file system, with its threads.

use std::fs::{self, File, Permissions};
use std::io::Read;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use super::super::directory::usage;
use super::super::disk::Disk;
use super::super::local_disk::LocalDisk;
use super::super::threads::spawn_apart;
use super::super::{DirectoryError, DiskCache, DiskCacheSettings, Origin, Usage, clear, prepare};
use super::{Block, GROUP, UNLIMITED};

fn client(directory: &Path, size_bytes: u64) -> DiskCache {
    DiskCache::new(DiskCacheSettings { directory: directory.into(), size_bytes, free_percent: 0, keeps_pages: false })
}

#[test]
fn a_directory_is_created_private_and_any_other_is_refused() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path().join("a/b");
    prepare(&directory).unwrap();
    assert_eq!(directory.metadata().unwrap().mode() & 0o777, 0o700);
    assert_eq!(usage(&directory).unwrap(), Usage::default());
    fs::set_permissions(&directory, Permissions::from_mode(0o710)).unwrap();
    let error = prepare(&directory).unwrap_err();
    assert!(error.is_configuration_error() && error.to_string().contains("mode 0710"), "{error}");
    fs::write(scratch.path().join("file"), "").unwrap();
    for path in ["file", "file/below"] {
        assert!(matches!(prepare(&scratch.path().join(path)), Err(DirectoryError::NotDirectory(_))), "{path}");
    }
    // Only root can give a directory away, and every other user has one that belongs to root.
    let foreign =
        if std::os::unix::fs::chown(&directory, Some(4321), None).is_ok() { &directory } else { Path::new("/") };
    assert!(matches!(prepare(foreign), Err(DirectoryError::Owner { .. })));
}

#[test]
fn a_path_that_leads_to_another_file_system_later_is_not_written_to() {
    let (volume, beneath) = (tempfile::tempdir_in("/dev/shm").unwrap(), tempfile::tempdir().unwrap());
    let (link, target) = (beneath.path().join("volume"), volume.path());
    symlink(target, &link).unwrap();
    let disk = LocalDisk::new(link.join("cache"), true);
    disk.check().unwrap();
    fs::remove_file(&link).unwrap();
    assert!(disk.check().unwrap_err().to_string().contains("no longer mounted"));
    assert!(disk.probe().is_err() && disk.lock_ledger(true).is_err() && !link.exists());
    symlink(target, &link).unwrap();
    disk.probe().unwrap();
}

#[tokio::test]
async fn clients_share_a_directory_and_its_limit_and_a_new_client_finds_the_data() {
    const SIZE: u64 = 2 << 20;
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path().join("cache");
    let blocks = Vec::from_iter((0..60).map(|seed| Block::new(seed, 100 << 10)));
    let clients = [client(&directory, SIZE), client(&directory, SIZE)];
    for blocks in blocks.chunks(10) {
        let calls = blocks.iter().flat_map(|block| clients.iter().map(|cache| block.warm(cache)));
        futures::future::try_join_all(calls).await.unwrap();
        assert!(usage(&directory).unwrap().bytes <= SIZE);
    }
    assert!(usage(&directory).unwrap().bytes > SIZE / 10 * 9);
    assert!(clients.iter().all(|cache| cache.status().corrupt_files == 0));
    drop(clients);
    let (successor, last) = (client(&directory, SIZE), Block::new(60, 100 << 10));
    last.warm(&client(&directory, SIZE)).await.unwrap();
    let (wanted, data) = last.part(2..4);
    let (read, origin) = successor.read_or(&wanted, std::future::pending()).await.unwrap();
    assert!(origin == Origin::Disk && read.bytes == data.bytes);
}

#[tokio::test]
async fn a_client_continues_after_its_directory_was_cleared_or_removed() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path().join("cache");
    let (cache, block) = (client(&directory, UNLIMITED), Block::new(0, 3 * GROUP));
    block.warm(&cache).await.unwrap();
    let (before, used) = (usage(&directory).unwrap(), cache.status().used_bytes);
    fs::create_dir_all(directory.join("v1/000")).unwrap();
    let foreign =
        ["notes", "v1/notes", "v1/000/abc", &format!("v1/000/{:032x}", u128::MAX)].map(|at| directory.join(at));
    foreign.iter().for_each(|path| fs::write(path, "mine").unwrap());
    assert_eq!((clear(&directory).unwrap(), before.files), (before, 1));
    assert!(foreign.iter().all(|path| path.exists()) && !block.is_in(&cache).await);
    assert_eq!((block.warm(&cache).await.unwrap(), cache.status().used_bytes), (Origin::Network, used));

    fs::remove_dir_all(&directory).unwrap();
    assert_eq!([block.warm(&cache).await.unwrap(), block.warm(&cache).await.unwrap()], [Origin::Network, Origin::Disk]);
    assert_eq!(usage(&directory).unwrap().files, 1);
}

#[test]
fn a_directory_that_is_no_cache_is_not_cleared() {
    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join(format!("v1/000/{:032x}", 5));
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(&file, "mine").unwrap();
    fs::write(scratch.path().join("v1/CACHEDIR.TAG"), "Signature: 8a477f597d28d172789f06886806bc55\n").unwrap();
    for path in [scratch.path(), &scratch.path().join("missing"), &file] {
        assert!(matches!(clear(path), Err(DirectoryError::NotCache(_))), "{}", path.display());
    }
    assert!(file.exists() && !scratch.path().join("missing").exists());
}

#[tokio::test]
async fn reads_continue_while_another_process_holds_the_ledger() {
    let scratch = tempfile::tempdir().unwrap();
    let directory = scratch.path().join("cache");
    let (cache, blocks) = (client(&directory, UNLIMITED), Block::pages(0..20));
    blocks[0].warm(&cache).await.unwrap();
    let ledger = File::open(directory.join("v1/ledger")).unwrap();
    ledger.lock().unwrap();
    assert_eq!(super::count_hits(&cache, &blocks[1..]).await, 0);
    assert_eq!(blocks[0].warm(&cache).await.unwrap(), Origin::Disk);
    assert_eq!(usage(&directory).unwrap().files, 1);
    drop(ledger);
    let deadline = Instant::now() + Duration::from_secs(30);
    while usage(&directory).unwrap().files < 20 {
        assert!(Instant::now() < deadline, "the queued writes are not stored");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[test]
fn a_thread_that_hangs_keeps_no_descriptor_of_the_process_open() {
    let ((mut reader, writer), (_hang, hanging)) = (std::io::pipe().unwrap(), mpsc::channel::<()>());
    let (report, streams) = mpsc::channel();
    let work = move || {
        let open = fs::read_dir("/proc/thread-self/fd").unwrap().flatten();
        let targets = Vec::from_iter(open.filter_map(|entry| entry.path().read_link().ok()));
        report.send(Vec::from_iter(targets.into_iter().filter(|target| !target.starts_with("/proc")))).unwrap();
        let _ = hanging.recv();
    };
    spawn_apart("test", work).unwrap();
    assert_eq!(streams.recv().unwrap(), [Path::new("/dev/null"); 3]);
    drop(writer);
    assert_eq!(reader.read(&mut [0]).unwrap(), 0);
}
