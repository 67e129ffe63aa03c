//! All disks of this server, and the IDs that the cluster has assigned to them. A failed disk keeps its ID and its
//! entry in the set (`DiskSlot`). The server can therefore report the failure to the cluster and reopen the disk later
//! ([`crate::reopening`]). A disk that is still being opened also has an entry and an ID, but serves no requests yet.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_net::short_circuit::{BlockLocator, Record};
use cairn_proto::block::BlockId;
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{DiskId, DiskUuid};
use cairn_proto::protocol::chunk_control::Seal;
use cairn_proto::protocol::plan::DiskPlace;
use cairn_runtime::mount_table;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::block_store::disk::Disk;
use crate::block_store::file_disk::FileDisk;
use crate::block_store::{DiskStore, Progress, StoreOptions, StoreReport};
use crate::identity::disk_directory::DiskDirectory;
use crate::identity::{DiskState, KnownDisk};

/// One disk.
pub struct DiskSlot {
    /// The disk's UUID.
    pub uuid: DiskUuid,
    /// The capacity at the start of the server.
    pub(crate) capacity_bytes: u64,
    /// The directory and the device, as in [`DiskPlace`].
    place: (String, Option<String>),
    state: RwLock<SlotState>,
    /// Whether the server will reopen the disk promptly if the disk fails. Such a failure is not reported to the
    /// leader.
    returns: AtomicBool,
    /// The seal that the disk had at the start of the server.
    pub(crate) found_seal: Option<Seal>,
    /// The number that the leader has given to the present opening of the disk, once it knows of that opening.
    pub(crate) opening: Mutex<Option<u64>>,
}

/// The state of a disk. The disk's directory stays locked in all states. The field `directory` is `None` in tests, and
/// for a disk whose directory is unavailable.
enum SlotState {
    /// The disk is being opened. The value is the time at which opening began.
    Opening(Instant),
    Open {
        store: Arc<DiskStore>,
        directory: Option<DiskDirectory>,
    },
    Failed {
        reason: String,
        directory: Option<DiskDirectory>,
    },
}

/// The disks of a server.
pub struct DiskSet {
    slots: Vec<DiskSlot>,
    /// Maps each disk ID to the disk's position in the list of disks. The map is empty before the first registration.
    numbers: RwLock<HashMap<DiskId, usize>>,
    /// Notified each time an attempt to open a disk finishes.
    opened: watch::Sender<()>,
    /// The time in the last response of a leader.
    pub(crate) heard: Mutex<Timestamp>,
}

impl DiskSet {
    /// Opens the disks that are present. Blocks on I/O.
    pub fn open(disks: Vec<KnownDisk>, options: StoreOptions) -> Self {
        let (set, found) = Self::unopened(disks, options);
        set.open_all(found, options, &Progress::default());
        set
    }

    fn of_slots(slots: Vec<DiskSlot>) -> Self {
        Self { slots, numbers: RwLock::default(), opened: watch::Sender::new(()), heard: Mutex::default() }
    }

    /// Creates a set in which no disk is open yet. Also returns the state of each disk's directory, which the caller
    /// passes to [`DiskSet::open_all`]. Blocks on statfs.
    pub fn unopened(disks: Vec<KnownDisk>, options: StoreOptions) -> (Self, Vec<DiskState>) {
        let (slots, found) = disks.into_iter().map(|disk| DiskSlot::unopened(disk, options)).unzip();
        (Self::of_slots(slots), found)
    }

    /// Opens all disks in parallel, and returns when the last one has finished. Each disk serves requests as soon as it
    /// is open. A disk that cannot be opened is marked as failed, and the server continues with the others. Reports its
    /// progress to `progress`, and blocks on I/O.
    pub fn open_all(&self, found: Vec<DiskState>, options: StoreOptions, progress: &Progress) {
        std::thread::scope(|scope| {
            for (slot, state) in self.slots.iter().zip(found) {
                scope.spawn(move || {
                    slot.open(state, options, progress);
                    self.opened.send_replace(());
                });
            }
        });
    }

    /// Creates a set from stores that are already open.
    pub fn of_stores(stores: Vec<Arc<DiskStore>>) -> Self {
        let slot = |store: Arc<DiskStore>| DiskSlot {
            uuid: store.uuid(),
            capacity_bytes: store.report().capacity_bytes,
            place: Default::default(),
            state: SlotState::Open { store, directory: None }.into(),
            returns: AtomicBool::new(false),
            found_seal: None,
            opening: Mutex::default(),
        };
        Self::of_slots(stores.into_iter().map(slot).collect())
    }

