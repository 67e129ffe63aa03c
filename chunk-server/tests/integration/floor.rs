//! Background writes leave a floor of free space to applications.

use std::sync::Arc;

use cairn_chunk::block_store::file_disk::FileDisk;
use cairn_chunk::block_store::{DiskStore, StoreOptions};
use cairn_proto::background_space::floor;
use cairn_proto::protocol::chunk::PutOutcome::{Durable, NoSpace};
use cairn_proto::protocol::metadata_space::SharedFloor;

use crate::support::{UUID, bytes, empty_disk, for_background, name_of, open, put, quiet};

const RESERVE: u64 = 1 << 20;

#[tokio::test]
async fn only_applications_and_loans_go_below_the_floor() {
    let (disk, index, _directory) = empty_disk();
    let store = open(disk.open(), &index, StoreOptions { reserve_bytes: Some(RESERVE), ..quiet() });
    let [first, second, third] = [1, 2, 3].map(|seed| bytes(20_000, seed));
    let kept = RESERVE + floor(store.report().capacity_bytes);
    disk.set_free_bytes(kept + 21_000);
    assert_eq!(store.put(vec![for_background(&first), for_background(&second)]).await, [Durable, NoSpace]);
    disk.set_free_bytes(kept + 20_000);
    assert_eq!([&first, &second].map(|data| store.lacks_space_for(&name_of(data))), [false, true]);
    assert_eq!(store.put(vec![for_background(&first), for_background(&second)]).await, [Durable, NoSpace]);
    disk.set_free_bytes(kept + 21_000);
    assert!(!store.lacks_space_for(&name_of(&second)));

    for (free, outcome) in [(40_000, NoSpace), (42_000, Durable)] {
        disk.set_free_bytes(RESERVE + free);
        store.lend_space(name_of(&second));
        assert_eq!(store.put(vec![for_background(&third), for_background(&second)]).await, [NoSpace, outcome]);
    }
    disk.set_free_bytes(RESERVE + 21_000);
    assert_eq!(put(&store, &third).await, Durable);
}

#[tokio::test]
async fn applications_leave_the_floor_of_a_metadata_server_on_the_same_file_system() {
    let (disk, index, _directory) = empty_disk();
    let store = open(disk.open(), &index, StoreOptions { reserve_bytes: Some(RESERVE), ..quiet() });
    let (own, floor_bytes) = (store.report().capacity_bytes, 10 * RESERVE);
    let cases = [(own, 20_000, NoSpace), (own, 21_000, Durable), (own + 4096, 0, Durable)];
    for (seed, (capacity_bytes, free, outcome)) in (1..).zip(cases) {
        store.set_metadata_floors(&[SharedFloor { capacity_bytes, floor_bytes }]);
        disk.set_free_bytes(floor_bytes + RESERVE / 2 + free);
        assert_eq!(put(&store, &bytes(20_000, seed)).await, outcome);
    }
}

#[tokio::test]
async fn a_damaged_replica_is_replaced_below_the_floor() {
    let (directory, data) = (tempfile::tempdir().unwrap(), bytes(20_000, 1));
    let segments = directory.path().join("segments");
    std::fs::create_dir(&segments).unwrap();
    let options = StoreOptions { capacity_bytes: 1 << 20, ..quiet() };
    let store = open(Arc::new(FileDisk::new(&segments)), &directory.path().join("index"), options);
    assert_eq!(store.put(vec![for_background(&data)]).await, [NoSpace]);
    assert_eq!(put(&store, &data).await, Durable);
    let segment = std::fs::read_dir(&segments).unwrap().next().unwrap().unwrap().path();
    let mut stored = std::fs::read(&segment).unwrap();
    stored[5000] ^= 1;
    std::fs::write(&segment, stored).unwrap();
    assert!(!store.verify(&name_of(&data)) && !store.lacks_space_for(&name_of(&data)));
    assert_eq!(store.put(vec![for_background(&data)]).await, [Durable]);
    assert!(store.verify(&name_of(&data)));
}

#[test]
fn a_disk_whose_directory_has_moved_is_failed_and_not_full() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("disk");
    std::fs::create_dir_all(path.join("segments")).unwrap();
    let open = || DiskStore::open(Arc::new(FileDisk::new(&path.join("segments"))), &path.join("index"), UUID, quiet());
    let store = open().unwrap();
    std::fs::rename(&path, directory.path().join("elsewhere")).unwrap();
    assert!(store.report().failure.is_some_and(|reason| reason.contains("No such file")));
    drop(store);
    assert!(open().is_err() && !path.exists());
}
