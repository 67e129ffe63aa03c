//! Lets applications finish their turn with a file's exclusive lease ([`crate::lease::Turn`]).

use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::limits::{LONG_TURN, TURN};
use cairn_proto::protocol::metadata::RecallOptions;

use super::shared::Shared;
use crate::lease::{FileLocking, ReleasePhase, Turn};
use crate::open_files::lease_guards::Releasing;
use crate::open_files::{FileState, at_end};

/// The interval at which the client checks whether its turn is over.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// Marks a write or a lock request as in progress, so that its waiting does not count as a pause.
pub(super) fn begin_call(shared: &Shared, file: &FileState) -> impl Send {
    file.lock().exclusive_lease.turn().begin_call();
    at_end(file, |inner| inner.exclusive_lease.turn().end_call(shared.leases.time().now))
}

/// Waits until the turn is over, if the recall allows that. The client has not acted on the recall yet, so
/// this delay has the same effect as a recall that arrives late. The caller keeps the result until it has responded.
pub(super) async fn finish(shared: &Shared, inode: InodeId, options: RecallOptions) -> Option<Releasing> {
    let (file, in_turn) = (shared.files.get(inode)?, options.after_turn);
    file.lock().exclusive_lease.turn().recalled(in_turn);
    if !in_turn {
        finish_before_look(shared, &file).await;
        file.lock().exclusive_lease.recalled();
        return None;
    }
    let end = shared.leases.time().now + if options.sole_waiter { LONG_TURN } else { TURN };
    wait_while(shared, &file, end, Turn::continues).await;
    // An owner enters the lock table before it looks at this mark, so the next step sees every owner that missed it.
    let turn_over = file.begin_phase(ReleasePhase::TurnOver);
    wait_while(shared, &file, end, Turn::waits_for_unlock).await;
    file.lock().exclusive_lease.recalled();
    Some(turn_over)
}

/// Lets a busy writer use a young lease before an ordinary recall ends it ([`crate::lease::Looks`]).
async fn finish_before_look(shared: &Shared, file: &FileState) {
    let now = || shared.leases.time().now;
    let end = now() + file.lock().exclusive_lease.looks().recalled(now());
    while now() < end && file.lock().exclusive_lease.is_busy(now()) {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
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
        let turn = *file.lock().exclusive_lease.turn();
        if !continues(&turn, end, shared.leases.time().now, locking) {
            return;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
