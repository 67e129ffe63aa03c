//! Has a chunk server compute its parity shards again. Nothing else detects wrong parity from a faulty client before
//! that parity is needed.

use std::time::Duration;

use cairn_net::transport::{TransportError, ask};
use cairn_proto::block::BlockId;
use cairn_proto::ids::DiskId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::block_report::{CheckedPage, Finding, MAX_FILES_OF_FINDING};
use cairn_proto::protocol::chunk::ChunkRequest;
use cairn_proto::typed;
use futures::future::join_all;

use crate::errors::{invalid, unavailable};
use crate::leader::context::{Context, broken};
use crate::leader::gc::inventory;
use crate::leader::leadership::Leader;
use crate::namespace::{condemned, partition_blocks};

/// The number of shards that one request checks. Each check reads a whole block.
const SHARDS_PER_PAGE: usize = 16;
/// The timeout of one check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// The delay before a check is repeated. It is longer than the pause of a transport after a failed connection attempt.
const REPEAT_DELAY: Duration = Duration::from_millis(500);

/// Checks the next parity shards of a disk. In the result, `damaged` counts wrong parity, and `missing` counts the shards
/// whose block could not be read.
pub(super) async fn check(
    context: &Context,
    leader: &Leader,
    (disk, after): (DiskId, Option<BlockId>),
    repair: bool,
) -> Result<CheckedPage, ServiceError> {
    let address =
        leader.chunk_servers.address_of(disk).ok_or_else(|| invalid(format!("no chunk server has disk {disk}")))?;
    let (held, end) = inventory::page(context, address, disk, after).await.map_err(unavailable)?;
    let (view, table) = (context.fresh_view().await?, context.partition_table()?);
    let (mut shards, mut next) = (Vec::new(), held.last().map(|last| last.block).filter(|_| !end));
    for name in held.iter().map(|held| held.block) {
        let is_parity = name.pool.shard().is_some_and(|(code, position)| position >= code.data());
        if is_parity && table.owns(disk, &name) && condemned::is_referenced(&*view, &name).map_err(broken)? {
            shards.push(name);
        }
        if shards.len() == SHARDS_PER_PAGE {
            next = Some(name);
            break;
        }
    }
    let table = table.epoch;
    let checks = shards.iter().map(|shard| async move {
        let message = typed!(ChunkRequest::CheckParity { table, shard: *shard, disk, repair });
        at_most_twice(|| ask(&*context.transport, address, CHECK_TIMEOUT, &message)).await
    });
    let mut page = CheckedPage { next, blocks: shards.len() as u64, ..CheckedPage::default() };
    for (block, outcome) in shards.iter().zip(join_all(checks).await) {
        let is_damaged = match outcome {
            Ok(false) => continue,
            Ok(true) => true,
            Err(error) if is_unreadable(&error) => false,
            Err(error) => return Err(unavailable(error)),
        };
        // The block may have been deleted during the check.
        let files = partition_blocks::users_of(&*context.group.view(), block, MAX_FILES_OF_FINDING).map_err(broken)?;
        if is_damaged || !files.is_empty() {
            *if is_damaged { &mut page.damaged } else { &mut page.missing } += 1;
            page.findings.push(Finding { block: *block, disk, is_damaged, files });
        }
    }
    Ok(page)
}

fn is_unreadable(error: &TransportError) -> bool {
    matches!(error, TransportError::Refused { error: ServiceError::Unavailable { .. }, .. })
}

/// Repeats a check once if the block could not be read. The first checks make every chunk server connect to all others,
/// and a busy server can miss such a handshake.
async fn at_most_twice<F: Future<Output = Result<bool, TransportError>>>(check: impl Fn() -> F) -> F::Output {
    match check().await {
        Err(error) if is_unreadable(&error) => {
            tokio::time::sleep(REPEAT_DELAY).await;
            check().await
        }
        outcome => outcome,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_block_counts_as_unreadable_after_two_attempts() {
        for (failures, expected) in [(0, (1, Some(true))), (1, (2, Some(true))), (2, (2, None))] {
            let attempts = Cell::new(0);
            let check = || async {
                let refused =
                    TransportError::Refused { address: ([127, 0, 0, 1], 1).into(), error: unavailable("busy") };
                if attempts.replace(attempts.get() + 1) < failures { Err(refused) } else { Ok(true) }
            };
            let outcome = at_most_twice(check).await.ok();
            assert_eq!((attempts.get(), outcome), expected);
        }
    }
}
