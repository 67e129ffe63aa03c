//! The background tasks that maintain delegations. They release surplus delegations, store the operation log when it
//! is due, and reserve inode numbers for local creates.

use std::sync::Weak;
use std::time::Duration;

use cairn_proto::ids::RequestId;
use cairn_proto::protocol::metadata::Mutation;
use cairn_proto::tunables::tunables;
use cairn_proto::typed;
use cairn_runtime::backoff::Backoff;

use super::DelegationPolicy;
use crate::cluster::ClientError;

/// The interval at which the age of the operation log is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The delays after the cluster has refused to reserve inode numbers, for example because its metadata disks are full.
const RESERVE_RETRY_DELAYS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// Stores the operation log in the background until the file system is dropped.
pub(crate) async fn run(policy: Weak<DelegationPolicy>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(policy) = policy.upgrade() else { return };
        policy.router.release_exclusive(RequestId::random(), policy.delegations.begin_surplus_release()).await;
        if let Err(error) = policy.delegations.store_log_if_due().await {
            tracing::debug!(%error, "the operation log can no longer be stored; stopping its background task");
            return;
        }
    }
}

/// Reserves inode numbers whenever few are left. The first reservation is made when the client first has an opportunity
/// to use a delegation or to grant a lock locally.
pub(crate) async fn reserve_numbers(policy: Weak<DelegationPolicy>) {
    let mut delays = RESERVE_RETRY_DELAYS;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(policy) = policy.upgrade() else { return };
        if !policy.delegations.needs_numbers() {
            continue;
        }
        let reserved = policy
            .router
            .apply(RequestId::random(), typed!(Mutation::ReserveInodes { count: tunables().inodes_reserved }));
        match reserved.await {
            Ok((first, count)) => {
                policy.delegations.add_numbers(first, count);
                delays = RESERVE_RETRY_DELAYS;
            }
            Err(ClientError::SessionEnded { .. }) => return,
            Err(error) => {
                tracing::debug!(
                    %error,
                    "cannot reserve inode numbers; sending namespace operations to the cluster individually"
                );
                drop(policy);
                tokio::time::sleep(delays.next_delay()).await;
            }
        }
    }
}
