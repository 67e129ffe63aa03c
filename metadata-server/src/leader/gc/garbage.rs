//! Removes, in small steps, the extents that deleted and truncated files have left behind. These extents count towards
//! the allocated size of a truncated file, so removing them changes the file's attributes. After the removal, the
//! leader therefore makes clients drop the cached attributes.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;

use crate::leader::context::{Context, broken};
use crate::leader::leadership::{Leader, Term};
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::Action;
use crate::namespace::{self, cluster};
use crate::storage::StorageError;

/// The pace while there are extents to remove. The work is throttled because its load slows down applications.
const BUSY_PACE: Next = Next::Throttled { factor: 9, min: Duration::from_millis(10) };
/// The pace while the disks need the space.
const URGENT_PACE: Next = Next::After(Duration::from_millis(2));

/// Removes one batch of extents in each run.
#[derive(Default)]
pub(crate) struct ExtentCollector {
    /// The files from which a command may have removed leftover extents. The set is kept across runs, because a command
    /// that timed out may still be applied.
    collecting: BTreeSet<InodeId>,
}

impl Worker for ExtentCollector {
    const NAME: &'static str = "gc-extents";
    const TASK: &'static str = "remove the extents of deleted and truncated files";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let limit = tunables().garbage_batch;
        let files = cluster::files_with_garbage(&*context.group.view(), limit as usize).map_err(broken)?;
        let has_garbage = !files.is_empty();
        if has_garbage {
            self.collecting.extend(files);
            context.propose(Action::CollectGarbage { limit }).await?;
        }
        recall_finished(context, leader, &mut self.collecting).map_err(broken)?;
        let pace = if leader.collection.is_urgent.load(Relaxed) { URGENT_PACE } else { BUSY_PACE };
        Ok(if has_garbage { pace } else { Next::Idle })
    }
}

/// Makes clients drop the cached attributes of each file whose leftover extents have all been removed. If the leader
/// changes before this step, clients read the attributes again anyway.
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
