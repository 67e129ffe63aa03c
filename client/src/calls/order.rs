//! Orders calls after those that are late. The kernel orders the requests for an inode only until their responses, but a
//! change can take effect after its request has failed. A late removal, write or unlock could then undo what the
//! application has done since.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::context::Deadline;
use crate::cluster::ClientError;

/// Calls in progress, by the subjects that they change.
pub(crate) struct Order<S>(Mutex<HashMap<S, Vec<watch::Receiver<Deadline>>>>);

/// The place of a call in an order. Dropping it lets the calls that wait for it continue.
pub(crate) struct Place<S: Eq + Hash> {
    order: Arc<Order<S>>,
    subjects: Vec<S>,
    sender: watch::Sender<Deadline>,
}

/// The calls that were late at one moment. Nothing is ever sent on their channels, which close when the calls end.
#[derive(Clone, Default)]
pub(crate) struct Late(Vec<watch::Receiver<Deadline>>);

impl<S> Default for Order<S> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<S: Copy + Eq + Hash> Order<S> {
    /// Records that a call changes these subjects. Others follow it once `deadline` has passed.
    pub(crate) fn enter(self: &Arc<Self>, subjects: Vec<S>, deadline: Deadline) -> Place<S> {
        let (sender, mut calls) = (watch::Sender::new(deadline), self.0.lock());
        for subject in &subjects {
            calls.entry(*subject).or_default().push(sender.subscribe());
        }
        Place { order: self.clone(), subjects, sender }
    }

    /// Returns the calls that are late now, and that change any of these subjects.
    pub(crate) fn late(&self, subjects: impl IntoIterator<Item = S>) -> Late {
        let calls = self.0.lock();
        let all = subjects.into_iter().filter_map(|subject| calls.get(&subject)).flatten();
        all.filter(|call| call.borrow().has_passed()).cloned().collect()
    }

    /// Returns all calls that are late now.
    pub(crate) fn all_late(&self) -> Late {
        self.0.lock().values().flatten().filter(|call| call.borrow().has_passed()).cloned().collect()
    }
}

impl FromIterator<watch::Receiver<Deadline>> for Late {
    fn from_iter<I: IntoIterator<Item = watch::Receiver<Deadline>>>(calls: I) -> Self {
        Self(Vec::from_iter(calls))
    }
}

impl Late {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Waits until all of these calls have an outcome.
    pub(crate) async fn ended(&self) {
        for call in &self.0 {
            let _ = call.clone().changed().await;
        }
    }

    /// Works like [`Self::ended`], but fails after `limit`.
    pub(crate) async fn ended_within(&self, limit: Duration) -> Result<(), ClientError> {
        if self.is_empty() || cairn_runtime::pauses::timeout(limit, self.ended()).await.is_some() {
            return Ok(());
        }
        let tried = "an earlier change, which has timed out and has no outcome yet".to_owned();
        Err(ClientError::TimedOut { what: "wait for a change", waited: limit, tried })
    }
}

impl<S: Eq + Hash> Drop for Place<S> {
    fn drop(&mut self) {
        let (own, mut calls) = (self.sender.subscribe(), self.order.0.lock());
        for subject in self.subjects.drain(..) {
            let Some(mut others) = calls.remove(&subject) else { continue };
            others.retain(|call| !call.same_channel(&own));
            if !others.is_empty() {
                calls.insert(subject, others);
            }
        }
    }
}
