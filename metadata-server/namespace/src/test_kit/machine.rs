//! A state machine over a sorted map, driven command by command. What an "entry" changes goes into
//! the map when the entry ends, so that reads meet both the overlay and the base.

use std::collections::{BTreeMap, btree_map};
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::Extent;
use cairn_proto::ids::{ClusterId, InodeId, RequestId, SessionId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{
    Attributes, Mutation, MutationResult, NewNode, OpenMode, Query, QueryResult, Stamp,
};
use cairn_proto::tunables::tunables;

use super::builders::{named, new_extent, registration, stamp, with_fences};
use crate::command::{Action, Command, Outcome};
use crate::keys::{self, KeyFields};
use crate::plan::plan;
use crate::read::{self, Direction};
use crate::records::{self, Open};
use crate::storage::{ReadView, StorageError, Transaction, Visit};
use crate::{answer, apply_within, cluster, condemned, invariants, migrate};

/// The base of a test.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Base(pub BTreeMap<Bytes, Bytes>);

impl Base {
    pub fn range(&self, from: &[u8], to: &[u8]) -> btree_map::Range<'_, Bytes, Bytes> {
        let to = to.max(from);
        self.0.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)))
    }

    /// Runs a transaction, and takes its changes in.
    pub fn transact<T>(&mut self, work: impl FnOnce(&mut Transaction<'_>) -> T) -> T {
        let mut tx = Transaction::new(&*self);
        let result = work(&mut tx);
        let changes = tx.into_changes();
        self.take_in(changes);
        result
    }

    pub fn take_in(&mut self, changes: BTreeMap<Bytes, Option<Bytes>>) {
        for (key, change) in changes {
            match change {
                Some(value) => self.0.insert(key, value),
                None => self.0.remove(&key),
            };
        }
    }
}

impl ReadView for Base {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        let _ = self.range(from, to).try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        let _ = self.range(from, to).rev().try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }
}

/// Applies commands, one entry each.
pub struct Machine {
    pub base: Base,
    pub max_removals: usize,
    pub clock: i64,
    /// The commands so far, if a test records them.
    pub log: Option<Vec<Command>>,
    sequences: BTreeMap<SessionId, u64>,
}

impl Machine {
    /// An initialized cluster of 1024 partitions.
    pub fn new() -> Self {
        Self::with(1024, 3)
    }

    pub fn with_session() -> (Self, SessionId) {
        let mut machine = Self::new();
        let session = machine.open_session();
        (machine, session)
    }

    /// An initialized cluster with so many partitions and replicas.
    pub fn with(partitions: u32, replicas: u8) -> Self {
        let mut machine = Self::in_first_format(partitions, replicas);
        while let Some(step) = migrate::next_step(&machine.base, migrate::STEP_RECORDS).unwrap() {
            machine.act(step);
        }
        machine
    }

    pub(crate) fn in_first_format(partitions: u32, replicas: u8) -> Self {
        let mut machine = Self {
            base: Base::default(),
            max_removals: tunables().removals_per_command,
            clock: 1000,
            log: None,
            sequences: BTreeMap::new(),
        };
        machine.act(Action::Initialize { cluster: ClusterId(7), partitions, replicas });
        machine
    }

    /// Applies one command, a second after the one before.
    pub fn act(&mut self, action: Action) -> Outcome {
        self.clock += 1;
        let command = Command { time: self.now(), request: RequestId(1), action };
        if let Some(log) = &mut self.log {
            log.push(command.clone());
        }
        self.base.transact(|tx| apply_within(tx, &command, self.max_removals).unwrap())
    }

    /// Returns the time of the last command.
    pub fn now(&self) -> Timestamp {
        Timestamp { seconds: self.clock, nanos: 0 }
    }

    /// Registers a chunk server whose disks hold 1000 bytes each.
    pub fn register(&mut self, incarnation: u128, name: &str, disks: &[u128]) {
        let mut server = registration(incarnation, 7000, disks);
        (server.name, server.failure_domain) = (name.into(), String::new());
        server.disks.iter_mut().for_each(|disk| disk.capacity_bytes = 1000);
        self.act(Action::RegisterChunkServer(server));
    }

