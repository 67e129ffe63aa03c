//! A quota is exceeded by at most the buffers of the clients that write below it, whatever an unprivileged user does.
//! Two clients make random calls, and a walk that uses none of the cluster's totals measures the result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory_cluster::{
    MemoryCluster, caller, impatient, list_all, make_directory, mount_as, name, own_directory, read_write, sync,
};
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::{Caller, Filesystem};
use cairn_client::settings::MountSettings;
use cairn_cluster_tests::harness::{Seed, size};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AllocateMode, NewNode, NodeKind, RenameMode, XattrMode};
use cairn_proto::tunables::Tunables;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::quotas::{set_quota, store_all, usage};

const ROOT: InodeId = InodeId::ROOT;
/// The data that one client may buffer.
const DATA_BUFFER: u64 = 96 << 10;
/// The bytes that one client's operation log may add.
const LOG_BYTES: u64 = 32 << 10;
/// The operations in one client's log, and in the batch that is in flight.
const LOG_OPERATIONS: usize = 8;
const WRITE_BYTES: usize = 24 << 10;

fn user() -> Caller {
    Caller { uid: 1000, gid: 1000, keeps_suid_sgid: false, ..caller() }
}

/// Returns a cluster and two clients with small buffers.
async fn start() -> (Arc<MemoryCluster>, [Arc<Filesystem>; 2]) {
    Tunables {
        usage_levels: 2,
        quota_links: 4,
        log_added_bytes: LOG_BYTES,
        log_operations: LOG_OPERATIONS,
        log_operations_due: LOG_OPERATIONS,
        ..Tunables::PRODUCTION
    }
    .install();
    let cluster = MemoryCluster::start().await;
    cluster.granted.store(DATA_BUFFER, Ordering::SeqCst);
    cluster.listed_at_once.store(1000, Ordering::SeqCst);
    let settings = || MountSettings { leases_eagerly: true, ..impatient(true) };
    let clients = [mount_as(&cluster, settings()).await.filesystem, mount_as(&cluster, settings()).await.filesystem];
    for (client, text) in clients.iter().zip(["first", "second"]) {
        own_directory(client, text, 0o755).await;
    }
    (cluster, clients)
}

/// Returns the bytes and the inodes that have a name below a directory. A file with several names counts once.
async fn walk(client: &Filesystem, top: InodeId) -> (u64, u64) {
    let (mut found, mut pending) = (BTreeMap::new(), vec![top]);
    while let Some(inode) = pending.pop() {
        let attributes = client.reader.attributes(caller().request, inode).await.expect("stat");
        let mut bytes = attributes.allocated.next_multiple_of(512);
        let names = client.lookups.xattr_names(caller(), inode, true).await.expect("listxattr");
        for text in names.split(|byte| *byte == 0).filter(|text| !text.is_empty()) {
            let value = client.lookups.xattr(caller(), inode, names.slice_ref(text)).await.expect("getxattr");
            bytes += (text.len() + value.len()) as u64;
        }
        if attributes.kind == NodeKind::Directory {
            pending.extend(list_all(client, inode, false).await.into_iter().map(|(inode, _)| inode));
        }
        found.insert(inode, bytes + if attributes.kind == NodeKind::Symlink { attributes.size } else { 0 });
    }
    (found.values().sum(), found.len() as u64 - 1)
}

/// A name that the user has created.
#[derive(Clone)]
struct Entry {
    parent: InodeId,
    text: String,
    inode: InodeId,
}

/// The programs of the user on one client. They prepare things outside the quotas and try to get them inside.
struct Programs {
    client: Arc<Filesystem>,
    dice: StdRng,
    /// Makes the names of this client unique.
    prefix: usize,
    made: u32,
    /// The directories outside of all quotas that stay where they are.
    outside: Vec<InodeId>,
    /// The directories below quotas that stay where they are.
    inside: Vec<InodeId>,
    directories: Vec<Entry>,
    files: Vec<Entry>,
    handles: Vec<u64>,
    refusals: u32,
}

impl Programs {
    fn new_name(&mut self) -> String {
        self.made += 1;
        format!("{}-{}", self.prefix, self.made)
    }

    fn directory(&mut self, inside: f64) -> InodeId {
        if self.dice.random_bool(0.2)
            && let Some(own) = self.directories.choose(&mut self.dice)
        {
            return own.inode;
        }
        let fixed = if self.dice.random_bool(inside) { &self.inside } else { &self.outside };
        *fixed.choose(&mut self.dice).expect("a directory")
    }

    /// Chooses an index, mostly the last one, whose changes are still buffered.
    fn recent(&mut self, length: usize) -> usize {
        if self.dice.random_bool(0.6) { length - 1 } else { self.dice.random_range(0..length) }
    }

