//! What the calls of S3 do, as boto3 and a mount see it.

use cairn_cluster_tests::harness::{Seed, Shape, size};

use super::support::{Gateways, pass};

#[test]
fn objects_and_buckets_behave_as_documented() {
    let gateways = Gateways::start();
    pass(gateways.python("objects").args(["buckets", "protocol"]));
}

#[test]
fn multipart_uploads_and_copies_move_no_bytes_and_work_with_a_restricted_gateway() {
    let gateways = Gateways::start();
    gateways.cluster.switch_defragmentation_off();
    // The last class takes root away from the gateways.
    pass(gateways.python("multipart.Transfers").args(["multipart.Uploads", "multipart.Restricted"]));
}

#[test]
fn objects_share_directories_files_and_snapshots_with_mounts() {
    pass(Gateways::start().python("directories").args(["shared_files", "snapshots"]));
}

#[test]
fn idle_uploads_expire() {
    pass(&mut Gateways::with(Shape::of(1), &["--upload-expiry", "4"]).python("multipart.Expiry"));
}

#[test]
fn permissions_apply_and_known_failures_of_other_gateways_do_not_happen() {
    pass(Gateways::start().python("must_not_happen").args(["permissions", "private_files"]));
}

#[test]
fn listings_equal_the_sorted_keys() {
    let (Seed(seed), rounds) = (Seed::new("listings"), size(2, 20, 200));
    let gateways = Gateways::start();
    pass(gateways.python("listings").env("SEED", seed.to_string()).env("ROUNDS", rounds.to_string()));
}

#[test]
fn memory_stays_below_512_mib_with_64_uploads() {
    let mebibytes = size(32, 32, 64);
    pass(Gateways::start().python("costs.Memory").env("MEBIBYTES", mebibytes.to_string()));
}

#[test]
fn many_parts_are_completed_and_large_directories_are_listed_in_time() {
    let keys = size(50_000, 50_000, 1_000_000);
    pass(Gateways::start().python("costs.Time").env("KEYS", keys.to_string()));
}

#[test]
fn requests_and_forms_are_understood_as_clients_mean_them() {
    let flags = ["--ignore-header", "x-amz-server-side-encryption", "--ignore-header", "x-amz-storage-class"];
    // The forms come first, because one of them measures a gateway's peak of memory.
    pass(Gateways::with(Shape::of(1), &flags).python("forms").args(["dialects", "hosts", "model"]));
}

#[test]
fn the_trash_keeps_objects_but_no_parts() {
    pass(&mut Gateways::start().python("trash"));
}
