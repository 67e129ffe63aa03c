//! Judges programs that share files and locks by what each of them saw. Times are moments of the history.
//!
//! - No program changes a file under a lock that another owner has held since.
//! - No synced change is undone by an earlier one. Each update adds a token to a list, and a synced token must stay.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

/// Identifies one attempt of one program.
pub(crate) type Token = u32;

/// What the programs have seen of one lock and of the list that it protects.
#[derive(Default)]
pub(crate) struct Witnessed(Mutex<State>);

#[derive(Default)]
struct State {
    /// When each successful request for the lock began and returned.
    grants: BTreeMap<Token, (u64, u64)>,
    synced: BTreeMap<Token, u64>,
    /// The tokens that each program has removed on purpose, and when it had synced them again.
    emptied: BTreeMap<Token, (Vec<Token>, Option<u64>)>,
}

impl Witnessed {
    pub(crate) fn granted(&self, holder: Token, begin: u64, end: u64) {
        self.0.lock().grants.insert(holder, (begin, end));
    }

    /// Checks a successful change that the holder of the lock began at this moment. A request that began after the
    /// holder's had returned was certainly granted later.
    pub(crate) fn changed(&self, holder: Token, what: &str, begin: u64) -> Option<String> {
        let grants = &self.0.lock().grants;
        let (_, since) = grants[&holder];
        let (other, _) = grants.iter().find(|(_, (asked, granted))| since < *asked && *granted < begin)?;
        Some(format!("contested files: {what} of {holder} succeeded under a lock that {other} has held since"))
    }

    /// A program is about to truncate the list, in which it has read these tokens.
    pub(crate) fn empties(&self, token: Token, read: &[Token]) {
        self.0.lock().emptied.insert(token, (read.to_vec(), None));
    }

    /// All calls of an update have succeeded, including the fsyncs of the list and its directory.
    pub(crate) fn synced(&self, token: Token, end: u64) {
        let mut state = self.0.lock();
        state.synced.insert(token, end);
        state.emptied.entry(token).and_modify(|(_, restored)| *restored = Some(end));
    }

    /// Checks the result of a read of the list that began at this moment.
    pub(crate) fn read(&self, list: &[Token], begin: u64) -> Option<String> {
        let state = self.0.lock();
        let unfinished = state.emptied.values().filter(|(_, restored)| restored.is_none_or(|at| at > begin));
        let excused: BTreeSet<&Token> = unfinished.flat_map(|(tokens, _)| tokens).chain(list).collect();
        let (lost, _) = state.synced.iter().find(|(token, at)| **at < begin && !excused.contains(token))?;
        Some(format!("contested files: the synced update {lost} is missing in {list:?}"))
    }
}
