//! Linux repeats a system call once after ESTALE. The repetition succeeds, whatever happens to the names meanwhile.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_client::calls::context::in_thread;
use cairn_client::filesystem::{Caller, CallerGroups, Filesystem};
use cairn_client::kernel::kernel_caches::KernelCaches;
use cairn_client::open_files::OpenOptions;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::posix_acl::AclKind;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{NewNode, RenameMode, XattrMode};
use tokio::runtime::Handle;

use crate::memory_cluster::{
    Kernel, MemoryCluster, caller, chmod, impatient, look_up, make_directory, mount, mount_under, name, read,
    read_only, read_write, store_file, two_mounts, until,
};

const ROOT: InodeId = InodeId::ROOT;
/// No real thread has this ID.
const THREAD: u32 = i32::MAX.cast_unsigned();

const LOOKUP: u32 = 1;
const READLINK: u32 = 5;
const OPEN: u32 = 14;

async fn rename(mount: &Filesystem, parent: InodeId, from: &str, to: &str) {
    mount.names.rename(caller(), (parent, name(from)), (parent, name(to)), RenameMode::Replace).await.unwrap();
    mount.writeback.sync_directory(caller()).await.unwrap();
}

async fn save(mount: &Arc<Filesystem>, parent: InodeId, data: &[u8]) {
    store_file(mount, parent, "new", 0o644, data).await;
    rename(mount, parent, "new", "state").await;
}

