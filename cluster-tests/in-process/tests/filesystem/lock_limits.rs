//! Several clients lock and unlock at random while the lock limits are small. A request may fail with ENOLCK, but a lock
//! that was granted is never lost, so no two owners ever hold conflicting locks.

use std::collections::BTreeMap;

use crate::memory_cluster::{MemoryCluster, Mount, caller, create, mount, read_only, write};
use cairn_client::cluster::ClientError;
use cairn_cluster_tests::harness::{Seed, size};
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::locks::{HeldLock, LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::tunables::Tunables;
use rand::RngExt;

use super::kept_locks::Model;

const CLIENTS: usize = 3;
/// The files that each client creates. It holds their exclusive leases until another client locks them.
const FILES: usize = 4;
/// Locks cover the bytes below this offset.
const BYTES: u64 = 64;
const STEPS: usize = 200;

/// The locks that applications were granted, by file.
type Files = BTreeMap<InodeId, Model>;

/// Makes one request and compares its result with the model. Returns whether it failed with ENOLCK.
async fn change(files: &mut Files, client: &Mount, lock: LockRequest, unlocks: bool) -> bool {
    let (Mount { filesystem, session, .. }, request) = (client, RequestId::random());
    let result = match unlocks {
        true => filesystem.locks.unlock(request, lock.inode, lock.owner, lock.range).await,
        false => filesystem.lock(request, 0, lock).await,
    };
    let model = files.entry(lock.inode).or_default();
    match result {
        Ok(()) if unlocks => model.unlock(*session, lock.owner, lock.range),
        Ok(()) => {
            assert_eq!(model.conflict(*session, &lock), None, "session {session} was granted {lock:?}");
            model.lock(*session, &lock);
        }
        Err(ClientError::Fs(FsError::Locked)) => {
            assert!(model.conflict(*session, &lock).is_some(), "session {session} was refused {lock:?}");
        }
        Err(ClientError::Fs(FsError::NoLocks)) => return true,
        Err(error) => panic!("{lock:?}: {error}"),
    }
    false
}

/// Returns the number of requests that failed with ENOLCK.
async fn run(seed: Seed) -> usize {
    let mut dice = seed.rng(0);
    let cluster = MemoryCluster::start().await;
    let (mut clients, mut files) = (Vec::new(), Vec::new());
    for number in 0..CLIENTS {
        let client = mount(&cluster).await;
        for file in 0..FILES {
            let (inode, handle) = create(&client.filesystem, &format!("{number}-{file}")).await;
            write(&client.filesystem, handle, 0, b"x").await;
            files.push(inode);
        }
        clients.push(client);
    }
    let mut model = Files::new();
    let mut at_limit = 0;
    for _ in 0..STEPS {
        let client = dice.random_range(0..CLIENTS);
        let creator = if dice.random_ratio(1, 30) { dice.random_range(0..CLIENTS) } else { client };
        let inode = files[creator * FILES + dice.random_range(0..FILES)];
        let start = dice.random_range(0..BYTES);
        let end = if dice.random_ratio(1, 4) { dice.random_range(start..BYTES) } else { start };
        let owner = LockOwner { kind: LockKind::Posix, id: dice.random_range(1..3) };
        let lock = LockRequest { inode, owner, range: LockRange { start, end }, write: dice.random(), pid: 1 };
        at_limit += usize::from(change(&mut model, &clients[client], lock, dice.random_ratio(1, 3)).await);
    }
    // A further client, which has room for a lock, tries to take every locked byte.
    let last = mount(&cluster).await;
    for (inode, held) in Vec::from_iter(model.iter().map(|(inode, held)| (*inode, held.0.clone()))) {
        last.filesystem.handles.open(caller(), inode, read_only()).await.expect("the file exists");
        for HeldLock { owner, range, .. } in held {
            change(&mut model, &last, LockRequest { inode, owner, range, write: true, pid: 1 }, false).await;
        }
    }
    at_limit
}

#[test]
fn a_granted_lock_survives_every_limit() {
    let first = Seed::new("lock limits").0;
    let mut at_limit = 0;
    for seed in (0..size(10, 10, 500) as u64).map(|number| first.wrapping_add(number)) {
        eprintln!("lock limits: seed {seed}");
        Tunables::small(seed).install();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        at_limit += runtime.expect("a runtime").block_on(run(Seed(seed)));
    }
    assert!(at_limit > 0, "no seed reached a limit");
}