    async fn create(&mut self, parent: InodeId) -> Result<(), ClientError> {
        let text = self.new_name();
        let (made, handle) = self.client.handles.create(user(), parent, name(&text), 0o644, read_write()).await?;
        self.files.push(Entry { parent, text, inode: made.inode });
        self.handles.push(handle);
        self.write(handle).await
    }

    async fn write(&mut self, handle: u64) -> Result<(), ClientError> {
        let (handle, offset) =
            (self.client.handles.handle(handle).expect("a handle"), self.dice.random_range(0..1 << 30));
        self.client.writer.write(user(), &handle, offset * 512, vec![1; WRITE_BYTES].into()).await.map(drop)
    }

    async fn link(&mut self, inode: InodeId) -> Result<(), ClientError> {
        let (parent, text) = (self.directory(0.7), self.new_name());
        self.client.names.link(user(), inode, parent, name(&text)).await?;
        self.files.push(Entry { parent, text, inode });
        Ok(())
    }

    /// Moves an entry to a new name, and returns what it is then.
    async fn rename(&mut self, entry: Entry) -> Result<Entry, ClientError> {
        let (parent, text) = (self.directory(0.8), self.new_name());
        let from = (entry.parent, name(&entry.text));
        self.client.names.rename(user(), from, (parent, name(&text)), RenameMode::Replace).await?;
        Ok(Entry { parent, text, ..entry })
    }

    /// Makes a directory with a new file, and often moves it while the file's data is still buffered.
    async fn make_tree(&mut self) -> Result<(), ClientError> {
        let (parent, text) = (self.directory(0.2), self.new_name());
        let inode = self.client.names.make_node(user(), parent, name(&text), NewNode::Directory, 0o755).await?.inode;
        let (entry, index) = (Entry { parent, text, inode }, self.directories.len());
        self.directories.push(entry.clone());
        self.create(inode).await?;
        if self.dice.random_bool(0.7) {
            self.directories[index] = self.rename(entry).await?;
        }
        Ok(())
    }

    async fn change_names(&mut self) -> Result<(), ClientError> {
        let (index, other) = (self.recent(self.files.len()), self.dice.random_range(0..self.files.len()));
        let (client, file, target) = (self.client.clone(), self.files[index].clone(), self.files[other].clone());
        let [from, to] = [&file, &target].map(|entry| (entry.parent, name(&entry.text)));
        match self.dice.random_range(0..12) {
            0..3 => self.files[index] = self.rename(file).await?,
            3..6 => self.link(file.inode).await?,
            6 => {
                self.link(file.inode).await?;
                client.names.unlink(user(), from.0, from.1).await?;
                self.files.remove(index);
            }
            7 => {
                client.names.unlink(user(), to.0, to.1).await?;
                self.files.remove(other);
            }
            8 => {
                client.names.rename(user(), from, to, RenameMode::Exchange).await?;
                (self.files[index].inode, self.files[other].inode) = (target.inode, file.inode);
            }
            9 if file.inode != target.inode => {
                client.names.rename(user(), from, to, RenameMode::Replace).await?;
                self.files[other].inode = file.inode;
                self.files.remove(index);
            }
            _ if self.directories.is_empty() => {}
            _ => {
                let index = self.recent(self.directories.len());
                self.directories[index] = self.rename(self.directories[index].clone()).await?;
            }
        }
        Ok(())
    }

    async fn step(&mut self) -> Result<(), ClientError> {
        let (client, parent) = (self.client.clone(), self.directory(0.3));
        if self.files.is_empty() {
            return self.create(parent).await;
        }
        let index = self.recent(self.handles.len());
        let (number, source) = (self.handles[index], *self.handles.choose(&mut self.dice).expect("a handle"));
        let [handle, source] = [number, source].map(|number| client.handles.handle(number).expect("a handle"));
        let range = (self.dice.random_range(0..1 << 20) * 512, 64 << 10);
        match self.dice.random_range(0..24) {
            0..3 => self.create(parent).await,
            3..6 => self.make_tree().await,
            6..9 => {
                for _ in 0..self.dice.random_range(1..12) {
                    self.write(number).await?;
                }
                Ok(())
            }
            9 | 10 => client.updates.allocate(user(), &handle, range, AllocateMode::Fill, false).await,
            11 if handle.file().inode != source.file().inode => {
                client.updates.copy_range(user(), (&source, 0), (&handle, 0), 1 << 40).await.map(drop)
            }
            12 | 13 => {
                let inode = if self.dice.random() { self.directory(0.8) } else { handle.file().inode };
                let text = format!("user.{}", self.new_name());
                client.updates.set_xattr(user(), inode, text.into(), vec![2; 60_000].into(), XattrMode::Any).await
            }
            14 => {
                let (parent, target) = (self.directory(0.8), NewNode::Symlink(vec![b'x'; 4000].into()));
                client.names.make_node(user(), parent, name(&self.new_name()), target, 0o777).await.map(drop)
            }
            15 => {
                let (made, handle) = client.handles.create_unnamed(user(), parent, 0o644, read_write()).await?;
                self.handles.push(handle);
                self.write(handle).await?;
                self.link(made.inode).await
            }
            _ => self.change_names().await,
        }
    }

