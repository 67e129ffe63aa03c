//! Lets applications finish their turn with a file's exclusive lease ([`crate::lease::Turn`]).

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::limits::{LONG_TURN, TURN};
use cairn_proto::protocol::metadata::RecallOptions;

use super::shared::Shared;
use crate::lease::{FileLocking, Turn};
use crate::open_files::FileState;

/// The interval at which the client checks whether its turn is over.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// Marks a write or a lock request as in progress, so that its waiting does not count as a pause.
pub(super) struct Call<'c>(&'c Shared, &'c FileState);

impl<'c> Call<'c> {
    pub(super) fn begin(shared: &'c Shared, file: &'c FileState) -> Self {
        file.lock().turn.begin_call();
        Self(shared, file)
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        self.1.lock().turn.end_call(self.0.leases.time().now);
    }
}

/// While this value exists, no further owner begins to lock the file.
pub(super) struct Ending {
    file: Arc<FileState>,
    holds_writes: bool,
}

impl Ending {
    /// Makes new writes wait too. The kernel must have stored its pages before, because it does so with writes.
    pub(super) fn hold_writes(mut self) -> Self {
        self.file.lock().turn.begin_release();
        self.holds_writes = true;
        self
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.file.lock().turn.ended(self.holds_writes);
        self.file.exclusive_ended.notify_waiters();
    }
}

/// Waits until the turn is over, if the recall's ticket allows that. The client has not acted on the recall yet, so
/// this delay has the same effect as a recall that arrives late. The caller keeps the result until it has responded.
pub(super) async fn finish(shared: &Shared, inode: InodeId, ticket: u64) -> Option<Ending> {
    let (file, in_turn) = (shared.files.get(inode)?, RecallOptions::of(ticket).after_turn);
    file.lock().turn.recalled(in_turn);
    if !in_turn {
        return None;
    }
    let end = shared.leases.time().now + if RecallOptions::of(ticket).sole_waiter { LONG_TURN } else { TURN };
    wait_while(shared, &file, end, Turn::continues).await;
    // An owner enters the lock table before it looks at this mark, so the next step sees every owner that missed it.
    file.lock().turn.begin_ending();
    let ending = Ending { file, holds_writes: false };
    wait_while(shared, &ending.file, end, Turn::waits_for_unlock).await;
    Some(ending)
}

async fn wait_while(
    shared: &Shared,
    file: &FileState,
    end: Duration,
    continues: fn(&Turn, Duration, Duration, FileLocking) -> bool,
) {
    loop {
        let locking = match (shared.locks.concerns(file.inode), shared.locks.keeps_any(file.inode)) {
            (_, true) => FileLocking::Local,
            (true, false) => FileLocking::InCluster,
            (false, false) => FileLocking::Nothing,
        };
        let turn = file.lock().turn;
        if !continues(&turn, end, shared.leases.time().now, locking) {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
