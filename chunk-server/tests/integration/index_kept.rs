//! An index that cannot be opened is not deleted: nothing says that it is damaged. In a program of its own,
//! as it takes the whole process's descriptors away.

use crate::support::{UUID, bytes, empty_disk, open, put, quiet};
use cairn_chunk::block_store::DiskStore;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[tokio::test]
async fn an_index_without_descriptors_is_kept() {
    if cairn_testing::passed_in_own_process() {
        return;
    }
    let (disk, index, _directory) = empty_disk();
    // Several tables, so that it can fail at each.
    for seed in 0..3 {
        let store = open(disk.open(), &index, quiet());
        put(&store, &bytes(5000, seed)).await;
    }
    let limit = getrlimit(Resource::Nofile);
    let open_now = std::fs::read_dir("/proc/self/fd").unwrap().count() as u64;
    let mut refused = 0;
    let store = (0..100).find_map(|more| {
        setrlimit(Resource::Nofile, Rlimit { current: Some(open_now + more), maximum: limit.maximum }).unwrap();
        let opened = DiskStore::open(disk.open(), &index, UUID, quiet());
        setrlimit(Resource::Nofile, limit).unwrap();
        match opened {
            Ok(store) => Some(store),
            Err(error) => {
                refused += 1;
                let text = error.to_string();
                assert!(text.contains("Too many open files") || text.contains("os error 24"), "{text}");
                None
            }
        }
    });
    let store = store.expect("it opens with enough descriptors");
    assert!(refused > 3, "{refused} refused");
    assert_eq!((store.recovered().added, store.report().blocks), (0, 3), "not built anew");
}
