//! Reads ranges of blocks for clients. A client verifies what it receives and reports corrupt replicas, so the data is
//! not hashed here. Data that is in memory is read on the caller's thread, which never waits for the disk.
//!
//! This module handles only the ordinary case. If a block is missing or marked as damaged, if a read fails, or if the
//! record may have been erased during the read, [`super::reader`] repeats the read with verification.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_proto::block::BlockId;

use super::client_read_state::ClientReadState;
use super::disk::SegmentFile;
use super::proof_tree::ProofTree;
use super::reader::{self, Accepted, ReadOutcome};
use super::record_body::RecordBody;
use super::store::DiskStore;

/// A read runs on the caller's thread only while the unfinished reads of its disk, including itself, amount to at most
/// this many bytes. Even a read that does not wait for data can block if the device's queue is full.
const LIGHT_LOAD_BYTES: u64 = 2 << 20;
/// A shorter read counts as this many bytes of load, because it still occupies the device's queue.
const MIN_LOAD_BYTES: u64 = 64 << 10;
/// How long to keep trying after the kernel has begun to load the data. A fast SSD responds sooner than a read can move
/// to another thread and back.
const POLL_TIME: Duration = Duration::from_micros(100);

/// The reads of one request.
#[derive(Default)]
pub struct ClientReads(Vec<Progress>);

enum Progress {
    Done(ReadOutcome),
    /// The kernel is loading the data, and the disk is fast.
    Polling(Read),
    /// The read needs a thread that may block.
    Waiting(Read),
}

impl ClientReads {
    /// Adds a read of the groups that cover a range, and completes it if its data is in memory. Does not block.
    pub fn push(&mut self, store: Arc<DiskStore>, block: BlockId, offset: u32, length: u32) {
        store.served(length.into());
        let load_bytes = MIN_LOAD_BYTES.max(length.into());
        let load = store.shared.client_reads.load_bytes.fetch_add(load_bytes, Ordering::Relaxed) + load_bytes;
        let mut read = Read { store, block, offset, length, load_bytes, place: None };
        if load <= LIGHT_LOAD_BYTES && !read.store.shared.disk_wait.goes_on() {
            read.place = read.locate(Wait::No);
        }
        self.0.push(match read.attempt(Wait::No) {
            Ok(outcome) => Progress::Done(outcome),
            Err(error) if error.kind() != ErrorKind::WouldBlock => Progress::Waiting(read),
            Err(_) if read.state().should_poll() => Progress::Polling(read),
            Err(_) => {
                read.state().slow_reads.fetch_add(1, Ordering::Relaxed);
                Progress::Waiting(read)
            }
        });
    }

    /// Completes the reads whose data arrives within moments. Other tasks run between the attempts.
    pub async fn poll(&mut self) {
        let mut deadline = Instant::now() + POLL_TIME;
        while self.0.iter().any(|progress| matches!(progress, Progress::Polling(_))) {
            tokio::task::yield_now().await;
            let is_last = Instant::now() >= deadline;
            let advance = |progress| {
                let Progress::Polling(read) = progress else { return progress };
                match read.attempt(Wait::No) {
                    Ok(outcome) => {
                        read.state().slow_reads.store(0, Ordering::Relaxed);
                        deadline = Instant::now() + POLL_TIME;
                        Progress::Done(outcome)
                    }
                    Err(error) if error.kind() == ErrorKind::WouldBlock && !is_last => Progress::Polling(read),
                    Err(_) => {
                        read.state().slow_reads.fetch_add(1, Ordering::Relaxed);
                        Progress::Waiting(read)
                    }
                }
            };
            self.0 = std::mem::take(&mut self.0).into_iter().map(advance).collect();
        }
    }

    /// Returns whether all reads are complete.
    pub fn is_complete(&self) -> bool {
        self.0.iter().all(|progress| matches!(progress, Progress::Done(_)))
    }

