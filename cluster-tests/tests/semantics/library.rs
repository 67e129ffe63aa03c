//! A program that uses the client library sees the same files as a mount, and gets the errors that a kernel would give.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::errno::errno;
use cairn_client::paths::Client;
use cairn_client::settings::MountSettings;
use cairn_cluster_tests::harness::{DevCluster, Seed};
use cairn_runtime::config;
use rand::RngCore;

const MIB: usize = 1 << 20;

fn error<T>(result: Result<T, ClientError>) -> i32 {
    result.err().as_ref().map_or(0, errno)
}

#[test]
fn the_library_and_a_mount_share_files() {
    let cluster = DevCluster::start();
    let mount = cluster.mount(1).join("root");
    fs::create_dir(&mount).unwrap();
    let config = config::load(&cluster.config("mount1")).unwrap();
    let mut data = vec![0; 5 * MIB + 1];
    Seed::new("library").rng(0).fill_bytes(&mut data);
    // The worker threads handle lease recalls while this thread waits for the mount.
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let settings = MountSettings::default();
        let client = Client::connect(&config, Path::new("/root"), "library", (7, 8), settings).await.unwrap();
        shares_data(&client, &mount, &data).await;
        lists_everything(&client, &mount).await;
        rejects_invalid_operations(&client, &mount).await;
        client.create("last", 0o644).await.unwrap().write_at(0, Bytes::from_static(b"unsynced")).await.unwrap();
        client.close().await.unwrap();
    });
    assert_eq!(fs::read(mount.join("last")).unwrap(), b"unsynced");
}

async fn shares_data(client: &Client, mount: &Path, data: &[u8]) {
    client.create_directory("/a", 0o750).await.unwrap();
    // Large reads and writes are performed in pieces of 1 MiB.
    for length in [0, 1, MIB - 1, MIB, MIB + 1, data.len()] {
        let (path, data) = (format!("a/{length}"), &data[..length]);
        let file = client.create(&path, 0o640).await.unwrap();
        file.write_at(0, Bytes::copy_from_slice(data)).await.unwrap();
        assert!(fs::read(mount.join(&path)).unwrap() == data, "the mount reads {length} bytes");
        let reversed: Vec<u8> = data.iter().rev().copied().collect();
        fs::write(mount.join(&path), &reversed).unwrap();
        assert!(file.read_at(0, usize::MAX).await.unwrap() == reversed, "the library reads {length} bytes");
        assert!(file.read_at(1, MIB).await.unwrap() == reversed[length.min(1)..length.min(MIB + 1)]);
        assert_eq!(client.attributes(&path).await.unwrap().size, length as u64);
        file.sync().await.unwrap();
    }
    let seen = fs::metadata(mount.join("a/1")).unwrap();
    assert_eq!((seen.uid(), seen.gid(), seen.mode() & 0o7777), (7, 8, 0o640));

    let replaced = client.open("a/1", false).await.unwrap();
    client.rename("a/0", "a/1").await.unwrap();
    assert_eq!(fs::read(mount.join("a/1")).unwrap(), b"");
    assert_eq!(replaced.read_at(0, 10).await.unwrap(), data[..1]);
    assert_eq!(error(replaced.write_at(0, Bytes::from_static(b"x")).await), libc::EACCES);
    client.remove_file("a/1").await.unwrap();
    assert!(!mount.join("a/1").exists());
}

async fn lists_everything(client: &Client, mount: &Path) {
    fs::create_dir(mount.join("many")).unwrap();
    assert!(client.list("many").await.unwrap().is_empty());
    // The directory takes more than one page.
    let count = cairn_proto::tunables::tunables().page_entries as usize + 10;
    let expected: BTreeSet<_> = (0..count).map(|number| (number.to_string().into_bytes(), number as u64 % 3)).collect();
    for number in 0..count {
        fs::write(mount.join(format!("many/{number}")), &b"xx"[..number % 3]).unwrap();
    }
    let listed = client.list("many").await.unwrap();
    assert_eq!(listed.len(), count);
    assert_eq!(expected, listed.iter().map(|(name, found)| (name.as_bytes().to_vec(), found.size)).collect());
}

async fn rejects_invalid_operations(client: &Client, mount: &Path) {
    symlink("..", mount.join("link")).unwrap();
    assert_eq!(error(client.attributes("link/root").await), libc::ENOTDIR);
    assert_eq!(error(client.open("link", false).await), libc::EINVAL);
    assert_eq!(error(client.attributes("../root").await), libc::EINVAL);
    assert_eq!(error(client.remove_directory("/").await), libc::EINVAL);

    // The client has a delegation on a directory that it has just created, and so performs these checks itself.
    for directory in ["d", "d/full", "d/full/inner", "d/empty"] {
        client.create_directory(directory, 0o755).await.unwrap();
    }
    client.create("d/file", 0o644).await.unwrap();
    assert_eq!(error(client.create("d/file", 0o644).await), libc::EEXIST);
    assert_eq!(error(client.create_directory("d/file", 0o755).await), libc::EEXIST);
    assert_eq!(error(client.create("d/file/x", 0o644).await), libc::ENOTDIR);
    assert_eq!(error(client.open("d/absent", false).await), libc::ENOENT);
    assert_eq!(error(client.remove_file("d/empty").await), libc::EISDIR);
    assert_eq!(error(client.remove_directory("d/file").await), libc::ENOTDIR);
    assert_eq!(error(client.remove_directory("d/full").await), libc::ENOTEMPTY);
    assert_eq!(error(client.rename("d/file", "d/empty").await), libc::EISDIR);
    assert_eq!(error(client.rename("d/empty", "d/file").await), libc::ENOTDIR);
    assert_eq!(error(client.rename("d/empty", "d/full").await), libc::ENOTEMPTY);
    assert_eq!(error(client.rename("d/full", "d/full/inner/x").await), libc::EINVAL);
    assert_eq!(error(client.rename("d/file", "d/file").await), 0);
    assert_eq!(error(client.open("d/empty", false).await), libc::EISDIR);
    client.remove_directory("d/empty").await.unwrap();
    client.sync().await.unwrap();
    let names: BTreeSet<_> = fs::read_dir(mount.join("d")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["file".into(), "full".into()].into());
}
