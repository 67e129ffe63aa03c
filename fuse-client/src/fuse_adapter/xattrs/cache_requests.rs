//! Serves the virtual extended attributes `user.cairn.cache.*`, which `cairn_client::xattrs::cache_attributes`
//! describes. They are in the `user.` namespace, so the kernel requires permission to read the file.
//!
//! Warming a part of a file can take minutes on a slow link. The work therefore runs apart from the request, which
//! returns after a second and is then repeated. The request thus delays neither a handover nor the exit of its caller.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::calls::detached_call::{keep, run_detached};
use cairn_client::calls::errno::errno;
use cairn_client::cluster::ClientError;
use cairn_client::disk_cache::{CacheError, CachedShare, Warmed};
use cairn_client::filesystem::Filesystem;
use cairn_client::lifecycle::request::Admission;
use cairn_client::snapshots::SnapshotTree;
use cairn_client::xattrs::cache_attributes::{self, PART_BYTES, Part, STATE_BYTES};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use fuser::{Errno, ReplyXattr};
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture, Shared};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;

use super::locations::parse_offset;
use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::dispatch::{Call, query};
use crate::fuse_adapter::replies::reply_xattr;

/// How long a request waits for its job. It is shorter than the shortest call timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(750);
/// The most jobs that run at once. Further requests are repeated until a job has ended.
const MAX_JOBS: usize = 64;
/// How long the bytes that a job has fetched are added to the result of the repeated request, which finds them cached.
const RESULT_LIFETIME: Duration = Duration::from_secs(10);

/// The work on one part of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Job {
    inode: InodeId,
    offset: u64,
    warms: bool,
}

/// The result of a job, or an error number.
type Outcome = Result<Part, i32>;

type Running = Shared<BoxFuture<'static, Outcome>>;

/// A job, and the time of its end if no request has received its result yet.
type Started = (Running, Option<Instant>);

/// The running jobs. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct CacheJobs(Arc<Mutex<HashMap<Job, Started>>>);

impl CacheJobs {
    /// Starts a job unless it is running, and waits briefly for its end.
    async fn attend(&self, job: Job, work: impl Future<Output = Outcome> + Send + 'static) -> Outcome {
        let running = self.join(job, work).unwrap_or_else(|| std::future::pending().boxed().shared());
        let Ok(outcome) = tokio::time::timeout(REQUEST_TIMEOUT, running).await else {
            return Ok(Part { next: Some(job.offset), ..Part::default() });
        };
        self.0.lock().retain(|other, (_, ended)| *other != job || ended.is_none());
        outcome
    }

    fn join(&self, job: Job, work: impl Future<Output = Outcome> + Send + 'static) -> Option<Running> {
        let mut jobs = self.0.lock();
        jobs.retain(|_, (_, ended)| ended.is_none_or(|at| at.elapsed() < RESULT_LIFETIME));
        let unreported = jobs.extract_if(|other, (_, ended)| *other == job && ended.is_some()).next();
        let has_room = jobs.len() < MAX_JOBS;
        match jobs.entry(job) {
            Entry::Occupied(started) => Some(started.get().0.clone()),
            Entry::Vacant(place) if has_room => {
                let all = self.clone();
                let task = cairn_runtime::task::spawn(async move {
                    let earlier = OptionFuture::from(unreported.map(|(_, (ended, _))| ended)).await;
                    let earlier = earlier.and_then(Result::ok).map_or(0, |part| part.fetched_bytes);
                    let outcome = work.await.map(|part| Part { fetched_bytes: part.fetched_bytes + earlier, ..part });
                    let mut jobs = all.0.lock();
                    match jobs.get_mut(&job).filter(|_| outcome.is_ok_and(|part| part.fetched_bytes > 0)) {
                        Some((_, ended)) => *ended = Some(Instant::now()),
                        None => drop(jobs.remove(&job)),
                    }
                    outcome
                });
                let running = task.map(|ended| ended.unwrap_or(Err(libc::EIO))).boxed().shared();
                Some(place.insert((running, None)).0.clone())
            }
            Entry::Vacant(_) => None,
        }
    }
}

impl FuseAdapter {
    /// Handles GETXATTR. `name` is what follows the prefix. A request for the size of a value does no work and gets an
    /// upper bound, because the value could differ in the request that follows.
    pub(crate) fn cache_attribute(&self, call: Call, inode: InodeId, name: &[u8], size: u32, reply: ReplyXattr) {
        let Some(status) = self.core().disk_cache_status() else {
            return reply.error(Errno::from_i32(cache_attributes::NO_CACHE.raw_os_error()));
        };
        if name == cache_attributes::STATE.as_bytes() {
            return match size {
                0 => reply.size(STATE_BYTES as u32),
                _ => reply_xattr(reply, size, Ok(json(&status))),
            };
        }
        let job = match Job::parse(inode, name) {
            Ok(_) if size == 0 => return reply.size(PART_BYTES as u32),
            Ok(job) => job,
            Err(error) => return reply.error(error),
        };
        let (tree, request) = (self.snapshots.clone(), call.caller.request);
        let (jobs, queries) = (self.cache_jobs.clone(), self.kernel.moved.calls.clone());
        let attending = async move |admission: Admission| {
            let (bound, perform) =
                (admission.current().bound(), move |core| job.perform(core, tree.clone(), request).boxed());
            let work = run_detached(bound, "getxattr", async move { query(&admission, &queries, perform).await }, keep);
            Ok(jobs.attend(job, work.map(|result| result.unwrap_or_else(|error| Err(errno(&error))))).await)
        };
        let respond = move |result: Result<Outcome, Errno>| {
            let part = result.and_then(|outcome| outcome.map_err(Errno::from_i32));
            reply_xattr(reply, size, part.map(|part| json(&part)));
        };
        self.run(call.on_runtime(), attending, respond, drop);
    }
}

