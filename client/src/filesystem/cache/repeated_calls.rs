//! Keeps what a repeated system call has looked up. Linux looks a name up and uses the inode in separate requests, and
//! the inode can be deleted in between. The second request then fails with ESTALE, and Linux repeats the call with new
//! lookups, but only once. The client therefore keeps the results of that thread's next lookups.
//!
//! FUSE does not say where a call begins or ends, so a thread may count as repeating a call that has ended. That only
//! delays the deletion of one file, because a lookup is never answered from here.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::calls::context::thread;
use crate::open_files::OpenReference;

/// The longest time for which a thread counts as repeating a call.
const REPEATED_WITHIN: Duration = Duration::from_secs(10);
/// Stands for all threads in other PID namespaces, which the client cannot tell apart.
const UNSEEN: u32 = 0;
/// The number of names of regular files that one call can look up.
const NAMES_OF_CALL: usize = 2;
/// The number of lookups that are kept for a thread. It also limits the names of regular files for [`UNSEEN`].
const KEPT: usize = 256;

/// The threads that may be repeating a system call.
#[derive(Debug, Default)]
pub struct RepeatedCalls(Mutex<HashMap<u32, Repetition>>);

#[derive(Debug)]
struct Repetition {
    until: Instant,
    /// The number of further names of regular files after which the call must have ended.
    names_left: usize,
    /// The results of the lookups, oldest first.
    found: VecDeque<Found>,
}

/// The result of a lookup.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) place: (InodeId, Name),
    pub(crate) attributes: Attributes,
    /// The target of a symlink.
    pub(crate) target: Option<Bytes>,
    /// Keeps a regular file from being deleted.
    pub(crate) reader: Option<OpenReference>,
}

impl Found {
    fn is_file(&self) -> bool {
        self.attributes.kind == NodeKind::File
    }
}

impl RepeatedCalls {
    /// Records that a thread is about to get ESTALE.
    pub fn expect(&self, thread: u32) {
        let mut calls = self.0.lock();
        let found = calls.remove(&thread).filter(|_| thread == UNSEEN).map(|call| call.found).unwrap_or_default();
        let names_left = if thread == UNSEEN { KEPT } else { NAMES_OF_CALL };
        calls.insert(thread, Repetition { until: Instant::now() + REPEATED_WITHIN, names_left, found });
    }

    /// Returns whether a thread may be repeating a call.
    pub fn is_expected(&self, thread: u32) -> bool {
        self.0.lock().contains_key(&thread)
    }

    /// Returns whether the current call may be a repeated one.
    pub(crate) fn is_current(&self) -> bool {
        thread().is_some_and(|thread| self.is_expected(thread))
    }

    /// Records that a thread has opened a file, which ends its call.
    pub fn opened(&self, thread: u32, inode: InodeId) {
        let mut calls = self.0.lock();
        if thread != UNSEEN {
            calls.remove(&thread);
        } else if let Some(call) = calls.get_mut(&thread)
            && let Some(index) =
                call.found.iter().position(|found| found.reader.is_some() && found.attributes.inode == inode)
        {
            call.found.remove(index);
        }
    }

    /// Keeps the result of a thread's lookup, unless the lookup shows that the repeated call has ended.
    pub(crate) fn keep(&self, thread: u32, found: Found) {
        let mut calls = self.0.lock();
        let Some(call) = calls.get_mut(&thread) else { return };
        if found.is_file() {
            if !call.found.iter().any(|earlier| earlier.is_file() && earlier.place == found.place) {
                let Some(left) = call.names_left.checked_sub(1) else { return drop(calls.remove(&thread)) };
                call.names_left = left;
            }
            // A call uses only the last file that it has found.
            call.found.retain(|earlier| thread == UNSEEN || !earlier.is_file());
        }
        if call.found.len() == KEPT {
            call.found.pop_front();
        }
        call.found.push_back(found);
    }

    /// Returns the attributes that the current call's last lookup of a name has found.
    pub(crate) fn found_at(&self, parent: InodeId, name: &Name) -> Option<Attributes> {
        let calls = self.0.lock();
        let found =
            calls.get(&thread()?)?.found.iter().rfind(|found| found.place.0 == parent && found.place.1 == *name);
        found.map(|found| found.attributes)
    }

    /// Returns the target of a symlink, which never changes.
    pub(crate) fn target(&self, inode: InodeId) -> Option<Bytes> {
        let calls = self.0.lock();
        calls.values().flat_map(|call| &call.found).find(|found| found.attributes.inode == inode)?.target.clone()
    }

    /// Ends the calls whose time is over.
    pub(crate) fn drop_expired(&self, now: Instant) {
        self.0.lock().retain(|_, call| now < call.until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{attributes_at, name};

    fn find(calls: &RepeatedCalls, thread: u32, (text, inode): (usize, usize), kind: NodeKind) {
        let attributes = attributes_at(InodeId(inode as u64), kind, Default::default());
        calls.keep(thread, Found { place: (InodeId::ROOT, name(text)), attributes, target: None, reader: None });
    }

    fn kept(calls: &RepeatedCalls) -> Vec<u64> {
        calls.0.lock().values().flat_map(|call| &call.found).map(|found| found.attributes.inode.0).collect()
    }

    #[test]
    fn a_call_keeps_its_last_file_until_an_open_a_third_name_or_the_limit() {
        let (calls, begun) = (RepeatedCalls::default(), Instant::now());
        let repeat = || {
            calls.expect(7);
            find(&calls, 7, (0, 5), NodeKind::Symlink);
            [(1, 10), (1, 11), (1, 12), (2, 13)].into_iter().for_each(|file| find(&calls, 7, file, NodeKind::File));
            find(&calls, 8, (1, 14), NodeKind::File);
            calls.opened(8, InodeId(13));
            calls.drop_expired(begun + REPEATED_WITHIN - Duration::from_millis(1));
            assert_eq!(kept(&calls), [5, 13]);
        };
        let ends: [&dyn Fn(); 3] =
            [&|| calls.opened(7, InodeId(13)), &|| find(&calls, 7, (3, 15), NodeKind::File), &|| {
                calls.drop_expired(Instant::now() + REPEATED_WITHIN)
            }];
        for end in ends {
            repeat();
            end();
            assert!(!calls.is_expected(7) && kept(&calls).is_empty());
        }
    }

    #[test]
    fn unseen_threads_do_not_end_the_calls_of_each_other() {
        let calls = RepeatedCalls::default();
        calls.expect(UNSEEN);
        find(&calls, UNSEEN, (0, 0), NodeKind::File);
        calls.opened(UNSEEN, InodeId(1));
        calls.expect(UNSEEN);
        (1..KEPT).for_each(|number| find(&calls, UNSEEN, (number, number), NodeKind::File));
        assert_eq!(kept(&calls), Vec::from_iter(0..KEPT as u64));
        find(&calls, UNSEEN, (KEPT, KEPT), NodeKind::File);
        assert_eq!(kept(&calls), Vec::from_iter(1..=KEPT as u64));
        find(&calls, UNSEEN, (0, 0), NodeKind::File);
        assert!(!calls.is_expected(UNSEEN));
    }
}
