//! Other programs that speak S3 work against the gateway, and exchange files with a mount.

use cairn_cluster_tests::harness::require_program;

use super::support::{Gateways, pass};

#[test]
fn the_aws_cli_rclone_and_restic_work() {
    require_program("rclone", "rclone");
    require_program("restic", "restic");
    pass(&mut Gateways::start().python("clients"));
}

#[test]
fn pyarrow_and_delta_lake_work() {
    pass(&mut Gateways::start().python("data_clients"));
}
