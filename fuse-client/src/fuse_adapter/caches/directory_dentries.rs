//! Tracks which directory each name refers to in the kernel's dentry cache, based on the responses that the kernel has
//! received. The client needs this information when the kernel removes or replaces a directory. Before such an
//! operation, the kernel looks up the name again, unless the last lookup was very recent. The client therefore needs to
//! keep only the most recent responses.

use std::collections::{HashMap, VecDeque};

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use parking_lot::Mutex;

/// The number of responses that are kept.
const ANSWERS: usize = 16_384;

/// The most recent responses.
#[derive(Debug, Default)]
pub(crate) struct DirectoryDentries {
    newest: Mutex<Answers>,
}

#[derive(Debug, Default)]
struct Answers {
    count: u64,
    /// For each name, the directory that the name refers to, and the sequence number of the most recent response about
    /// the name.
    directories: HashMap<(InodeId, Name), (InodeId, u64)>,
    in_order: VecDeque<(u64, (InodeId, Name))>,
}

impl DirectoryDentries {
    /// Records that the kernel is about to be told that the name refers to a directory.
    pub(crate) fn insert(&self, parent: InodeId, name: &Name, directory: InodeId) {
        let mut newest = self.newest.lock();
        newest.count += 1;
        let (number, place) = (newest.count, (parent, name.clone()));
        newest.directories.insert(place.clone(), (directory, number));
        newest.in_order.push_back((number, place));
        if newest.in_order.len() > ANSWERS
            && let Some((number, place)) = newest.in_order.pop_front()
            && newest.directories.get(&place).is_some_and(|(_, newest)| *newest == number)
        {
            newest.directories.remove(&place);
        }
    }

    /// Returns the directory that the name refers to in the kernel's cache. Returns `None` if the response for that
    /// name is no longer recorded.
    pub(crate) fn get(&self, parent: InodeId, name: &Name) -> Option<InodeId> {
        self.newest.lock().directories.get(&(parent, name.clone())).map(|(directory, _)| *directory)
    }

    /// Records that the name no longer refers to a directory in the kernel's cache.
    pub(crate) fn forget(&self, parent: InodeId, name: &Name) {
        self.newest.lock().directories.remove(&(parent, name.clone()));
    }

    /// Records a rename. In the kernel's cache, the new name now refers to the directory that had the old name. After a
    /// normal rename, the old name refers to nothing. After an exchange, the old name refers to the directory that had
    /// the new name.
    pub(crate) fn renamed(&self, old: (InodeId, &Name), new: (InodeId, &Name), exchanged: bool) {
        let (moved, replaced) = (self.get(old.0, old.1), self.get(new.0, new.1));
        for ((parent, name), directory) in [(old, replaced.filter(|_| exchanged)), (new, moved)] {
            match directory {
                Some(directory) => self.insert(parent, name, directory),
                None => self.forget(parent, name),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_answer_counts_and_old_ones_go() {
        let dentries = DirectoryDentries::default();
        let name = |text: &str| Name::new(text.as_bytes().to_vec()).unwrap();
        let (parent, a, b) = (InodeId(1), name("a"), name("b"));
        assert_eq!(dentries.get(parent, &a), None);
        dentries.insert(parent, &a, InodeId(7));
        dentries.insert(parent, &a, InodeId(8));
        let (old, new) = ((parent, &a), (InodeId(2), &b));
        let both = || (dentries.get(old.0, old.1), dentries.get(new.0, new.1));
        dentries.renamed(old, new, false);
        assert_eq!(both(), (None, Some(InodeId(8))));
        dentries.renamed(old, new, true);
        assert_eq!(both(), (Some(InodeId(8)), None));
        dentries.insert(new.0, new.1, InodeId(8));
        for number in 0..ANSWERS as u64 - 1 {
            dentries.insert(parent, &name(&number.to_string()), InodeId(number));
        }
        assert_eq!((dentries.get(parent, &a), dentries.get(InodeId(2), &b)), (None, Some(InodeId(8))));
        dentries.insert(parent, &name("one more"), InodeId(9));
        assert_eq!(dentries.get(InodeId(2), &b), None);
        assert_eq!(dentries.newest.lock().directories.len(), ANSWERS);
        dentries.forget(parent, &name("one more"));
        assert_eq!(dentries.get(parent, &name("one more")), None);
    }
}
