//! Delegated mutations, which a mount performs locally and commits later. Applications see the state that the cluster
//! will reach, and other mounts see the changes as soon as they access them.

use std::sync::Arc;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, Mount, caller, chmod, create_in, impatient, mount_as, mount_with, name, own_directory, read_only,
    read_write, sync, until, write,
};
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_client::settings::MountSettings;
use cairn_cluster_tests::harness::{Seed, size};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, Attributes, NewNode, NodeKind, RenameMode, TimeChange};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::Instant;

const NAMES: u32 = 12;
/// Names that are made further apart do not count together.
const TOGETHER: Duration = Duration::from_secs(1);

async fn make(
    filesystem: &Arc<Filesystem>,
    parent: InodeId,
    text: &str,
    node: NewNode,
) -> Result<Attributes, ClientError> {
    filesystem.names.make_node(caller(), parent, name(text), node, 0o755).await
}

/// What programs do, right or wrong; what it refers to may be gone.
async fn step(
    filesystem: &Arc<Filesystem>,
    directories: &mut Vec<InodeId>,
    inodes: &mut Vec<InodeId>,
    dice: &mut StdRng,
) {
    let pick = |dice: &mut StdRng| name(&format!("n{}", dice.random_range(0..NAMES)));
    let place = |dice: &mut StdRng| directories[dice.random_range(0..directories.len())];
    let (from, to, one, other) = (place(dice), place(dice), pick(dice), pick(dice));
    let inode = inodes[dice.random_range(0..inodes.len())];
    let who = Caller { uid: dice.random_range(0..3), gid: 7, umask: 0o022, ..caller() };
    let made = match dice.random_range(0..13) {
        0..3 => match filesystem.handles.create(who, from, one, 0o2664, read_write()).await {
            Ok((made, handle)) => {
                if dice.random_bool(0.5) {
                    write(filesystem, handle, 0, &vec![b'x'; dice.random_range(1..6000)]).await;
                }
                filesystem.handles.release(handle);
                Ok(made)
            }
            Err(error) => Err(error),
        },
        3..5 => filesystem.names.make_node(who, from, one, NewNode::Directory, 0o2775).await,
        5 => filesystem.names.make_node(who, from, one, NewNode::Symlink("target".into()), 0o777).await,
        6 => filesystem.names.unlink(who, from, one).await.and(Err(FsError::NotFound.into())),
        7 => filesystem.names.remove_directory(who, from, one).await.and(Err(FsError::NotFound.into())),
        8..10 => {
            let mode = if dice.random_bool(0.2) { RenameMode::NoReplace } else { RenameMode::Replace };
            filesystem.names.rename(who, (from, one), (to, other), mode).await.and(Err(FsError::NotFound.into()))
        }
        10 => filesystem.names.link(who, inode, from, one).await,
        _ => {
            let time = TimeChange::At(Timestamp { seconds: dice.random_range(0..2_000_000_000), nanos: 5 });
            let changes = AttributeChanges {
                mode: dice.random_bool(0.5).then(|| dice.random_range(0..0o10000)),
                uid: dice.random_bool(0.3).then_some(9),
                mtime: dice.random_bool(0.5).then_some(time),
                ..AttributeChanges::default()
            };
            filesystem.updates.set_attributes(who, inode, changes).await
        }
    };
    match made {
        Ok(made) => {
            inodes.push(made.inode);
            if made.kind == NodeKind::Directory && !directories.contains(&made.inode) {
                directories.push(made.inode);
            }
        }
        Err(ClientError::Fs(_)) => {}
        Err(error) => panic!("{error}"),
    }
}

/// What programs see of an inode; None if it has no name any more.
async fn shown(filesystem: &Arc<Filesystem>, inode: InodeId) -> Option<Attributes> {
    match filesystem.reader.attributes(caller().request, inode).await {
        Ok(attributes) if attributes.links > 0 => Some(attributes),
        Ok(_) | Err(ClientError::Fs(FsError::Stale)) => None,
        Err(error) => panic!("{error}"),
    }
}

