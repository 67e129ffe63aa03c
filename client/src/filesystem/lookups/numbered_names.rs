//! Predicts the names that an application will use next, for lookups, reads and removals. A *run* is a series of names
//! that differ only in one number, which grows by a constant step: `file.3.9`, `file.3.10`, or `part-007-of-512`,
//! `part-011-of-512`. Three names begin a run. Its next names are then handed out in *windows*.

use std::collections::VecDeque;
use std::ops::Range;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::tunables::tunables;

use crate::lease::KnownName;
use crate::lease_manager::LeaseManager;

/// The number of runs that can advance in one directory at the same time.
const RUNS_MAX: usize = 32;

/// A name with one of its numbers.
#[derive(Clone, Debug)]
struct Numbered {
    name: Name,
    digits: Range<usize>,
    number: u64,
}

/// One window of a run.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    first: Numbered,
    step: u64,
    count: usize,
    origin: Origin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    New,
    /// The application has reached the end of the previous window.
    Continued,
    /// The window replaces one that did not help.
    Repeated,
}

/// What a name says about the next ones.
#[derive(Debug)]
pub(crate) enum Guess {
    /// The name belongs to no run.
    Nothing,
    /// The name may be the second of a run.
    Second,
    /// The name lies in a window that has been handed out. This is the run from that name on.
    Within(Run),
    /// A new window begins with the name.
    Due(Run),
}

/// The runs in one directory.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    /// The names that the application has used, the latest first.
    names: VecDeque<Name>,
    /// The latest windows, each with the number of guesses within it after which it is repeated.
    windows: VecDeque<(Run, usize)>,
}

fn parse(digits: &[u8]) -> Option<u64> {
    let digits = std::str::from_utf8(digits).ok().filter(|_| digits.iter().all(u8::is_ascii_digit))?;
    digits.parse().ok()
}

impl Numbered {
    /// Returns the numbers of a name, the last one first.
    fn all(name: &Name) -> impl Iterator<Item = Self> {
        let (bytes, mut end) = (name.as_bytes(), name.as_bytes().len());
        let fields = std::iter::from_fn(move || {
            let last = bytes[..end].iter().rposition(u8::is_ascii_digit)?;
            end = bytes[..last].iter().rposition(|byte| !byte.is_ascii_digit()).map_or(0, |before| before + 1);
            Some(end..last + 1)
        });
        fields
            .filter_map(move |digits| Some(Self { number: parse(&bytes[digits.clone()])?, name: name.clone(), digits }))
    }

    /// Returns another name's number, if the rest of the two names is equal.
    fn number_in(&self, other: &Name) -> Option<u64> {
        let bytes = self.name.as_bytes();
        parse(other.as_bytes().strip_prefix(&bytes[..self.digits.start])?.strip_suffix(&bytes[self.digits.end..])?)
    }

    /// Returns the name with another number. Only a leading zero shows that the numbers are padded.
    fn with(&self, number: u64) -> Option<Name> {
        let bytes = self.name.as_bytes();
        let width = if bytes[self.digits.start] == b'0' { self.digits.len() } else { 0 };
        let digits = format!("{number:0width$}");
        Name::new([&bytes[..self.digits.start], digits.as_bytes(), &bytes[self.digits.end..]].concat()).ok()
    }
}

impl Run {
    fn new(first: Numbered, step: u64, origin: Origin) -> Self {
        let longest = tunables().prefetch_page_entries.min(tunables().server_page_entries) as usize;
        let count = if origin == Origin::Continued { longest } else { longest.min(tunables().files_per_query) };
        Self { first, step, count, origin }
    }

    /// Returns the names of the window.
    pub(crate) fn names(&self) -> impl Iterator<Item = Name> {
        self.onward().take(self.count)
    }

