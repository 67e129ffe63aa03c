//! Remembers what the earlier attempts of a call have changed, so that a call that is repeated after an outage or in the
//! next session makes no change twice. Outside [`Outcomes::scope`], nothing is remembered.

use std::sync::Arc;

use cairn_proto::protocol::metadata::{Attributes, Mutation, MutationResult};
use parking_lot::Mutex;

use crate::handover::{Fate, SentMutation};

tokio::task_local! {
    static CURRENT: Outcomes;
}

/// The changes of one call. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Outcomes(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    is_repeated: bool,
    /// Whether the data of a WRITE has been buffered or committed.
    has_written: bool,
    /// The mutations of the current attempt.
    sent: Vec<(Mutation, SentMutation)>,
    /// The mutations that earlier attempts have applied.
    applied: Vec<(Mutation, MutationResult)>,
}

impl Outcomes {
    /// Runs one attempt.
    pub(crate) fn scope<F: Future>(&self, attempt: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), attempt)
    }

    /// Prepares another attempt. Returns false if the outcome of a mutation is unknown, so that the call must fail. A
    /// session that has ended must have its successor by now.
    pub(crate) fn prepare_repetition(&self) -> bool {
        let mut state = self.0.lock();
        state.is_repeated = true;
        for (mutation, sent) in std::mem::take(&mut state.sent) {
            match sent.fate() {
                Fate::Open(_) => return false,
                Fate::NotApplied | Fate::Applied(MutationResult::Node { created: false, .. }) => {}
                Fate::Applied(MutationResult::Committed { .. }) => state.has_written = true,
                // The exclusive lease has ended with its session.
                Fate::Applied(MutationResult::Node { attributes, created, .. }) => {
                    state.applied.push((mutation, MutationResult::Node { attributes, created, exclusive: false }));
                }
                Fate::Applied(result) => state.applied.push((mutation, result)),
            }
        }
        true
    }
}

fn with<T>(access: impl FnOnce(&mut State) -> T) -> Option<T> {
    CURRENT.try_with(|outcomes| access(&mut outcomes.0.lock())).ok()
}

/// Returns the record for a mutation that the current call is about to make, if the call can be repeated.
pub(crate) fn begin(mutation: &Mutation) -> Option<SentMutation> {
    with(|state| {
        let sent = SentMutation::default();
        state.sent.push((mutation.clone(), sent.clone()));
        sent
    })
}

/// Returns the result of a mutation that an earlier attempt has applied.
pub(crate) fn earlier_result(mutation: &Mutation) -> Option<MutationResult> {
    with(|state| state.applied.iter().find(|(earlier, _)| earlier == mutation).map(|(_, result)| result.clone()))?
}

/// Returns the inode that an earlier attempt has created.
pub(crate) fn created() -> Option<Attributes> {
    with(|state| {
        state.applied.iter().find_map(|(_, result)| match result {
            MutationResult::Node { attributes, .. } => Some(*attributes),
            _ => None,
        })
    })?
}

/// Returns whether an earlier attempt has applied a mutation. A call that can make its change in several ways must not
/// choose another one then.
pub(crate) fn has_applied() -> bool {
    with(|state| !state.applied.is_empty()) == Some(true)
}

/// Returns whether an earlier attempt of the current call has failed.
pub(crate) fn is_repeated() -> bool {
    with(|state| state.is_repeated) == Some(true)
}

/// Records that the current WRITE has buffered or committed its data.
pub(crate) fn note_write() {
    with(|state| state.has_written = true);
}

/// Returns whether the current WRITE has done so.
pub(crate) fn has_written() -> bool {
    with(|state| state.has_written) == Some(true)
}
