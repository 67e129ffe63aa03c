//! The request slots of a session, as in NFSv4.1. A slot carries one mutation at a time, and gives each mutation a
//! sequence number. The server uses that number to recognize a retry, and does not apply the mutation twice. A slot is
//! released only when its mutation has a definite response.
//!
//! A mutation that waits for another client keeps its slot until the leader responds with `Busy`. Returning a lease
//! also requires mutations, and two clients whose slots were all occupied would delay each other until then. A quarter
//! of the slots is therefore reserved for mutations that never wait for another client.

use std::sync::atomic::{AtomicU16, Ordering};

use cairn_proto::ids::SlotId;
use cairn_proto::protocol::metadata::Mutation;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::sender_memory::SenderMemory;

/// Determines which slots a mutation may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotClass {
    /// The mutation may wait for another client's exclusive lease, so it must not use the reserved slots.
    MayWait,
    /// The mutation never waits for another client's mutations, and may use any slot.
    NeverWaits,
}

impl SlotClass {
    /// Returns the class of a mutation.
    pub fn of(mutation: &Mutation, sender: &dyn SenderMemory) -> Self {
        let never_waits = match mutation {
            // The server recalls no leases for these mutations.
            Mutation::GiveUpExclusive { .. }
            | Mutation::Release { .. }
            | Mutation::Unlock { .. }
            | Mutation::RetainLocks { .. }
            | Mutation::RetainFile { .. }
            | Mutation::Accessed { .. }
            | Mutation::AccessedStrictly { .. }
            | Mutation::ReserveInodes { .. } => true,
            // A batch never waits for another client, because the sender keeps its leases on all affected inodes until
            // the batch is stored.
            Mutation::Batch { .. } => true,
            _ => sender.is_write_back(),
        };
        if never_waits { Self::NeverWaits } else { Self::MayWait }
    }
}

/// A slot that carries a mutation.
#[derive(Debug)]
pub struct Slot {
    /// The ID of the slot.
    pub id: SlotId,
    /// The sequence number of the mutation that the slot currently carries.
    pub sequence: u64,
    class: SlotClass,
}

/// The free slots.
#[derive(Debug)]
pub struct SlotPool {
    /// Each free slot, with the sequence number of its next mutation.
    free: Mutex<Vec<(SlotId, u64)>>,
    available: Semaphore,
    /// Has one permit for each additional [`SlotClass::MayWait`] mutation that may take a slot.
    unreserved: Semaphore,
    /// The number of slots that are free or will become free.
    usable: AtomicU16,
}

impl SlotPool {
    /// Creates the slots of a new session. The first mutation in each slot has sequence number 1.
    pub fn new(slots: u16) -> Self {
        Self::of((0..slots).rev().map(|id| (SlotId(id), 1)).collect())
    }

    /// Creates a pool of these slots, each with the sequence number of its next mutation.
    pub(super) fn of(free: Vec<(SlotId, u64)>) -> Self {
        let slots = u16::try_from(free.len()).unwrap_or(u16::MAX);
        let unreserved = (slots - slots.div_ceil(4)).max(1);
        Self {
            free: Mutex::new(free),
            available: Semaphore::new(slots.into()),
            unreserved: Semaphore::new(unreserved.into()),
            usable: AtomicU16::new(slots),
        }
    }

    /// Waits for a free slot. The caller is responsible for any timeout.
    pub async fn take(&self, class: SlotClass) -> Slot {
        // Neither semaphore is ever closed.
        let unreserved = match class {
            SlotClass::MayWait => self.unreserved.acquire().await.ok(),
            SlotClass::NeverWaits => None,
        };
        loop {
            if let Ok(permit) = self.available.acquire().await {
                permit.forget();
            }
            if let Some((id, sequence)) = self.free.lock().pop() {
                unreserved.into_iter().for_each(|permit| permit.forget());
                return Slot { id, sequence, class };
            }
            tokio::task::yield_now().await;
        }
    }

    /// Releases a slot whose mutation has received its response.
    pub fn settled(&self, slot: Slot) {
        self.unused(Slot { sequence: slot.sequence + 1, ..slot });
    }

    /// Releases a request slot whose mutation was rejected before the mutation could take effect. The next mutation in
    /// the slot reuses the sequence number.
    pub fn unused(&self, slot: Slot) {
        self.free.lock().push((slot.id, slot.sequence));
        self.available.add_permits(1);
        if slot.class == SlotClass::MayWait {
            self.unreserved.add_permits(1);
        }
    }

    /// Records that a slot will never be released, because the outcome of its mutation is unknown.
    pub(super) fn abandon(&self) {
        self.usable.fetch_sub(1, Ordering::SeqCst);
    }

    /// If no slot carries a mutation, returns the slots and hands out none of them until [`Self::thaw`] is called.
    pub(super) fn freeze(&self) -> Option<Vec<(SlotId, u64)>> {
        self.available.try_acquire_many(self.usable.load(Ordering::SeqCst).into()).ok()?.forget();
        Some(self.free.lock().clone())
    }

    /// Reverses one successful call of [`Self::freeze`].
    pub(super) fn thaw(&self) {
        self.available.add_permits(self.usable.load(Ordering::SeqCst).into());
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn sequence_grows_only_when_settled() {
        let pool = SlotPool::new(1);
        let slot = pool.take(SlotClass::MayWait).await;
        assert_eq!((slot.id, slot.sequence), (SlotId(0), 1));
        assert!(pool.take(SlotClass::NeverWaits).now_or_never().is_none(), "one slot, one change");
        pool.settled(slot);
        assert_eq!(pool.take(SlotClass::MayWait).await.sequence, 2);
    }

    #[tokio::test]
    async fn a_pool_freezes_only_when_no_slot_is_in_use() {
        let pool = SlotPool::new(2);
        let (settled, _unknown) = (pool.take(SlotClass::MayWait).await, pool.take(SlotClass::NeverWaits).await);
        pool.abandon();
        assert_eq!(pool.freeze(), None);
        pool.settled(settled);
        assert_eq!(pool.freeze(), Some(vec![(SlotId(0), 2)]));
        assert!(pool.take(SlotClass::NeverWaits).now_or_never().is_none());
        pool.thaw();
        assert_eq!(pool.take(SlotClass::NeverWaits).await.sequence, 2);
    }

    #[test]
    fn mutations_that_may_wait_leave_a_quarter_of_the_slots() {
        let pool = SlotPool::new(8);
        let take_all = |class| std::iter::from_fn(|| pool.take(class).now_or_never()).collect::<Vec<_>>();
        let mut waiting = take_all(SlotClass::MayWait);
        let reserved = take_all(SlotClass::NeverWaits);
        assert_eq!((waiting.len(), reserved.len()), (6, 2));
        reserved.into_iter().for_each(|slot| pool.settled(slot));
        assert!(take_all(SlotClass::MayWait).is_empty(), "the reserved slots stay reserved");
        pool.settled(waiting.remove(0));
        assert_eq!(take_all(SlotClass::MayWait).len(), 1);
    }
}
