//! A chunk server whose disks are on a volume that is not mounted yet (`docs/encryption.md`).

use std::fs;

use cairn_chunk::identity::DataDirectory;
use cairn_cluster_tests::harness::OwnFiles;
use cairn_proto::ids::ClusterId;
use cairn_runtime::locked_storage::Locked;

#[test]
fn a_chunk_server_waits_for_a_new_disk_to_be_mounted_but_not_for_one_that_may_have_died() {
    let own = OwnFiles::with_helpers();
    let (data, disks) = (own.path("data"), [own.path("volumes/used"), own.path("volumes/new")]);
    drop(DataDirectory::open(&data, &disks[..1], ClusterId::random(), "chunk1").unwrap());
    fs::remove_dir_all(&disks[0]).unwrap();
    fs::write("/etc/fstab", format!("/dev/mapper/cairn {} ext4 nofail\n", own.path("volumes").display())).unwrap();
    assert_eq!(DataDirectory::check_unlocked(&data, &disks[..1]), Ok(()));
    let expected = Locked::NotMounted { directory: disks[1].clone(), mount_point: own.path("volumes") };
    assert_eq!(DataDirectory::check_unlocked(&data, &disks), Err(expected));
}
