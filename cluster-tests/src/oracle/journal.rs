//! Writers that check the promises P2 and P3. Each writer records, outside the file system under test, which writes it
//! attempted and which of them fsync acknowledged. After a crash, it checks that all acknowledged data is present, and
//! that the files contain nothing that was never written.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rand::RngExt;
use rand::rngs::StdRng;

use super::slots::{SLOT_BYTES, Slot};

/// The files of one writer and their expected contents. Each writer has its own directory.
pub struct Journal {
    folder: PathBuf,
    /// The files that are written in place, by file number.
    slotted: BTreeMap<u64, Slotted>,
    /// The files that are replaced by rename, by file number.
    replaced: BTreeMap<u64, Replaced>,
    version: u64,
    /// The number of acknowledged fsync calls and O_DSYNC writes.
    acknowledged: u64,
}

/// A file written in place: appended to and overwritten slot by slot.
#[derive(Default)]
struct Slotted {
    slots: Vec<History>,
    /// The acknowledged length of the file, in slots.
    synced_slots: usize,
}

/// The versions of one slot: the acknowledged version (0 if none), and all later attempts in ascending order.
#[derive(Clone, Debug, Default)]
struct History {
    synced: u64,
    tried: Vec<u64>,
}

impl History {
    /// Returns the newest attempted version.
    fn newest(&self) -> u64 {
        self.tried.last().copied().unwrap_or(self.synced)
    }

    /// Returns the newest version that is older than `version`.
    fn newest_before(&self, version: u64) -> u64 {
        self.tried.iter().rev().copied().find(|tried| *tried < version).unwrap_or(self.synced)
    }

    fn settle(&mut self, version: u64) {
        *self = Self { synced: version, tried: Vec::new() };
    }
}

/// A file that is replaced as a whole. Each candidate is a version and a slot count that a crash may leave behind.
/// `None` means that the file is absent.
struct Replaced {
    candidates: Vec<Option<(u64, u64)>>,
}

/// The number of files of each kind per writer.
const FILES: u64 = 6;
/// A file that has reached this many slots is only overwritten.
const MAX_SLOTS: usize = 400;
/// Every third replaced file has this many additional slots, so that chunk servers write its block with direct I/O.
const LARGE_SLOTS: u64 = 1024;