    /// Returns the names of the window and of all later ones.
    pub(crate) fn onward(&self) -> impl Iterator<Item = Name> {
        let numbers = std::iter::successors(Some(self.first.number), move |number| number.checked_add(self.step));
        numbers.map_while(move |number| self.first.with(number))
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn is_new(&self) -> bool {
        self.origin == Origin::New
    }

    pub(super) fn is_repeated(&self) -> bool {
        self.origin == Origin::Repeated
    }

    /// Returns the run from this name on, if the name lies in the window or directly follows it.
    fn resumed_at(&self, name: &Name) -> Option<Self> {
        let (number, start) = (self.first.number_in(name)?, self.first.digits.start);
        let distance = number.checked_sub(self.first.number).filter(|distance| distance.is_multiple_of(self.step))?;
        let origin = match (distance / self.step).cmp(&(self.count as u64)) {
            std::cmp::Ordering::Less => Origin::Repeated,
            std::cmp::Ordering::Equal => Origin::Continued,
            std::cmp::Ordering::Greater => return None,
        };
        Some(Self::new(Numbered::all(name).find(|field| field.digits.start == start)?, self.step, origin))
    }
}

impl Runs {
    /// Records that the application has used a name.
    pub(crate) fn note(&mut self, name: Name) {
        if self.names.front() != Some(&name) {
            self.names.truncate(2 * RUNS_MAX - 1);
            self.names.push_front(name);
        }
    }

    /// Keeps new runs from beginning until the next name is noted.
    pub(super) fn forget_names(&mut self) {
        self.names.clear();
    }

    /// Lets a window be handed out again after this many guesses within it. That never happens otherwise.
    pub(crate) fn repeat_after(&mut self, run: &Run, guesses: usize) {
        if let Some((_, left)) = self.windows.iter_mut().find(|(known, _)| known.first.name == run.first.name) {
            *left = guesses;
        }
    }

    /// Judges a name that has not been noted yet. `is_used` adds names that the application may have used unnoticed.
    pub(crate) fn guess(&mut self, name: &Name, is_used: impl Fn(&Name) -> bool) -> Guess {
        let known = self.windows.iter().enumerate().find_map(|(place, (run, _))| Some((place, run.resumed_at(name)?)));
        let guess = match known {
            Some((place, run)) if run.is_repeated() && self.windows[place].1 > 0 => {
                self.windows[place].1 -= 1;
                Guess::Within(run)
            }
            Some((place, run)) => {
                self.windows.remove(place);
                Guess::Due(run)
            }
            None if self.names.is_empty() => Guess::Nothing,
            None => self.find_run(name, is_used),
        };
        if let Guess::Due(run) = &guess {
            self.windows.truncate(RUNS_MAX - 1);
            self.windows.push_front((run.clone(), usize::MAX));
        }
        guess
    }