/// Versions of bytes are counted when they are stored.
fn comparable(attributes: Attributes) -> Attributes {
    let data_version = if attributes.kind == NodeKind::File { Default::default() } else { attributes.data_version };
    Attributes { data_version, allocated: 0, ..attributes }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_comes_to_what_programs_have_seen() {
    let mut dice = Seed::new("logged mutations").rng(0);
    for round in 0..size(4, 20, 200) {
        let cluster = MemoryCluster::start().await;
        let settings = MountSettings { leases_eagerly: round % 4 < 2, ..impatient(true) };
        let mount = mount_as(&cluster, settings).await;
        let (mut directories, mut inodes) = (Vec::new(), Vec::new());
        if round % 2 == 0 {
            // One that is there already, with names in it.
            let other = mount_with(&cluster, true).await.filesystem;
            let old = make(&other, InodeId::ROOT, "old", NewNode::Directory).await.expect("mkdir").inode;
            for number in 0..NAMES / 2 {
                let node = if number % 2 == 0 { NewNode::File } else { NewNode::Directory };
                inodes.push(make(&other, old, &format!("n{number}"), node).await.expect("a name").inode);
            }
            take_existing(&mount, &cluster, old).await;
            directories.push(old);
        }
        let root = own_directory(&mount.filesystem, "work", 0o755).await;
        directories.push(root);
        inodes.extend(&directories);
        let mut unsent = 0;
        for _ in 0..300 {
            step(&mount.filesystem, &mut directories, &mut inodes, &mut dice).await;
            unsent = unsent.max(mount.filesystem.delegations.unsent_operations());
        }
        assert!(unsent > 2, "at most {unsent} operations waited: nothing was made here");
        inodes.sort_unstable();
        inodes.dedup();
        let mut before = Vec::new();
        for inode in &inodes {
            before.push(shown(&mount.filesystem, *inode).await);
        }
        mount.filesystem.writeback.sync_directory(caller()).await.expect("fsync");
        // A file that was closed just now may be told of behind it.
        until("the cluster knows all", || mount.filesystem.delegations.unsent_operations() == 0).await;
        for (inode, before) in inodes.iter().zip(before) {
            let there = cluster.find(*inode).filter(|there| there.links > 0);
            assert_eq!(before.map(comparable), there.map(comparable), "inode {inode}");
        }
    }
}

/// Makes names until the mount holds the directory, which others have left alone for a while.
async fn take_existing(mount: &Mount, cluster: &MemoryCluster, directory: InodeId) {
    let begun = Instant::now();
    for number in 0.. {
        if cluster.exclusive_holder(directory) == Some(mount.session) {
            return;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "the directory is never held");
        make(&mount.filesystem, directory, &format!("new{number}"), NewNode::File).await.expect("create");
        if number % 4 == 3 {
            tokio::time::sleep(TOGETHER).await;
        }
    }
}

/// Also a refusal is an answer: the cluster does not have the name yet, or has it still.
#[tokio::test(start_paused = true)]
async fn names_that_another_mount_has_made_can_be_removed_at_once() {
    let cluster = MemoryCluster::start().await;
    let (maker, other) = (mount_with(&cluster, true).await, mount_with(&cluster, true).await.filesystem);
    let root = own_directory(&maker.filesystem, "work", 0o755).await;
    for number in 0..20 {
        let text = format!("folder{number}");
        make(&maker.filesystem, root, &text, NewNode::Directory).await.expect("mkdir");
        other.names.remove_directory(caller(), root, name(&text)).await.expect("it was made before");
        make(&other, root, &text, NewNode::File).await.expect("it was removed before");
        maker.filesystem.names.unlink(caller(), root, name(&text)).await.expect("it was made before");
    }
}

#[tokio::test(start_paused = true)]
async fn another_mount_sees_at_once_what_was_made_here() {
    let cluster = MemoryCluster::start().await;
    let (maker, looker) = (mount_with(&cluster, true).await, mount_with(&cluster, true).await.filesystem);
    let root = own_directory(&maker.filesystem, "work", 0o755).await;
    let mut parent = root;
    for depth in 0..300 {
        let made = make(&maker.filesystem, parent, "file", NewNode::File).await.expect("create");
        parent = make(&maker.filesystem, parent, "folder", NewNode::Directory).await.expect("mkdir").inode;
        if depth == 0 {
            assert_eq!(cluster.find(made.inode), None, "the cluster was told at once");
            // A program there may pass a number on, as file servers do in their handles.
            let seen = looker.reader.attributes(caller().request, made.inode).await.expect("it was made before");
            assert_eq!(seen.inode, made.inode);
        }
    }
    let begun = Instant::now();
    let mut at = root;
    for _ in 0..300 {
        let file = looker.lookups.lookup(caller(), at, name("file")).await.expect("it was made before");
        assert_eq!(file.kind, NodeKind::File);
        at = looker.lookups.lookup(caller(), at, name("folder")).await.expect("it was made before").inode;
    }
    assert!(begun.elapsed() < Duration::from_secs(5), "each directory was recalled separately: {:?}", begun.elapsed());
}

/// The answer to a flush says how many names the file had when it was stored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_that_a_file_gets_while_it_is_flushed_count() {
    let cluster = MemoryCluster::start().await;
    let mount = mount_with(&cluster, true).await;
    let root = own_directory(&mount.filesystem, "work", 0o755).await;
    let filesystem = mount.filesystem;
    let (made, handle) =
        filesystem.handles.create(caller(), root, name("file"), 0o644, read_write()).await.expect("create");
    let written = cairn_runtime::task::spawn({
        let filesystem = filesystem.clone();
        async move {
            for number in 0..size(200, 1000, 4000) as u64 {
                write(&filesystem, handle, number, b"x").await;
                sync(&filesystem, handle).await.expect("fsync");
            }
        }
    });
    while !written.is_finished() {
        let linked = filesystem.names.link(caller(), made.inode, root, name("link")).await.expect("link");
        assert_eq!(linked.links, 2);
        for _ in 0..5 {
            tokio::task::yield_now().await;
            assert_eq!(shown(&filesystem, made.inode).await.expect("it has names").links, 2);
        }
        filesystem.names.unlink(caller(), root, name("link")).await.expect("unlink");
        assert_eq!(shown(&filesystem, made.inode).await.expect("it has a name").links, 1);
    }
    written.await.expect("the writer");
}