    async fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            match self.step().await {
                Ok(()) | Err(ClientError::Fs(FsError::CrossDevice)) => {}
                Err(ClientError::Fs(FsError::QuotaExceeded)) => self.refusals += 1,
                // A directory cannot move below itself.
                Err(error) => assert_eq!(error, FsError::Invalid.into()),
            }
            if self.dice.random_bool(0.05) {
                tokio::time::sleep(Duration::from_millis(self.dice.random_range(0..300))).await;
            }
        }
        // Whatever has succeeded must be stored now.
        for handle in &self.handles {
            sync(&self.client, *handle).await.expect("no loss is reported");
        }
        store_all(&self.client).await;
    }
}

#[tokio::test(start_paused = true)]
async fn random_calls_of_a_user_exceed_no_quota_by_more_than_the_buffers_of_the_clients() {
    let seed = Seed::new("quota bound");
    for case in 0..size(2, 10, 200) as u64 {
        let (cluster, clients) = start().await;
        let admin = &clients[0];
        let mut fixed = Vec::new();
        for (parent, text) in [(None, "outer"), (Some(0), "inner"), (None, "other"), (None, "free"), (Some(3), "sub")] {
            fixed.push(make_directory(admin, parent.map_or(ROOT, |at: usize| fixed[at]), text, 0o777).await);
        }
        let (mut inside, mut outside) = (fixed[..3].to_vec(), fixed[3..].to_vec());
        for places in [&mut inside, &mut outside] {
            let mut deep = places[1];
            for _ in 0..6 {
                deep = make_directory(admin, deep, "deep", 0o777).await;
            }
            places.push(deep);
        }
        store_all(admin).await;
        let inodes = (case % 2 == 1).then_some(30);
        let quotas = [("/outer", 900 << 10, None), ("/outer/inner", 300 << 10, None), ("/other", 400 << 10, inodes)];
        for (path, bytes, inodes) in quotas {
            set_quota(&cluster, path, Some(bytes), inodes).await;
        }
        cluster.jitter_ms.store(case as u32 % 2 * 3, Ordering::SeqCst);
        let [mut a, mut b] = [0, 1].map(|prefix| Programs {
            client: clients[prefix].clone(),
            dice: seed.rng(2 * case + prefix as u64),
            prefix,
            made: 0,
            outside: outside.clone(),
            inside: inside.clone(),
            directories: Vec::new(),
            files: Vec::new(),
            handles: Vec::new(),
            refusals: 0,
        });
        // One client alone keeps its delegations, so it buffers the most.
        for (round, clients) in [1, 1, 2, 2].into_iter().enumerate() {
            tokio::join!(a.run(120), b.run(120 * (clients as usize - 1)));
            for ((path, bytes, inodes), top) in quotas.into_iter().zip(&fixed) {
                let (found, counted) = (walk(admin, *top).await, usage(&cluster, path).await.used);
                let context = format!("case {case}, round {round}: {path} has {found:?} and counts {counted:?}");
                assert!(found.0 <= bytes as u64 + clients * (DATA_BUFFER + LOG_BYTES), "{context}");
                let logged = clients * 2 * LOG_OPERATIONS as u64;
                assert!(inodes.is_none_or(|inodes| found.1 <= inodes + logged), "{context}");
                assert!(found.0 <= counted.bytes && found.1 <= counted.inodes, "{context}");
            }
        }
        assert!(a.refusals > 10 && b.refusals > 10, "the quotas refused {} and {} calls", a.refusals, b.refusals);
    }
}

#[tokio::test(start_paused = true)]
async fn a_fast_writer_cannot_fill_its_buffer_again_once_the_quota_is_full() {
    let (cluster, [client, _]) = start().await;
    let top = make_directory(&client, ROOT, "q", 0o777).await;
    store_all(&client).await;
    set_quota(&cluster, "/q", Some(1 << 20), None).await;
    let (_, number) = client.handles.create(user(), top, name("file"), 0o644, read_write()).await.expect("create");
    let (handle, mut written) = (client.handles.handle(number).expect("a handle"), 0);
    while client.writer.write(user(), &handle, written, vec![1; WRITE_BYTES].into()).await.is_ok() {
        written += WRITE_BYTES as u64;
        assert!(written <= (1 << 20) + DATA_BUFFER, "{written} bytes were accepted");
    }
    sync(&client, number).await.expect("no loss is reported");
    assert!(written + WRITE_BYTES as u64 > 1 << 20, "only {written} bytes were accepted");
    assert_eq!(walk(&client, top).await, (written, 1));
}
