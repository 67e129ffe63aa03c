//! A lock that announces shared memory conflicts with the read locks of other sessions, and no other lock does.

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::locks::{LockKind, LockOwner, LockRange, LockRequest};
use cairn_proto::protocol::metadata::{Mutation, MutationResult, NewNode};
use cairn_proto::shared_memory::{LMDB_TABLE, SQLITE_INDEX, SQLITE_READERS, SQLITE_WAL_READERS};

use crate::locks;
use crate::migrate::rules::Rule;
use crate::test_kit::builders::{ROOT, link, rename_in, truncate};
use crate::test_kit::machine::Machine;

/// Two sessions, of which the first has a read lock on a file.
struct Scene {
    machine: Machine,
    holder: SessionId,
    other: SessionId,
    file: InodeId,
}

impl Scene {
    fn at_level(level: u32, name: &str, size: u64, held: LockRange) -> Self {
        let mut machine = Machine::at_level(level);
        let (holder, other) = (machine.open_session(), machine.open_session());
        let file = machine.create(holder, ROOT, name, NewNode::File, None).inode;
        machine.mutate(holder, truncate(file, size)).unwrap();
        let mut scene = Self { machine, holder, other, file };
        assert!(scene.takes(holder, 1, held));
        scene
    }

    fn new(name: &str, size: u64, held: LockRange) -> Self {
        Self::at_level(Rule::SharedMemory.level(), name, size, held)
    }

    fn request(&self, id: u64, range: LockRange) -> LockRequest {
        LockRequest { inode: self.file, owner: LockOwner { kind: LockKind::Posix, id }, range, write: false, pid: 1 }
    }

    fn takes(&mut self, session: SessionId, id: u64, range: LockRange) -> bool {
        let set = Mutation::SetLock { lock: self.request(id, range), ticket: 1, behind: false };
        let result = self.machine.mutate(session, set).unwrap();
        self.machine.check();
        result == MutationResult::Done
    }

    /// Returns whether the other session is kept from a read lock, and checks that a query says the same.
    fn excludes(&mut self, range: LockRange) -> bool {
        let lock = self.request(1, range);
        let found = locks::conflicting_lock(&self.machine.base, self.other, &lock).unwrap();
        let is_refused = !self.takes(self.other, 1, range);
        assert_eq!(found.map(|held| (held.owner, held.write)), is_refused.then_some((LockOwner::OTHER_MOUNT, true)));
        let unlock = Mutation::Unlock { inode: self.file, owners: vec![lock.owner], range };
        self.machine.mutate(self.other, unlock).unwrap();
        is_refused
    }

    fn by_holder(&mut self, mutation: Mutation) {
        self.machine.mutate(self.holder, mutation).unwrap();
    }
}

#[test]
fn only_the_locks_of_known_programs_exclude_the_readers_of_another_session() {
    let two_bytes = LockRange { start: 0, end: 1 };
    for (name, size, range, excludes) in [
        ("db-shm", 0, SQLITE_INDEX, true),
        ("db-shm", 0, LockRange::WHOLE, false),
        ("db-shm", 8192, LMDB_TABLE, false),
        ("db", 0, SQLITE_INDEX, false),
        ("db", 0, SQLITE_WAL_READERS, true),
        ("db", 0, SQLITE_READERS, false),
        ("lock.mdb", 0, LMDB_TABLE, true),
        ("mdbx.lck", 0, LMDB_TABLE, true),
        ("data.mdb", 8192, LMDB_TABLE, false),
        ("foo-lck", 4096, LMDB_TABLE, true),
        ("foo-lock", 192, LMDB_TABLE, true),
        ("foo-lock", 191, LMDB_TABLE, false),
        ("foo-lock", 8192, two_bytes, false),
        ("foo-lock", 8192, LockRange::WHOLE, false),
    ] {
        let mut scene = Scene::new(name, size, range);
        assert_eq!(scene.excludes(range), excludes, "{name} with {size} bytes, {range:?}");
        assert!(scene.takes(scene.holder, 2, range), "the processes of one session share {name}");
        let mut logged = Scene::at_level(Rule::SharedMemory.level() - 1, name, size, range);
        assert!(!logged.excludes(range), "a command of an earlier release keeps its result for {name}");
    }
}

#[test]
fn shared_memory_passes_on_only_when_its_lock_is_not_even_retained() {
    for (held, wanted) in [(SQLITE_INDEX, SQLITE_INDEX), (SQLITE_READERS, SQLITE_WAL_READERS)] {
        let mut scene = Scene::new("db-shm", 0, held);
        let LockRequest { inode, owner, .. } = scene.request(1, held);
        assert!(scene.excludes(wanted));
        scene.by_holder(Mutation::RetainLocks { inode, owner, range: LockRange::WHOLE, unlock: true });
        assert!(scene.excludes(wanted));
        scene.by_holder(Mutation::Unlock { inode, owners: vec![LockOwner::RETAINED], range: LockRange::WHOLE });
        assert!(!scene.excludes(wanted));
    }
}

#[test]
fn any_name_of_a_file_makes_it_shared_memory() {
    let mut scene = Scene::new("first", 0, SQLITE_INDEX);
    scene.by_holder(link(scene.file, ROOT, "db-shm"));
    assert!(scene.excludes(SQLITE_INDEX));
    scene.by_holder(rename_in(ROOT, "db-shm", "moved-shm"));
    assert!(scene.excludes(SQLITE_INDEX));
    scene.by_holder(rename_in(ROOT, "moved-shm", "second"));
    (3..=64).for_each(|number| scene.by_holder(link(scene.file, ROOT, &number.to_string())));
    assert!(!scene.excludes(SQLITE_INDEX));
    scene.by_holder(link(scene.file, ROOT, "unexamined"));
    assert!(scene.excludes(SQLITE_INDEX));
}