    /// Returns the outcomes in the order of the reads. Blocks on I/O unless all reads are complete.
    pub fn finish(mut self) -> Vec<ReadOutcome> {
        let is_alone = self.0.len() == 1;
        for progress in &mut self.0 {
            let (Progress::Polling(read) | Progress::Waiting(read)) = progress else { continue };
            read.place = read.place.take().or_else(|| read.locate(Wait::Yes));
            // Announce all disk reads first, so that the disk can serve them concurrently and in its own order.
            if let Some(place) = &read.place {
                let lacks_tree = !place.is_whole() && read.state().trees.find(&read.block.hash).is_none();
                if lacks_tree {
                    place.file.will_read(place.body.groups_at, place.body.groups_bytes() as u64);
                }
                if lacks_tree || !is_alone {
                    let (at, length) = place.body.first_read(&place.body.in_payload(&place.range));
                    place.file.will_read(at, length as u64);
                }
            }
        }
        let finish = |progress| match progress {
            Progress::Done(outcome) => outcome,
            Progress::Polling(read) | Progress::Waiting(read) => read.attempt(Wait::Yes).unwrap_or_else(|_| {
                reader::read(&read.store.shared, &read.block, (read.offset, read.length), Accepted::Any)
            }),
        };
        self.0.into_iter().map(finish).collect()
    }
}

/// Whether an operation may wait for the disk.
#[derive(Clone, Copy)]
enum Wait {
    Yes,
    No,
}

/// An unfinished read. It counts towards the load of its disk until it is dropped.
struct Read {
    store: Arc<DiskStore>,
    block: BlockId,
    offset: u32,
    length: u32,
    load_bytes: u64,
    place: Option<Place>,
}

/// The location of the groups that a read needs.
struct Place {
    file: Arc<dyn SegmentFile>,
    body: RecordBody,
    range: Range<u32>,
    /// The disk's count of erasures before the index was read.
    erasures: u64,
}

impl Read {
    fn state(&self) -> &ClientReadState {
        &self.store.shared.client_reads
    }

    fn locate(&self, wait: Wait) -> Option<Place> {
        let (shared, erasures) = (&self.store.shared, self.state().erasures.load(Ordering::SeqCst));
        let entry = match wait {
            Wait::Yes => shared.index.entry(&self.block).ok()?,
            Wait::No => shared.index.cached_entry(&self.block),
        };
        let entry = entry.filter(|entry| !entry.damaged)?;
        let file = match wait {
            Wait::Yes => shared.segments.file(entry.segment).ok()?,
            Wait::No => shared.segments.open_file(entry.segment)?,
        };
        let body = RecordBody::of(&self.block, &entry);
        let range = body.covering(self.offset, self.length)?;
        Some(Place { file, body, range, erasures })
    }

    /// Reads from the place that was located. Fails with `WouldBlock` if the data is not in memory yet.
    fn attempt(&self, wait: Wait) -> io::Result<ReadOutcome> {
        let place = self.place.as_ref().ok_or(ErrorKind::NotFound)?;
        // Both are attempted before either error is returned, so that the kernel loads both at once.
        let proof = self.proof(place, wait);
        let data = place.body.read(&place.body.in_payload(&place.range), |at, length| place.read(at, length, wait));
        let (proof, data) = (proof?, data?.into());
        if self.state().erasures.load(Ordering::SeqCst) != place.erasures {
            return Err(ErrorKind::NotFound.into());
        }
        Ok(ReadOutcome::of(&place.body, &place.range, data, proof, Accepted::Any).ok_or(ErrorKind::InvalidData)?)
    }

    fn proof(&self, place: &Place, wait: Wait) -> io::Result<Bytes> {
        if place.is_whole() {
            return Ok(Bytes::new());
        }
        let trees = &self.state().trees;
        if let Some(tree) = trees.find(&self.block.hash) {
            return Ok(tree.proof(&place.range).into());
        }
        let groups = place.read(place.body.groups_at, place.body.groups_bytes(), wait)?;
        let tree = Arc::new(ProofTree::build(self.block.hash, groups.as_chunks().0).ok_or(ErrorKind::InvalidData)?);
        trees.insert(tree.clone());
        Ok(tree.proof(&place.range).into())
    }
}

impl Drop for Read {
    fn drop(&mut self) {
        self.state().load_bytes.fetch_sub(self.load_bytes, Ordering::Relaxed);
    }
}

impl Place {
    fn is_whole(&self) -> bool {
        self.range.len() == self.body.block_bytes as usize
    }

    fn read(&self, offset: u64, length: usize, wait: Wait) -> io::Result<Vec<u8>> {
        let bytes = match wait {
            Wait::Yes => self.file.read_at(offset, length)?,
            Wait::No => self.file.read_cached(offset, length)?,
        };
        if bytes.len() == length { Ok(bytes) } else { Err(ErrorKind::UnexpectedEof.into()) }
    }
}
