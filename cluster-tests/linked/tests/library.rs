//! A program that uses the client library sees the same files as a mount, and gets the errors that a kernel would give.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

use bytes::Bytes;
use cairn_client::api::{Call, Client, Resolved, View};
use cairn_client::calls::errno::errno;
use cairn_client::cluster::ClientError;
use cairn_client::lifecycle::startup::Connector;
use cairn_client::settings::MountSettings;
use cairn_cluster_tests::harness::{DevCluster, Seed, Shape};
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, NewNode, RenameMode};
use cairn_runtime::config;
use rand::Rng;

fn name(text: &str) -> Name {
    Name::new(text.as_bytes().to_vec()).expect("a valid name")
}

const MIB: usize = 1 << 20;
const ROOT: InodeId = InodeId::ROOT;

fn error<T>(result: Result<T, ClientError>) -> i32 {
    result.err().as_ref().map_or(0, errno)
}

fn mkdir(client: &Client, parent: InodeId, text: &str) -> Call<Attributes> {
    client.make_node(parent, name(text), NewNode::Directory, 0o755)
}

#[test]
fn the_library_and_a_mount_share_files() {
    let cluster = DevCluster::with_shape(Shape::by_scale());
    let mount = cluster.mount(1).join("root");
    fs::create_dir(&mount).unwrap();
    let config = config::load(&cluster.config("mount1")).unwrap();
    let mut data = vec![0; 5 * MIB + 1];
    Seed::new("library").rng(0).fill_bytes(&mut data);
    // The worker threads handle lease recalls while this thread waits for the mount.
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let connector = Connector::new(&config, Path::new("/root"), Path::new("library"), MountSettings::default());
        let client = Client::connect(&connector.unwrap()).await.unwrap().as_user(7, 8);
        shares_data(&client, &mount, &data).await;
        lists_everything(&client, &mount).await;
        rejects_invalid_operations(&client, &mount).await;
        let (_, last) = client.create(ROOT, name("last"), 0o644).await.unwrap();
        last.write(0, Bytes::from_static(b"unsynced")).await.unwrap();
        drop(last);
        client.close().await.unwrap();
    });
    assert_eq!(fs::read(mount.join("last")).unwrap(), b"unsynced");
}

async fn shares_data(client: &Client, mount: &Path, data: &[u8]) {
    let directory = mkdir(client, ROOT, "a").await.unwrap().inode;
    for length in [1, MIB - 1, MIB, MIB + 1, data.len()] {
        let (path, data) = (mount.join(format!("a/{length}")), &data[..length]);
        let (_, file) = client.create(directory, name(&length.to_string()), 0o640).await.unwrap();
        assert_eq!(file.write(0, Bytes::copy_from_slice(data)).await.unwrap(), length as u32);
        assert!(fs::read(&path).unwrap() == data, "the mount reads {length} bytes");
        let reversed: Vec<u8> = data.iter().rev().copied().collect();
        fs::write(&path, &reversed).unwrap();
        assert!(file.read(0, length as u32 + 1).await.unwrap() == reversed, "the library reads {length} bytes");
        assert!(file.read(1, MIB as u32).await.unwrap() == reversed[1..length.min(MIB + 1)]);
        assert_eq!(client.attributes(file.inode).await.unwrap().size, length as u64);
        file.flush().await.unwrap();
    }
    let seen = fs::metadata(mount.join("a/1")).unwrap();
    assert_eq!((seen.uid(), seen.gid(), seen.mode() & 0o7777), (7, 8, 0o640));

    let replaced = client.open(client.lookup(directory, name("1")).await.unwrap().inode, false).await.unwrap();
    let (_, empty) = client.create(directory, name("0"), 0o640).await.unwrap();
    client.rename((directory, name("0")), (directory, name("1")), RenameMode::Replace).await.unwrap();
    assert_eq!(fs::read(mount.join("a/1")).unwrap(), b"");
    assert_eq!(empty.read(0, 10).await.unwrap(), b"");
    assert_eq!(replaced.read(0, 10).await.unwrap(), data[..1]);
    client.unlink(directory, name("1")).await.unwrap();
    assert!(!mount.join("a/1").exists());
}

async fn lists_everything(client: &Client, mount: &Path) {
    fs::create_dir(mount.join("many")).unwrap();
    let directory = client.lookup(ROOT, name("many")).await.unwrap().inode;
    assert!(client.scan(directory, Bytes::new(), 1).await.unwrap().0.is_empty());
    // The directory takes more than one page.
    let count = cairn_proto::tunables::tunables().page_entries as usize + 10;
    let expected: BTreeSet<_> = (0..count).map(|number| (name(&number.to_string()), number as u64 % 3)).collect();
    for number in 0..count {
        fs::write(mount.join(format!("many/{number}")), &b"xx"[..number % 3]).unwrap();
    }
    let (mut listed, mut from) = (Vec::new(), Some(Bytes::new()));
    while let Some(first) = from {
        let (page, end) = client.scan(directory, first, count).await.unwrap();
        from = (!end).then(|| [page.last().unwrap().name.as_bytes(), b"\0"].concat().into());
        listed.extend(page.into_iter().map(|entry| (entry.name, entry.attributes.size)));
    }
    assert_eq!(listed, Vec::from_iter(expected));
}

async fn rejects_invalid_operations(client: &Client, mount: &Path) {
    // The client has a delegation on a directory that it has just created, and so performs these checks itself.
    let d = mkdir(client, ROOT, "d").await.unwrap().inode;
    let full = mkdir(client, d, "full").await.unwrap().inode;
    let inner = mkdir(client, full, "inner").await.unwrap().inode;
    mkdir(client, d, "empty").await.unwrap();
    client.create(d, name("file"), 0o644).await.unwrap();
    assert_eq!(error(client.create(d, name("file"), 0o644).await), libc::EEXIST);
    assert_eq!(error(mkdir(client, d, "file").await), libc::EEXIST);
    assert_eq!(error(client.lookup(d, name("absent")).await), libc::ENOENT);
    assert_eq!(error(client.unlink(d, name("empty")).await), libc::EISDIR);
    assert_eq!(error(client.remove_directory(d, name("file")).await), libc::ENOTDIR);
    assert_eq!(error(client.remove_directory(d, name("full")).await), libc::ENOTEMPTY);
    let rename = |from, parent, to| client.rename((d, name(from)), (parent, name(to)), RenameMode::Replace);
    assert_eq!(error(rename("file", d, "empty").await), libc::EISDIR);
    assert_eq!(error(rename("empty", d, "file").await), libc::ENOTDIR);
    assert_eq!(error(rename("empty", d, "full").await), libc::ENOTEMPTY);
    assert_eq!(error(rename("full", inner, "x").await), libc::EINVAL);
    assert_eq!(error(rename("file", d, "file").await), 0);
    client.remove_directory(d, name("empty")).await.unwrap();
    client.sync().await.unwrap();
    let names: BTreeSet<_> = fs::read_dir(mount.join("d")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["file".into(), "full".into()].into());

    symlink("..", mount.join("link")).unwrap();
    for view in [View::Cached, View::Uncached] {
        let resolve = async |path: &str| client.resolve(view, ROOT, path.as_ref()).await.unwrap();
        assert_eq!(resolve("/d/./full//inner").await, Resolved::Directory(inner));
        assert_eq!(resolve("d/absent").await, Resolved::LastMissing(d, name("absent")));
        assert_eq!(resolve("../root").await, Resolved::InvalidName("..".into()));
        for path in ["link/root", "d/file", "d/absent/x"] {
            assert_eq!(resolve(path).await, Resolved::NoDirectory, "{path}");
        }
    }
}
