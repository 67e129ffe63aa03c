//! What a client takes along that is lost: changes of names that it had made by itself and not told of yet. Nobody else has
//! seen them, so for the history they have never been; of those on their way nobody knows.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use cairn_client::filesystem::Filesystem;
use cairn_cluster_tests::checker::{Call, History, Life};
use parking_lot::Mutex;

/// The calls of each life, as far as they may be lost.
#[derive(Default)]
pub(crate) struct UnsentNames(Mutex<BTreeMap<Life, Mount>>);

struct Mount {
    filesystem: Weak<Filesystem>,
    calls: Vec<FinishedCall>,
}

/// A call about names that has returned.
struct FinishedCall {
    /// In the history.
    place: usize,
    /// Changes that the mount had made by itself when it began, and when it ended.
    made: (u64, u64),
}

impl UnsentNames {
    /// A life begins.
    pub(crate) fn mounted(&self, life: Life, filesystem: &Arc<Filesystem>) {
        let mount = Mount { filesystem: Arc::downgrade(filesystem), calls: Vec::new() };
        self.0.lock().insert(life, mount);
    }

    /// How many changes a mount has made by itself.
    pub(crate) fn made(&self, life: Life) -> u64 {
        let filesystem = self.0.lock().get(&life).and_then(|mount| mount.filesystem.upgrade());
        filesystem.map_or(0, |filesystem| filesystem.log_position().made)
    }

    /// A call has returned that began when the mount had made so many changes.
    pub(crate) fn finished(&self, life: Life, call: &Call, place: usize, made_before: u64) {
        // New modes have a rule of their own: see the model of names.
        if call.file().is_some() || matches!(call, Call::ChangeMode { .. }) {
            return;
        }
        let made = (made_before, self.made(life));
        if let Some(mount) = self.0.lock().get_mut(&life) {
            let stored = mount.filesystem.upgrade().map_or(0, |filesystem| filesystem.log_position().stored);
            mount.calls.retain(|call| call.made.1 > stored);
            mount.calls.push(FinishedCall { place, made });
        }
    }

    /// A life is over.
    pub(crate) fn lost(&self, life: Life, history: &History) {
        let Some(Mount { filesystem, calls }) = self.0.lock().remove(&life) else { return };
        let Some(position) = filesystem.upgrade().map(|filesystem| filesystem.log_position()) else { return };
        for FinishedCall { place, made: (before, after) } in calls {
            if before > position.sent {
                history.retract(place);
            } else if after > position.stored {
                history.may_be_lost(place);
            }
        }
    }
}
