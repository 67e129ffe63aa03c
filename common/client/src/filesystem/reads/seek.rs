//! Implements lseek(2) with SEEK_DATA and SEEK_HOLE. Dirty bytes are committed first, so that the extents describe the
//! whole file.

use cairn_proto::extent::ExtentContent;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::FsError;

use super::Reader;
use crate::cluster::ClientError;
use crate::open_files::FileHandle;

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
        let mut at = offset;
        while at < attributes.size {
            let range = (at, attributes.size);
            let (extents, to) = self.extents_page(request, file, Some(attributes.data_version), range).await?;
            for extent in extents.iter().filter(|extent| !matches!(extent.content, ExtentContent::Unwritten)) {
                if data {
                    return Ok(extent.offset.max(at));
                }
                if extent.offset > at {
                    return Ok(at);
                }
                at = extent.end();
            }
            if !data && at < to {
                return Ok(at);
            }
            at = to;
        }
        if data { Err(FsError::NoSuchOffset.into()) } else { Ok(attributes.size) }
    }
}
