//! Moves each file's blocks to the first pool of the storage class of the file's directory. The disks that own a
//! block in the new pool copy the data from the disks in the old pool. When all new owners have the data, a command
//! makes the extents reference the new block, and the old block is garbage-collected as usual. The queue of files is
//! replicated, so a new leader continues where the previous leader stopped.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::tunables::tunables;

use super::copies::{Copies, Source, Wanted};
use crate::leader::context::{Context, read_state};
use crate::leader::leadership::{Leader, Term};
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::Action;
use crate::namespace::folder_pools;
use crate::storage::{ReadView, StorageError};

/// The pause between two steps.
const STEP_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum number of files in one step.
const FILES_PER_STEP: usize = 256;
/// The approximate maximum number of bytes that one step copies.
const STEP_BYTES: u64 = 128 << 20;

/// Converts the queued files.
pub(crate) struct Conversion;

impl Worker for Conversion {
    const NAME: &'static str = "conversion";
    const TASK: &'static str = "convert files to the replication factor of their directory";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        Ok(if round(context, leader).await? { Next::After(STEP_INTERVAL) } else { Next::Idle })
    }
}

/// Runs one round of conversion. Each queued file advances by one step, so that a large file does not delay the others.
/// Then the queued directories advance by one step. Returns whether more work can be done immediately.
async fn round(context: &Arc<Context>, leader: &Leader) -> Result<bool, ServiceError> {
    let (mut from, mut waits_for) = (InodeId(0), None);
    loop {
        let shared = context.clone();
        let step = read_state(move || Step::read(&*shared.group.view(), from)).await?;
        let Some(last) = step.files.last() else { break };
        from = InodeId(last.0 + 1);
        waits_for = convert(context, leader, step).await?.or(waits_for);
        tokio::time::sleep(STEP_INTERVAL).await;
    }
    let shared = context.clone();
    let metadata_actions = read_state(move || metadata_actions(&*shared.group.view())).await?;
    let has_more_work = waits_for.is_none() && (from > InodeId(0) || !metadata_actions.is_empty());
    *leader.conversion.waits_for.lock() = waits_for;
    for action in metadata_actions {
        context.propose(action).await?;
    }
    Ok(has_more_work)
}

/// Returns the pending actions that need no chunk server.
fn metadata_actions(view: &dyn ReadView) -> Result<Vec<Action>, StorageError> {
    let mut actions = Vec::new();
    if !folder_pools::queued(view, true, InodeId(0), 1)?.is_empty() {
        actions.push(Action::WalkFolders);
    }
    for pool in folder_pools::pools(view)? {
        if folder_pools::is_unused(view, pool)? {
            actions.push(Action::RemovePool { pool });
        }
    }
    Ok(actions)
}

/// The work of one command.
#[derive(Default)]
struct Step {
    files: Vec<InodeId>,
    blocks: Wanted,
}

impl Step {
    fn read(view: &dyn ReadView, from: InodeId) -> Result<Self, StorageError> {
        let (mut step, mut left, mut bytes) = (Self::default(), tunables().conversion_step, 0);
        for file in folder_pools::queued(view, false, from, FILES_PER_STEP)? {
            step.files.push(file);
            let Some(misplaced) = folder_pools::misplaced(view, file, &mut left)? else { continue };
            for extent in misplaced.extents {
                let ExtentContent::Block(source) = extent.content else { continue };
                let Source { files, .. } =
                    step.blocks.entry(BlockId { pool: misplaced.pool, ..source.block }).or_insert_with(|| {
                        bytes += u64::from(source.block_length);
                        Source { pool: source.block.pool, block_bytes: source.block_length, files: Vec::new() }
                    });
                files.push(file);
                if bytes >= STEP_BYTES {
                    return Ok(step);
                }
            }
            if left == 0 {
                break;
            }
        }
        Ok(step)
    }
}

/// Executes a step. If a block could not be stored, returns the reason.
async fn convert(context: &Context, leader: &Leader, step: Step) -> Result<Option<String>, ServiceError> {
    let copies = Copies::store(context, leader, step.blocks).await?;
    let waits_for = copies.waits_for.clone();
    copies.commit(context, leader, |stored| Action::ConvertFiles { files: step.files, stored }).await?;
    Ok(waits_for)
}
