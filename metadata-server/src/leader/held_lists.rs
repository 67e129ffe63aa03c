//! The access list of this server's state, held for the programs that ask for it.

use std::sync::Arc;

use cairn_common::identity::AccessList;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The list as the different roles get it.
#[derive(Clone, Default)]
pub(crate) struct Lists {
    /// For servers and administrators.
    pub(crate) whole: Arc<AccessList>,
    /// For mounts.
    pub(crate) of_servers: Arc<AccessList>,
}

/// The access list of this server's state.
#[derive(Default)]
pub(crate) struct AccessLists {
    pub(super) lists: watch::Sender<Lists>,
    /// The counters of the state that `lists` was read from. The lock also keeps two readers in order.
    pub(super) counters: Mutex<Option<[u64; 3]>>,
}

impl AccessLists {
    /// Returns a receiver that sees every new list.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Lists> {
        self.lists.subscribe()
    }
}
