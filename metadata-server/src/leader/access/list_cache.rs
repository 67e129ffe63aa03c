//! Caches the access list that was read from this server's state, so that the list can be sent to other processes.

use std::sync::Arc;

use cairn_net::identity::AccessList;
use cairn_proto::protocol::access_list::AccessVersion;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::list_edits::ListEdits;
use super::update_queue::UpdateQueue;

/// The two forms of the access list. A process receives one or the other, depending on its role.
#[derive(Clone, Default)]
pub(crate) struct Lists {
    /// The whole list, for servers and administrators.
    pub(crate) whole: Arc<AccessList>,
    /// The entries about servers, for clients.
    pub(crate) of_servers: Arc<AccessList>,
    /// The latest edits of each of the two.
    pub(crate) edits_of_whole: ListEdits,
    pub(crate) edits_of_servers: ListEdits,
}

/// A cached copy of the access list that is stored in this server's replicated state.
#[derive(Default)]
pub(crate) struct AccessLists {
    pub(crate) lists: watch::Sender<Lists>,
    /// The same lists. This channel wakes its receivers only if the entries about servers have changed.
    pub(crate) lists_for_clients: watch::Sender<Lists>,
    /// Serializes the threads that read the list.
    pub(crate) reading: Mutex<()>,
    /// Tasks wait for this lock, so that they do not occupy a thread each while they wait for `reading`.
    pub(crate) refreshing: Arc<tokio::sync::Mutex<()>>,
    /// The values that the state's change counters had when `lists` was read.
    pub(crate) counters: watch::Sender<Option<[u64; 4]>>,
    /// The queues of the processes that wait for each form of the list.
    pub(crate) queue_of_whole: UpdateQueue,
    pub(crate) queue_of_servers: UpdateQueue,
}

impl AccessLists {
    /// Replaces the lists unless `whole` is the current one. Returns whether they have changed.
    pub(super) fn publish(&self, whole: AccessList) -> bool {
        let old = self.lists.borrow().clone();
        if whole.version() == old.whole.version() {
            return false;
        }
        let of_servers = whole.of_servers();
        let concerns_clients = !has_same_entries(&of_servers, old.of_servers.version());
        let new = Lists {
            edits_of_whole: old.edits_of_whole.followed_by(&old.whole, &whole),
            edits_of_servers: old.edits_of_servers.followed_by(&old.of_servers, &of_servers),
            of_servers: Arc::new(of_servers),
            whole: Arc::new(whole),
        };
        self.lists.send_replace(new.clone());
        self.lists_for_clients.send_if_modified(|lists| {
            *lists = new;
            concerns_clients
        });
        true
    }
}

/// Compares a list with a version, except for the change counter.
pub(crate) fn has_same_entries(list: &AccessList, other: AccessVersion) -> bool {
    (list.version().lineage, list.version().digest) == (other.lineage, other.digest)
}
