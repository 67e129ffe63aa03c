//! Caches the access list that was read from this server's state, so that the list can be sent to other processes.

use std::sync::Arc;

use cairn_net::identity::AccessList;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::list_edits::ListEdits;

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
    /// The values that the state's change counters had when `lists` was read. The lock also serializes concurrent
    /// refreshes.
    pub(crate) counters: Mutex<Option<[u64; 3]>>,
}
