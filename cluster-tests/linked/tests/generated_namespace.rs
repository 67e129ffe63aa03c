//! The generator for benchmarks produces a valid namespace, which a real cluster serves and passes on to a new member.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use crate::generator::{contents, generate, path};
use cairn_cluster_tests::harness::{DevCluster, Shape};
use cairn_meta::namespace::{exists, invariants};
use cairn_meta::raft::rocksdb_engine::RocksEngine;
use cairn_meta::raft::state_store::StateStore;
use cairn_proto::ids::InodeId;

const FILES: u64 = 2100;
const BYTES: usize = 100;

#[test]
fn generated_files_pass_the_invariants_and_reach_a_new_member() {
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::of(1) });
    let servers: Vec<PathBuf> = (1..=3).map(|number| cluster.data().join(format!("meta{number}"))).collect();
    cluster.down();
    generate(&servers, FILES, BYTES).expect("the generator succeeds");
    cluster.up();
    let file = |number| cluster.mount(1).join(path(number));
    for number in [0, 999, 1000, FILES - 1] {
        assert_eq!(fs::read(file(number)).expect("read"), contents(number, BYTES));
    }
    assert!(!file(FILES).exists());
    let last = InodeId(fs::metadata(file(FILES - 1)).expect("stat").ino());

    let lost = cluster.follower();
    cluster.kill9(&lost);
    fs::remove_dir_all(cluster.data().join(&lost)).expect("its disk is lost");
    let replaced = cluster.cairnctl(Duration::from_secs(90), &["replace", &lost], &[]);
    assert!(replaced.status.success(), "{}", String::from_utf8_lossy(&replaced.stderr));
    fs::write(file(FILES), "one more").expect("write");
    cluster.down();
    for server in &servers {
        let store = StateStore::open(server, RocksEngine::sized_opener(8 << 20, 1)).expect("the state opens");
        let view = store.engine().view();
        assert_eq!(invariants::check(&*view).expect("readable"), [""; 0], "{}", server.display());
        assert!(exists(&*view, last).expect("readable"), "{} lacks the generated files", server.display());
    }
}
