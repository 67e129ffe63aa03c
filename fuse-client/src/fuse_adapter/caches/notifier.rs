//! Invalidates the kernel's caches by writing notifications to a duplicate of fuser's descriptor. The client does not
//! use fuser for this, because fuser does not report whether the inode was in the kernel's cache.
//!
//! Attributes are invalidated on the calling thread. This is safe because requests to this mount never hold a kernel
//! lock that this invalidation needs. The invalidation of pages and directory entries can block. For example, it waits
//! for a page that is being read or written back, or for a listing or a create to finish. Dedicated threads therefore
//! write those notifications, and the caller awaits the result.
//!
//! Linux 6.18 treats a response that is in flight during a notification as follows:
//!
//! - The kernel holds the directory's lock while it processes the response to a listing, a create, or a lookup of an
//!   uncached name. The notification waits for that lock. The revalidation of a cached entry is an exception. The
//!   response to a revalidation takes effect when the requesting thread runs, so the client waits for that thread
//!   ([`Notifier::expire_names`]).
//! - The kernel caches the attributes in responses to GETATTR, lookups and listings only if the inode was not
//!   invalidated since the request (`attr_version`). The kernel cannot make this check for an inode that is not in its
//!   cache yet, and the notification then returns [`InvalidateResult::Unknown`]. The kernel always caches the
//!   attributes in responses to requests that change or create an inode, so those responses must have a TTL of zero.
//!
//! A notification can therefore make the kernel discard a response with new information. No read depends on such a
//! response ([`super::sizes`]).

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use cairn_client::calls::release_task::forbid_in_release;
use cairn_client::snapshots::RESERVED_NAMES;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_runtime::held_mount::is_connected;
use rustix::io::Errno;
use rustix::thread::gettid;
use tokio::sync::{Semaphore, oneshot};

use super::late_lookups::wait_until_applied;
use super::lock_waiters::LockWaiters;
use crate::fuse_adapter::cpu_affinity::thread_waits;

/// Codes of the kernel's `enum fuse_notify_code`.
const INVAL_INODE: i32 = 2;
const INVAL_ENTRY: i32 = 3;
const STORE: i32 = 4;
/// FUSE_EXPIRE_ONLY (Linux 6.2). The kernel looks up the entry again, and keeps the entry if it still refers to the
/// same inode. Anything that is mounted on the entry stays mounted.
const EXPIRE_ONLY: u32 = 1;
/// The offset value that tells the kernel to invalidate no pages.
const NO_PAGES: i64 = -1;
/// A length that exceeds the page size of every supported processor.
const PAST_A_PAGE: u64 = (64 << 10) + 1;
/// The initial number of threads that invalidate pages.
const PAGE_THREADS: usize = 4;
/// The maximum number of those threads. The pages of this many busy files can be invalidated in parallel.
pub const MAX_PAGE_THREADS: usize = 64;
/// An invalidation of pages that has found no free thread for this long adds a thread.
const ADD_THREAD_AFTER: Duration = Duration::from_millis(50);
/// The number of threads for page invalidations that must begin before the client responds to a WRITE request. These
/// threads form a separate pool, because the responses to WRITE requests wait for them.
const WRITE_THREADS: usize = 4;
/// The number of threads that invalidate directory entries. These threads form a separate pool, because they can block
/// on a directory's lock. A create holds that lock until the servers respond.
const DIRECTORY_THREADS: usize = 8;
/// The interval between checks of another thread's state.
const POLL_INTERVAL: Duration = Duration::from_micros(500);

/// A special value for the variable that normally holds the ID of the notifying thread. It means that the notification
/// has not started.
const NOBODY: u32 = 0;
/// Like `NOBODY`, but means that the notification is complete.
const DONE: u32 = u32::MAX;

/// The result of a notification about an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidateResult {
    /// The inode was in the kernel's cache, so the kernel will not cache a response that is in flight.
    Known,
    /// The inode was not in the kernel's cache. The kernel will still cache an in-flight response that contains the
    /// inode.
    Unknown,
}

/// Sends notifications to the kernel. A notifier belongs to one mount, and has no effect after the unmount.
#[derive(Debug)]
pub struct Notifier {
    device: File,
    pages: LockWaiters,
    written: LockWaiters,
    /// One permit for each idle thread in the thread pool `written`.
    free: Arc<Semaphore>,
    directories: LockWaiters,
    /// Lets only one thread of `directories` look up an entry, because such a lookup may wait for the other threads.
    own_lookups: Arc<Semaphore>,
}

