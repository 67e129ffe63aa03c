//! Remembers the files that applications have seen in listings, and detects that an application reads one after another.
//! It may follow the listing (`grep -r`, `tar`), the names (`cat *`, `rsync`) or the inode numbers (`cp -a`).

use std::collections::{HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;
use tokio::sync::OnceCell;

/// The number of neighboring files after which an application is expected to continue.
const RUN_FILES: u32 = 3;
/// The number of orders. The first is that of the listing, the second that of the names.
const ORDERS: usize = 3;

/// The regular files of the most recently listed directories.
#[derive(Debug, Default)]
pub(crate) struct ListedFiles {
    directories: HashMap<InodeId, Directory>,
    /// The keys of `directories`, the oldest first.
    by_age: VecDeque<InodeId>,
    /// The directory of each file, and the file's place in its listing.
    places: HashMap<InodeId, (InodeId, u32)>,
    /// The number of files in `directories`.
    count: usize,
    /// The order and the length of the run that the latest read belonged to.
    latest_run: Option<(usize, u32)>,
    /// The file longer than a header that was read last, and whether a read has passed its header.
    latest_long: Option<(InodeId, bool)>,
    /// Whether no read has passed the header of that file, or of the one before it.
    is_skimming: bool,
}

#[derive(Debug, Default)]
struct Directory {
    /// The files in each order. All but the first order are computed on demand.
    orders: [Order; ORDERS],
    /// The place in the listing of the file that was read last.
    previous: Option<usize>,
}

#[derive(Debug, Default)]
struct Order {
    files: Vec<InodeId>,
    /// The index in `files` for each place in the listing. This is empty for the order of the listing itself.
    ranks: Vec<u32>,
    run: Run,
}

/// The recent reads in one order.
#[derive(Debug, Default)]
struct Run {
    /// The highest index that was read.
    at: usize,
    /// Bit `n` is set if the file at index `at - n` was read.
    read: u64,
    /// The length of the run in another directory that this run continues.
    inherited: u32,
    /// The index up to which the data has been prefetched.
    prefetched: usize,
    /// The queries for the pages of files near `at`, by the number of the page.
    queries: Vec<(usize, Arc<OnceCell<()>>)>,
}

/// Files whose extents are fetched with one query.
#[derive(Clone, Debug)]
pub(crate) struct FilePage {
    pub(crate) files: Vec<InodeId>,
    /// Set when the query has ended.
    pub(crate) queried: Arc<OnceCell<()>>,
}

/// The place of a read in a run.
pub(crate) struct InRun<'l> {
    order: &'l mut Order,
    index: usize,
}

impl Run {
    fn note(&mut self, index: usize) {
        match (self.read, index.checked_sub(self.at)) {
            (1.., Some(ahead @ ..64)) => (self.at, self.read) = (index, (self.read << ahead) | 1),
            (1.., None) if self.at - index < 64 => self.read |= 1 << (self.at - index),
            _ => *self = Self { at: index, read: 1, ..Self::default() },
        }
    }

    /// Returns whether three quarters of the recently passed files were read. An application that picks some of the
    /// files would otherwise fetch all of them.
    fn is_dense(&self) -> bool {
        4 * self.read.count_ones() >= 3 * (u64::BITS - self.read.leading_zeros())
    }

    fn length(&self) -> u32 {
        if self.read != 0 && self.is_dense() { self.read.count_ones() + self.inherited } else { 0 }
    }
}

impl Order {
    fn index(&self, place: usize) -> usize {
        self.ranks.get(place).map_or(place, |rank| *rank as usize)
    }
}

impl Directory {
    /// Computes the other orders. `by_name` may lack some files, and may contain other inodes.
    fn sort(&mut self, by_name: &[InodeId]) {
        let [listed, named, numbered] = &mut self.orders;
        let name_ranks: HashMap<InodeId, u64> = by_name.iter().copied().zip(0..).collect();
        let by_name = |file: InodeId| name_ranks.get(&file).copied().unwrap_or(u64::MAX);
        let keys: [&dyn Fn(InodeId) -> u64; 2] = [&by_name, &|file| file.0];
        for (order, key) in [named, numbered].into_iter().zip(keys) {
            let mut places: Vec<usize> = (0..listed.files.len()).collect();
            places.sort_by_cached_key(|place| key(listed.files[*place]));
            *order = Order { ranks: vec![0; places.len()], ..Order::default() };
            for (rank, place) in (0..).zip(places) {
                order.ranks[place] = rank;
                order.files.push(listed.files[place]);
            }
            if let Some(previous) = self.previous {
                let index = order.index(previous);
                order.run.note(index);
            }
        }
    }

