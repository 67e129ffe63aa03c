//! Observes every command that a metadata server applies, and runs the invariants about commands. The observer sits
//! between Raft and the namespace, and changes nothing unless a bug is planted.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_meta::namespace::command::{Action, Command, Outcome};
use cairn_meta::namespace::{self, claims};
use cairn_meta::raft::StateMachineLogic;
use cairn_meta::storage::engine::Changes;
use cairn_meta::storage::{ReadView, StorageError, Transaction};
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::metadata::{Mutation, Placement, Query, QueryResult};
use parking_lot::Mutex;

use crate::commits::singles;
use crate::invariants::durable_blocks::DurableBlocks;
use crate::invariants::durable_log::DurableLog;
use crate::invariants::ended_sessions::EndedSessions;
use crate::invariants::equal_states::{Applied, EqualStates};
use crate::planted::Planted;
use crate::planted_collection;
use crate::planted_defrag;
use crate::planted_session_end::Reopened;
use crate::workload::Workload;

/// Shared by all metadata servers.
pub(crate) struct Observer {
    states: Mutex<EqualStates>,
    ended: Mutex<EndedSessions>,
    blocks: DurableBlocks,
    log: DurableLog,
    violations: Mutex<Vec<String>>,
    workload: Arc<Workload>,
    planted: Option<Planted>,
}

/// The state machine logic of one server.
pub(crate) struct Observed {
    node: usize,
    observer: Arc<Observer>,
    reopened: Arc<Mutex<Reopened>>,
}

impl Observer {
    pub(crate) fn new(
        blocks: DurableBlocks,
        log: DurableLog,
        workload: Arc<Workload>,
        planted: Option<Planted>,
    ) -> Arc<Self> {
        Arc::new(Self {
            states: Mutex::default(),
            ended: Mutex::default(),
            blocks,
            log,
            violations: Mutex::default(),
            workload,
            planted,
        })
    }

    /// Returns the logic for one machine. Its state survives crashes.
    pub(crate) fn logic(self: &Arc<Self>, node: usize) -> Arc<Observed> {
        Arc::new(Observed { node, observer: self.clone(), reopened: Arc::default() })
    }

    /// Returns the violations found so far.
    pub(crate) fn violations(&self) -> Vec<String> {
        self.violations.lock().clone()
    }

    fn note(&self, violation: Option<String>) {
        self.violations.lock().extend(violation);
    }

    /// Returns whether no server has applied the command before.
    fn watch(
        &self,
        node: usize,
        command: &Command,
        renamed: Option<InodeId>,
        outcome: &Outcome,
        changes: &Changes,
    ) -> bool {
        let Applied { is_new, position, violation } = self.states.lock().applied(node, command, outcome, changes);
        self.note(violation);
        let violation = self.ended.lock().applied(position, command, outcome, changes);
        self.note(violation);
        if is_new {
            tracing::debug!(?command, ?outcome, "first applied");
            self.note(self.log.applied(command));
            let violation = self.blocks.applied(command, outcome);
            self.note(violation);
            if let (Some(inode), Outcome::Mutated { result: Ok(_), .. }) = (renamed, outcome) {
                self.workload.renames(command.request, inode.0);
            }
        }
        is_new
    }

    /// Runs the invariants about committed states. `view` is the state after a command that no server has applied
    /// before.
    fn check_state(&self, view: &dyn ReadView, command: &Command, outcome: &Outcome) -> Result<(), StorageError> {
        self.note(self.workload.silences.applied(view, command, outcome)?);
        let Action::Mutate { stamp, mutation, .. } = &command.action else { return Ok(()) };
        let jobs = &self.workload.jobs;
        jobs.rewritten.applied(view)?;
        for violation in jobs.markers.applied(view, &jobs.rewritten)? {
            self.workload.reached("stored marker");
            self.note(violation);
        }
        if let Mutation::Flush { inode, placement: Placement::Appended, .. } = mutation
            && claims::is_held(view, stamp.session, *inode)?
        {
            self.workload.reached("append after an expiry");
        }
        Ok(())
    }

    /// Tells the workload what a command has done to a session. `view` is the state after the command.
    fn follow_session(&self, view: &dyn ReadView, command: &Command, outcome: &Outcome) -> Result<(), StorageError> {
        let mut given_up = Vec::new();
        let session = match &command.action {
            Action::ExpireSession { session } => {
                self.workload.revoked(*session, true);
                *session
            }
            Action::EndSession { session } => {
                self.workload.session_ended(*session);
                return Ok(());
            }
            Action::ExpireLocks { session } => {
                self.workload.revoked(*session, false);
                if let Some(life) = self.workload.life_of(*session) {
                    self.workload.reached("expired locks");
                    self.workload.revocations.expire_locks(life);
                }
                *session
            }
            Action::ResumeSession { session, .. } => *session,
            Action::Mutate { stamp, mutation, .. } => {
                for single in singles(mutation) {
                    if let (Mutation::GiveUpExclusive { inodes }, Outcome::Mutated { remembered: false, .. }) =
                        (single, outcome)
                    {
                        given_up.extend(inodes.iter().map(|inode| inode.0));
                    }
                }
                stamp.session
            }
            _ => return Ok(()),
        };
        if let Some(life) = self.workload.life_of(session) {
            self.workload.revocations.applied(life, &given_up, claimed(view, session)?, &self.workload.history);
        }
        Ok(())
    }
}

/// Returns the inodes on which a session has claims.
fn claimed(view: &dyn ReadView, session: SessionId) -> Result<BTreeSet<u64>, StorageError> {
    Ok(claims::of_session(view, session)?.into_iter().map(|inode| inode.0).collect())
}

impl StateMachineLogic for Observed {
    fn apply(&self, tx: &mut Transaction<'_>, command: &Command) -> Result<Outcome, StorageError> {
        let renamed = renamed(&*tx, command);
        let (outcome, changes) = {
            let mut own = Transaction::new(&*tx);
            let outcome = match self.observer.planted {
                Some(Planted::FlushAfterSessionEnd) => self.reopened.lock().apply(&mut own, command)?,
                Some(Planted::CommitSkipsFloor) => namespace::apply(&mut own, &planted_collection::newest(command))?,
                Some(Planted::DefragWithoutComparison) => {
                    namespace::apply(&mut own, &planted_defrag::without_comparison(&*tx, command)?)?
                }
                _ => namespace::apply(&mut own, command)?,
            };
            (outcome, own.into_changes())
        };
        let is_new = self.observer.watch(self.node, command, renamed, &outcome, &changes);
        for (key, change) in changes {
            match change {
                Some(value) => tx.put(key, value),
                None => tx.delete(key),
            }
        }
        if is_new {
            self.observer.check_state(&*tx, command, &outcome)?;
            self.observer.follow_session(&*tx, command, &outcome)?;
        }
        Ok(outcome)
    }
}

/// Returns the inode that a rename command is about to rename.
fn renamed(view: &dyn ReadView, command: &Command) -> Option<InodeId> {
    let Action::Mutate { mutation: Mutation::Rename { parent, name, .. }, .. } = &command.action else { return None };
    match namespace::answer(view, &Query::Lookup { parent: *parent, name: name.clone() }) {
        Ok(Ok(QueryResult::Attributes(found))) => Some(found.inode),
        _ => None,
    }
}
