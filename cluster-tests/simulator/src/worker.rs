//! A program on a client that performs random operations one after another and records each. Any program on any client
//! may write any file.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_client::cluster::ClientError;
use cairn_client::open_files::OpenOptions;
use cairn_cluster_tests::checker::{Call, Inode, Life, ROOT, Reply, cells};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::AttributeChanges;
use cairn_proto::tunables::tunables;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::process;
use crate::programs::{Mount, Mounted};
use crate::workload::{Activity, CALL_TIMEOUT, MAX_CELLS, Phase, Workload};

/// A worker that shares contents also stores those of this many earlier rounds.
const EARLIER_ROUNDS: i128 = 12;
/// The maximum number of files that a worker keeps open.
const MAX_OPEN: usize = 6;
/// The maximum number of its own directories that a worker uses.
const MAX_OWN_DIRECTORIES: usize = 4;
/// The number of distinct file names in a directory.
pub(crate) const FILE_NAMES: i32 = 4;
/// The name of the file in the root directory to which all workers stream.
pub(crate) const STREAMED_FILE: &str = "f-shared";

/// The length of a round of swapping files: shorter than the time for which an idle file keeps its exclusive lease.
const ROUND_NANOS: i128 = 700_000_000;

/// The length of the part of the shared file that the programs of one client write.
const STREAM_CELLS: u32 = 5;

pub(crate) struct Worker {
    mount: Mount,
    life: Life,
    workload: Arc<Workload>,
    dice: StdRng,
    /// Files that it has open for writing.
    open: BTreeMap<Inode, u64>,
    /// The only directories that it changes, if it keeps to those of its client.
    own_directories: Vec<Inode>,
    /// A file on which a call has failed because of a loss. The worker syncs it next, so that it can use it again.
    damaged: Option<Inode>,
}

/// Waits until the next round begins, and returns its number.
async fn next_round() -> i128 {
    let round = process::true_time() / ROUND_NANOS + 1;
    tokio::time::sleep(Duration::from_nanos((round * ROUND_NANOS - process::true_time()) as u64)).await;
    round
}

type Answer = Result<Reply, ClientError>;

impl Worker {
    pub(crate) fn new(mount: Mount, life: Life, workload: Arc<Workload>, seed: u64) -> Self {
        Self {
            mount,
            life,
            workload,
            dice: StdRng::seed_from_u64(seed),
            open: BTreeMap::new(),
            own_directories: Vec::new(),
            damaged: None,
        }
    }

    /// Works until the inspection begins, inspects all files, and then waits forever.
    pub(crate) async fn run(mut self) {
        while self.workload.phase() == Phase::Work {
            match self.workload.activity() {
                Activity::Anything => self.do_anything().await,
                Activity::OwnDirectories => self.use_own_directories().await,
                Activity::WatchNames | Activity::RemoveOpenFiles => self.watch(false).await,
                Activity::WatchDirectories => self.watch(true).await,
                Activity::Stream => self.stream().await,
                Activity::SwapFiles => self.swap_files().await,
                Activity::ShareContent => self.share_content().await,
            }
        }
        self.inspect().await;
        self.workload.inspected();
        std::future::pending::<()>().await;
    }

    /// Makes one random call, and pauses.
    async fn do_anything(&mut self) {
        if let Some(inode) = self.damaged.take() {
            self.record(Call::Sync { inode }).await;
        } else if self.dice.random_bool(0.06) && !self.mount.enter().await.has_kernel() {
            self.publish().await;
        } else if let Some(call) = self.choose().await {
            let is_mkdir = matches!(call, Call::MakeDirectory { .. });
            match self.record(call).await {
                Reply::Node(directory) if is_mkdir && self.dice.random_bool(0.5) => {
                    self.fill_under_acl(directory).await
                }
                _ => {}
            }
        }
        let pause = if self.dice.random_bool(0.1) { 200 } else { 8 };
        let pause = Duration::from_micros(self.dice.random_range(0..pause * 1000)) * self.workload.leisure();
        tokio::time::sleep(pause).await;
    }

