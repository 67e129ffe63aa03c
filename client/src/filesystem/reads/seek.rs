//! Implements lseek(2) with SEEK_DATA and SEEK_HOLE. Dirty bytes are committed first, so that the extents describe the
//! whole file.

use std::ops::ControlFlow;

use cairn_proto::ids::RequestId;
use cairn_proto::protocol::FsError;

use super::Reader;
use crate::cluster::ClientError;
use crate::open_files::FileHandle;
use crate::open_files::extent_map::seek_among;

impl Reader {
    /// Returns the first offset at or after `offset` that contains data. If `data` is false, returns the first such
    /// offset that is in a hole instead. The end of the file counts as a hole.
    pub async fn seek(
        &self,
        request: RequestId,
        handle: &FileHandle,
        offset: u64,
        data: bool,
    ) -> Result<u64, ClientError> {
        let file = handle.file();
        self.writeback.flush_file(request, file).await?;
        let attributes = self.lookups.attributes(request, file.inode).await?;
        if offset >= attributes.size {
            return Err(FsError::NoSuchOffset.into());
        }
        let (version, size) = (attributes.data_version, attributes.size);
        let (mut at, mut is_one_version) = (offset, true);
        let found = loop {
            let step = match self.finder.search_memory(file, version, |map| map.seek(version, at, data)) {
                Some(step) => step,
                None => {
                    let page = self.finder.fetch_extents(request, file, (at, at + 1), size).await?;
                    is_one_version &= page.version() == version;
                    seek_among(page.extents(), at..page.covered().end, data)
                }
            };
            match step {
                ControlFlow::Continue(next) if next < size => at = next,
                ControlFlow::Continue(end) | ControlFlow::Break(end) => break end.min(size),
            }
        };
        if is_one_version {
            file.lock().extents.sought(version, offset..found, data);
        }
        if data && found == size { Err(FsError::NoSuchOffset.into()) } else { Ok(found) }
    }
}
