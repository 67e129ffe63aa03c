//! Lets applications finish their turn with a file's exclusive lease ([`crate::lease::Turn`]).

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::ids::InodeId;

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
pub(super) struct Ending(Arc<FileState>);

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.lock().turn.ended();
        self.0.exclusive_ended.notify_waiters();
    }
}

/// Waits until the turn is over, if the recall allows that (`in_turn`). The client has not acted on the recall yet, so
/// this delay has the same effect as a recall that arrives late. The caller keeps the result until it has responded.
pub(super) async fn finish(shared: &Shared, inode: InodeId, in_turn: bool) -> Option<Ending> {
    let file = shared.files.get(inode)?;
    file.lock().turn.recalled(in_turn);
    if !in_turn {
        return None;
    }
    let began = shared.leases.time().now;
    wait_while(shared, &file, began, Turn::continues).await;
    // An owner enters the lock table before it looks at this mark, so the next step sees every owner that missed it.
    file.lock().turn.begin_ending();
    let ending = Ending(file);
    wait_while(shared, &ending.0, began, Turn::waits_for_unlock).await;
    Some(ending)
}

async fn wait_while(
    shared: &Shared,
    file: &FileState,
    began: Duration,
    continues: fn(&Turn, Duration, Duration, FileLocking) -> bool,
) {
    loop {
        let locking = match (shared.locks.concerns(file.inode), shared.locks.keeps_any(file.inode)) {
            (_, true) => FileLocking::Local,
            (true, false) => FileLocking::InCluster,
            (false, false) => FileLocking::Nothing,
        };
        let turn = file.lock().turn;
        if !continues(&turn, began, shared.leases.time().now, locking) {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