    /// Condemns at most so many of the blocks that have lost a reference.
    pub fn condemn(&mut self, limit: usize) -> Outcome {
        let blocks = condemned::unreferenced(&self.base, None, limit).unwrap();
        self.act(Action::CondemnBlocks { blocks })
    }

    pub fn open_session(&mut self) -> SessionId {
        match self.act(Action::OpenSession { client: "test".into(), slots: 4 }) {
            Outcome::Session { session, .. } => session,
            other => panic!("{other:?}"),
        }
    }

    /// A change in slot 0 with the next sequence.
    pub fn mutate(&mut self, session: SessionId, mutation: Mutation) -> Result<MutationResult, FsError> {
        let sequence = self.sequences.entry(session).or_insert(0);
        *sequence += 1;
        let stamp = stamp(session, 0, *sequence);
        match self.change(stamp, mutation) {
            Outcome::Mutated { result, .. } => result,
            other => panic!("{other:?}"),
        }
    }

    /// A mutation with all the fences that it needs; nobody has a file open without having registered.
    pub fn change(&mut self, stamp: Stamp, mutation: Mutation) -> Outcome {
        let pinned: Vec<_> = plan(&self.base, &mutation).unwrap().iter().map(|known| known.inode).collect();
        self.act(with_fences(stamp, mutation, &pinned, Some(&[])))
    }

    pub fn create(
        &mut self,
        session: SessionId,
        parent: InodeId,
        name: &str,
        node: NewNode,
        open: Option<OpenMode>,
    ) -> Attributes {
        let (mode, umask, uid, gid, exclusive) = (0o644, 0, 10, 20, true);
        let name = named(name);
        let exclusive_lease = false;
        let create = Mutation::Create { parent, name, node, mode, umask, uid, gid, exclusive, open, exclusive_lease };
        self.make_node(session, create).unwrap()
    }

    /// Applies a mutation whose result is a node, and returns the node's attributes.
    pub fn make_node(&mut self, session: SessionId, mutation: Mutation) -> Result<Attributes, FsError> {
        match self.mutate(session, mutation)? {
            MutationResult::Node { attributes, .. } => Ok(attributes),
            other => panic!("{other:?}"),
        }
    }

    /// Returns a commit of extents whose blocks were stored just now.
    pub fn stored_commit(&self, inode: InodeId, extents: Vec<Extent>, mtime: Option<Timestamp>) -> Mutation {
        let table = cluster::table_epoch(&self.base).unwrap();
        let generations = vec![condemned::watermark(&self.base).unwrap().generation; extents.len()];
        let extents = extents.into_iter().map(|extent| new_extent(extent, table.0, &[])).collect();
        let (append, minimum_size, clear_suid_sgid) = Default::default();
        Mutation::CommitStored { inode, extents, generations, append, minimum_size, mtime, clear_suid_sgid }
    }

    pub fn ask(&self, query: Query) -> Result<QueryResult, FsError> {
        answer(&self.base, &query).unwrap()
    }

    pub fn attributes(&self, inode: InodeId) -> Result<Attributes, FsError> {
        match self.ask(Query::Attributes { inode })? {
            QueryResult::Attributes(attributes) => Ok(attributes),
            other => panic!("{other:?}"),
        }
    }

    /// The whole state must hold together.
    pub fn check(&self) {
        let violations = invariants::check(&self.base).unwrap();
        assert!(violations.is_empty(), "{violations:#?}");
    }
}

/// Clusters as earlier releases ran them.
#[cfg(test)]
impl Machine {
    pub(crate) fn at_level(level: u32) -> Self {
        let mut machine = Self::in_first_format(1024, 3);
        machine.raise_to(level);
        machine
    }

    pub(crate) fn raise_to(&mut self, level: u32) {
        self.act(Action::RaiseFeatureLevel { level });
    }
}

/// Sessions that have a file open for writing, by number.
pub fn writers_of(view: &dyn ReadView, inode: InodeId) -> Vec<SessionId> {
    let mut writers = Vec::new();
    read::scan(view, keys::opens(inode), Direction::Forward, &mut |key, value| {
        let mut fields = KeyFields::of(key);
        fields.u64()?;
        let session = SessionId(fields.u64()?);
        if records::decode::<Open>(value)?.writers > 0 {
            writers.push(session);
        }
        Ok(ControlFlow::Continue(()))
    })
    .unwrap();
    writers
}
