//! Decides whether a client keeps a directory's other entries when some are recalled. The next change then recalls the
//! client again, so the entries must pay for each recall with a lookup that they have saved.
//!
//! The client does not see the lookups that the kernel serves. A recall invalidates the directory's attributes, though,
//! so the first path through the directory asks for them. That request stands for all paths until the next recall.

/// The credit for the paths between two recalls. It covers two changes, such as a create and a rename.
const CREDIT_OF_PATHS: u8 = 2;
/// The most recalls that entries can cost after their last use.
const MOST_CREDIT: u8 = 32;

/// What the cached entries of a directory have been worth.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct EntryCredit {
    /// The number of recalls that the entries have paid for in advance.
    recalls: u8,
    /// Whether the directory has been used since the last recall.
    is_used: bool,
    /// Whether this client has changed the directory since the last recall. Its changes use the directory too, but
    /// need none of the other entries.
    is_changed: bool,
}

impl EntryCredit {
    /// Records a lookup that the cached entries have served.
    pub(super) fn served(&mut self) {
        self.recalls = MOST_CREDIT.min(self.recalls + 1);
    }

    /// Records a request for anything but an entry, whether or not it was cached.
    pub(super) fn used(&mut self) {
        self.is_used = true;
    }

    /// Records that this client has changed the directory.
    pub(super) fn changed(&mut self) {
        *self = Self { is_changed: true, ..Self::default() };
    }

    /// Charges a recall. Returns false if the entries have not paid for it.
    pub(super) fn pay(&mut self) -> bool {
        let earned = if self.is_used && !self.is_changed { CREDIT_OF_PATHS } else { 0 };
        let left = MOST_CREDIT.min(self.recalls + earned).checked_sub(1);
        *self = Self { recalls: left.unwrap_or(0), ..Self::default() };
        left.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paid_recalls(work: impl FnOnce(&mut EntryCredit)) -> u8 {
        let mut credit = EntryCredit::default();
        work(&mut credit);
        (0..u8::MAX).take_while(|_| credit.pay()).count() as u8
    }

    #[test]
    fn each_served_lookup_pays_for_one_recall_up_to_a_limit() {
        let after = |lookups: u8| paid_recalls(|credit| (0..lookups).for_each(|_| credit.served()));
        assert_eq!([0, 1, MOST_CREDIT, u8::MAX].map(after), [0, 1, MOST_CREDIT, MOST_CREDIT]);
    }

    #[test]
    fn paths_pay_once_between_two_recalls() {
        assert_eq!(paid_recalls(|credit| (0..9).for_each(|_| credit.used())), CREDIT_OF_PATHS);
    }

    #[test]
    fn a_client_earns_nothing_with_its_own_changes() {
        let work = |credit: &mut EntryCredit| {
            credit.served();
            credit.changed();
            credit.used();
        };
        assert_eq!(paid_recalls(work), 0);
    }
}
