//! Derives the access list from this server's state, and enforces it on this server.

use std::sync::Arc;
use std::time::Duration;

use cairn_net::identity::Gate;
use cairn_proto::protocol::ServiceError;

use super::list_cache::{AccessLists, Lists};
use crate::errors::internal;
use crate::leader::context::{Context, broken};
use crate::leader::leadership::CurrentLeader;
use crate::namespace::access_list;
use crate::raft::MetadataGroup;

/// How often the state is checked for changes. The leader also checks right after each change that it makes.
const INTERVAL: Duration = Duration::from_millis(250);

/// Reads the access list from the state again if the list may have changed, and returns the list. The list of a large
/// cluster has over ten thousand entries, so it is read on another thread. Concurrent callers share that work.
pub(crate) async fn refresh(context: &Context, is_leader: bool) -> Result<Lists, ServiceError> {
    let (held, lineage) = (&context.access_lists, context.group.lineage());
    let wanted = access_list::change_counters(&*context.group.view()).map_err(broken)?;
    let refresh = Refresh::new(context, is_leader);
    let is_current = |read: &Option<[u64; 4]>| {
        let own = held.lists.borrow().whole.version();
        let has_caught_up = read.is_some_and(|read| (0..4).all(|at| read[at] >= wanted[at]));
        has_caught_up && own.lineage == lineage && refresh.gate.as_ref().is_none_or(|gate| gate.list().version() == own)
    };
    let mut counters = held.counters.subscribe();
    let turn = tokio::select! {
        biased;
        _ = async { counters.wait_for(is_current).await.map(drop) } => return Ok(held.lists.borrow().clone()),
        turn = held.refreshing.clone().lock_owned() => turn,
    };
    cairn_runtime::blocking::run(move || (refresh.run(), turn).0).await.map_err(internal)?
}

/// What a refresh needs, so that it can run on any thread.
pub(crate) struct Refresh {
    group: Arc<MetadataGroup>,
    held: Arc<AccessLists>,
    gate: Option<Arc<Gate>>,
    is_leader: bool,
}

impl Refresh {
    pub(crate) fn new(context: &Context, is_leader: bool) -> Self {
        let gate = context.certificates.get().map(|certificates| certificates.gate().clone());
        Self { group: context.group.clone(), held: context.access_lists.clone(), gate, is_leader }
    }

    /// Works like [`refresh`] on the calling thread. A follower that has received a newer list from another server
    /// continues to enforce the newer list.
    pub(crate) fn run(self) -> Result<Lists, ServiceError> {
        let Self { group, held, gate, is_leader } = self;
        let (_reading, counters) = (held.reading.lock(), *held.counters.borrow());
        let (lineage, view) = (group.lineage(), group.view());
        let now = Some(access_list::change_counters(&*view).map_err(broken)?);
        let mut has_changed = false;
        if now != counters || lineage != held.lists.borrow().whole.version().lineage {
            let whole = access_list::list(&*view).map_err(broken)?.with_lineage(lineage);
            has_changed = held.publish(whole);
        }
        let lists = held.lists.borrow().clone();
        if let Some(gate) = gate {
            let (own, in_force) = (lists.whole.version(), gate.list().version());
            if own != in_force
                && (is_leader || own.changes > in_force.changes || has_changed && own.changes == in_force.changes)
            {
                gate.install(lists.whole.clone());
            }
        }
        held.counters.send_replace(now);
        Ok(lists)
    }
}

/// Returns an access list that includes everything that was committed before this call. Fails unless this server is the
/// leader.
pub(crate) async fn current(context: &Context) -> Result<Lists, ServiceError> {
    context.group.linearize().await?;
    refresh(context, true).await
}

/// Keeps the list up to date, whether or not this server is the leader.
pub(crate) async fn follow_state(context: &Context, leader: &CurrentLeader) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if context.certificates.get().is_some() {
            // `refresh` has logged the error, and the next round tries again.
            let _ = refresh(context, leader.get().is_ok()).await;
        }
    }
}
