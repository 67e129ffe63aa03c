//! Derives the access list from this server's state, and enforces it on this server.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::protocol::ServiceError;

use super::list_cache::Lists;
use crate::leader::context::{Context, broken};
use crate::leader::leadership::CurrentLeader;
use crate::namespace::access_list;

/// How often the state is checked for changes. The leader also checks right after each change that it makes.
const INTERVAL: Duration = Duration::from_millis(250);

/// Reads the access list from the state again if the list may have changed, and returns the list.
///
/// A follower that has received a newer list from another server continues to enforce the newer list.
pub(crate) fn refresh(context: &Context, is_leader: bool) -> Result<Lists, ServiceError> {
    let held = &context.access_lists;
    let mut counters = held.counters.lock();
    let (lineage, view) = (context.group.lineage(), context.group.view());
    let now = access_list::change_counters(&*view).map_err(broken)?;
    let mut has_changed = false;
    if now.is_none() || now != *counters || lineage != held.lists.borrow().whole.version().lineage {
        let whole = access_list::list(&*view).map_err(broken)?.with_lineage(lineage);
        *counters = now;
        has_changed = whole.version() != held.lists.borrow().whole.version();
        if has_changed {
            let (old, of_servers) = (held.lists.borrow().clone(), whole.of_servers());
            held.lists.send_replace(Lists {
                edits_of_whole: old.edits_of_whole.followed_by(&old.whole, &whole),
                edits_of_servers: old.edits_of_servers.followed_by(&old.of_servers, &of_servers),
                of_servers: Arc::new(of_servers),
                whole: Arc::new(whole),
            });
        }
    }
    let lists = held.lists.borrow().clone();
    if let Some(certificates) = context.certificates.get() {
        let (own, in_force) = (lists.whole.version(), certificates.gate().list().version());
        if own != in_force
            && (is_leader || own.changes > in_force.changes || has_changed && own.changes == in_force.changes)
        {
            certificates.gate().install(lists.whole.clone());
        }
    }
    Ok(lists)
}

/// Returns an access list that includes everything that was committed before this call. Fails unless this server is the
/// leader.
pub(crate) async fn current(context: &Context) -> Result<Lists, ServiceError> {
    context.group.linearize().await?;
    refresh(context, true)
}

/// Keeps the list up to date, whether or not this server is the leader.
pub(crate) async fn follow_state(context: &Context, leader: &CurrentLeader) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if context.certificates.get().is_some() {
            // `refresh` has logged the error, and the next round tries again.
            let _ = refresh(context, leader.get().is_ok());
        }
    }
}
