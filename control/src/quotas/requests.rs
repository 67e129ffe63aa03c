//! Sends requests about usage and quotas to the leader.

use std::path::Path;

use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::quotas::{DirectoryUsage, Quota, QuotaReply, QuotaRequest};

use crate::admin_client::AdminClient;
use crate::error::ControlError;

/// Returns the usage of a directory, and whether the cluster is still counting its files. The request fails if the
/// cluster does not support quotas yet.
pub(crate) async fn usage(
    client: &AdminClient,
    what: &'static str,
    directory: &Path,
) -> Result<(DirectoryUsage, bool), ControlError> {
    let message = AdminRequest::Quota(QuotaRequest::Usage(path_bytes(directory)));
    match client.request_if_supported(client.leader().await?, what, &message).await? {
        AdminReply::Quota(QuotaReply::Usage { usage, is_counting }) => Ok((usage, is_counting)),
        _ => Err(ControlError::UnexpectedResponse { what }),
    }
}

/// Replaces the quota of a directory.
pub(super) async fn set(
    client: &AdminClient,
    what: &'static str,
    directory: &Path,
    quota: Quota,
) -> Result<(), ControlError> {
    let message = AdminRequest::Quota(QuotaRequest::Set { path: path_bytes(directory), quota });
    match client.request_from_leader(what, &message).await? {
        AdminReply::Quota(QuotaReply::Done) => Ok(()),
        _ => Err(ControlError::UnexpectedResponse { what }),
    }
}

/// Returns the directories of all pages, sorted by path. `page_after` builds the request for one page.
pub(super) async fn all_pages(
    client: &AdminClient,
    what: &'static str,
    page_after: impl Fn(u64) -> QuotaRequest,
) -> Result<Vec<DirectoryUsage>, ControlError> {
    let leader = client.leader().await?;
    let (mut all, mut position) = (Vec::new(), Some(0));
    while let Some(after) = position {
        let reply = client.request_if_supported(leader, what, &AdminRequest::Quota(page_after(after))).await?;
        let AdminReply::Quota(QuotaReply::Page { directories, next }) = reply else {
            return Err(ControlError::WrongResponse { address: leader, what });
        };
        all.extend(directories);
        position = next;
    }
    all.sort_by(|a, b| (a.path.is_none(), &a.path).cmp(&(b.path.is_none(), &b.path)));
    Ok(all)
}

fn path_bytes(path: &Path) -> Vec<u8> {
    path.as_os_str().as_encoded_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use cairn_net::transport::{Answer, Call, Transport, TransportError};
    use cairn_proto::codec;
    use cairn_proto::ids::InodeId;
    use cairn_proto::protocol::quotas::Usage;

    use super::*;
    use crate::admin_client::{client_of_old_leader, empty_status};

    /// A leader with three pages, of which the second is empty.
    struct Pages;

    #[async_trait::async_trait]
    impl Transport for Pages {
        async fn call(&self, _: SocketAddr, call: Call) -> Result<Answer, TransportError> {
            let AdminRequest::Quota(QuotaRequest::List { after }) = codec::decode(&call.header).unwrap() else {
                return Ok(Answer::message(&AdminReply::Status(Box::new(empty_status()))).unwrap());
            };
            let (path, used, quota) = (Some(vec![b'z' - after as u8]), Usage::default(), Quota::default());
            let directory = DirectoryUsage { directory: InodeId(after), path, used, quota };
            let (directories, next) =
                (Vec::from_iter((after != 1).then_some(directory)), (after < 2).then_some(after + 1));
            Ok(Answer::message(&AdminReply::Quota(QuotaReply::Page { directories, next })).unwrap())
        }
    }

    #[tokio::test]
    async fn an_empty_page_does_not_end_the_list() {
        let client = AdminClient::new(Arc::new(Pages), vec![SocketAddr::from(([127, 0, 0, 1], 1))].into());
        let all = all_pages(&client, "list", |after| QuotaRequest::List { after }).await.unwrap();
        assert_eq!(Vec::from_iter(all.iter().map(|found| found.directory.0)), [2, 0]);
    }

    #[tokio::test]
    async fn an_older_leader_is_named_with_the_remedy() {
        let error = usage(&client_of_old_leader(), "set the quota", Path::new("/")).await.unwrap_err().to_string();
        assert!(error.contains("cannot set the quota: update the metadata servers"), "{error}");
    }
}
