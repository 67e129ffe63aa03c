//! Applies committed entries. A batch of entries becomes one transaction, which the engine commits together with the
//! log position before any response is sent. Any error here is fatal for the server, which never continues with a state
//! that it cannot trust. This module provides no durability itself: after a crash, the engine returns to its last flush
//! and the remaining entries are replayed from the log.

use std::io;
use std::sync::Arc;

use cairn_proto::clock::HybridClock;
use cairn_proto::tunables::tunables;
use futures::{Stream, StreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::command_counts::CommandCounts;
use super::log::entry_bytes;
use super::logic::StateMachineLogic;
use super::metrics;
use super::slowest_commands::{CommandTimes, SlowestCommands};
use super::snapshot_directory::SnapshotDirectory;
use super::state_store::{Applied, StateStore};
use super::types::{Entry, LogId, OutcomeBatch, SnapshotMeta, StoredMembership, TypeConfig};
use crate::stalls::{self, Activity};
use cairn_meta_namespace::storage::Transaction;

/// A batch of entries is applied once it contains this many bytes of commands.
const RUN_BYTES: usize = 2 << 20;

/// The state machine as openraft sees it.
#[derive(Clone)]
pub struct StateMachine {
    store: Arc<StateStore>,
    logic: Arc<dyn StateMachineLogic>,
    clock: Arc<HybridClock>,
    applied: Applied,
    slowest: Arc<Mutex<SlowestCommands>>,
}

type Item = (Entry, Option<ApplyResponder<TypeConfig>>);

impl StateMachine {
    /// Creates a state machine that resumes from the state on disk.
    pub fn new(store: Arc<StateStore>, logic: Arc<dyn StateMachineLogic>, clock: Arc<HybridClock>) -> io::Result<Self> {
        let applied = store.applied()?;
        clock.observe(applied.time);
        Ok(Self { store, logic, clock, applied, slowest: Arc::default() })
    }

    /// Applies entries on another thread, so that the Raft core can handle heartbeats during a long command or disk
    /// stall.
    async fn apply_apart(&mut self, run: Vec<Item>) -> io::Result<()> {
        let mut machine = self.clone();
        let applying = cairn_runtime::blocking::run(move || machine.apply_run(run).map(|()| machine.applied));
        self.applied = applying.await.map_err(io::Error::other)??;
        Ok(())
    }

    fn apply_run(&mut self, run: Vec<Item>) -> io::Result<()> {
        let mut entries = run.into_iter();
        while entries.len() > 0 {
            self.apply_transaction(&mut entries)?;
        }
        Ok(())
    }

    /// Applies entries until none are left or the transaction has become large. The size of the transaction is checked
    /// because even a short command can delete thousands of keys.
    fn apply_transaction(&mut self, entries: &mut impl Iterator<Item = Item>) -> io::Result<()> {
        let (start, applying) = (Instant::now(), stalls::begin(Activity::Apply));
        let mut applied = self.applied.clone();
        let engine = self.store.engine();
        let view = engine.view();
        let mut tx = Transaction::new(&*view);
        let (mut answers, mut counts) = (Vec::new(), CommandCounts::default());
        let mut times = CommandTimes::default();
        while tx.changed_keys() < tunables().transaction_keys
            && let Some((entry, responder)) = entries.next()
        {
            applied.last = Some(entry.log_id());
            let mut outcomes = Vec::new();
            match &entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Membership(membership) => {
                    applied.membership = StoredMembership::new(Some(entry.log_id()), membership.clone());
                }
                EntryPayload::Normal(batch) => {
                    let commands = batch.commands().map_err(io::Error::other)?;
                    outcomes.reserve(commands.len());
                    if let Some(earliest) = commands.iter().map(|command| command.time).min() {
                        self.store.note_stamp(earliest);
                    }
                    for command in commands {
                        applied.time = applied.time.max(command.time);
                        let (begun, keys_before) = (Instant::now(), tx.changed_keys());
                        let outcome = self.logic.apply(&mut tx, command).map_err(io::Error::other)?;
                        times.add(&command.action, begun.elapsed(), tx.changed_keys().saturating_sub(keys_before));
                        counts.add(&command.action, &outcome);
                        outcomes.push(outcome);
                    }
                    self.store.count_applied(entry_bytes(&entry));
                }
            }
            answers.push((responder, outcomes));
        }
        self.clock.observe(applied.time);
        let changes = tx.into_changes();
        let keys = changes.len();
        // The view is dropped before the commit. An engine must preserve the data that an open view shows. With the
        // view still open, the in-memory engine would have to copy the whole state.
        drop((view, applying));
        // The commit counts as waiting for the disk, because the engine stalls writes when its disk cannot keep up.
        let waiting = (self.store.disk_wait().begin(), stalls::begin(Activity::Write));
        let committing = Instant::now();
        engine.commit(changes, &applied.mark()?).map_err(io::Error::other)?;
        let write = committing.elapsed();
        self.slowest.lock().record(&times, write, metrics::slowest_command);
        drop(waiting);
        self.applied = applied;
        metrics::applied(start.elapsed(), &counts, keys);
        let mut durations = times.durations(write).map(|(_, took)| took);
        for (responder, outcomes) in answers {
            let outcomes = OutcomeBatch(outcomes.into_iter().zip(&mut durations).collect());
            if let Some(responder) = responder {
                responder.send(outcomes);
            }
        }
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Arc<SnapshotDirectory>;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied.last, self.applied.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut run: Vec<Item> = Vec::new();
        let mut bytes = 0;
        while let Some(item) = entries.next().await {
            let item = item?;
            if let EntryPayload::Normal(batch) = &item.0.payload {
                bytes += batch.encoded_bytes();
            }
            run.push(item);
            if bytes >= RUN_BYTES {
                self.apply_apart(std::mem::take(&mut run)).await?;
                bytes = 0;
            }
        }
        let result = self.apply_apart(run).await;
        if let Err(error) = &result {
            tracing::error!(%error, "the state machine cannot continue; this server stops serving requests");
        }
        result
    }

    /// Takes the snapshot here instead of in the builder, because openraft applies no entries during this call. The
    /// builder only returns the finished snapshot.
    async fn get_snapshot_builder(&mut self) -> Builder {
        let store = self.store.clone();
        let snapshot = cairn_runtime::blocking::run(move || store.take_snapshot()).await;
        metrics::snapshot("made");
        Builder { snapshot: Some(snapshot.unwrap_or_else(|panic| Err(io::Error::other(panic)))) }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Arc<SnapshotDirectory>,
    ) -> Result<(), io::Error> {
        let (store, meta) = (self.store.clone(), meta.clone());
        tracing::info!(%meta, "installing a snapshot");
        let installed = cairn_runtime::blocking::run(move || store.install(&meta, &snapshot)).await;
        installed.unwrap_or_else(|panic| Err(io::Error::other(panic)))?;
        self.applied = self.store.applied()?;
        self.clock.observe(self.applied.time);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf>, io::Error> {
        let store = self.store.clone();
        Ok(cairn_runtime::blocking::run(move || store.snapshot_to_send())
            .await
            .map_err(io::Error::other)??
            .map(describe))
    }
}

/// openraft's type for a snapshot.
pub(super) type SnapshotOf = openraft::type_config::alias::SnapshotOf<TypeConfig, Arc<SnapshotDirectory>>;

pub(super) fn describe(directory: Arc<SnapshotDirectory>) -> SnapshotOf {
    Snapshot { meta: directory.meta().clone(), snapshot: directory }
}

/// A snapshot builder that holds a snapshot which has already been taken.
pub struct Builder {
    snapshot: Option<io::Result<Arc<SnapshotDirectory>>>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Arc<SnapshotDirectory>;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf, io::Error> {
        match self.snapshot.take() {
            Some(snapshot) => snapshot.map(describe),
            None => Err(io::Error::other("a snapshot builder was used twice")),
        }
    }
}
