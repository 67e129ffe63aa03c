//! Runs READDIR and READDIRPLUS requests. Unlike other requests, they fill their reply while they wait for the cluster.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use cairn_client::cluster::ClientError;
use cairn_client::lifecycle::request::{Admission, Wait};
use cairn_client::snapshots::SnapshotEntry;
use fuser::{Errno, Generation, INodeNo, ReplyDirectory, ReplyDirectoryPlus};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::convert::{file_attr, file_type, no_attr};
use crate::fuse_adapter::dispatch::{Call, Core, failure};

/// The reply to READDIR or READDIRPLUS.
pub(crate) trait ListingReply: Send + 'static {
    /// Adds an entry. Returns false if the entry does not fit.
    fn take(&mut self, entry: &SnapshotEntry<'_>) -> bool;
    /// Sends the entries, or the error.
    fn send(self, result: Result<(), Errno>);
}

impl ListingReply for ReplyDirectory {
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
    fn take(&mut self, entry: &SnapshotEntry<'_>) -> bool {
        let (ino, name) = (INodeNo(entry.inode.0), OsStr::from_bytes(entry.name));
        let Some(node) = &entry.node else {
            return !self.add(entry.cookie, name, &entry.ttl, &no_attr(ino, entry.kind), Generation(0));
        };
        let (attr, generation) = (file_attr(&node.attributes), Generation(node.generation().into()));
        let fits = !self.add(entry.cookie, name, &entry.ttl, &attr, generation);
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
pub(crate) struct Unsent<R: ListingReply> {
    reply: Option<R>,
    /// Whether the reply has entries.
    is_begun: bool,
}

impl<R: ListingReply> Unsent<R> {
    pub(crate) fn get(&mut self) -> &mut R {
        self.is_begun = true;
        self.reply.as_mut().expect("a reply is only taken in order to send it")
    }

    fn send(&mut self, result: Result<(), Errno>) {
        if let Some(reply) = self.reply.take() {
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
    /// Runs `fill` as soon as a `Filesystem` is ready, and again after an outage. Sends the reply that it returns.
    pub(crate) fn run_listing<R, C, F>(&self, call: Call, reply: R, fill: C)
    where
        R: ListingReply,
        C: FnOnce(Core, Unsent<R>) -> F + Clone + Send + 'static,
        F: Future<Output = (Result<(), ClientError>, Unsent<R>)> + Send + 'static,
    {
        debug_assert_eq!(call.request.wait, Wait::Cancelable, "the work owns the reply");
        let (operation, request) = (call.operation, call.caller.request);
        let empty = Unsent { reply: Some(reply), is_begun: false };
        let work = move |admission: Admission| async move {
            let mut unsent = empty;
            loop {
                let core = match admission.core().await {
                    Ok(core) => core,
                    Err(error) => return Ok((Err(error), unsent)),
                };
                let filling = fill.clone()(core.clone(), unsent);
                let (listed, reply) = filling.await;
                let Err(error) = listed else { return Ok((Ok(()), reply)) };
                if !admission.may_repeat(&core, &error).await {
                    return Ok((Err(error), reply));
                } else if reply.is_begun {
                    // The kernel asks for the rest.
                    return Ok((Ok(()), reply));
                }
                unsent = reply;
            }
        };
        let respond = move |result: Result<(Result<(), ClientError>, Unsent<R>), Errno>| {
            if let Ok((listed, mut reply)) = result {
                reply.send(listed.map_err(|error| failure(operation, request, &error)));
            }
        };
        self.run(call, work, respond, drop);
    }
}