    /// Reopens a failed disk in the same way as at server start, trusting only the data on the disk. Blocks on I/O, and
    /// waits until all other references to the old store are dropped.
    pub fn reopen(&self, slot: usize, options: StoreOptions) {
        self.slots[slot].reopen(options);
        self.opened.send_replace(());
    }

    /// Returns a receiver that is notified whenever a disk has been opened or reopened.
    pub fn subscribe_opened(&self) -> watch::Receiver<()> {
        self.opened.subscribe()
    }

    /// Opens additional disks and appends them to the set.
    pub fn and(mut self, disks: Vec<KnownDisk>, options: StoreOptions) -> Self {
        self.slots.extend(Self::open(disks, options).slots);
        self
    }

    /// Returns the disks in registration order.
    pub fn slots(&self) -> &[DiskSlot] {
        &self.slots
    }

    /// Stores the disk IDs that the cluster has assigned, which are in the order of [`DiskSet::slots`].
    pub fn number(&self, disks: &[DiskId]) {
        *self.numbers.write() = disks.iter().copied().zip(0..self.slots.len()).collect();
    }

    /// Returns the disks with their IDs, in registration order. The list is empty before the first registration.
    pub fn numbered(&self) -> Vec<(DiskId, &DiskSlot)> {
        let mut numbers: Vec<(DiskId, usize)> = self.numbers.read().iter().map(|(id, slot)| (*id, *slot)).collect();
        numbers.sort_unstable_by_key(|(_, slot)| *slot);
        numbers.into_iter().map(|(id, slot)| (id, &self.slots[slot])).collect()
    }

    /// Returns where the disks are. The list is empty before the first registration.
    pub fn places(&self) -> Vec<DiskPlace> {
        let places = self.numbered().into_iter().map(|(disk, slot)| (disk, slot.place.clone()));
        places.map(|(disk, (directory, device))| DiskPlace { disk, directory, device }).collect()
    }

    /// Flushes the indexes and seals the disks, so that the next start has little to scan and needs no check. The
    /// server must acknowledge no more puts.
    pub fn close(&self) {
        let heard = *self.heard.lock();
        for slot in &self.slots {
            let Some(store) = slot.store().filter(|store| store.failure().is_none()) else { continue };
            match store.flush_index() {
                Ok(()) => slot.seal(heard),
                Err(error) => tracing::warn!(
                    disk = %store.uuid(), %error,
                    "cannot make the index durable; the next start will have to scan more data"
                ),
            }
        }
    }

    /// Returns the store of a disk, if the disk belongs to this server and is open.
    pub fn store(&self, disk: DiskId) -> Option<Arc<DiskStore>> {
        let slot = *self.numbers.read().get(&disk)?;
        self.slots[slot].store()
    }
}

impl BlockLocator for DiskSet {
    fn find(&self, disk: DiskId, block: &BlockId) -> Option<(Record, OwnedFd)> {
        self.store(disk)?.find(block)
    }
}

impl DiskSlot {
    fn unopened(disk: KnownDisk, options: StoreOptions) -> (Self, DiskState) {
        let KnownDisk { uuid, mut capacity_bytes, path, state } = disk;
        // The directory of a missing disk lies on another device.
        let mount =
            matches!(state, DiskState::Present(_)).then(|| mount_table::containing(&path).ok()).flatten().flatten();
        let place = (path.display().to_string(), mount.map(|mount| mount.source.to_string_lossy().into_owned()));
        if let DiskState::Present(directory) = &state
            && let Ok(space) = FileDisk::new(&directory.segments()).space()
        {
            // Report the capacity that the disk will have once it is open, because the cluster distributes partitions
            // by capacity.
            capacity_bytes = options.capacity(space.total_bytes);
        }
        let slot = Self {
            uuid,
            capacity_bytes,
            place,
            state: SlotState::Opening(Instant::now()).into(),
            returns: AtomicBool::new(false),
            found_seal: if let DiskState::Present(directory) = &state { directory.seal() } else { None },
            opening: Mutex::default(),
        };
        (slot, state)
    }

    fn seal(&self, heard: Timestamp) {
        let Some(opening) = *self.opening.lock() else { return };
        let state = self.state.read();
        if let SlotState::Open { directory: Some(directory), .. } = &*state
            && let Err(error) = directory.write_seal(self.uuid, Seal { opening, heard })
        {
            tracing::info!(disk = %self.uuid, %error, "cannot seal a disk; it will be checked after the next start");
        }
    }

