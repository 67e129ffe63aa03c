//! Has a chunk server read its shards, and compute its parity shards again. Nothing else detects wrong parity from a
//! faulty client before that parity is needed.

use std::net::SocketAddr;
use std::time::Duration;

use cairn_net::transport::{TransportError, ask};
use cairn_proto::block::BlockId;
use cairn_proto::ids::{DiskId, TableEpoch};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::block_report::{CheckedPage, Finding, MAX_FILES_OF_FINDING};
use cairn_proto::protocol::chunk::{ChunkRequest, ShardState};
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

/// The next shards of a disk that files reference and that are not known to be damaged.
struct Shards {
    disk: DiskId,
    address: SocketAddr,
    table: TableEpoch,
    names: Vec<BlockId>,
    next: Option<BlockId>,
}

impl Shards {
    async fn list(
        context: &Context,
        leader: &Leader,
        (disk, after): (DiskId, Option<BlockId>),
        only_parity: bool,
    ) -> Result<Self, ServiceError> {
        let address =
            leader.chunk_servers.address_of(disk).ok_or_else(|| invalid(format!("no chunk server has disk {disk}")))?;
        let (held, end) = inventory::page(context, address, disk, after).await.map_err(unavailable)?;
        let (view, table) = (context.fresh_view().await?, context.partition_table()?);
        let (mut names, mut next) = (Vec::new(), held.last().map(|last| last.block).filter(|_| !end));
        for name in held.iter().filter(|held| !held.is_damaged).map(|held| held.block) {
            let is_wanted = name.pool.shard().is_some_and(|(code, position)| !only_parity || position >= code.data());
            if is_wanted && table.owns(disk, &name) && condemned::is_referenced(&*view, &name).map_err(broken)? {
                names.push(name);
            }
            if names.len() == SHARDS_PER_PAGE {
                next = Some(name);
                break;
            }
        }
        Ok(Self { disk, address, table: table.epoch, names, next })
    }

    /// Counts the outcomes, of which there is one for each shard.
    fn page(
        &self,
        context: &Context,
        outcomes: Vec<Result<ShardState, TransportError>>,
    ) -> Result<CheckedPage, ServiceError> {
        let mut page = CheckedPage { next: self.next, blocks: self.names.len() as u64, ..CheckedPage::default() };
        let (view, table) = (context.group.view(), context.partition_table()?);
        for (block, outcome) in self.names.iter().zip(outcomes) {
            let is_damaged = match outcome.map_err(unavailable)? {
                ShardState::Intact => continue,
                ShardState::Damaged => true,
                ShardState::Missing => false,
            };
            // The block may have been deleted or moved during the check.
            if is_damaged || table.owns(self.disk, block) && condemned::is_referenced(&*view, block).map_err(broken)? {
                let files = partition_blocks::users_of(&*view, block, MAX_FILES_OF_FINDING).map_err(broken)?;
                *if is_damaged { &mut page.damaged } else { &mut page.missing } += 1;
                page.findings.push(Finding { block: *block, disk: self.disk, is_damaged, files });
            }
        }
        Ok(page)
    }
}

/// Reads the next shards of a disk, both data and parity.
pub(super) async fn verify(
    context: &Context,
    leader: &Leader,
    position: (DiskId, Option<BlockId>),
) -> Result<CheckedPage, ServiceError> {
    let shards = Shards::list(context, leader, position, false).await?;
    let Shards { disk, address, .. } = shards;
    let checks = shards.names.iter().map(|shard| async move {
        let message = typed!(ChunkRequest::VerifyShard { shard: *shard, disk });
        ask(&*context.transport, address, CHECK_TIMEOUT, &message).await
    });
    shards.page(context, join_all(checks).await)
}

/// Checks the next parity shards of a disk. In the result, `damaged` counts wrong parity, and `missing` counts the shards
/// that could not be compared.
pub(super) async fn check(
    context: &Context,
    leader: &Leader,
    position: (DiskId, Option<BlockId>),
    repair: bool,
) -> Result<CheckedPage, ServiceError> {
    let shards = Shards::list(context, leader, position, true).await?;
    let Shards { disk, address, table, .. } = shards;
    let checks = shards.names.iter().map(|shard| async move {
        let message = typed!(ChunkRequest::CheckParity { table, shard: *shard, disk, repair });
        match at_most_twice(|| ask(&*context.transport, address, CHECK_TIMEOUT, &message)).await {
            Ok(false) => Ok(ShardState::Intact),
            Ok(true) => Ok(ShardState::Damaged),
            Err(error) if is_unreadable(&error) => Ok(ShardState::Missing),
            Err(error) => Err(error),
        }
    });
    shards.page(context, join_all(checks).await)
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
