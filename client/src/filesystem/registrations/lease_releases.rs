//! Lets the releases of exclusive leases share a Raft entry. Another client's `ls -l` recalls many files at once. A
//! single release is sent immediately, and those that arrive while it is in flight are sent together after it.

use cairn_proto::ids::InodeId;
use parking_lot::Mutex;

/// The releases that wait for the one in flight.
#[derive(Debug, Default)]
pub(super) struct LeaseReleases {
    /// The number of the next message, and its inodes.
    next: Mutex<(u64, Vec<InodeId>)>,
    sending: tokio::sync::Mutex<()>,
}

impl LeaseReleases {
    /// Returns when this call or another one has sent the inodes and received the response. The future must be polled
    /// to completion, because other calls rely on it.
    pub(super) async fn send<F: Future<Output = ()>>(&self, inodes: &[InodeId], send: impl FnOnce(Vec<InodeId>) -> F) {
        let number = {
            let mut next = self.next.lock();
            next.1.extend_from_slice(inodes);
            next.0
        };
        let _sending = self.sending.lock().await;
        let unsent = {
            let mut next = self.next.lock();
            (next.0 == number).then(|| std::mem::replace(&mut *next, (number + 1, Vec::new())).1)
        };
        if let Some(inodes) = unsent {
            send(inodes).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn releases_that_wait_share_a_message_and_end_after_it() {
        let (releases, answered) = (&LeaseReleases::default(), &Mutex::new(Vec::<Vec<InodeId>>::new()));
        let release = |inode: InodeId| async move {
            let send = |inodes| async move {
                tokio::task::yield_now().await;
                answered.lock().push(inodes);
            };
            releases.send(&[inode], send).await;
            assert!(answered.lock().concat().contains(&inode));
        };
        join_all([1, 2, 3].map(InodeId).map(release)).await;
        assert_eq!(*answered.lock(), [vec![InodeId(1)], vec![InodeId(2), InodeId(3)]]);
    }
}
