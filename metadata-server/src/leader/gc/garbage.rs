//! Removes the extents that deleted and truncated files have left behind, in small steps. The allocated size of a
//! truncated file includes these extents, so clients are told to drop its attributes once they are gone.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::tunables::tunables;

use crate::leader::context::{Context, broken};
use crate::leader::leadership::Leader;
use crate::namespace::command::Action;
use crate::namespace::{self, cluster};
use crate::storage::StorageError;

/// The interval between checks for garbage, and the minimum pause between steps while there is garbage.
const INTERVAL: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(10);
/// The pause after a step is this multiple of the step's duration, within the bounds above, because the load slows down
/// applications.
const REST: u32 = 9;

/// Collects garbage while this server is the leader.
pub(crate) async fn run(context: &Context, leader: &Leader) {
    // The set is kept across steps, because a command that timed out may still be applied.
    let mut collecting = BTreeSet::new();
    loop {
        let begun = context.clock.monotonic();
        let pause = match step(context, leader, &mut collecting).await {
            Ok(true) => (context.clock.monotonic().saturating_sub(begun) * REST).clamp(PAUSE, INTERVAL),
            Ok(false) => INTERVAL,
            Err(error) => {
                tracing::warn!(%error, "cannot remove garbage records yet; retrying");
                INTERVAL
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Returns whether there was garbage. `collecting` has the files whose garbage a command may have removed.
async fn step(context: &Context, leader: &Leader, collecting: &mut BTreeSet<InodeId>) -> Result<bool, ServiceError> {
    let limit = tunables().garbage_batch;
    let files = cluster::files_with_garbage(&*context.group.view(), limit as usize).map_err(broken)?;
    let has_garbage = !files.is_empty();
    if has_garbage {
        collecting.extend(files);
        context.propose(Action::CollectGarbage { limit }).await?;
    }
    recall_finished(context, leader, collecting).map_err(broken)?;
    Ok(has_garbage)
}

/// Recalls the attributes of the files that have no garbage left. If the leader changes before that, clients read the
/// attributes again anyway.
fn recall_finished(context: &Context, leader: &Leader, collecting: &mut BTreeSet<InodeId>) -> Result<(), StorageError> {
    let view = context.group.view();
    for file in collecting.clone() {
        if cluster::file_has_garbage(&*view, file)? {
            continue;
        }
        if namespace::exists(&*view, file)? {
            let holder = cluster::exclusive_holder(&*view, file)?;
            leader.leases.with(|table| table.recall_attributes(file, holder, context.clock.monotonic()));
        }
        collecting.remove(&file);
    }
    Ok(())
}
