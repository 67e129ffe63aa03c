//! Performs pages of writes in a live file. Each request has the client's timeout, however long the page takes.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use cairn_client::api::{Call, Client, OpenFile};
use cairn_proto::protocol::metadata::AllocateMode;
use cairn_proto::tunables::tunables;
use cairn_runtime::boxed;

use crate::change::Content;
use crate::error::{Error, Result};
use crate::spans;
use crate::step::Write;
use crate::tree::Tree;

/// The name of the operation in the message of a timeout.
pub(crate) const CHANGING: &str = "change the destination";
/// One hole or allocation of a file is in flight for this many request slots of a session.
const SLOTS_PER_ALLOCATION: u16 = 2;

/// A file that is being changed.
pub(crate) struct FileWriter {
    client: Client,
    pub(crate) file: OpenFile,
    /// A snapshot that has the file before the first change, or `None` if the file is new.
    start: Option<Tree>,
    /// The number of ranges of data that have been written since the last commit.
    buffered: AtomicUsize,
}

impl FileWriter {
    pub(crate) fn new(client: &Client, file: OpenFile, start: Option<Tree>) -> Self {
        Self { client: client.clone(), file, start, buffered: AtomicUsize::new(0) }
    }

    /// Performs a page. The data comes last, because every other change first commits the data that is buffered.
    #[boxed]
    pub(crate) async fn write(&self, page: Vec<Write>) -> Result<()> {
        let (data, others): (Vec<Write>, Vec<Write>) = page.into_iter().partition(|write| write.content.is_data());
        let (mut holes, mut zeros, mut copies) = (Vec::new(), Vec::new(), Vec::new());
        for span in spans::merge(&self.client, self.start.as_ref(), self.file.inode, others).await? {
            match span.content {
                Content::Hole => holes.push(span.range),
                Content::Allocated => zeros.push(span.range),
                _ => copies.push(span),
            }
        }
        self.allocate(holes, AllocateMode::Punch).await?;
        self.allocate(zeros, AllocateMode::Zero).await?;
        let buffered = self.buffered.fetch_add(data.len(), Ordering::Relaxed) + data.len();
        for write in copies.into_iter().chain(data) {
            self.copy(write).await?;
        }
        // The client would collect thousands of ranges for one commit, and other clients would have to wait for it.
        if buffered >= tunables().copy_page_ranges {
            self.buffered.store(0, Ordering::Relaxed);
            self.bounded(self.file.sync()).await?;
        }
        Ok(())
    }

    /// Each range needs its own request. Those of small ranges are in flight together, so they share their commits.
    async fn allocate(&self, ranges: Vec<Range<u64>>, mode: AllocateMode) -> Result<()> {
        let (most, count) = (usize::from(tunables().session_slots / SLOTS_PER_ALLOCATION), ranges.len());
        let (mut group, mut bytes) = (Vec::new(), 0);
        for (index, range) in ranges.into_iter().enumerate() {
            group.push((range.start, range.end - range.start));
            bytes += range.end - range.start;
            if group.len() >= most || bytes >= tunables().block_bytes || index + 1 == count {
                bytes = 0;
                self.bounded(self.file.allocate_ranges(std::mem::take(&mut group), mode)).await?;
            }
        }
        Ok(())
    }

    async fn copy(&self, Write { range, content }: Write) -> Result<()> {
        let mut at = range.start;
        while at < range.end {
            let count = match &content {
                Content::Bytes(bytes) => {
                    self.bounded(self.file.write(at, bytes.slice((at - range.start) as usize..))).await?.into()
                }
                Content::Shared(snapshot, inode) => {
                    self.bounded(self.file.share_from_snapshot(at, (*snapshot, *inode, at), range.end - at)).await?
                }
                Content::Removed(key) => {
                    self.bounded(self.file.share_from_trash(at, key.clone(), range.end - at)).await?
                }
                _ => return Err(Error::INCONSISTENT),
            };
            if count == 0 {
                return Err(Error::unexpected("a write"));
            }
            at += count;
        }
        Ok(())
    }

    fn bounded<T: Send + 'static>(&self, call: Call<T>) -> Call<T> {
        self.client.within_timeout(CHANGING, call)
    }
}
