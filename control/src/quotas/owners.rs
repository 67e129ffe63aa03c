//! Adds up the leader's pages of the usage by owner, and presents the result.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, IsTerminal};

use cairn_admin::cluster_report::{bytes, counted};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::quotas::{OwnerKind, QuotaRequest, Usage};
use cairn_proto::typed;
use serde::Serialize;

use super::DirectoryView;
use crate::admin::AdminClient;
use crate::error::ControlError;
use crate::output::progress::Progress;
use crate::snapshots::requests::Leader;

/// The output of `du --by`.
#[derive(Serialize)]
pub(super) struct OwnersView {
    #[serde(flatten)]
    total: DirectoryView,
    /// "user" or "group".
    by: &'static str,
    owners: Vec<OwnerView>,
}

#[derive(Serialize)]
struct OwnerView {
    id: u32,
    used_bytes: u64,
    used_inodes: u64,
}

impl OwnersView {
    pub(super) fn of(kind: OwnerKind, owners: &[(u32, Usage)], total: DirectoryView) -> Self {
        let view = |(id, used): &(u32, Usage)| OwnerView { id: *id, used_bytes: used.bytes, used_inodes: used.inodes };
        let by = if kind == OwnerKind::User { "user" } else { "group" };
        Self { total, by, owners: owners.iter().map(view).collect() }
    }
}

impl fmt::Display for OwnersView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for OwnerView { id, used_bytes, used_inodes } in &self.owners {
            writeln!(f, "{} {id}: {}, {}", self.by, bytes(*used_bytes), counted(*used_inodes, "inode"))?;
        }
        write!(f, "{}", self.total)
    }
}

/// Returns the usage of each owner below a directory. Only one page is in flight, so the leader spends one thread.
pub(super) async fn count(
    client: &AdminClient,
    directory: InodeId,
    by: OwnerKind,
) -> Result<BTreeMap<u32, Usage>, ControlError> {
    let mut leader = Leader::find(client).await?;
    let mut display = io::stderr().is_terminal().then(Progress::new);
    display.iter_mut().for_each(|display| display.step("Reading the inodes"));
    let (mut owners, mut position, mut examined) = (BTreeMap::<u32, Usage>::new(), Some(0), 0);
    while let Some(after) = position {
        let page = leader.request("count by owner", &typed!(QuotaRequest::Owners { directory, by, after })).await?;
        for (id, used) in page.owners {
            let total = owners.entry(id).or_default();
            *total = total.plus(used);
        }
        (position, examined) = (page.next, examined + page.examined);
        display.iter_mut().for_each(|display| display.part(examined, page.all, None));
    }
    Ok(owners)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use cairn_net::transport::fake::FakeTransport;
    use cairn_proto::protocol::ServiceError;
    use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
    use cairn_proto::protocol::quotas::{OwnerPage, QuotaReply};

    use super::*;
    use crate::admin::tests::{client_of, status_reply};

    #[tokio::test(start_paused = true)]
    async fn a_count_continues_under_a_new_leader() {
        let has_changed = AtomicBool::new(false);
        let leader = FakeTransport::answering(move |_, request: AdminRequest| {
            let AdminRequest::Quota(QuotaRequest::Owners { after, .. }) = request else { return Ok(status_reply()) };
            if after == 2 && !has_changed.swap(true, Ordering::SeqCst) {
                return Err(ServiceError::NotLeader { leader: None });
            }
            let owners = Vec::from_iter((after != 1).then_some((7, Usage { bytes: 1 << after, inodes: 1 })));
            let page = OwnerPage { owners, examined: 1, all: 4, next: (after < 3).then_some(after + 1) };
            Ok(AdminReply::Quota(QuotaReply::Owners(page)))
        });
        let client = client_of(1, leader);
        let owners = count(&client, InodeId::ROOT, OwnerKind::User).await.unwrap();
        assert_eq!(Vec::from_iter(owners), [(7, Usage { bytes: 0b1101, inodes: 3 })]);
    }
}