impl Notifier {
    /// Creates the notifier for a session that is mounted but is not serving requests yet.
    ///
    /// # Errors
    /// Fails if a descriptor cannot be opened or duplicated, or if a thread cannot be started.
    pub fn new(session: &impl AsFd) -> io::Result<Self> {
        let device = File::from(session.as_fd().try_clone_to_owned()?);
        let pages = LockWaiters::start("notify-pages", PAGE_THREADS, session.as_fd())?;
        let written = LockWaiters::start("notify-writes", WRITE_THREADS, session.as_fd())?;
        let directories = LockWaiters::start("notify-names", DIRECTORY_THREADS, session.as_fd())?;
        let (free, own_lookups) = (Arc::new(Semaphore::new(WRITE_THREADS)), Arc::new(Semaphore::new(1)));
        Ok(Self { device, pages, written, free, directories, own_lookups })
    }

    /// Makes a call of [`super::own_lookup`] on the mount, as an application would. It may wait for any request.
    pub(crate) async fn look_up(&self, call: impl FnOnce() -> Result<(), Errno> + Send + 'static) -> io::Result<()> {
        let permit = self.own_lookups.clone().acquire_owned().await.map_err(io::Error::other)?;
        let (done, answer) = oneshot::channel();
        self.directories.run(move |_, answers| {
            let result = call();
            answers.give(move || drop((permit, done.send(result))));
        });
        Ok(answer.await.map_err(io::Error::other)??)
    }

    /// Expires these entries of a directory. The kernel looks up each entry again on its next use, and keeps the entry
    /// if it still refers to the same inode.
    ///
    /// The call waits until the threads in `readers` have processed their responses. The call also waits for creates,
    /// unlinks, renames and listings in the directory, so the handlers of those requests must not wait for this call.
    ///
    /// # Errors
    /// Fails if the notification cannot be written. The kernel may then still have the entries cached.
    pub async fn expire_names(&self, directory: InodeId, names: Vec<Name>, readers: Vec<u32>) -> io::Result<()> {
        let forget = move |device: &File| {
            readers.into_iter().for_each(wait_until_applied);
            let mut bodies = names.iter().map(|name| inval_entry(directory, name.as_bytes(), EXPIRE_ONLY));
            bodies.try_for_each(|body| send(device, INVAL_ENTRY, &body).map(drop))
        };
        wait(&self.directories, forget).await
    }

    /// Removes the reserved names of these directories from the kernel's cache, with all unused entries below them.
    /// The call waits for the lock of each directory, like [`Self::expire_names`].
    pub(crate) async fn drop_snapshots(&self, directories: Vec<InodeId>) -> io::Result<()> {
        let remove = move |device: &File| {
            let mut bodies =
                directories.iter().flat_map(|at| RESERVED_NAMES.map(|name| inval_entry(*at, name.as_bytes(), 0)));
            bodies.try_for_each(|body| send(device, INVAL_ENTRY, &body).map(drop))
        };
        wait(&self.directories, remove).await
    }

    /// Returns whether an inode is in the kernel's cache. This check changes nothing, and does not make the kernel
    /// discard a response.
    ///
    /// # Errors
    /// Fails if the notification cannot be written.
    pub async fn look_for(&self, inode: InodeId) -> io::Result<InvalidateResult> {
        // The check is a notification that stores zero bytes at offset 0. The notification can block while the kernel
        // evicts the inode, so a thread from the pool sends it.
        wait(&self.pages, move |device| send(device, STORE, &inval_inode(inode, 0, 0))).await
    }

    /// Invalidates the attributes of an inode, so that the kernel requests the attributes again before their next use.
    ///
    /// # Errors
    /// Fails if the notification cannot be written. The kernel may then still have the attributes cached.
    pub fn invalidate_attributes(&self, inode: InodeId) -> io::Result<InvalidateResult> {
        send(&self.device, INVAL_INODE, &inval_inode(inode, NO_PAGES, 0))
    }

    /// Invalidates the attributes and the pages of a file. If an application has modified pages through a mapping, the
    /// kernel sends them to the client in WRITE requests before this call returns. The caller must therefore continue
    /// to serve reads and writes until then.
    ///
    /// # Errors
    /// Fails if the notification cannot be written. Linux does not report pages that it could not drop.
    pub async fn invalidate_pages(&self, inode: InodeId) -> io::Result<InvalidateResult> {
        self.invalidate_pages_of(inode, 0, 0).await
    }

