//! Sends requests about usage and quotas to the leader.

use std::path::Path;

use cairn_proto::protocol::quotas::{DirectoryUsage, QuotaRequest};
use cairn_proto::typed;

use crate::admin::{AdminClient, Request, path_bytes};
use crate::error::ControlError;

/// Returns the usage of a directory.
pub(super) async fn usage(
    client: &AdminClient,
    what: &'static str,
    directory: &Path,
) -> Result<DirectoryUsage, ControlError> {
    client.request_at(client.leader().await?, what, &typed!(QuotaRequest::Usage(path_bytes(directory)))).await
}

/// Returns the directories of all pages, sorted by path. `page_after` builds the request for one page.
pub(super) async fn all_pages(
    client: &AdminClient,
    what: &'static str,
    page_after: impl Fn(u64) -> Request<(Vec<DirectoryUsage>, Option<u64>)>,
) -> Result<Vec<DirectoryUsage>, ControlError> {
    let leader = client.leader().await?;
    let (mut all, mut position) = (Vec::new(), Some(0));
    while let Some(after) = position {
        let (directories, next) = client.request_at(leader, what, &page_after(after)).await?;
        all.extend(directories);
        position = next;
    }
    all.sort_by(|a, b| (a.path.is_none(), &a.path).cmp(&(b.path.is_none(), &b.path)));
    Ok(all)
}

#[cfg(test)]
mod tests {
    use cairn_net::transport::fake::FakeTransport;
    use cairn_proto::ids::InodeId;
    use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
    use cairn_proto::protocol::quotas::{Quota, QuotaReply, Usage};

    use super::*;
    use crate::admin::tests::{client_of, status_reply};

    /// The leader has three pages, of which the second is empty.
    #[tokio::test]
    async fn an_empty_page_does_not_end_the_list() {
        let leader = FakeTransport::answering(|_, request: AdminRequest| {
            let AdminRequest::Quota(QuotaRequest::List { after }) = request else { return Ok(status_reply()) };
            let (path, used, quota) = (Some(vec![b'z' - after as u8]), Usage::default(), Quota::default());
            let directory = DirectoryUsage { directory: InodeId(after), path, used, quota };
            let directories = Vec::from_iter((after != 1).then_some(directory));
            Ok(AdminReply::Quota(QuotaReply::Page { directories, next: (after < 2).then_some(after + 1) }))
        });
        let client = client_of(1, leader);
        let all = all_pages(&client, "list", |after| typed!(QuotaRequest::List { after })).await.unwrap();
        assert_eq!(Vec::from_iter(all.iter().map(|found| found.directory.0)), [2, 0]);
    }
}