/// As `git` stores objects and `rsync` files: the bytes are not late, and nobody waits for the cluster because of that.
#[tokio::test(start_paused = true)]
async fn files_that_get_their_names_when_they_are_written_need_no_cluster() {
    let cluster = MemoryCluster::start().await;
    let (mount, looker) = (mount_with(&cluster, true).await, mount_with(&cluster, true).await.filesystem);
    let (root, filesystem) = (own_directory(&mount.filesystem, "work", 0o755).await, mount.filesystem);
    let (mut told, mut made) = (0, Vec::new());
    for number in 0..40 {
        let (file, handle) =
            filesystem.handles.create(caller(), root, name("temporary"), 0o644, read_write()).await.expect("create");
        write(&filesystem, handle, 0, &vec![number; 300 * usize::from(number)]).await;
        filesystem.handles.release(handle);
        let text = format!("file{number}");
        if number % 2 == 0 {
            filesystem.names.link(caller(), file.inode, root, name(&text)).await.expect("link");
            filesystem.names.unlink(caller(), root, name("temporary")).await.expect("unlink");
        } else {
            let (from, to) = ((root, name("temporary")), (root, name(&text)));
            filesystem.names.rename(caller(), from, to, RenameMode::Replace).await.expect("rename");
        }
        told += usize::from(cluster.find(file.inode).is_some());
        made.push((file.inode, vec![number; 300 * usize::from(number)]));
    }
    assert!(told < made.len() / 2, "the cluster was told of {told} files at once");
    for (number, (inode, bytes)) in made.into_iter().enumerate() {
        let found =
            looker.lookups.lookup(caller(), root, name(&format!("file{number}"))).await.expect("it has its name");
        assert_eq!((found.inode, found.size, found.links), (inode, bytes.len() as u64, 1));
        assert!(cluster.contents(inode) == bytes, "the cluster has other bytes in file {number}");
    }
}

/// The mode waits in memory with the bytes, and reaches the cluster behind them.
#[tokio::test(start_paused = true)]
async fn a_mode_that_was_set_between_two_writes_changes_no_time_when_it_is_stored() {
    let cluster = MemoryCluster::start().await;
    let mount = mount_with(&cluster, true).await;
    let (root, filesystem) = (own_directory(&mount.filesystem, "work", 0o755).await, mount.filesystem);
    let (file, handle) =
        filesystem.handles.create(caller(), root, name("file"), 0o600, read_write()).await.expect("create");
    write(&filesystem, handle, 0, b"bytes").await;
    chmod(&filesystem, file.inode, 0o644).await;
    write(&filesystem, handle, 5, b"more").await;
    let seen = shown(&filesystem, file.inode).await.expect("it has a name");
    filesystem.writeback.sync_directory(caller()).await.expect("fsync");
    assert_eq!(comparable(cluster.attributes(file.inode)), comparable(seen));
}