#[tokio::test(start_paused = true)]
async fn a_file_is_kept_until_its_open_or_for_a_limited_time() {
    for (delays_names, has_grant, is_remote) in
        [(true, false, false), (false, false, false), (true, true, false), (true, false, true), (true, true, true)]
    {
        let cluster = MemoryCluster::start().await;
        let other = mount(&cluster).await.filesystem;
        let team = make_directory(&other, ROOT, "team", 0o777).await;
        cluster.grant("guest", "/team", false, (0, u32::MAX)).await;
        let certificate = if has_grant { "guest" } else { "test" };
        let own = mount_under(&cluster, certificate, impatient(delays_names)).await.filesystem;
        let directory = make_directory(&own, team, "work", 0o777).await;
        let writer = if is_remote { &other } else { &own };
        save(writer, directory, b"old").await;
        for options in [Some(read_only()), Some(read_write()), None] {
            own.cache.repeated_calls().expect(THREAD);
            let file = own.handles.look_up_and_keep(caller(), THREAD, (directory, name("state"))).await.unwrap().inode;
            save(writer, directory, b"old").await;
            tokio::time::sleep(Duration::from_secs(5)).await;
            assert_eq!(own.lookups.attributes(RequestId::random(), file).await.unwrap().links, 0);
            chmod(&own, file, 0o600).await;
            if let Some(options) = options {
                let handle = in_thread(THREAD, own.handles.open(caller(), file, options)).await.unwrap();
                assert!(!own.cache.repeated_calls().is_expected(THREAD));
                assert_eq!(read(&own, handle).await, b"old");
                own.handles.release(handle);
            } else {
                tokio::time::sleep(Duration::from_secs(5)).await;
            }
            until("the file is deleted", || cluster.find(file).is_none()).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_create_opens_an_existing_file_only_with_the_permission() {
    let (cluster, own, other) = two_mounts().await;
    let user = Caller { uid: 1000, gid: 1000, keeps_suid_sgid: false, ..caller() };
    let options = OpenOptions { truncate: true, ..read_write() };
    let cases = [
        (true, 0o777, 0o666, true),
        (false, 0o777, 0o666, false),
        (true, 0o777, 0o664, false),
        (true, 0o777, 0o4666, false),
        (true, 0o1777, 0o666, false),
    ];
    for (number, (is_repeated, directory_mode, mode, opens)) in cases.into_iter().enumerate() {
        let directory = make_directory(&other, ROOT, &number.to_string(), directory_mode).await;
        let file = store_file(&other, directory, "log", mode, b"lines").await;
        let groups = is_repeated.then(CallerGroups::default);
        let opened = own.handles.create_with(user, groups, (directory, name("log")), 0o666, options).await;
        assert_eq!(opened.map(|(found, _)| found.inode), if opens { Ok(file) } else { Err(FsError::Stale.into()) });
        own.writeback.sync_directory(user).await.expect("fsync");
        assert_eq!(cluster.attributes(file).size == 0, opens, "case {number}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_call_on_a_removed_directory_is_stale() {
    let (_cluster, own, other) = two_mounts().await;
    let (key, acl) = (Bytes::from_static(b"user.a"), Bytes::from_static(AclKind::Access.xattr_name().as_bytes()));
    let directory = make_directory(&other, ROOT, "lock", 0o755).await;
    other.updates.set_xattr(caller(), directory, key.clone(), key.clone(), XattrMode::Any).await.unwrap();
    assert_eq!(look_up(&own, ROOT, "lock").await, Some(directory));
    let handle = own.directories.open_directory(directory);
    other.names.remove_directory(caller(), ROOT, name("lock")).await.unwrap();
    other.writeback.sync_directory(caller()).await.unwrap();
    // The FORGET of an earlier lookup arrives late.
    own.cache.kernel_forgot(directory);
    assert_eq!(own.lookups.attributes(RequestId::random(), directory).await.unwrap().links, 0);
    assert_eq!(own.lookups.xattr(caller(), directory, acl).await, Err(FsError::NoAttribute.into()));
    let results = [
        own.lookups.xattr(caller(), directory, key.clone()).await.map(drop),
        own.lookups.xattr_names(caller(), directory, false).await.map(drop),
        own.updates.remove_xattr(caller(), directory, key).await,
        own.directories.list(caller(), handle, 0, false, |_| true).await,
    ];
    assert_eq!(results, [(); 4].map(|()| Err(FsError::NotFound.into())));
}

/// Replaces `state` with an inode that no registration keeps.
async fn replace(mount: &Filesystem, node: NewNode) {
    mount.names.make_node(caller(), ROOT, name("new"), node, 0o755).await.unwrap();
    rename(mount, ROOT, "new", "state").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_first_attempt_of_the_kernel_meets_a_replacement() {
    let (_cluster, own, other) = two_mounts().await;
    let (kernel, runtime) = (Kernel::mount(own), Handle::current());
    let work = tokio::task::spawn_blocking(move || {
        // Thread 0 is one that the client cannot see.
        for (thread, node, operation) in [
            (THREAD, NewNode::File, OPEN),
            (THREAD, NewNode::Symlink("target".into()), READLINK),
            (0, NewNode::File, OPEN),
        ] {
            let ask = |operation, inode, body: &[u8]| kernel.answer(kernel.send_from(thread, operation, inode, body));
            runtime.block_on(replace(&other, node.clone()));
            let errors = [(); 2].map(|()| {
                let entry = ask(LOOKUP, ROOT.0, b"state\0").unwrap().1;
                runtime.block_on(replace(&other, node.clone()));
                ask(operation, u64::from_ne_bytes(entry[..8].try_into().unwrap()), &[0; 8]).unwrap().0
            });
            assert_eq!(errors, [libc::ESTALE, 0], "{node:?}");
        }
        kernel.unmount()
    });
    work.await.unwrap().unwrap();
}

/// A kernel whose only cached entry is the directory `state`.
struct Cached(InodeId);

#[async_trait]
impl KernelCaches for Cached {
    async fn invalidate_attributes(&self, _inode: InodeId) {}
    fn invalidate_acls(&self, _inode: InodeId) {}
    async fn invalidate_names(&self, _directory: InodeId) {}
    async fn invalidate_pages(&self, _inode: InodeId) {}
    async fn invalidate_range(&self, _inode: InodeId, _offset: u64, _length: u64) -> bool {
        true
    }
    async fn begin_to_invalidate_pages(&self, _inode: InodeId, gone: Box<dyn FnOnce() + Send>) {
        gone();
    }
    async fn knows(&self, _inode: InodeId) -> bool {
        true
    }
    fn expected_directory(&self, _parent: InodeId, entry: &Name) -> Option<InodeId> {
        (*entry == name("state")).then_some(self.0)
    }
}

#[tokio::test(start_paused = true)]
async fn a_repeated_call_is_stale_only_if_the_kernel_would_take_a_moved_directory_for_removed() {
    let (stale, onto) = (Some(FsError::Stale), Some(("own", "state")));
    let cases = [
        (false, false, None, None),
        (false, false, onto, None),
        (true, false, Some(("state", "taken")), None),
        (true, true, onto, Some(FsError::NotEmpty)),
        (true, false, onto, stale),
        (true, false, None, stale),
    ];
    for (is_moved, has_entry, renamed, error) in cases {
        let (_cluster, own, other) = two_mounts().await;
        make_directory(&other, ROOT, "own", 0o755).await;
        let old = make_directory(&other, ROOT, "state", 0o755).await;
        if has_entry {
            make_directory(&other, old, "entry", 0o755).await;
        }
        own.set_kernel(Arc::new(Cached(old)));
        own.cache.repeated_calls().expect(THREAD);
        own.handles.look_up_and_keep(caller(), THREAD, (ROOT, name("state"))).await.unwrap();
        if is_moved {
            rename(&other, ROOT, "state", "retired").await;
        }
        replace(&other, NewNode::Directory).await;
        let call = || async {
            match renamed {
                Some((from, to)) => {
                    own.names.rename(caller(), (ROOT, name(from)), (ROOT, name(to)), RenameMode::Replace).await
                }
                None => own.names.remove_directory(caller(), ROOT, name("state")).await,
            }
        };
        assert_eq!(in_thread(THREAD - 1, call()).await, Err(FsError::Stale.into()), "a first attempt");
        assert_eq!(in_thread(THREAD, call()).await.err(), error.map(Into::into), "{is_moved} {renamed:?}");
    }
}