    /// Makes random calls in its own client's directories, and sometimes reads a directory of any client.
    async fn use_own_directories(&mut self) {
        if self.own_directories.is_empty() {
            let name = format!("home{}", self.life.client);
            self.record(Call::MakeDirectory { directory: ROOT, name: name.clone() }).await;
            if let Reply::Node(home) = self.record(Call::Lookup { directory: ROOT, name }).await {
                self.own_directories.push(home);
            }
        } else if self.dice.random_bool(0.05) {
            let directory = self.workload.directory(&mut self.dice);
            self.inspect_directory(directory).await;
        } else {
            self.do_anything().await;
        }
    }

    /// Writes an unnamed file, and then gives it a name.
    async fn publish(&mut self) {
        let (directory, name) = (self.directory(), self.file_name());
        let mounted = self.mount.enter().await;
        let Ok((InodeId(inode), handle)) = mounted.create_unnamed(RequestId::random(), InodeId(directory)).await else {
            return;
        };
        drop(mounted);
        self.open.insert(inode, handle);
        let (value, cells) = self.workload.content(2, &mut self.dice);
        self.record(Call::Write { inode, cell: 0, cells, value }).await;
        self.record(Call::Publish { inode, directory, name }).await;
        self.open.remove(&inode);
        self.mount.enter().await.release(handle);
    }

    /// Writes files into a new directory while its default ACL comes and goes. The directory is probably still
    /// delegated to this client. The history does not record ACLs.
    async fn fill_under_acl(&mut self, directory: Inode) {
        for number in 0..FILE_NAMES {
            if number == 0 || self.dice.random_bool(0.25) {
                let is_set = number == 0 || self.dice.random_bool(0.3);
                let mounted = self.mount.enter().await;
                let set = mounted.set_default_acl(RequestId::random(), InodeId(directory), is_set);
                drop(tokio::time::timeout(CALL_TIMEOUT, set).await);
            }
            let create = Call::Create { directory, name: format!("f{number}"), exclusive: true };
            if let Reply::Node(inode) = self.record(create).await {
                let (value, cells) = self.workload.content(1, &mut self.dice);
                self.record(Call::Write { inode, cell: 0, cells, value }).await;
            }
        }
    }

    /// Creates a file, then writes to another worker's file in each round. All workers begin a round at the same moment.
    async fn swap_files(&mut self) {
        let Some(own) = self.create_own_file().await else { return };
        while self.workload.activity() == Activity::SwapFiles {
            let round = next_round().await;
            let inode = self.workload.swapped_file((self.life.client, own), round as usize);
            for cell in (0..MAX_CELLS - 4).step_by(2) {
                let (value, cells) = self.workload.content(1, &mut self.dice);
                self.record(Call::Write { inode, cell, cells, value }).await;
            }
            if self.open.contains_key(&inode) {
                self.record(Call::Sync { inode }).await;
            }
        }
    }

    /// Creates a file, then stores each round's content in it and truncates it. When a commit is late, the block that it
    /// refers to has been committed by the others, has lost its references and has been deleted.
    async fn share_content(&mut self) {
        let Some(inode) = self.create_own_file().await else { return };
        // One write must fit into one commit. With the production limits, every write does.
        let commit_bytes = tunables().extents_per_message as u64 * tunables().block_bytes;
        let cells = u64::from(MAX_CELLS).min(commit_bytes / self.workload.cell_bytes as u64) as u32;
        while self.workload.activity() == Activity::ShareContent {
            // The block of an earlier round has no references, and may be condemned while it is stored again.
            let earlier = if self.dice.random_bool(0.5) { self.dice.random_range(1..=EARLIER_ROUNDS) } else { 0 };
            let value = self.workload.shared_value(next_round().await - earlier);
            self.record(Call::Write { inode, cell: 0, cells, value }).await;
            if self.open.contains_key(&inode) {
                self.record(Call::Sync { inode }).await;
            }
            self.record(Call::Truncate { inode, cells: 0 }).await;
        }
    }