/// As `rm -r` and `mv *` do: this mount takes the files exclusively, and still nobody sees what was.
#[tokio::test(start_paused = true)]
async fn many_names_that_were_there_before_are_changed_here() {
    const FILES: usize = 200;
    let cluster = MemoryCluster::start().await;
    let (other, mount) = (mount_with(&cluster, true).await, mount_with(&cluster, true).await);
    let root = own_directory(&other.filesystem, "theirs", 0o755).await;
    let (other, filesystem) = (other.filesystem.clone(), mount.filesystem.clone());
    own_directory(&mount.filesystem, "ours", 0o755).await;
    let mut made = Vec::new();
    for number in 0..FILES {
        let text = format!("file{number}");
        made.push(make(&other, root, &text, NewNode::File).await.expect("create").inode);
    }
    // What the other one has open stays there for it.
    let open = other.handles.open(caller(), made[FILES - 1], read_only()).await.expect("open");
    tokio::time::sleep(Duration::from_secs(4)).await;
    let mut told = 0;
    for (number, inode) in made.iter().enumerate() {
        let text = format!("file{number}");
        filesystem.lookups.lookup(caller(), root, name(&text)).await.expect("it was made before");
        if number % 2 == 0 {
            filesystem.names.unlink(caller(), root, name(&text)).await.expect("unlink");
            told += usize::from(cluster.find(*inode).is_none());
        } else {
            let (from, to) = ((root, name(&text)), (root, name(&format!("moved{number}"))));
            filesystem.names.rename(caller(), from, to, RenameMode::Replace).await.expect("rename");
        }
        if number % 100 == 99 {
            // It has known these names, and looks again.
            let seen = other.lookups.lookup(caller(), root, name(&text)).await;
            assert!(matches!(seen, Err(ClientError::Fs(FsError::NotFound))), "{seen:?} after a rename");
            let seen = other.reader.attributes(caller().request, made[number - 1]).await;
            assert!(seen.is_err() || seen.is_ok_and(|seen| seen.links == 0), "it is there after an unlink");
            tokio::time::sleep(Duration::from_secs(4)).await;
        }
    }
    assert!(told < FILES / 4, "the cluster was asked for {told} of {} files", FILES / 2);
    filesystem.names.unlink(caller(), root, name(&format!("moved{}", FILES - 1))).await.expect("unlink");
    assert_eq!(other.reader.attributes(caller().request, made[FILES - 1]).await.expect("it is open").links, 0);
    other.handles.release(open);
    let removed: Vec<InodeId> = made.iter().copied().step_by(2).chain([made[FILES - 1]]).collect();
    until("what is removed is gone", || removed.iter().all(|inode| cluster.find(*inode).is_none())).await;
    for number in (1..FILES - 1).step_by(2) {
        let found =
            other.lookups.lookup(caller(), root, name(&format!("moved{number}"))).await.expect("it has its new name");
        assert_eq!((found.inode, found.links), (made[number], 1));
    }
}

