//! Runs READDIR and READDIRPLUS requests. Unlike other requests, they fill their reply while they wait for the cluster.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

use cairn_client::calls::detached_call::end_within;
use cairn_client::calls::errno::errno;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::Filesystem;
use cairn_client::snapshots::SnapshotEntry;
use cairn_proto::ids::RequestId;
use fuser::{Errno, Generation, INodeNo, ReplyDirectory, ReplyDirectoryPlus};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::convert::{file_attr, file_type, no_attr};

/// The reply to READDIR or READDIRPLUS.
pub(crate) trait ListingReply: Send + 'static {
    /// The name of the request in metrics.
    const OPERATION: &'static str;
    /// Adds an entry. Returns false if the entry does not fit.
    fn take(&mut self, entry: &SnapshotEntry<'_>) -> bool;
    /// Sends the entries, or the error.
    fn send(self, result: Result<(), Errno>);
}

impl ListingReply for ReplyDirectory {
    const OPERATION: &'static str = "readdir";

    fn take(&mut self, entry: &SnapshotEntry<'_>) -> bool {
        !self.add(INodeNo(entry.inode.0), entry.cookie, file_type(entry.kind), OsStr::from_bytes(entry.name))
    }

    fn send(self, result: Result<(), Errno>) {
        match result {
            Ok(()) => self.ok(),
            Err(errno) => self.error(errno),
        }
    }
}

impl ListingReply for ReplyDirectoryPlus {
    const OPERATION: &'static str = "readdirplus";

    fn take(&mut self, entry: &SnapshotEntry<'_>) -> bool {
        let (ino, name) = (INodeNo(entry.inode.0), OsStr::from_bytes(entry.name));
        let Some(node) = &entry.node else {
            return !self.add(ino, entry.cookie, name, &entry.ttl, &no_attr(ino, entry.kind), Generation(0));
        };
        let (attr, generation) = (file_attr(&node.attributes), Generation(node.generation().into()));
        let fits = !self.add(ino, entry.cookie, name, &entry.ttl, &attr, generation);
        if fits {
            node.count_lookup();
        }
        fits
    }

    fn send(self, result: Result<(), Errno>) {
        match result {
            Ok(()) => self.ok(),
            Err(errno) => self.error(errno),
        }
    }
}

/// A reply that is being filled. It is dropped if the call times out, and then sends ETIMEDOUT instead of fuser's EIO.
pub(crate) struct Unsent<R: ListingReply>(Option<R>);

impl<R: ListingReply> Unsent<R> {
    pub(crate) fn get(&mut self) -> &mut R {
        self.0.as_mut().expect("a reply is only taken in order to send it")
    }

    fn send(&mut self, result: Result<(), Errno>) {
        if let Some(reply) = self.0.take() {
            reply.send(result);
        }
    }
}

impl<R: ListingReply> Drop for Unsent<R> {
    fn drop(&mut self) {
        self.send(Err(if std::thread::panicking() { Errno::EIO } else { Errno::ETIMEDOUT }));
    }
}

impl FuseAdapter {
    /// Runs `fill` within the call timeout, as soon as a `Filesystem` is ready, and sends the reply that it returns.
    pub(crate) fn run_listing<R, C, F>(&self, request: RequestId, reply: R, fill: C)
    where
        R: ListingReply,
        C: FnOnce(Arc<Filesystem>, Unsent<R>) -> F + Send + 'static,
        F: Future<Output = (Result<(), ClientError>, Unsent<R>)> + Send + 'static,
    {
        let (serving, reply) = (self.serving.clone(), Unsent(Some(reply)));
        let work = end_within(self.bound.clone(), R::OPERATION, async move {
            match serving.ready().await {
                Ok(filesystem) => fill(filesystem, reply).await,
                Err(error) => (Err(error), reply),
            }
        });
        self.run(R::OPERATION, request, work, move |result| {
            let Ok((listed, mut reply)) = result else { return };
            reply.send(listed.map_err(|error| {
                if !matches!(error, ClientError::Fs(_)) {
                    tracing::warn!(operation = R::OPERATION, %request, %error, "request failed");
                }
                Errno::from_i32(errno(&error))
            }));
        });
    }
}