    fn open(&self, found: DiskState, options: StoreOptions, progress: &Progress) {
        let (opened, directory) = match found {
            DiskState::Failed(reason) => (Err(reason), None),
            DiskState::Present(directory) => {
                let segments = Arc::new(FileDisk::new(&directory.segments()));
                let store = DiskStore::open_with_progress(segments, &directory.index(), self.uuid, options, progress);
                (store.map(Arc::new).map_err(|error| error.to_string()), Some(directory))
            }
        };
        *self.state.write() = match opened {
            Ok(store) => SlotState::Open { store, directory },
            Err(reason) => {
                tracing::error!(disk = %self.uuid, %reason, "disk cannot be opened; the server continues without it");
                SlotState::Failed { reason, directory }
            }
        };
    }

    fn reopen(&self, options: StoreOptions) {
        let former = std::mem::replace(&mut *self.state.write(), SlotState::Opening(Instant::now()));
        self.returns.store(false, Ordering::Relaxed);
        let directory = match former {
            SlotState::Open { store, directory: Some(directory) } => {
                until_unused(store);
                directory
            }
            SlotState::Failed { directory: Some(directory), .. } => directory,
            // This process has not locked a directory for the disk, so the disk cannot be reopened.
            other => return *self.state.write() = other,
        };
        tracing::info!(disk = %self.uuid, "reopening a failed disk");
        *self.opening.lock() = None;
        self.open(DiskState::Present(directory), options, &Progress::default());
    }

    /// Returns whether the disk has failed and can be reopened.
    pub fn can_return(&self) -> bool {
        match &*self.state.read() {
            SlotState::Opening(_) => false,
            SlotState::Open { store, directory } => directory.is_some() && store.failure().is_some(),
            SlotState::Failed { directory, .. } => directory.is_some(),
        }
    }

    /// Records that the disk would be reopened promptly if it failed now. That ends when the reopening has begun.
    pub fn expect_return(&self) {
        self.returns.store(true, Ordering::Relaxed);
    }

    /// Returns whether the disk is expected to be available soon. That is the case if the server started opening the
    /// disk less than `timeout` ago, or is about to reopen the disk.
    pub fn is_back_soon(&self, timeout: Duration) -> bool {
        match &*self.state.read() {
            SlotState::Opening(since) => since.elapsed() < timeout,
            SlotState::Open { store, .. } => store.failure().is_some() && self.returns.load(Ordering::Relaxed),
            SlotState::Failed { .. } => false,
        }
    }

    /// Returns whether the disk is open, but the leader does not know yet that it was reopened.
    pub(crate) fn is_unannounced(&self) -> bool {
        self.store().is_some() && self.opening.lock().is_none()
    }

    /// Returns whether the disk is being opened.
    pub fn is_opening(&self) -> bool {
        matches!(&*self.state.read(), SlotState::Opening(_))
    }

    /// Returns the store, if the disk is open.
    pub fn store(&self) -> Option<Arc<DiskStore>> {
        match &*self.state.read() {
            SlotState::Open { store, .. } => Some(store.clone()),
            SlotState::Failed { .. } | SlotState::Opening(_) => None,
        }
    }

    /// Returns the state of the disk. Blocks on statfs.
    pub fn report(&self) -> StoreReport {
        self.store().map_or_else(|| self.report_as_failed(), |store| store.report())
    }

    /// Returns the state of a disk that is not open, without I/O.
    pub(crate) fn report_as_failed(&self) -> StoreReport {
        let failure = match &*self.state.read() {
            SlotState::Failed { reason, .. } => reason.clone(),
            _ => "the disk's index is being rebuilt, which takes a long time; the disk serves requests \
                 afterwards"
                .to_owned(),
        };
        StoreReport { capacity_bytes: self.capacity_bytes, failure: Some(failure), ..StoreReport::default() }
    }
}

/// Waits until all other references to a store are dropped, and then closes the store so that its index can be
/// reopened.
fn until_unused(mut store: Arc<DiskStore>) {
    const POLL_INTERVAL: Duration = Duration::from_millis(10);
    while let Err(shared) = Arc::try_unwrap(store).map(drop) {
        store = shared;
        std::thread::sleep(POLL_INTERVAL);
    }
}