/// The open overtakes the message that gives all leases back, and is told of one that is about to end.
#[tokio::test(start_paused = true)]
async fn a_lease_that_is_going_back_is_not_used_by_an_open() {
    let cluster = MemoryCluster::start().await;
    let other = mount_with(&cluster, false).await;
    let mount = mount_as(&cluster, MountSettings { leases_eagerly: true, ..impatient(true) }).await;
    own_directory(&mount.filesystem, "ours", 0o755).await;
    let (theirs, filesystem) = (other.filesystem.clone(), &mount.filesystem);
    let folder = make(&theirs, InodeId::ROOT, "theirs", NewNode::Directory).await.expect("mkdir").inode;
    make(&theirs, folder, "first", NewNode::File).await.expect("create");
    let file = make(&theirs, folder, "second", NewNode::File).await.expect("create").inode;
    filesystem.lookups.lookup(caller(), folder, name("first")).await.expect("lookup");
    filesystem.names.unlink(caller(), folder, name("first")).await.expect("unlink");
    assert!(cluster.exclusive_holder(file).is_some(), "what comes next is held");

    let delay = cluster.giving_up.lock().await;
    let looking =
        cairn_runtime::task::spawn(async move { theirs.lookups.lookup(caller(), folder, name("first")).await });
    until("the recall has stored the log", || filesystem.delegations.unsent_operations() == 0).await;
    let handle = filesystem.handles.open(caller(), file, read_write()).await.expect("open");
    drop(delay);
    assert!(looking.await.expect("no panic").is_err());
    write(filesystem, handle, 0, b"new").await;
    assert_eq!(other.filesystem.reader.attributes(caller().request, file).await.expect("stat").size, 3);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_has_left_a_held_directory_is_changed_for_all_to_see() {
    let cluster = MemoryCluster::start().await;
    let (mount, other) = (mount_with(&cluster, true).await, mount_with(&cluster, true).await);
    let (own, filesystem) = (own_directory(&mount.filesystem, "own", 0o755).await, &mount.filesystem);
    for text in ["moved", "linked"] {
        let file = make(filesystem, own, text, NewNode::File).await.expect("create").inode;
        let (from, to) = ((own, name(text)), (InodeId::ROOT, name(text)));
        match text {
            "moved" => filesystem.names.rename(caller(), from, to, RenameMode::Replace).await.expect("rename"),
            _ => drop(filesystem.names.link(caller(), file, to.0, to.1).await.expect("link")),
        }
        let mode =
            async || other.filesystem.lookups.lookup(caller(), InodeId::ROOT, name(text)).await.expect("lookup").mode;
        assert_ne!(mode().await, 0o600);
        chmod(filesystem, file, 0o600).await;
        assert_eq!(mode().await, 0o600, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn fsync_stores_a_new_file_without_bytes() {
    let cluster = MemoryCluster::start().await;
    let mount = mount_with(&cluster, true).await;
    let (own, filesystem) = (own_directory(&mount.filesystem, "own", 0o755).await, &mount.filesystem);
    let (made, handle) =
        filesystem.handles.create(caller(), own, name("done"), 0o644, read_write()).await.expect("create");
    sync(filesystem, handle).await.expect("fsync");
    assert!(cluster.find(made.inode).is_some());
}

/// Whenever the mount dies, a file that is replaced is one version or the other (P3).
#[tokio::test(start_paused = true)]
async fn a_rename_reaches_the_cluster_behind_the_bytes_of_its_file() {
    let cluster = MemoryCluster::start().await;
    let mount = mount_with(&cluster, true).await;
    let (own, filesystem) = (own_directory(&mount.filesystem, "own", 0o755).await, &mount.filesystem);
    for length in [100, 4096, 4097, 16_384, 16_385, 300_000] {
        let (file, handle) =
            filesystem.handles.create(caller(), own, name("new"), 0o644, read_write()).await.expect("create");
        write(filesystem, handle, 0, &vec![7; length]).await;
        filesystem
            .names
            .rename(caller(), (own, name("new")), (own, name("file")), RenameMode::Replace)
            .await
            .expect("rename");
        // That stores the log up to here, and no other file's bytes.
        let (_, other) = create_in(filesystem, own, &length.to_string(), 0o644).await;
        sync(filesystem, other).await.expect("fsync");
        assert!(cluster.contents(file.inode) == vec![7; length], "the name is there without its {length} bytes");
        filesystem.handles.release(handle);
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_that_the_cluster_makes_waits_for_earlier_names_and_not_for_other_files() {
    let cluster = MemoryCluster::start().await;
    let mount = mount_as(&cluster, MountSettings { flush_interval: Duration::from_secs(600), ..impatient(true) }).await;
    let (own, filesystem) = (own_directory(&mount.filesystem, "own", 0o755).await, &mount.filesystem);
    let (_, handle) =
        filesystem.handles.create(caller(), own, name("closed"), 0o644, read_write()).await.expect("create");
    sync(filesystem, handle).await.expect("fsync");
    filesystem.handles.release(handle);
    until("its release is in the log", || filesystem.delegations.unsent_operations() == 1).await;
    make(filesystem, InodeId::ROOT, "first", NewNode::File).await.expect("create");
    assert_eq!(filesystem.delegations.unsent_operations(), 1);

    let earlier = make(filesystem, own, "earlier", NewNode::File).await.expect("create").inode;
    assert!(cluster.find(earlier).is_none());
    make(filesystem, InodeId::ROOT, "second", NewNode::File).await.expect("create");
    assert!(cluster.find(earlier).is_some(), "what survives a crash is a prefix of the names");
}