    fn find_run(&self, name: &Name, is_used: impl Fn(&Name) -> bool) -> Guess {
        let mut guess = Guess::Nothing;
        for field in Numbered::all(name) {
            let earlier = Vec::from_iter(self.names.iter().filter_map(|other| field.number_in(other)));
            let before = |distance: u64| field.number.checked_sub(distance);
            let is_noted = |distance| before(distance).is_some_and(|number| earlier.contains(&number));
            let has = |distance| {
                is_noted(distance) || before(distance).and_then(|it| field.with(it)).is_some_and(|it| is_used(&it))
            };
            if has(1) && has(2) {
                return Guess::Due(Run::new(field, 1, Origin::New));
            }
            // Any three of many shuffled names can have equal distances, so a larger step needs the latest two.
            if let [second, first, ..] = earlier[..]
                && let Some(step) = second.checked_sub(first).filter(|step| *step > 0 && before(*step) == Some(second))
            {
                return Guess::Due(Run::new(field, step, Origin::New));
            }
            if is_noted(1) {
                guess = Guess::Second;
            }
        }
        guess
    }
}

/// Returns whether a name and the attributes of its inode are cached.
pub(super) fn is_cached(leases: &LeaseManager, directory: InodeId, name: &Name) -> bool {
    let attributes = leases.read_cached(|cache, time| match cache.name(directory, name, time)? {
        KnownName::Present(inode) => cache.attributes(inode, time),
        KnownName::Absent => None,
    });
    attributes.is_some()
}

/// Returns those of the names whose lookup would need the leader. It considers no more than the directory has entries.
pub(crate) fn uncached(leases: &LeaseManager, directory: InodeId, names: impl Iterator<Item = Name>) -> Vec<Name> {
    let size = leases.lock().remembered(directory).map_or(usize::MAX, |known| known.size as usize);
    let is_known = |name: &Name| {
        let known = leases.read_cached(|cache, time| match cache.name(directory, name, time)? {
            KnownName::Present(inode) => cache.attributes(inode, time).map(drop),
            KnownName::Absent => Some(()),
        });
        known.is_some()
    };
    names.take(size).filter(|name| !is_known(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::name;

    /// Uses the names, and returns the windows that are handed out.
    fn windows<T: std::fmt::Display>(names: impl IntoIterator<Item = T>) -> Vec<Run> {
        let mut runs = Runs::default();
        let due = |text: T| {
            let guess = runs.guess(&name(&text), |_| false);
            runs.note(name(&text));
            if let Guess::Due(run) = guess { Some(run) } else { None }
        };
        names.into_iter().filter_map(due).collect()
    }

    #[test]
    fn the_third_name_predicts_the_fourth() {
        for [first, second, third, fourth] in [
            ["file.1.7", "file.1.8", "file.1.9", "file.1.10"],
            ["img_000097.jpg", "img_000098.jpg", "img_000099.jpg", "img_000100.jpg"],
            ["8.17", "9.17", "10.17", "11.17"],
            ["part-00003-of-00512", "part-00007-of-00512", "part-00011-of-00512", "part-00015-of-00512"],
        ] {
            assert!(windows([first, second]).is_empty());
            assert_eq!(windows([first, second, third])[0].names().nth(1), Some(name(fourth)));
        }
    }

    #[test]
    fn other_orders_and_the_limits_of_numbers_and_names_predict_nothing() {
        assert!(windows(["3", "2", "1", "1", "1", "a1", "b2", "c3", "10", "20", "40", "+41", "+x"]).is_empty());
        assert!(windows((0..3).map(|last| format!("{}{last}", u64::MAX))).is_empty());
        assert_eq!(windows(u64::MAX - 2..=u64::MAX)[0].names().count(), 1);
        assert_eq!(windows((6..9).map(|last| format!("{}{last}", "x".repeat(254))))[0].names().count(), 2);
    }

    #[test]
    fn a_window_grows_only_after_the_previous_one_was_used() {
        let places = |names: u32| Vec::from_iter(windows(0..names).iter().map(|run| (run.first.number, run.count)));
        assert_eq!(places(258), [(2, 256)]);
        assert_eq!(places(1283), [(2, 256), (258, 1024), (1282, 1024)]);
    }

    #[test]
    fn a_limited_number_of_runs_advance_together() {
        let count =
            |runs: usize| windows((0..4 * runs).map(|at| format!("{}{}", "x".repeat(at % runs), at / runs))).len();
        assert_eq!([RUNS_MAX, RUNS_MAX + 1].map(count), [RUNS_MAX, 0]);
    }

    #[test]
    fn a_window_is_repeated_after_the_given_number_of_guesses() {
        let mut runs = Runs::default();
        runs.note(name("other"));
        let Guess::Due(run) = runs.guess(&name(2), |_| true) else { panic!("its predecessors are used") };
        runs.repeat_after(&run, 1);
        assert!(matches!(runs.guess(&name(3), |_| false), Guess::Within(_)));
        assert!(matches!(runs.guess(&name(4), |_| false), Guess::Due(run) if run.is_repeated()));
    }
}