    /// Like `invalidate_pages`, but does nothing and returns `None` if no thread is free before `latest_start`.
    ///
    /// # Errors
    /// Fails in the same cases as `invalidate_pages`.
    pub async fn invalidate_pages_unless_late(
        &self,
        inode: InodeId,
        latest_start: Instant,
    ) -> io::Result<Option<InvalidateResult>> {
        let body = inval_inode(inode, 0, 0);
        let job = move |device: &File| (Instant::now() < latest_start).then(|| send(device, INVAL_INODE, &body));
        self.on_page_thread(move |device| job(device).transpose()).await
    }

    /// Starts to invalidate a file's attributes and pages. Call this after performing a WRITE request and before
    /// responding to it. The kernel keeps the written pages locked until it receives the response.
    ///
    /// Returns as soon as the notification is waiting only for locked pages. From that point on, the notification can
    /// no longer make the kernel discard the response to a new request. `gone` is called when the pages have been
    /// dropped. Does nothing if all threads for these notifications are busy.
    pub async fn begin_to_invalidate_pages(&self, inode: InodeId, gone: impl FnOnce() + Send + 'static) {
        let Ok(place) = self.free.clone().try_acquire_owned() else { return };
        let ((begins, begun), writer) = (oneshot::channel(), Arc::new(AtomicU32::new(NOBODY)));
        let writes = writer.clone();
        self.written.run(move |device, answers| {
            let (message, thread) = (message(INVAL_INODE, 0, &inval_inode(inode, 0, 0)), gettid());
            answers.give(move || _ = begins.send(()));
            writes.store(thread.as_raw_nonzero().get().cast_unsigned(), Ordering::Release);
            let sent = write(device, &message);
            writes.store(DONE, Ordering::Release);
            drop(place);
            match sent {
                Ok(_) => answers.give(gone),
                Err(error) => tracing::debug!(
                    %inode, %error,
                    "cannot invalidate cached pages; they remain until the file is next used"
                ),
            }
        });
        if begun.await.is_err() {
            return;
        }
        loop {
            match writer.load(Ordering::Acquire) {
                DONE => return,
                NOBODY => {}
                // The kernel invalidates the attributes first and the pages afterwards. The notifying thread sleeps
                // only to wait for pages, so a sleeping thread has already invalidated the attributes.
                thread if thread_waits(thread) => return,
                _ => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Like `invalidate_pages`, for the pages that contain this byte range. A length of 0 extends to the end of the
    /// file.
    ///
    /// # Errors
    /// Fails in the same cases as `invalidate_pages`.
    pub async fn invalidate_pages_of(&self, inode: InodeId, offset: i64, length: i64) -> io::Result<InvalidateResult> {
        self.on_page_thread(move |device| send(device, INVAL_INODE, &inval_inode(inode, offset, length))).await
    }

    /// Raises the kernel's size of a file, and writes to no page. The call may wait for a page.
    ///
    /// # Errors
    /// Fails if the kernel does not have the inode, or if the notification cannot be written.
    pub async fn raise_size(&self, inode: InodeId, size: u64) -> io::Result<()> {
        // Only a STORE of some bytes raises the size. They could arrive after a newer write, so they come from an
        // invalid address. Linux sets the size and adds the first page, without contents, before the copy fails.
        // That must not be the last page, because a read that fills such a page can overlook its invalidation.
        let (offset, length) = (size.saturating_sub(PAST_A_PAGE), size.min(PAST_A_PAGE) as u32);
        let body = [&inode.0.to_ne_bytes()[..], &offset.to_ne_bytes(), &length.to_ne_bytes(), &[0; 4]].concat();
        let mut head = message(STORE, 0, &body);
        let total = head.len() as u32 + length;
        head[..4].copy_from_slice(&total.to_ne_bytes());
        self.on_page_thread(move |device| {
            let parts = [(head.as_mut_ptr().cast(), head.len()), (std::ptr::null_mut(), length as usize)];
            let parts = parts.map(|(iov_base, iov_len)| libc::iovec { iov_base, iov_len });
            // SAFETY: The call only reads. The first part outlives it, and the kernel rejects the second one's address.
            let has_failed = unsafe { libc::writev(device.as_raw_fd(), parts.as_ptr(), 2) } < 0;
            match has_failed.then(io::Error::last_os_error) {
                Some(error) if error.raw_os_error() != Some(libc::EFAULT) => Err(error),
                _ if size < PAST_A_PAGE => send(device, INVAL_INODE, &inval_inode(inode, 0, 1)).map(drop),
                _ => Ok(()),
            }
        })
        .await
    }

    /// Waits until a regular file's lock is free. Linux takes it for this notification before it notices that the file
    /// is no directory.
    pub(crate) async fn pass_lock(&self, inode: InodeId) -> io::Result<()> {
        self.on_page_thread(move |device| match send(device, INVAL_ENTRY, &inval_entry(inode, b"-", 0)) {
            Err(error) if error.raw_os_error() != Some(libc::ENOTDIR) => Err(error),
            _ => Ok(()),
        })
        .await
    }

    /// Waits until a directory's lock is free. Some kernels do so only for a `cached` name, which is then expired.
    pub(crate) async fn pass_directory_lock(&self, directory: InodeId, cached: Option<Name>) -> io::Result<()> {
        let too_long = [b'-'; 256];
        let body = inval_entry(directory, cached.as_ref().map_or(&too_long[..], Name::as_bytes), EXPIRE_ONLY);
        wait(&self.directories, move |device| send(device, INVAL_ENTRY, &body).map(drop)).await
    }

    /// Makes a call on the mount that may wait for the pages of a file.
    pub(crate) async fn call_mount<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.on_page_thread(move |_| call()).await
    }

    /// Runs an invalidation of pages. The pool grows if its threads are blocked on the pages of other files.
    async fn on_page_thread<T: Send + 'static>(
        &self,
        job: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let has_started = Arc::new(AtomicBool::new(false));
        let starts = has_started.clone();
        let mut answer = pin!(wait(&self.pages, move |device| {
            starts.store(true, Ordering::Relaxed);
            job(device)
        }));
        if let Ok(result) = tokio::time::timeout(ADD_THREAD_AFTER, &mut answer).await {
            return result;
        }
        if !has_started.load(Ordering::Relaxed)
            && let Err(error) = self.pages.grow(MAX_PAGE_THREADS, self.device.as_fd())
        {
            tracing::warn!(%error, "cannot start another notifier thread; the invalidation waits for a free thread");
        }
        answer.await
    }
}

/// Runs a job on a pool of threads that may block, and waits for its result. The job is skipped if the caller stops
/// waiting before the job has started, because a notification must not be deferred.
async fn wait<T: Send + 'static>(
    threads: &LockWaiters,
    job: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    forbid_in_release("a notification that may block in the kernel");
    let (done, answer) = oneshot::channel();
    threads.run(move |device, answers| {
        if done.is_closed() {
            return;
        }
        let result = job(device);
        // The caller may have stopped waiting.
        answers.give(move || drop(done.send(result)));
    });
    answer.await.map_err(|_| io::Error::other("the notifier threads have exited"))?
}

