//! Recalls for changes that the leader makes without a client request. The leader does not wait for the responses.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::ids::{InodeId, SessionId};

use super::table::LeaseTable;

impl LeaseTable {
    /// Makes all clients drop the cached attributes of a file. This includes the holder of the exclusive lease, which
    /// caches the attributes without having a shared lease. That holder gets the same recall as the other clients, but
    /// keeps its exclusive lease.
    pub fn recall_attributes(&mut self, file: InodeId, exclusive: Option<SessionId>, now: Duration) {
        if let Some(holder) = exclusive.filter(|holder| self.is_live(*holder)) {
            self.holders.change(holder, file, |holding| holding.leased |= holding.recalls == 0);
        }
        self.recall_shared(&BTreeSet::from([file]), now);
    }
}