    /// Writes a burst of cells to the file that all workers share, and then reads the file a few times. The bursts of
    /// all workers begin at the same moment and have different lengths.
    async fn stream(&mut self) {
        let create = Call::Create { directory: ROOT, name: STREAMED_FILE.into(), exclusive: false };
        let Reply::Node(inode) = self.record(create).await else {
            next_round().await;
            return;
        };
        let first = self.life.client * STREAM_CELLS % MAX_CELLS;
        while self.workload.activity() == Activity::Stream {
            next_round().await;
            for number in 0..self.dice.random_range(10..80) {
                let (value, _) = self.workload.content(1, &mut self.dice);
                self.record(Call::Write { inode, cell: first + number % STREAM_CELLS, cells: 1, value }).await;
                tokio::time::sleep(Duration::from_millis(u64::from(number % 2))).await;
            }
            if self.open.contains_key(&inode) {
                self.record(Call::Sync { inode }).await;
            }
            for _ in 0..3 {
                tokio::time::sleep(Duration::from_millis(self.dice.random_range(0..150))).await;
                self.record(Call::Read { inode, cell: 0, cells: MAX_CELLS }).await;
            }
        }
    }

    async fn create_own_file(&mut self) -> Option<Inode> {
        let name = format!("f{}", self.dice.random::<u32>());
        match self.record(Call::Create { directory: ROOT, name, exclusive: true }).await {
            Reply::Node(own) => Some(own),
            _ => None,
        }
    }

    /// Looks up the names of files or of directories in the root, creates or removes one, and pauses.
    async fn watch(&mut self, directories: bool) {
        let (mut found, prefix) = (Vec::new(), if directories { "d" } else { "f" });
        for name in (0..FILE_NAMES).map(|number| format!("{prefix}{number}")) {
            let reply = self.record(Call::Lookup { directory: ROOT, name: name.clone() }).await;
            found.push((name, matches!(reply, Reply::Node(_))));
        }
        let change = match found.swap_remove(self.dice.random_range(0..found.len())) {
            (name, true) if directories => Call::RemoveDirectory { directory: ROOT, name },
            (name, false) if directories => Call::MakeDirectory { directory: ROOT, name },
            (name, true) => Call::Unlink { directory: ROOT, name },
            (name, false) => Call::Create { directory: ROOT, name, exclusive: true },
        };
        self.record(change).await;
        tokio::time::sleep(Duration::from_millis(self.dice.random_range(50..800))).await;
    }

    async fn inspect(&mut self) {
        for inode in self.open.keys().copied().collect::<Vec<_>>() {
            self.record(Call::Sync { inode }).await;
        }
        self.store_everything().await;
        for directory in self.workload.directories() {
            self.inspect_directory(directory).await;
        }
    }

