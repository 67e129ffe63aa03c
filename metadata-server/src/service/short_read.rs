//! Limits how much a query reads on a thread that handles requests. A request does not show whether it is expensive:
//! most listings ask for a full page and find a few entries, which take less time than a change of threads.

use std::cell::Cell;
use std::ops::ControlFlow;

use bytes::Bytes;
use cairn_proto::tunables::tunables;

use crate::storage::{ReadView, StorageError, Visit};

/// A large value counts as one more record for each this many bytes.
const BYTES_PER_RECORD: usize = 4096;

/// Returns the result of `read`, or None if it needs more than `short_read_records` records.
pub(super) fn attempt<T>(
    view: &dyn ReadView,
    read: impl FnOnce(&dyn ReadView) -> Result<T, StorageError>,
) -> Result<Option<T>, StorageError> {
    let limited = Limited { view, left: Cell::new(Some(tunables().short_read_records)) };
    let result = read(&limited);
    limited.left.get().map(|_| result).transpose()
}

/// A view whose reads fail beyond a number of records.
struct Limited<'v> {
    view: &'v dyn ReadView,
    /// None once the limit has been exceeded.
    left: Cell<Option<usize>>,
}

impl Limited<'_> {
    /// Counts a record, and returns whether it is within the limit.
    fn count(&self, value: &[u8]) -> bool {
        self.left.set(self.left.get().and_then(|left| left.checked_sub(1 + value.len() / BYTES_PER_RECORD)));
        self.left.get().is_some()
    }

    fn check(&self) -> Result<(), StorageError> {
        self.left.get().map(|_| ()).ok_or_else(|| StorageError::Engine("the read has exceeded its limit".into()))
    }
}

impl ReadView for Limited<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let value = self.view.get(key)?;
        self.count(value.as_deref().unwrap_or_default());
        self.check().map(|()| value)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.view.scan(from, to, &mut |key, value| {
            if self.count(value) { visit(key, value) } else { ControlFlow::Break(()) }
        })?;
        self.check()
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.view.scan_reverse(from, to, &mut |key, value| {
            if self.count(value) { visit(key, value) } else { ControlFlow::Break(()) }
        })?;
        self.check()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::test_kit::machine::Base;
    use crate::namespace::test_kit::scans::Counting;

    #[test]
    fn a_read_is_either_complete_or_abandoned_at_the_limit() {
        let most = tunables().short_read_records;
        let small = [(most, 0, true), (most + 1, 0, false), (3 * most, 0, false)];
        let large = [(most / 2, BYTES_PER_RECORD, true), (most / 2 + 1, BYTES_PER_RECORD, false)];
        for (records, bytes, is_short) in small.into_iter().chain(large) {
            let record = |number: usize| (Bytes::from(format!("k{number}")), Bytes::from(vec![0u8; bytes]));
            let base = Base((0..records).map(record).collect());
            let counting = Counting(&base, Cell::new(0));
            let results = [
                attempt(&counting, |view| view.scan(b"k", b"l", &mut |_, _| ControlFlow::Continue(()))),
                attempt(&counting, |view| view.scan_reverse(b"k", b"l", &mut |_, _| ControlFlow::Continue(()))),
                attempt(&counting, |view| base.0.keys().try_for_each(|key| view.get(key).map(drop))),
            ];
            assert_eq!(results.map(|result| result.unwrap().is_some()), [is_short; 3], "{records} of {bytes} bytes");
            assert_eq!(counting.1.get(), 2 * records.min(most + 1));
        }
    }

    #[test]
    fn another_error_is_reported() {
        assert!(attempt(&Base::default(), |_| Err::<(), _>(StorageError::Corrupt("a record".into()))).is_err());
    }
}