    fn is_sorted(&self) -> bool {
        self.orders[1].files.len() == self.orders[0].files.len()
    }
}

impl ListedFiles {
    /// Adds files that an application has received. `begins` means that they are the first ones of a listing. At most
    /// `limit` files are remembered: those of the latest listings, or the first ones of a longer listing.
    pub(crate) fn listed(&mut self, directory: InodeId, begins: bool, files: &[InodeId], limit: usize) {
        if begins && self.directories.contains_key(&directory) {
            self.clear(directory);
        }
        if files.is_empty() {
            return;
        }
        while self.count + files.len() > limit || self.directories.len() > limit {
            let Some(age) = self.by_age.iter().position(|other| *other != directory) else { break };
            let Some(oldest) = self.by_age.remove(age) else { break };
            self.clear(oldest);
            self.directories.remove(&oldest);
        }
        let known = self.directories.entry(directory).or_insert_with(|| {
            self.by_age.push_back(directory);
            Directory::default()
        });
        let listed = &mut known.orders[0].files;
        for file in files.iter().take(limit.saturating_sub(self.count)) {
            if self.places.get(file).is_none_or(|(place, _)| *place != directory) {
                self.places.insert(*file, (directory, listed.len() as u32));
                listed.push(*file);
                self.count += 1;
            }
        }
        // The last page of files may have grown.
        known.orders[0].run.queries.clear();
    }

    fn clear(&mut self, directory: InodeId) {
        let Some(known) = self.directories.get_mut(&directory) else { return };
        let [listed, ..] = std::mem::take(known).orders;
        self.count -= listed.files.len();
        for file in listed.files {
            if self.places.get(&file).is_some_and(|(place, _)| *place == directory) {
                self.places.remove(&file);
            }
        }
    }

    /// Records a read of a file that is longer than a header.
    pub(crate) fn read_long(&mut self, file: InodeId, passes_header: bool) {
        match &mut self.latest_long {
            Some((latest, is_passed)) if *latest == file => *is_passed |= passes_header,
            latest => self.is_skimming = latest.replace((file, passes_header)).is_some_and(|(_, is_passed)| !is_passed),
        }
        self.is_skimming &= !passes_header;
    }

    /// Returns whether the application seems to read only the headers or the ends of files.
    pub(crate) fn is_skimming(&self) -> bool {
        self.is_skimming
    }

    /// Records that a file is being read, and returns its place if it belongs to a run. `by_name` returns the inodes of
    /// a directory in the order of their names.
    pub(crate) fn read(&mut self, file: InodeId, by_name: impl FnOnce(InodeId) -> Vec<InodeId>) -> Option<InRun<'_>> {
        let latest_run = self.latest_run.take();
        let (directory, place) = self.places.get(&file).map(|(directory, place)| (*directory, *place as usize))?;
        let known = self.directories.get_mut(&directory)?;
        let continued = latest_run.filter(|_| known.previous.is_none());
        known.orders[0].run.note(place);
        let is_elsewhere = known.previous.is_some_and(|previous| previous != place) && known.orders[0].run.length() < 2;
        if !known.is_sorted() && (is_elsewhere || continued.is_some_and(|(order, _)| order > 0 || place > 0)) {
            known.sort(&by_name(directory));
        }
        let (usable, mut longest) = (if known.is_sorted() { ORDERS } else { 1 }, (0, (0, false)));
        for (number, order) in known.orders.iter_mut().enumerate().take(usable) {
            let index = order.index(place);
            order.run.note(index);
            if let Some((_, length)) = continued.filter(|_| index == 0) {
                order.run.inherited = length.min(u64::BITS);
            }
            // One order may be the reverse of another, so the direction decides between runs of equal length.
            if (order.run.length(), index == order.run.at) > longest.1 {
                longest = (number, (order.run.length(), index == order.run.at));
            }
        }
        known.previous = Some(place);
        let (number, (length, _)) = longest;
        if length < RUN_FILES {
            return None;
        }
        self.latest_run = Some((number, length));
        let order = &mut known.orders[number];
        Some(InRun { index: order.index(place), order })
    }
}