    /// Syncs a directory until that succeeds. No revocation excuses a missing change of this client afterwards.
    async fn store_everything(&mut self) {
        let workload = &self.workload;
        loop {
            let (mounted, begun) = (self.mount.enter().await, workload.history.moment());
            match mounted.sync_directory(RequestId::random()).await {
                Ok(()) => {
                    workload.unsent.synced(self.life, &workload.history);
                    return workload.revocations.synced(self.life, begun, &workload.history);
                }
                Err(ClientError::TimedOut { .. } | ClientError::SessionEnded { .. }) => {}
                Err(error) if workload.is_loss(self.life, &error) => {}
                Err(error) => return workload.history.broken(format!("fsync of a directory failed: {error}")),
            }
            drop(mounted);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn inspect_directory(&mut self, directory: Inode) {
        let Reply::Entries(entries) = self.record(Call::List { directory }).await else { return };
        for (_, inode) in entries.into_iter().filter(|(name, _)| name.starts_with('f')) {
            self.record(Call::Stat { inode }).await;
            self.record(Call::Size { inode }).await;
            self.record(Call::Read { inode, cell: 0, cells: MAX_CELLS * 2 }).await;
        }
    }

    /// Returns a directory that the worker may change.
    fn directory(&mut self) -> Inode {
        self.own_directories.choose(&mut self.dice).copied().unwrap_or_else(|| self.workload.directory(&mut self.dice))
    }

    fn file_name(&mut self) -> String {
        format!("f{}", self.dice.random_range(0..FILE_NAMES))
    }

    fn directory_name(&mut self) -> String {
        format!("d{}", self.dice.random_range(0..3))
    }

    /// Picks a file that is open or that a lookup finds now. Real programs have no other way to reach a file.
    async fn file(&mut self) -> Option<Inode> {
        let open = self.open.keys().nth(self.dice.random_range(0..MAX_OPEN)).copied();
        if open.is_some() && self.dice.random_bool(0.5) {
            return open;
        }
        let (directory, name) = (self.directory(), self.file_name());
        match self.record(Call::Lookup { directory, name }).await {
            Reply::Node(inode) => Some(inode),
            _ => open,
        }
    }

    async fn choose(&mut self) -> Option<Call> {
        let directory = self.directory();
        let (name, directory_name) = (self.file_name(), self.directory_name());
        let weight = self.dice.random_range(0..100);
        let cells = self.dice.random_range(1..=4);
        let cell = self.dice.random_range(0..MAX_CELLS - cells);
        Some(match weight {
            0..4 => Call::MakeDirectory { directory, name: directory_name },
            4..16 => Call::Create { directory, name, exclusive: self.dice.random_bool(0.5) },
            16..38 => {
                let inode = self.file().await?;
                self.choose_write(inode, cell, cells)
            }
            38..52 => match (self.file().await?, self.dice.random_bool(0.5)) {
                (inode, true) => Call::Read { inode, cell: 0, cells: MAX_CELLS * 2 },
                (inode, false) => Call::Read { inode, cell, cells },
            },
            52..57 => Call::Size { inode: self.file().await? },
            57..62 => Call::Stat { inode: self.file().await? },
            62..65 => Call::ChangeMode { inode: self.file().await?, mode: 0o600 + self.dice.random_range(0..8) },
            65..73 => Call::Lookup { directory, name },
            73..79 => Call::List { directory },
            79..83 => Call::Unlink { directory, name },
            83..86 => Call::RemoveDirectory { directory, name: directory_name },
            86..89 => {
                let to = (self.directory(), self.directory_name());
                Call::Rename { from: (directory, directory_name), to }
            }
            89..95 => {
                let to = (self.directory(), self.file_name());
                Call::Rename { from: (directory, name), to }
            }
            _ => Call::Link { inode: self.file().await?, directory, name },
        })
    }

    fn choose_write(&mut self, inode: Inode, cell: u32, cells: u32) -> Call {
        let (value, cells) = self.workload.content(cells, &mut self.dice);
        match self.dice.random_range(0..10) {
            0..2 => Call::Append { inode, cells: cells.min(2), value },
            2 => Call::Truncate { inode, cells: cell.min(8) },
            3..5 if self.open.contains_key(&inode) => Call::Sync { inode },
            _ => Call::Write { inode, cell, cells, value },
        }
    }

    /// Performs a call and records it. The call has a timeout, as in the FUSE adapter of a real mount.
    async fn record(&mut self, call: Call) -> Reply {
        let mounted = self.mount.enter().await;
        let history = self.workload.history.clone();
        let request = RequestId::random();
        let place = history.begin(self.life, call.clone());
        let made_before = self.workload.unsent.made(self.life);
        self.workload.asked(request, place);
        self.workload.revocations.note_call(self.life, &call, place);
        let begun = self.workload.waits.now();
        let done = tokio::time::timeout(CALL_TIMEOUT, self.perform(&mounted, request, &call)).await;
        let has_timed_out = match &done {
            // A listing of a directory that has changed meanwhile reports a timeout of zero.
            Ok(answer) => matches!(answer, Err(ClientError::TimedOut { waited, .. }) if !waited.is_zero()),
            Err(_) => true,
        };
        self.workload.waits.ended(self.life.client, begun, has_timed_out);
        let known = match done {
            Ok(Ok(reply)) => Some(reply),
            Ok(Err(error)) => {
                if !call.reads() && self.workload.is_loss(self.life, &error) {
                    self.damaged = call.file();
                }
                self.workload.failure(self.life, &call, &error)
            }
            Err(_) => Some(Reply::Unknown),
        };
        let reply = known.clone().unwrap_or(Reply::Unknown);
        self.learn(&call, &reply);
        history.end(place, reply.clone());
        if known.is_none() {
            history.retract(place);
        }
        self.workload.unsent.finished(self.life, &call, place, made_before, &history);
        self.workload.revocations.note_call(self.life, &call, place);
        if self.workload.has_session_ended(self.life) {
            std::future::pending::<()>().await;
        }
        reply
    }

    fn learn(&mut self, call: &Call, reply: &Reply) {
        match (call, reply) {
            (Call::MakeDirectory { .. }, Reply::Node(inode)) => {
                self.workload.remember_directory(*inode);
                if !self.own_directories.is_empty() {
                    self.own_directories.truncate(MAX_OWN_DIRECTORIES - 1);
                    self.own_directories.insert(1, *inode);
                }
            }
            (Call::List { directory }, Reply::Refused(_)) => self.workload.forget_directory(*directory),
            _ => {}
        }
    }

    async fn perform(&mut self, mounted: &Mounted, request: RequestId, call: &Call) -> Answer {
        let cell_bytes = self.workload.cell_bytes as u64;
        match call {
            Call::Create { directory, name, exclusive } => {
                let logged = mounted.filesystem.delegations.log_position().made;
                let (inode, handle) = mounted.create(request, InodeId(*directory), name_of(name), *exclusive).await?;
                if let Some(made) = mounted.filesystem.cache.try_attributes(inode) {
                    self.workload.look_at_acl(&made);
                    if made.xattrs.access_acl && mounted.filesystem.delegations.log_position().made > logged {
                        self.workload.reached("local create under a default ACL");
                    }
                }
                if self.dice.random_bool(0.5) {
                    self.keep(mounted, inode.0, handle);
                } else {
                    mounted.release(handle);
                }
                Ok(Reply::Node(inode.0))
            }
            Call::MakeDirectory { directory, name } => {
                let inode = mounted.make_directory(request, InodeId(*directory), name_of(name)).await?;
                Ok(Reply::Node(inode.0))
            }
            Call::Unlink { directory, name } => {
                mounted.unlink(request, InodeId(*directory), name_of(name)).await.map(|()| Reply::Done)
            }
            Call::RemoveDirectory { directory, name } => {
                mounted.remove_directory(request, InodeId(*directory), name_of(name)).await.map(|()| Reply::Done)
            }
            Call::Rename { from, to } => {
                let (old, new) = ((InodeId(from.0), name_of(&from.1)), (InodeId(to.0), name_of(&to.1)));
                mounted.rename(request, old, new).await.map(|()| Reply::Done)
            }
            Call::Link { inode, directory, name } => {
                let (inode, directory) = (InodeId(*inode), InodeId(*directory));
                mounted.link(request, inode, directory, name_of(name)).await.map(|()| Reply::Done)
            }
            Call::Publish { inode, directory, name } => {
                let (inode, directory) = (InodeId(*inode), InodeId(*directory));
                mounted.publish(request, inode, directory, name_of(name)).await.map(|()| Reply::Done)
            }
            Call::Lookup { directory, name } => {
                let inode = mounted.lookup(request, InodeId(*directory), name_of(name)).await?;
                Ok(Reply::Node(inode.0))
            }
            Call::List { directory } => {
                let entries = mounted.list(request, InodeId(*directory)).await?;
                Ok(Reply::Entries(entries.into_iter().map(|(name, inode)| (name, inode.0)).collect()))
            }
            Call::Stat { inode } => {
                let attributes = mounted.stat(request, InodeId(*inode)).await?;
                self.workload.look_at_times(&attributes);
                self.workload.look_at_acl(&attributes);
                Ok(Reply::Attributes(attributes.mode, attributes.links))
            }
            Call::Size { inode } => {
                let size = mounted.stat(request, InodeId(*inode)).await?.size;
                Ok(Reply::Size((size / cell_bytes) as u32))
            }
            Call::ChangeMode { inode, mode } => {
                let changes = AttributeChanges { mode: Some(*mode), ..AttributeChanges::default() };
                mounted.set_attributes(request, InodeId(*inode), changes).await.map(|()| Reply::Done)
            }
            Call::Truncate { inode, cells } => {
                let size = Some(u64::from(*cells) * cell_bytes);
                let changes = AttributeChanges { size, ..AttributeChanges::default() };
                mounted.set_attributes(request, InodeId(*inode), changes).await.map(|()| Reply::Done)
            }
            Call::Write { inode, cell, cells, value } => {
                let bytes = cells::fill(*value, *cells, self.workload.cell_bytes);
                self.write(mounted, request, *inode, Some(u64::from(*cell) * cell_bytes), bytes).await
            }
            Call::Append { inode, cells, value } => {
                let bytes = cells::fill(*value, *cells, self.workload.cell_bytes);
                self.write(mounted, request, *inode, None, bytes).await
            }
            Call::Read { inode, cell, cells } => self.read(mounted, request, InodeId(*inode), *cell, *cells).await,
            Call::Sync { inode } => {
                if let Some(handle) = self.open.get(inode) {
                    return mounted.flush(request, *handle, true).await.map(|()| Reply::Done);
                }
                let handle = mounted.open(request, InodeId(*inode), OpenOptions::default()).await?;
                let synced = mounted.flush(request, handle, true).await;
                mounted.release(handle);
                synced.map(|()| Reply::Done)
            }
            Call::Lose | Call::Cell { .. } | Call::Revoke { .. } | Call::Restore { .. } => Ok(Reply::Unknown),
        }
    }

    /// Keeps a file open, and closes another one if too many are open.
    fn keep(&mut self, mounted: &Mounted, inode: Inode, handle: u64) {
        let before = self.open.insert(inode, handle);
        let surplus = if self.open.len() > MAX_OPEN { self.open.pop_first().map(|(_, handle)| handle) } else { None };
        before.into_iter().chain(surplus).for_each(|handle| mounted.release(handle));
    }

    /// Writes to a file, or appends if there is no offset. A write uses an open handle if there is one. Otherwise the
    /// file is opened, and afterwards closed or kept open.
    async fn write(
        &mut self,
        mounted: &Mounted,
        request: RequestId,
        inode: Inode,
        at: Option<u64>,
        bytes: Vec<u8>,
    ) -> Answer {
        let (offset, append) = (at.unwrap_or(0), at.is_none());
        if let Some(open) = self.open.get(&inode).copied().filter(|_| !append) {
            return mounted.write(request, open, offset, bytes).await.map(|()| Reply::Done);
        }
        let syncs = inode.is_multiple_of(2);
        let options = OpenOptions { write: true, write_only: append || syncs, append, ..OpenOptions::default() };
        let number = mounted.open(request, InodeId(inode), options).await?;
        let written = mounted.write(request, number, offset, bytes).await;
        if !append && self.dice.random_bool(0.4) {
            self.keep(mounted, inode, number);
            return written.map(|()| Reply::Done);
        }
        let closed = match written {
            Ok(()) => mounted.flush(request, number, syncs).await,
            Err(error) => Err(error),
        };
        mounted.release(number);
        closed.map(|()| Reply::Done)
    }

    async fn read(&mut self, mounted: &Mounted, request: RequestId, inode: InodeId, cell: u32, cells: u32) -> Answer {
        let length = self.workload.cell_bytes;
        let bytes = mounted.read(request, inode, u64::from(cell) * length as u64, cells * length as u32).await?;
        match cells::values(&bytes, length) {
            Ok(values) => Ok(Reply::Cells(values)),
            Err(reason) => {
                self.workload.history.broken(format!("a read of inode {inode} from cell {cell} on: {reason}"));
                Ok(Reply::Unknown)
            }
        }
    }
}

fn name_of(name: &str) -> Name {
    Name::new(name.as_bytes().to_vec()).expect("names of the simulation are valid")
}