impl Job {
    fn parse(inode: InodeId, name: &[u8]) -> Result<Self, Errno> {
        let after = |word: &str| name.strip_prefix(word.as_bytes());
        let warm = after(cache_attributes::WARM);
        let digits = warm.or(after(cache_attributes::SHARE)).ok_or(Errno::ENODATA)?;
        Ok(Self { inode, offset: parse_offset(digits).ok_or(Errno::EINVAL)?, warms: warm.is_some() })
    }

    /// The outer error is a failure of the cluster, after which the job may be repeated in a new session.
    async fn perform(
        self,
        core: Arc<Filesystem>,
        tree: Arc<SnapshotTree>,
        request: RequestId,
    ) -> Result<Outcome, ClientError> {
        let Self { inode, offset, warms } = self;
        let result = match tree.locate(inode) {
            Ok(file) if warms => core.warming.warm(request, file, offset).await.map(warmed),
            Ok(file) => core.warming.cached_share(request, file, offset).await.map(examined),
            Err(error) => Err(error.into()),
        };
        let error = match result {
            Ok(part) => return Ok(Ok(part)),
            Err(CacheError::NoCache) => cache_attributes::NO_CACHE,
            Err(CacheError::DoesNotFit) => cache_attributes::DOES_NOT_FIT,
            Err(CacheError::DiskFailing { .. }) => cache_attributes::DISK_FAILING,
            Err(CacheError::Client(ClientError::Fs(FsError::IsDirectory))) => rustix::io::Errno::NODATA,
            Err(CacheError::Client(error)) => return Err(error),
        };
        Ok(Err(error.raw_os_error()))
    }
}

fn warmed(Warmed { next, fetched_bytes, cached_bytes }: Warmed) -> Part {
    let bytes = fetched_bytes + cached_bytes;
    Part { next, bytes, cached_bytes: bytes, fetched_bytes }
}

fn examined(CachedShare { next, total_bytes, cached_bytes }: CachedShare) -> Part {
    Part { next, bytes: total_bytes, cached_bytes, fetched_bytes: 0 }
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("numbers and text can be encoded").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(offset: u64) -> Job {
        Job { inode: InodeId(7), offset, warms: true }
    }

    /// Returns work that takes this many times the timeout of a request.
    async fn work(timeouts: f64, bytes: u64) -> Outcome {
        tokio::time::sleep(REQUEST_TIMEOUT.mul_f64(timeouts)).await;
        Ok(Part { bytes, ..Part::default() })
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_request_gets_the_result_of_the_running_job() {
        let jobs = CacheJobs::default();
        assert_eq!(jobs.attend(job(5), work(0.9, 1)).await, Ok(Part { bytes: 1, ..Part::default() }));
        assert_eq!(jobs.attend(job(5), work(1.1, 2)).await, Ok(Part { next: Some(5), ..Part::default() }));
        assert_eq!(jobs.attend(job(5), work(0.0, 3)).await, Ok(Part { bytes: 2, ..Part::default() }));
        assert!(jobs.0.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn the_fetched_bytes_of_a_job_that_ends_between_two_requests_are_reported_for_a_while() {
        for (pause_s, reported) in [(9, 2), (11, 0)] {
            let jobs = CacheJobs::default();
            let fetch = work(1.1, 2).map(|part| part.map(|part| Part { fetched_bytes: 2, ..part }));
            assert_eq!(jobs.attend(job(5), fetch).await.unwrap().next, Some(5));
            tokio::time::sleep(Duration::from_secs(pause_s)).await;
            let part = jobs.attend(job(5), work(0.0, 3)).await.unwrap();
            assert_eq!((part.bytes, part.fetched_bytes), (3, reported));
            assert!(jobs.0.lock().is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_beyond_the_limit_waits_for_a_place() {
        let jobs = CacheJobs::default();
        for offset in 1..=MAX_JOBS as u64 {
            assert!(jobs.join(job(offset), work(0.5, 1)).is_some());
        }
        assert_eq!(jobs.attend(job(0), work(0.0, 2)).await.unwrap().next, Some(0));
        assert_eq!(jobs.attend(job(0), work(0.0, 2)).await.unwrap().bytes, 2);
    }

    #[test]
    fn a_name_selects_the_job_and_every_result_fits_the_announced_size() {
        let parse = |name: &str| Job::parse(InodeId(7), name.as_bytes());
        assert_eq!([parse("warm.5"), parse("share.5")], [Ok(job(5)), Ok(Job { warms: false, ..job(5) })]);
        assert_eq!([parse("warm.-1"), parse("warm")], [Err(Errno::EINVAL), Err(Errno::ENODATA)]);
        let most = cairn_client::disk_cache::SHARE_BYTES;
        let largest = Part { next: Some(u64::MAX), bytes: most, cached_bytes: most, fetched_bytes: most };
        assert!(json(&largest).len() <= PART_BYTES);
    }
}
