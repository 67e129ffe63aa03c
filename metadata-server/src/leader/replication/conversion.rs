//! Moves each file's blocks to the first pool of the storage class of the file's directory. The disks that own a
//! block in the new pool copy the data from the disks in the old pool. When all new owners have the data, a command
//! makes the extents reference the new block, and the old block is garbage-collected as usual. The queue of files is
//! replicated, so a new leader continues where the previous leader stopped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::block::BlockId;
use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::tunables::tunables;

use super::copies::Copies;
use super::copy_selection::{Selection, Source};
use crate::leader::context::{Context, read_state};
use crate::leader::leadership::{Leader, Term};
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::Action;
use crate::namespace::folder_pools;
use crate::namespace::freed_blocks::Moved;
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
    let (mut from, mut obstacle, mut has_copied, mut has_skipped) = (InodeId(0), None, false, false);
    loop {
        let view = context.group.view();
        let files = read_state(move || folder_pools::queued(&*view, false, from, FILES_PER_STEP)).await?;
        if files.is_empty() {
            break;
        }
        let (view, selection) = (context.group.view(), Selection::new(context, leader)?);
        let Step { files, selection, wanted } = read_state(move || Step::read(&*view, files, selection)).await?;
        from = files.last().map_or(from, |last| InodeId(last.0 + 1));
        let mut copies = Copies::store(context, leader, selection).await?;
        obstacle = copies.obstacle.take().or(obstacle);
        has_copied |= !copies.stored.blocks.is_empty();
        has_skipped |= copies.stored.blocks.len() < wanted;
        copies.commit(context, leader, |stored| Action::ConvertFiles { files, stored }).await?;
        tokio::time::sleep(STEP_INTERVAL).await;
    }
    let shared = context.clone();
    let metadata_actions = read_state(move || metadata_actions(&*shared.group.view())).await?;
    let has_more_work = has_copied || !has_skipped && (from > InodeId(0) || !metadata_actions.is_empty());
    *leader.conversion.of_files.lock() = obstacle;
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
struct Step {
    files: Vec<InodeId>,
    selection: Selection,
    /// The number of new blocks that the examined extents need, including those that have to wait.
    wanted: usize,
}

impl Step {
    /// Takes at least the first of the queued files.
    fn read(view: &dyn ReadView, queued: Vec<InodeId>, mut selection: Selection) -> Result<Self, StorageError> {
        let (mut files, mut left) = (Vec::new(), tunables().conversion_step);
        let (mut order, mut sources) = (Vec::new(), BTreeMap::new());
        for file in queued {
            files.push(file);
            let Some(misplaced) = folder_pools::misplaced(view, file, &mut left)? else { continue };
            for extent in misplaced.extents {
                let ExtentContent::Block(old) = extent.content else { continue };
                let block = BlockId { pool: misplaced.pool, ..old.block };
                let source = sources.entry(block).or_insert_with(|| {
                    order.push(block);
                    Source { pool: old.block.pool, block_bytes: old.block_length, files: Vec::new() }
                });
                source.files.push(file);
            }
            if left == 0 {
                break;
            }
        }
        let mut bytes = 0;
        for block in order {
            let source = &sources[&block];
            let moved = match selection.table.replicas_of(block.pool) < selection.table.replicas_of(source.pool) {
                true => Moved::WithoutSnapshots(&source.files),
                false => Moved::Present(&source.files),
            };
            if selection.add(view, block, source, moved)? {
                bytes += u64::from(source.block_bytes);
            }
            if bytes >= STEP_BYTES {
                files.retain(|file| *file <= source.files[0]);
                break;
            }
        }
        Ok(Self { files, selection, wanted: sources.len() })
    }
}