impl Journal {
    /// Creates the writer's directory and makes it durable.
    pub fn new(folder: &Path) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        File::open(folder)?.sync_all()?;
        if let Some(parent) = folder.parent() {
            File::open(parent)?.sync_all()?;
        }
        let replaced = (0..FILES).map(|file| (file, Replaced { candidates: vec![None] })).collect();
        let slotted = (0..FILES).map(|file| (file, Slotted::default())).collect();
        Ok(Self { folder: folder.to_owned(), slotted, replaced, version: 0, acknowledged: 0 })
    }

    /// Returns the number of acknowledged syncs so far.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Writes continuously until a call fails, as happens when the file system dies. Returns the error.
    pub fn write_until_error(&mut self, rng: &mut StdRng) -> io::Error {
        loop {
            let file = rng.random_range(0..FILES);
            let outcome = match rng.random_range(0..10) {
                0..4 => self.append(file, rng),
                4..7 => self.overwrite(file, rng),
                7..9 => self.replace(file, rng),
                _ => self.remove(file),
            };
            if let Err(error) = outcome {
                return error;
            }
        }
    }

    /// Checks the files after a crash and returns the violations. The contents found become the baseline for further
    /// writes.
    pub fn check(&mut self) -> Vec<String> {
        let mut faults = Vec::new();
        let folder = self.folder.clone();
        for (file, state) in &mut self.slotted {
            check_slotted(&slotted_path(&folder, *file), *file, state, &mut faults);
        }
        for (file, state) in &mut self.replaced {
            check_replaced(&replaced_path(&folder, *file), *file, state, &mut faults);
        }
        faults
    }

    fn next_version(&mut self) -> u64 {
        self.version += 1;
        self.version
    }

    fn append(&mut self, file: u64, rng: &mut StdRng) -> io::Result<()> {
        let first = self.slotted[&file].slots.len();
        if first >= MAX_SLOTS {
            return self.overwrite(file, rng);
        }
        // Most appends are as small as a log record. Some are large enough to need several requests.
        let count = if rng.random_bool(0.1) { rng.random_range(20..200) } else { rng.random_range(1..6) };
        self.write_slots(file, first, count, rng.random_bool(0.6))
    }

    fn overwrite(&mut self, file: u64, rng: &mut StdRng) -> io::Result<()> {
        let length = self.slotted[&file].slots.len();
        if length == 0 {
            return self.write_slots(file, 0, 3, true);
        }
        let first = rng.random_range(0..length);
        let count = rng.random_range(1..=(length - first).min(9));
        self.write_slots(file, first, count, rng.random_bool(0.6))
    }

    fn write_slots(&mut self, file: u64, first: usize, count: usize, sync: bool) -> io::Result<()> {
        let version = self.next_version();
        let path = slotted_path(&self.folder, file);
        let state = self.slotted.get_mut(&file).expect("every file has a state");
        let appends = first == state.slots.len();
        let mut bytes = Vec::with_capacity(count * SLOT_BYTES);
        for index in first..first + count {
            bytes.extend(Slot { file, index: index as u64, version }.encode());
            // From here on, the write counts as attempted, whatever its outcome.
            if index == state.slots.len() {
                state.slots.push(History::default());
            }
            state.slots[index].tried.push(version);
        }
        // Rotate through all ways of requesting durability.
        let way = version % 4;
        let flags = match way {
            _ if !sync => 0,
            0 if appends => libc::O_DSYNC | libc::O_APPEND,
            0 | 1 => libc::O_DSYNC,
            _ => 0,
        };
        let handle = File::options().create(true).truncate(false).write(true).custom_flags(flags).open(&path)?;
        handle.write_all_at(&bytes, (first * SLOT_BYTES) as u64)?;
        if sync {
            match way {
                2 => handle.sync_data()?,
                3 => handle.sync_all()?,
                _ => {}
            }
            // As with fsync, Cairn has now stored all earlier writes to the file.
            state.slots.iter_mut().for_each(|slot| slot.settle(slot.newest()));
            state.synced_slots = state.slots.len();
            self.acknowledged += 1;
        }
        Ok(())
    }

    fn replace(&mut self, file: u64, rng: &mut StdRng) -> io::Result<()> {
        let version = self.next_version();
        let count = rng.random_range(1..40_u64) + if version.is_multiple_of(3) { LARGE_SLOTS } else { 0 };
        let sync = rng.random_bool(0.7);
        let path = replaced_path(&self.folder, file);
        let temporary = self.folder.join(format!("temporary{file}"));
        let bytes: Vec<u8> = (0..count).flat_map(|index| Slot { file, index, version }.encode()).collect();
        let handle = File::create(&temporary)?;
        handle.write_all_at(&bytes, 0)?;
        if sync {
            handle.sync_all()?;
        }
        drop(handle);
        let state = self.replaced.get_mut(&file).expect("every file has a state");
        state.candidates.push(Some((version, count)));
        fs::rename(&temporary, &path)?;
        if sync {
            File::open(&self.folder)?.sync_all()?;
            state.candidates = vec![Some((version, count))];
            self.acknowledged += 1;
        }
        Ok(())
    }

    fn remove(&mut self, file: u64) -> io::Result<()> {
        let state = self.replaced.get_mut(&file).expect("every file has a state");
        state.candidates.push(None);
        match fs::remove_file(replaced_path(&self.folder, file)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        File::open(&self.folder)?.sync_all()?;
        state.candidates = vec![None];
        self.acknowledged += 1;
        Ok(())
    }
}

fn slotted_path(folder: &Path, file: u64) -> PathBuf {
    folder.join(format!("slots{file}"))
}

fn replaced_path(folder: &Path, file: u64) -> PathBuf {
    folder.join(format!("value{file}"))
}

