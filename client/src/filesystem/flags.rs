//! Changes the flags that make an inode immutable or append-only.

use std::sync::Arc;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::inode_flags::{FLAGS_XATTR, InodeFlags};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, NodeKind, XattrMode};
use cairn_runtime::boxed;

use super::lookups::Lookups;
use super::recalls::Recalls;
use super::router::Router;
use crate::cluster::ClientError;

component! {
    /// Sets and clears flags.
    pub struct Flags {
        router: Arc<Router>,
        lookups: Arc<Lookups>,
        recalls: Arc<Recalls>,
    }
}

impl Flags {
    /// Replaces the flags of an inode, after storing everything that applications have written to it.
    #[boxed]
    pub async fn set_flags(&self, request: RequestId, inode: InodeId, flags: InodeFlags) -> Result<(), ClientError> {
        let (name, value) = (FLAGS_XATTR.into(), flags.letters().into());
        let mutation = match flags.any() {
            true => Mutation::SetXattr { inode, name, value, mode: XattrMode::Any },
            false => Mutation::RemoveXattr { inode, name },
        };
        let is_file = self.lookups.attributes(request, inode).await?.kind == NodeKind::File;
        loop {
            self.recalls.stop_buffering(request, inode, is_file).await;
            match self.router.submit(request, mutation.clone()).await {
                // Another call has acquired the exclusive lease again.
                Err(ClientError::Fs(FsError::Locked)) => {}
                Ok(_) | Err(ClientError::Fs(FsError::NoAttribute)) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}
