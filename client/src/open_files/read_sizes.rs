//! Tracks whether the kernel has applied the size that it was told before a read through its pages.
//!
//! Linux discards a response with attributes if a notification overtakes it, and the read then ends at the old size. The
//! client cannot see when a response is applied. But a reader asks again only after it has applied the previous one.

/// The latest responses that reads of one file have received.
#[derive(Debug, Default)]
pub(crate) struct ReadSizes {
    latest: Option<u64>,
    /// The number of responses in a row that had this size, and that no recall has made the kernel discard.
    responses: u8,
    /// Whether a recall may have made the kernel discard the next response.
    is_overtaken: bool,
}

impl ReadSizes {
    /// Records a response.
    pub(crate) fn sent(&mut self, size: u64) {
        let earlier = if self.latest.replace(size) == Some(size) { self.responses } else { 0 };
        self.responses = earlier.saturating_add(u8::from(!std::mem::take(&mut self.is_overtaken)));
    }

    /// Records that a recall notifies the kernel.
    pub(crate) fn notified(&mut self) {
        self.is_overtaken = true;
    }

    /// Returns whether a read may need a response that is on its way. `size` is the file's size, if it is known.
    pub(crate) fn may_await(&self, size: Option<u64>) -> bool {
        self.latest.is_some() && (self.latest != size || self.responses < 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_applied_once_a_read_has_asked_again() {
        let mut sizes = ReadSizes::default();
        assert!(!sizes.may_await(None), "nobody reads");
        sizes.sent(1);
        assert!(sizes.may_await(Some(1)));
        sizes.sent(1);
        assert_eq!([Some(1), Some(2), None].map(|size| sizes.may_await(size)), [false, true, true]);
        sizes.notified();
        let awaits = [2; 3].map(|size| {
            sizes.sent(size);
            sizes.may_await(Some(size))
        });
        assert_eq!(awaits, [true, true, false], "the first response may have been discarded");
    }
}
