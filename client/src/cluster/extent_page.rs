//! Responses to a query for extents. A response may cover only a part of a file, so it has its own type,
//! [`ExtentPage`]. The only conversion from that type to [`AllExtents`] checks that the page covers the whole file.

use std::ops::Range;

use cairn_proto::extent::Extent;
use cairn_proto::ids::DataVersion;
use cairn_proto::protocol::metadata::{Query, QueryResult};

/// The extents within one range of a file. A page has no information about offsets outside that range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtentPage {
    version: DataVersion,
    file_size: u64,
    covered: Range<u64>,
    extents: Vec<Extent>,
}

/// Every extent of a file, in ascending order. Any range of the file that no extent covers is a hole.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AllExtents(Vec<Extent>);

impl ExtentPage {
    /// Returns the page in `result`. Returns `None` if `result` is not a response to a query for extents, or if the
    /// page covers no part of the requested range.
    pub fn of(query: &Query, result: &QueryResult) -> Option<Self> {
        let (Query::Extents { from, to, .. } | Query::SomeExtents { from, to, .. }) = query else { return None };
        let QueryResult::Extents { extents, complete_to, size, data_version } = result else { return None };
        // The server sets `complete_to` to `u64::MAX` when it has reached the end of the requested range, even if the
        // file continues. The covered range must therefore be limited to the requested range.
        let end = *complete_to.min(to);
        // The first extent may begin before the requested range. The page keeps that part, which saves later queries.
        let start = extents.first().map_or(*from, |first| first.offset.min(*from));
        let extents = extents.iter().filter_map(|extent| extent.slice(start, end)).collect();
        (*from < end).then_some(Self { version: *data_version, file_size: *size, covered: start..end, extents })
    }

    /// Returns the version of the file that the page describes.
    pub fn version(&self) -> DataVersion {
        self.version
    }

    /// Returns the length of the file, as of the version that this page describes.
    pub fn file_size(&self) -> u64 {
        self.file_size
    }

    /// Returns the range in which the page lists every extent.
    pub fn covered(&self) -> Range<u64> {
        self.covered.clone()
    }

    /// Returns the extents within [`Self::covered`], in ascending order and clipped to that range.
    pub fn extents(&self) -> &[Extent] {
        &self.extents
    }

    /// Returns all extents of the file, if this page covers the whole file.
    pub fn into_all(self) -> Option<AllExtents> {
        (self.covered.start == 0 && self.covered.end >= self.file_size).then_some(AllExtents(self.extents))
    }
}

impl AllExtents {
    /// Wraps a list of extents that is known to be complete, such as the list in the response to an open.
    pub(crate) fn complete(extents: Vec<Extent>) -> Self {
        Self(extents)
    }

    /// Returns the extents.
    pub fn as_slice(&self) -> &[Extent] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::extent::ExtentContent;
    use cairn_proto::ids::InodeId;

    use super::*;

    fn page((from, to): (u64, u64), complete_to: u64, size: u64) -> ExtentPage {
        let extents = vec![Extent { offset: 10, length: 20, content: ExtentContent::Unwritten }];
        let result = QueryResult::Extents { extents, complete_to, size, data_version: DataVersion(1) };
        ExtentPage::of(&Query::Extents { inode: InodeId(7), from, to }, &result).expect("a page")
    }

    #[test]
    fn a_page_is_the_whole_file_only_if_it_covers_it() {
        assert!(page((0, 100), u64::MAX, 100).into_all().is_some());
        assert_eq!(page((0, 100), u64::MAX, 101).into_all(), None, "the file is longer than the requested range");
        assert_eq!(page((1, 100), u64::MAX, 100).into_all(), None, "the range does not begin at the start");
        assert_eq!(page((0, 100), 99, 100).into_all(), None, "the server stopped early");
    }

    #[test]
    fn a_page_begins_with_its_first_extent_and_ends_with_the_request_or_the_response() {
        assert_eq!(page((5, 100), u64::MAX, 500).covered(), 5..100);
        assert_eq!(page((5, 100), 40, 500).covered(), 5..40);
        let cut = page((15, 25), u64::MAX, 500);
        assert_eq!(cut.extents().iter().map(|extent| (extent.offset, extent.end())).collect::<Vec<_>>(), [(10, 25)]);
        assert_eq!(cut.covered(), 10..25);
    }
}