/// Encodes a `struct fuse_notify_inval_inode_out`. With zero offset and length, it is also a valid `struct
/// fuse_notify_store_out`.
fn inval_inode(inode: InodeId, offset: i64, length: i64) -> Vec<u8> {
    [inode.0.to_ne_bytes(), offset.to_ne_bytes(), length.to_ne_bytes()].concat()
}

/// Encodes a `struct fuse_notify_inval_entry_out`, followed by the name.
fn inval_entry(directory: InodeId, name: &[u8], flags: u32) -> Vec<u8> {
    [&directory.0.to_ne_bytes()[..], &(name.len() as u32).to_ne_bytes(), &flags.to_ne_bytes(), name, &[0]].concat()
}

fn send(device: &File, code: i32, body: &[u8]) -> io::Result<InvalidateResult> {
    write(device, &message(code, 0, body))
}

/// Encodes a `struct fuse_out_header`, followed by the body. In a notification, `unique` is 0 because a notification is
/// not a response to a request, and the error field contains the notification code.
pub(crate) fn message(error: i32, unique: u64, body: &[u8]) -> Vec<u8> {
    let length = 16 + body.len() as u32;
    [&length.to_ne_bytes()[..], &error.to_ne_bytes(), &unique.to_ne_bytes(), body].concat()
}

/// Writes one message. The kernel accepts either the whole message or none of it.
fn write(device: &File, message: &[u8]) -> io::Result<InvalidateResult> {
    match rustix::io::write(device, message) {
        Ok(written) if written == message.len() => Ok(InvalidateResult::Known),
        Ok(written) => Err(io::Error::other(format!("the kernel accepted only {written} of {} bytes", message.len()))),
        // The kernel does not have the inode or entry, or the file system is unmounted and nothing is cached.
        Err(Errno::NOENT | Errno::NODEV | Errno::NOTCONN) => Ok(InvalidateResult::Unknown),
        // Newer kernels report an ended connection with the same error as a malformed message.
        Err(Errno::INVAL) if !is_connected(device.as_fd()) => Ok(InvalidateResult::Unknown),
        Err(error) => Err(error.into()),
    }
}
