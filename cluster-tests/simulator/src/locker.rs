//! A program that repeatedly locks ranges of the file to which the workers stream. It tries without waiting, waits until
//! a signal arrives, and sometimes holds a lock for longer than a turn.

use std::sync::Arc;
use std::time::Duration;

use cairn_client::filesystem::locks::Locked;
use cairn_client::open_files::OpenOptions;
use cairn_cluster_tests::checker::{Life, ROOT};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::name::Name;
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

use crate::programs::Mount;
use crate::worker::STREAMED_FILE;
use crate::workload::{Activity, CALL_TIMEOUT, Workload};

/// One owner of POSIX locks.
pub(crate) struct Locker {
    mount: Mount,
    life: Life,
    workload: Arc<Workload>,
    dice: StdRng,
    process: u64,
}

impl Locker {
    pub(crate) fn new(mount: Mount, life: Life, workload: Arc<Workload>, seed: u64, process: u64) -> Self {
        Self { mount, life, workload, dice: StdRng::seed_from_u64(seed ^ process), process }
    }

    /// Runs for as long as the workers stream.
    pub(crate) async fn run(mut self) {
        while self.workload.activity() == Activity::Stream {
            sleep(Duration::from_millis(self.dice.random_range(10..600))).await;
            let Ok(Some((inode, handle))) = timeout(CALL_TIMEOUT, self.open()).await else { continue };
            for _ in 0..self.dice.random_range(1..30) {
                if self.workload.activity() != Activity::Stream || !self.lock_and_unlock(inode, handle).await {
                    break;
                }
            }
            self.mount.enter().await.release(handle);
        }
    }

    async fn open(&self) -> Option<(InodeId, u64)> {
        let (mounted, name) = (self.mount.enter().await, Name::new(STREAMED_FILE.as_bytes().to_vec()).ok()?);
        let inode = mounted.lookup(RequestId::random(), InodeId(ROOT), name).await.ok()?;
        let options = OpenOptions { write: true, ..OpenOptions::default() };
        Some((inode, mounted.open(RequestId::random(), inode, options).await.ok()?))
    }

    /// Returns whether the program got its lock.
    async fn lock_and_unlock(&mut self, inode: InodeId, handle: u64) -> bool {
        let (owner, start) = (LockOwner { kind: LockKind::Posix, id: self.process }, self.dice.random_range(0..3));
        let range = LockRange { start, end: self.dice.random_range(start..3) };
        let lock = LockRequest { inode, owner, range, write: self.dice.random_bool(0.7), pid: 1 };
        let (filesystem, request) = (self.mount.enter().await.filesystem, RequestId::random());
        let locked = if self.dice.random_bool(0.2) {
            filesystem.lock(request, handle, lock).await.map(|()| Locked::Granted)
        } else {
            let signal = sleep(Duration::from_millis(self.dice.random_range(0..4000)));
            filesystem.lock_waiting(request, handle, lock, signal).await
        };
        self.workload.reached(match locked {
            Ok(Locked::Granted) => "granted file lock",
            Ok(Locked::Interrupted) => "interrupted wait for a lock",
            Err(_) => "refused file lock",
        });
        if locked != Ok(Locked::Granted) {
            return false;
        }
        let workload = &self.workload;
        let holding = workload.lock_holders.grant(
            (self.life, filesystem.backend().session()),
            lock,
            |life, session| workload.life_of(session).is_some() && !workload.revocations.has_lost_locks(life),
            |violation| workload.history.broken(violation),
        );
        let longest = if self.dice.random_bool(0.05) { 400 } else { 5 };
        sleep(Duration::from_millis(self.dice.random_range(1..longest))).await;
        drop(holding);
        self.mount.enter().await.filesystem.locks.close_locks(RequestId::random(), inode, self.process).await;
        true
    }
}
