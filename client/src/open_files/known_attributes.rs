//! What the client knows of a file's attributes in the cluster, and whether its own changes have outdated that.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::DataVersion;
use cairn_proto::mode::CAPABILITY_XATTR;
use cairn_proto::protocol::metadata::Attributes;

/// The attributes of one file, without its buffered changes.
#[derive(Debug, Default)]
pub(crate) struct KnownAttributes {
    newest: Option<Attributes>,
    /// The newest data version and file length. This is set if the client has seen data that is newer than `newest`,
    /// but has not seen the attributes for that data.
    newer_bytes: Option<(DataVersion, u64)>,
    /// The time of the last read that updated the access time. Attributes that were fetched before do not reflect it.
    accessed: Option<Timestamp>,
    is_stale: bool,
    /// Whether the extended attribute `security.capability` is known not to exist. This flag is valid while the
    /// exclusive lease is held, because another client cannot set that attribute without a recall of the lease. The
    /// kernel asks for the attribute often: after each update of the file's attributes, before the next write.
    lacks_capability: bool,
    marks: StaleMarks,
}

/// How often the attributes and the capability have been marked stale. A response confirms either of them only if its
/// count has not changed since the request was sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StaleMarks {
    attributes: u64,
    capability: u64,
}

impl KnownAttributes {
    /// Returns the newest attributes that the client has seen. All fields come from one response.
    pub(crate) fn newest(&self) -> Option<Attributes> {
        self.newest
    }

    /// Returns the newest attributes unless they are stale.
    pub(crate) fn certain(&self) -> Option<Attributes> {
        self.newest.filter(|_| !self.is_stale)
    }

    /// Returns the newest data version that the client has seen.
    pub(crate) fn version(&self) -> Option<DataVersion> {
        self.newer_bytes.map(|(version, _)| version).or(self.newest.map(|known| known.data_version))
    }

    /// Returns the file's length in the cluster.
    pub(crate) fn size(&self) -> u64 {
        self.newer_bytes.map(|(_, size)| size).or(self.newest.map(|known| known.size)).unwrap_or(0)
    }

    /// Returns all that is known as one set of attributes. Starts from `fallback` if no attributes are known.
    pub(super) fn shown(&self, fallback: Attributes) -> Attributes {
        let known = self.newest.unwrap_or(fallback);
        let (data_version, size) = self.newer_bytes.unwrap_or((known.data_version, known.size));
        Attributes { data_version, size, ..known }.accessed(self.accessed)
    }

    /// Keeps `fresh` and returns true, unless the known attributes are newer. They can be, because a commit may have
    /// completed while the response with `fresh` was in flight.
    ///
    /// Stale attributes remain stale. The leader may have read `fresh` before it applied the mutation that made them
    /// stale, even though `fresh` arrived later.
    pub(super) fn merge(&mut self, fresh: Attributes) -> bool {
        let order = |attributes: Attributes| (attributes.data_version, attributes.ctime);
        let is_newest = self.newest.is_none_or(|known| order(known) <= order(fresh));
        if is_newest {
            self.newest = Some(fresh);
            self.newer_bytes = self.newer_bytes.filter(|(version, _)| *version > fresh.data_version);
        }
        is_newest
    }

    /// Records that the file's data has had this version and this length. Returns whether that is news.
    pub(super) fn saw_bytes(&mut self, version: DataVersion, size: u64) -> bool {
        let is_newer = self.version().is_some_and(|seen| seen < version);
        self.newer_bytes = is_newer.then_some((version, size)).or(self.newer_bytes);
        is_newer
    }

    /// Records a read that updates the access time.
    pub(super) fn accessed(&mut self, at: Timestamp) {
        self.accessed = Some(at);
    }

    /// Discards the access time from earlier reads, because an application has set the access time explicitly.
    pub(crate) fn access_time_is_set(&mut self) {
        self.accessed = None;
    }

    /// Returns the marks for a request that is about to be sent.
    pub(crate) fn marks(&self) -> StaleMarks {
        self.marks
    }

    /// Records that a mutation by this client has changed the attributes without returning the new attributes.
    pub(crate) fn mark_stale(&mut self) {
        self.is_stale = true;
        self.marks.attributes += 1;
    }

    /// Records that attributes have been merged which were current at some time after `asked`.
    pub(super) fn confirm(&mut self, asked: StaleMarks) {
        self.is_stale &= self.marks.attributes != asked.attributes;
    }

    /// Records that `security.capability` may be set from now on.
    pub(crate) fn mark_capability_stale(&mut self) {
        self.lacks_capability = false;
        self.marks.capability += 1;
    }

    /// Records that `security.capability` did not exist at some time after `asked`.
    pub(crate) fn confirm_no_capability(&mut self, asked: StaleMarks) {
        self.lacks_capability |= self.marks.capability == asked.capability;
    }

    /// Returns whether an extended attribute is known not to exist. The result is valid only under the exclusive lease.
    pub(crate) fn lacks_xattr(&self, name: &[u8]) -> bool {
        (name == CAPABILITY_XATTR && self.lacks_capability)
            || self.certain().is_some_and(|it| !it.xattrs.may_have(name))
    }

    /// Works like [`Self::lacks_xattr`] for `security.capability`, and keeps the result if the attributes become stale.
    pub(crate) fn is_without_capability(&mut self) -> bool {
        self.lacks_capability = self.lacks_capability || self.lacks_xattr(CAPABILITY_XATTR);
        self.lacks_capability
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::InodeId;
    use cairn_proto::protocol::metadata::NodeKind;

    use super::*;
    use crate::samples::attributes_at;

    #[test]
    fn only_the_answer_to_a_later_query_shows_that_there_is_no_capability() {
        let mut known = KnownAttributes::default();
        let before = known.marks();
        known.mark_capability_stale();
        known.confirm_no_capability(before);
        assert!(!known.is_without_capability());
        let after = known.marks();
        known.mark_stale();
        known.confirm_no_capability(after);
        assert!(known.is_without_capability(), "other changes do not set a capability");
    }

    #[test]
    fn the_absence_of_a_capability_outlasts_the_attributes_that_have_shown_it() {
        let mut known = KnownAttributes::default();
        known.merge(attributes_at(InodeId(7), NodeKind::File, Timestamp::default()));
        assert!(known.is_without_capability() && known.lacks_xattr(b"user.a"));
        known.mark_stale();
        assert!(known.lacks_xattr(CAPABILITY_XATTR) && !known.lacks_xattr(b"user.a"));
        known.mark_capability_stale();
        assert!(!known.is_without_capability());
    }
}