fn check_slotted(path: &Path, file: u64, state: &mut Slotted, faults: &mut Vec<String>) {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound && state.synced_slots == 0 => Vec::new(),
        Err(error) => return faults.push(format!("{}: {error}", path.display())),
    };
    let place = |index: usize| format!("{} slot {index} of {}", path.display(), bytes.len() / SLOT_BYTES);
    if bytes.len() % SLOT_BYTES != 0 {
        faults.push(format!("{}: {} bytes, which no write made", path.display(), bytes.len()));
    }
    let found = bytes.len() / SLOT_BYTES;
    if found < state.synced_slots {
        faults.push(format!("{}: {found} slots, {} were acknowledged", path.display(), state.synced_slots));
    }
    if found > state.slots.len() {
        faults.push(format!("{}: {found} slots, {} were written", path.display(), state.slots.len()));
    }
    let mut versions = Vec::new();
    for (index, bytes) in bytes.as_chunks::<SLOT_BYTES>().0.iter().enumerate().take(state.slots.len()) {
        let history = &state.slots[index];
        match Slot::decode(bytes) {
            Ok(slot) if slot.file != file || slot.index != index as u64 => {
                faults.push(format!("{}: holds {slot:?}", place(index)));
            }
            Ok(slot) if slot.version < history.synced || slot.version > history.newest() => {
                faults.push(format!("{}: version {}, but {history:?}", place(index), slot.version));
            }
            Ok(slot) => versions.push(slot.version),
            Err(none) => faults.push(format!("{}: {none}, but {history:?}", place(index))),
        }
    }
    if versions.len() == found {
        // The newest visible write may be incomplete, but no earlier write may be missing.
        let newest = versions.iter().copied().max().unwrap_or(0);
        for (index, history) in state.slots.iter().enumerate() {
            let (has, must) = (versions.get(index).copied().unwrap_or(0), history.newest_before(newest));
            if has < must {
                faults.push(format!("{}: version {has} though {newest} is there and {must} was before", place(index)));
            }
        }
    }
    // Data that survived a crash is on stable storage, so it must survive from now on.
    state.slots.truncate(found);
    for (slot, version) in state.slots.iter_mut().zip(versions) {
        slot.settle(version);
    }
    state.synced_slots = found.min(state.slots.len());
}

/// Returns the version and the number of slots of a file that a single write has produced.
fn whole_version(file: u64, bytes: &[u8]) -> Result<(u64, u64), String> {
    let slots: Vec<Slot> =
        bytes.chunks(SLOT_BYTES).map(Slot::decode).collect::<Result<_, _>>().map_err(|none| none.to_string())?;
    let version = slots.first().ok_or("empty, which no write made")?.version;
    let is_whole = (0..).zip(&slots).all(|(index, slot)| *slot == Slot { file, index, version });
    if is_whole { Ok((version, slots.len() as u64)) } else { Err("a mixture of versions or files".to_owned()) }
}

fn check_replaced(path: &Path, file: u64, state: &mut Replaced, faults: &mut Vec<String>) {
    let found = match fs::read(path) {
        Ok(bytes) => match whole_version(file, &bytes) {
            Ok(found) => Some(found),
            Err(fault) => return faults.push(format!("{}: {fault}", path.display())),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return faults.push(format!("{}: {error}", path.display())),
    };
    if !state.candidates.contains(&found) {
        let may = &state.candidates;
        faults.push(format!("{}: (version, slots) {found:?}, may be one of {may:?}", path.display()));
    }
    state.candidates = vec![found];
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    /// Returns a journal after 200 writes.
    fn written(folder: &Path) -> Journal {
        let mut journal = Journal::new(folder).expect("journal");
        let mut rng = StdRng::seed_from_u64(5);
        for step in 0..200 {
            let file = step % FILES;
            match step % 4 {
                0 | 1 => journal.append(file, &mut rng),
                2 => journal.overwrite(file, &mut rng),
                _ => journal.replace(file, &mut rng),
            }
            .expect("a local file system works");
        }
        journal
    }

    #[test]
    fn nothing_is_found_where_nothing_is_wrong() {
        let folder = tempfile::tempdir().expect("folder");
        assert_eq!(written(folder.path()).check(), Vec::<String>::new());
    }

    #[test]
    fn each_kind_of_loss_is_found() {
        let damage: [fn(&Path); 5] = [
            |folder| fs::remove_file(slotted_path(folder, 1)).expect("unlink"),
            |folder| {
                File::options().write(true).open(slotted_path(folder, 1)).expect("open").set_len(512).expect("cut")
            },
            |folder| fs::write(slotted_path(folder, 1), vec![0; 512 * 30]).expect("write"),
            |folder| fs::write(replaced_path(folder, 1), b"").expect("write"),
            |folder| assert!(fs::copy(slotted_path(folder, 2), slotted_path(folder, 1)).is_ok()),
        ];
        for (number, damage) in damage.into_iter().enumerate() {
            let folder = tempfile::tempdir().expect("folder");
            let mut journal = written(folder.path());
            for file in 0..FILES {
                journal.write_slots(file, 0, 1, true).expect("write");
            }
            journal.replaced.get_mut(&1).expect("state").candidates = vec![Some((1_000, 1))];
            let bytes = Slot { file: 1, index: 0, version: 1_000 }.encode();
            fs::write(replaced_path(folder.path(), 1), bytes).expect("write");
            damage(folder.path());
            assert!(!journal.check().is_empty(), "damage {number} was not found");
        }
    }
}