impl InRun<'_> {
    /// Returns the page that contains the file.
    pub(crate) fn page(&mut self) -> FilePage {
        self.page_number(self.index / tunables().files_per_query)
    }

    fn page_number(&mut self, number: usize) -> FilePage {
        let (Order { files, run, .. }, size) = (&mut *self.order, tunables().files_per_query);
        run.queries.retain(|(other, _)| other + 1 >= run.at / size);
        let known = run.queries.iter().find(|(other, _)| *other == number).map(|(_, queried)| queried.clone());
        let queried = known.unwrap_or_else(|| {
            let queried = Arc::new(OnceCell::new());
            run.queries.push((number, queried.clone()));
            queried
        });
        FilePage { files: files[number * size..files.len().min((number + 1) * size)].to_vec(), queried }
    }

    /// Moves the window, which is twice as long as the run and has at most `most` files. Returns the files that have
    /// entered it, with their pages. The window moves only when half of it has been read.
    pub(crate) fn advance(&mut self, most: usize) -> Option<(HashSet<InodeId>, Vec<FilePage>)> {
        let Order { files, run, .. } = &mut *self.order;
        let (next, window) = (run.at + 1, most.min(2 * run.length() as usize));
        let Range { start, end } = run.prefetched.max(next)..files.len().min(next + window);
        if start >= end || start > next + window / 2 {
            return None;
        }
        run.prefetched = end;
        let (entered, size) = (files[start..end].iter().copied().collect(), tunables().files_per_query);
        Some((entered, (start / size..=(end - 1) / size).map(|number| self.page_number(number)).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIRECTORY: InodeId = InodeId(1);

    fn ids(numbers: impl IntoIterator<Item = u64>) -> Vec<InodeId> {
        numbers.into_iter().map(InodeId).collect()
    }

    fn listing(numbers: impl IntoIterator<Item = u64>) -> ListedFiles {
        let mut listed = ListedFiles::default();
        listed.listed(DIRECTORY, true, &ids(numbers), 10_000);
        listed
    }

    /// Returns the files that reading these files prefetches. The names descend with the inode numbers.
    fn prefetched(listed: &mut ListedFiles, reads: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let mut all = Vec::new();
        for file in reads {
            let run = listed.read(InodeId(file), |_| ids((0..3000).rev()));
            all.extend(run.and_then(|mut run| run.advance(64)).into_iter().flat_map(|(files, _)| files));
        }
        all.sort();
        all.into_iter().map(|file| file.0).collect()
    }

    #[test]
    fn the_third_file_in_any_of_the_orders_starts_a_window_that_grows() {
        let shuffled = || (0..1000).map(|number| 1000 + number * 7 % 1000);
        assert_eq!(prefetched(&mut listing(shuffled()), [1000, 1007, 1007]), [0_u64; 0]);
        assert_eq!(prefetched(&mut listing(shuffled()), [1000, 1007, 1014]), [1021, 1028, 1035, 1042, 1049, 1056]);
        assert_eq!(prefetched(&mut listing(shuffled()), [1500, 1501, 1502]), Vec::from_iter(1503..1509));
        assert_eq!(prefetched(&mut listing(shuffled()), [1502, 1501, 1500]), Vec::from_iter(1494..1500));
        let long = prefetched(&mut listing(1000..2000), 1000..1500);
        assert!((530..=561).contains(&long.len()) && long.is_sorted_by(|one, next| one + 1 == *next), "{long:?}");
    }

    #[test]
    fn threads_may_overtake_each_other_but_picked_or_shuffled_files_start_nothing() {
        let overtaking = (1000..1200).map(|number| number / 8 * 8 + 7 - number % 8);
        assert!(prefetched(&mut listing(1000..2000), overtaking).contains(&1210));
        assert!(!prefetched(&mut listing(1000..2000), (1000..1200).filter(|number| number % 5 != 4)).is_empty());
        assert_eq!(prefetched(&mut listing(1000..2000), (1000..1200).step_by(2)), [0_u64; 0]);
        assert_eq!(
            prefetched(&mut listing(1000..2000), (0..1000).map(|number| 1000 + number * 389 % 1000)),
            [0_u64; 0]
        );
    }

    #[test]
    fn a_run_continues_at_the_first_file_of_the_next_directory() {
        for (first, expected) in [(2000, 8), (2050, 0)] {
            let mut listed = listing(1000..1003);
            prefetched(&mut listed, 1000..1003);
            listed.listed(InodeId(2), true, &ids(2000..2100), 10_000);
            assert_eq!(prefetched(&mut listed, [first]).len(), expected);
        }
    }

    #[test]
    fn the_oldest_listings_and_the_end_of_a_long_one_are_forgotten() {
        let mut listed = ListedFiles::default();
        for (directory, files) in [(1, 100..105), (2, 200..205), (2, 200..205), (3, 300..305)] {
            listed.listed(InodeId(directory), true, &ids(files), 10);
        }
        assert_eq!([100, 200, 300].map(|file| listed.places.contains_key(&InodeId(file))), [false, true, true]);
        listed.listed(InodeId(3), false, &ids(305..320), 10);
        assert_eq!((listed.count, listed.places.len(), listed.directories.len()), (10, 10, 1));
        assert_eq!(prefetched(&mut listed, 300..320), Vec::from_iter(303..310));
    }
}
