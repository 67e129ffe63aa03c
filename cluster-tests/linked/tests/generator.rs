//! Adds many small files to a stopped cluster, much faster than a mount could create them. The real state machine
//! creates the files in the state of one metadata server, without Raft, and the other servers get that state as a
//! snapshot.

use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use cairn_meta::namespace;
use cairn_meta::namespace::command::{Action, Command, Outcome};
use cairn_meta::raft::records::{AppliedRecord, Position};
use cairn_meta::raft::recovery;
use cairn_meta::raft::rocksdb_engine::RocksEngine;
use cairn_meta::raft::state_store::StateStore;
use cairn_meta::storage::{Mark, StorageEngine, Transaction};
use cairn_proto::clock::Timestamp;
use cairn_proto::codec;
use cairn_proto::extent::{Extent, ExtentContent, NewExtent};
use cairn_proto::ids::{InodeId, RequestId, SlotId, TableEpoch};
use cairn_proto::limits::INLINE_MAX_BYTES;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Mutation, MutationResult, NewNode, Stamp};

/// The number of files in a directory, and of such directories in their parent.
const FAN_OUT: u64 = 1000;
const CACHE_BYTES: usize = 256 << 20;
const COMPACTION_THREADS: usize = 2;

/// Returns the path of a generated file, relative to the root directory.
pub fn path(file: u64) -> String {
    format!("generated/{}/{}/file-{file}", file / FAN_OUT / FAN_OUT, file / FAN_OUT % FAN_OUT)
}

/// Returns the contents of a generated file, which cannot be compressed.
pub fn contents(file: u64, bytes: usize) -> Vec<u8> {
    let mut contents = vec![0; bytes];
    blake3::Hasher::new().update(&file.to_le_bytes()).finalize_xof().fill(&mut contents);
    contents
}

/// Creates `files` files of `bytes` bytes. `servers` are the data directories of all metadata servers, which must have
/// been stopped cleanly. The cluster is unusable if this function is interrupted.
pub fn generate(servers: &[PathBuf], files: u64, bytes: usize) -> anyhow::Result<()> {
    ensure!(bytes <= INLINE_MAX_BYTES, "a generated file has at most {INLINE_MAX_BYTES} bytes");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let open = RocksEngine::sized_opener(CACHE_BYTES, COMPACTION_THREADS);
    let (mut stores, mut ends) = (Vec::new(), Vec::new());
    for server in servers {
        ends.push(runtime.block_on(recovery::look(server))?);
        stores.push(StateStore::open(server, open.clone())?);
    }
    let last = ends.iter().max_by_key(|end| end.index).context("no data directory was given")?;
    ensure!(
        ends.iter().all(|end| end.term == last.term),
        "the cluster stopped in an election; start and stop it again"
    );
    stores.sort_by_key(|store| store.engine().durable_index());
    let source = stores.pop().context("no data directory was given")?;

    // The state gets a position beyond the end of every log, so each server discards its log when it starts. Otherwise
    // a new member could replay the log from its first entry, and would lack the generated files.
    let engine = source.engine();
    let mut applied: AppliedRecord = codec::decode(&engine.mark().context("the cluster has never run")?.detail)?;
    let index = last.index + 1;
    applied.last = Some(Position { term: last.term, index });
    fill(&*engine, &Mark { index, detail: codec::encode(&applied)?.into() }, applied.time, files, bytes)?;
    let snapshot = source.take_snapshot()?;
    Ok(stores.iter().try_for_each(|store| store.install(snapshot.meta(), &snapshot))?)
}

/// Creates the files, with one transaction for each directory.
fn fill(engine: &dyn StorageEngine, mark: &Mark, time: Timestamp, files: u64, bytes: usize) -> anyhow::Result<()> {
    let view = engine.view();
    let mut tx = Transaction::new(&*view);
    let mut session = Session::open(&mut tx, time)?;
    let top = session.create(&mut tx, InodeId::ROOT, "generated".into(), NewNode::Directory)?;
    engine.commit(tx.into_changes(), mark)?;
    drop(view);
    let mut parent = top;
    for number in 0..files.div_ceil(FAN_OUT) {
        let view = engine.view();
        let mut tx = Transaction::new(&*view);
        if number.is_multiple_of(FAN_OUT) {
            parent = session.create(&mut tx, top, (number / FAN_OUT).to_string(), NewNode::Directory)?;
        }
        let directory = session.create(&mut tx, parent, (number % FAN_OUT).to_string(), NewNode::Directory)?;
        for file in number * FAN_OUT..files.min((number + 1) * FAN_OUT) {
            let inode = session.create(&mut tx, directory, format!("file-{file}"), NewNode::File)?;
            if bytes > 0 {
                session.write(&mut tx, inode, contents(file, bytes).into())?;
            }
        }
        engine.commit(tx.into_changes(), mark)?;
    }
    let view = engine.view();
    let mut tx = Transaction::new(&*view);
    apply(&mut tx, time, Action::EndSession { session: session.stamp.session })?;
    Ok(engine.commit(tx.into_changes(), mark)?)
}

fn apply(tx: &mut Transaction<'_>, time: Timestamp, action: Action) -> anyhow::Result<Outcome> {
    Ok(namespace::apply(tx, &Command { time, request: RequestId(0), action })?)
}

/// The session that creates the files.
struct Session {
    stamp: Stamp,
    time: Timestamp,
}

impl Session {
    fn open(tx: &mut Transaction<'_>, time: Timestamp) -> anyhow::Result<Self> {
        match apply(tx, time, Action::OpenSession { client: "generator".into(), slots: 1 })? {
            Outcome::Session { session, epoch } => {
                Ok(Self { stamp: Stamp { session, epoch, slot: SlotId(0), sequence: 0 }, time })
            }
            other => bail!("cannot open a session: {other:?}"),
        }
    }

    fn mutate(
        &mut self,
        tx: &mut Transaction<'_>,
        inode: InodeId,
        mutation: Mutation,
    ) -> anyhow::Result<MutationResult> {
        self.stamp.sequence += 1;
        let (stamp, pinned) = (self.stamp, vec![inode]);
        match apply(tx, self.time, Action::Mutate { stamp, mutation, pinned, keep_open: None, taken_for: Vec::new() })?
        {
            Outcome::Mutated { result: Ok(result), .. } => Ok(result),
            other => bail!("cannot change inode {inode}: {other:?}; use a new cluster"),
        }
    }

    fn create(
        &mut self,
        tx: &mut Transaction<'_>,
        parent: InodeId,
        name: String,
        node: NewNode,
    ) -> anyhow::Result<InodeId> {
        let mutation = Mutation::Create {
            parent,
            name: Name::new(name)?,
            mode: if node == NewNode::Directory { 0o755 } else { 0o644 },
            node,
            umask: 0,
            uid: 0,
            gid: 0,
            exclusive: true,
            open: None,
            exclusive_lease: false,
        };
        match self.mutate(tx, parent, mutation)? {
            MutationResult::Node { attributes, .. } => Ok(attributes.inode),
            other => bail!("a create has the result {other:?}"),
        }
    }

    fn write(&mut self, tx: &mut Transaction<'_>, inode: InodeId, data: Bytes) -> anyhow::Result<()> {
        let extent = Extent { offset: 0, length: data.len() as u64, content: ExtentContent::Inline(data) };
        let extents = vec![NewExtent { extent, missed: Vec::new(), table: TableEpoch(0) }];
        let commit =
            Mutation::Commit { inode, extents, append: false, minimum_size: 0, mtime: None, clear_suid_sgid: false };
        self.mutate(tx, inode, commit).map(drop)
    }
}
