//! Open files of a [`Client`](super::Client), and the code that runs the client's calls on the current session.

use std::sync::Arc;

use bytes::Bytes;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::FsError;

use crate::cluster::ClientError;
use crate::detached_call::{keep, run_detached};
use crate::filesystem::{Caller, Filesystem};
use crate::on_behalf_of::on_behalf_of;
use crate::serving::Serving;

/// The size of the pieces into which a large read or write is split. It equals the size of the largest request that a
/// kernel sends.
const PIECE_BYTES: usize = 1 << 20;

/// Runs calls on the current session, as one user and within the timeout.
#[derive(Clone)]
pub(super) struct Calls {
    pub(super) serving: Arc<Serving>,
    owner: (u32, u32),
}

impl Calls {
    pub(super) fn new(serving: Arc<Serving>, owner: (u32, u32)) -> Self {
        Self { serving, owner }
    }

    /// Runs a call to completion. A result that arrives after the timeout is dropped. If that result is a handle,
    /// dropping it closes the handle.
    pub(super) async fn run<T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send>(
        &self,
        operation: &'static str,
        call: impl FnOnce(Arc<Filesystem>, Caller) -> F + Send + 'static,
    ) -> Result<T, ClientError> {
        let (serving, (uid, gid)) = (self.serving.clone(), self.owner);
        let caller = Caller { request: RequestId::random(), uid, gid, umask: 0, keeps_suid_sgid: uid == 0 };
        let work = on_behalf_of(uid, async move { call(serving.ready().await, caller).await });
        let timeout = self.serving.core().bound();
        run_detached(timeout, operation, work, keep).await
    }
}

/// The handle of a directory that is being listed.
pub(super) struct OpenDirectory {
    pub(super) serving: Arc<Serving>,
    pub(super) handle: u64,
}

impl Drop for OpenDirectory {
    fn drop(&mut self) {
        self.serving.release_directory(self.handle);
    }
}

/// An open file. The file stays readable if it is removed or replaced. Dropping this value closes the file, and
/// buffered writes are then stored in the background. Call [`Self::sync`] first to learn whether the writes succeeded.
pub struct File {
    calls: Calls,
    handle: u64,
}

impl File {
    pub(super) fn new(calls: Calls, handle: u64) -> Self {
        Self { calls, handle }
    }

    /// Reads `length` bytes, or fewer at the end of the file.
    pub async fn read_at(&self, offset: u64, length: usize) -> Result<Vec<u8>, ClientError> {
        let (handle, mut data) = (self.handle, Vec::new());
        while data.len() < length {
            let (at, wanted) = (offset + data.len() as u64, (length - data.len()).min(PIECE_BYTES));
            let read = move |core: Arc<Filesystem>, caller: Caller| async move {
                core.read(caller.request, &*core.handle(handle)?, at, wanted as u32).await
            };
            let piece = self.calls.run("read", read).await?;
            data.extend_from_slice(&piece);
            if piece.len() < wanted {
                break;
            }
        }
        Ok(data)
    }

    /// Writes all of `data`. After an error, a prefix of `data` may have been written.
    pub async fn write_at(&self, mut offset: u64, mut data: Bytes) -> Result<(), ClientError> {
        let handle = self.handle;
        while !data.is_empty() {
            let piece = data.slice(..data.len().min(PIECE_BYTES));
            let write = move |core: Arc<Filesystem>, caller| async move {
                let file = core.handle(handle)?;
                if !file.writable {
                    return Err(FsError::AccessDenied.into());
                }
                core.write(caller, &file, offset, piece).await
            };
            let written = self.calls.run("write", write).await?;
            offset += u64::from(written);
            data = data.slice(written as usize..);
        }
        Ok(())
    }

    /// Makes all earlier writes durable, as fsync(2) does.
    pub async fn sync(&self) -> Result<(), ClientError> {
        let handle = self.handle;
        let sync = move |core: Arc<Filesystem>, caller: Caller| async move {
            core.sync(caller.request, &*core.handle(handle)?).await
        };
        self.calls.run("fsync", sync).await
    }
}

impl Drop for File {
    fn drop(&mut self) {
        self.calls.serving.release(self.handle);
    }
}
