//! Stops the former holders of the exclusive locks that a recovery cannot restore. A database locks one file at its start
//! and never uses it again, so an error on that file would reach nobody.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::InodeId;

use crate::filesystem::Filesystem;
use crate::handover::{Barrier, LostLock, Remains, Subject};
use crate::loss_reports::Loss;

/// Raises the barriers of the exclusive locks on the files in `unusable`, and reports those locks. Also reports the
/// files in `taken`, whose locks may all have been shared.
pub(crate) async fn record(
    core: &Filesystem,
    remains: &Remains,
    unusable: &BTreeSet<InodeId>,
    taken: BTreeSet<InodeId>,
) {
    let barriers = &core.shared.files.losses.barriers;
    let users: BTreeMap<u64, _> = remains.tables.handles.iter().map(|it| (it.number, barriers.user(it.user))).collect();
    let (mut stopped, mut shared) = (BTreeMap::<Option<u32>, BTreeSet<InodeId>>::new(), taken);
    for locks in remains.buffered.locks.values().filter(|locks| unusable.contains(&locks.inode)) {
        let (inode, owner) = (locks.inode, locks.owner);
        for &(range, ..) in locks.spans.iter().filter(|(_, write, _)| *write) {
            for (&handle, &user) in locks.handles.iter().filter_map(|number| users.get_key_value(number)) {
                barriers.raise([Barrier { subject: Subject::Lock(LostLock { inode, owner, handle, range }), user }]);
                stopped.entry(user).or_default().insert(inode);
                shared.remove(&inode);
            }
        }
    }
    const CAUSE: &str = "the client was unresponsive or was evicted, and another client may have locked the file";
    let losses =
        |files: BTreeSet<InodeId>, owner| files.into_iter().map(|inode| Loss::Locks { inode, owner }).collect();
    for (user, files) in stopped {
        let users = user.map_or("all users".to_owned(), |user| format!("user {user}"));
        let reason = format!(
            "{CAUSE}; changes of {users} on this mount fail until the program that had the lock has unlocked the file or \
             ended. `cairn-mount --clear-losses MOUNT_POINT` would let it continue without its lock"
        );
        core.shared.report_losses(reason, losses(files, user)).await;
    }
    core.shared.report_losses(CAUSE.to_owned(), losses(shared, None)).await;
}
