//! Only an administrator may have the whole cluster counted.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::quotas::{OwnerKind, QuotaRequest};
use cairn_proto::protocol::trash::TrashAdminRequest;
use cairn_proto::protocol::{Role, ServiceError};

use super::support::{Cluster, quick};

#[tokio::test]
async fn only_an_administrator_counts_owners_and_old_removals() {
    let cluster = Cluster::start(1, quick()).await;
    let owners = |directory| AdminRequest::Quota(QuotaRequest::Owners { directory, by: OwnerKind::User, after: 0 });
    let admin = cluster.client(Role::Admin, "admin");
    for request in [owners(InodeId::ROOT), AdminRequest::Trash(TrashAdminRequest::Older { keep_s: 1, after: None })] {
        admin.admin(request.clone()).await.unwrap();
        for (role, name) in [(Role::Mount, "client"), (Role::Metadata, "member")] {
            let reply = cluster.client(role, name).admin(request.clone()).await;
            assert!(matches!(reply, Err(ServiceError::Forbidden { .. })), "{name}: {reply:?}");
        }
    }
    let reply = admin.admin(owners(InodeId(77))).await;
    assert!(matches!(reply, Err(ServiceError::Invalid { .. })), "{reply:?}");
}
