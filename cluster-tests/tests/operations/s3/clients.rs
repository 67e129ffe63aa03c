//! Other programs that speak S3 work against the gateway, and exchange files with a mount.

use cairn_cluster_tests::harness::{own_network, require_program};

use super::support::{Gateways, pass};

#[test]
fn the_aws_cli_rclone_and_restic_work() {
    require_program("rclone", "rclone");
    require_program("restic", "restic");
    pass(&mut Gateways::start().python("clients.Clients"));
}

#[test]
fn pyarrow_and_delta_lake_work() {
    pass(&mut Gateways::start().python("data_clients"));
}

#[test]
fn the_aws_cli_exchanges_odd_keys() {
    pass(&mut Gateways::start().python("clients.AwsCli"));
}

#[test]
fn aws_cli_2_works() {
    own_network();
    pass(&mut Gateways::start().python("aws_cli_2"));
}

#[test]
fn s3cmd_and_the_rclone_of_debian_work() {
    require_program("rclone", "rclone");
    pass(Gateways::start().python("clients.Rclone").arg("clients.S3cmd"));
}

#[test]
fn the_javascript_sdk_works() {
    pass(&mut Gateways::start().python("javascript"));
}

/// Only the release tier installs these programs.
mod large_tools {
    use std::path::PathBuf;

    use cairn_cluster_tests::harness::{own_network, require_program};

    use crate::s3::support::{Gateways, pass};

    fn passes(tests: &str) {
        own_network();
        pass(&mut Gateways::start().python(tests));
    }

    #[test]
    fn a_current_rclone_works() {
        passes("clients.CurrentRclone");
    }

    #[test]
    fn s5cmd_works() {
        passes("clients.S5cmd");
    }

    #[test]
    fn pandas_and_zarr_work() {
        own_network();
        let clients = PathBuf::from(std::env::var_os("CAIRN_S3_CLIENTS").expect("the directory of the clients"));
        pass(Gateways::start().python("data_frames").env("PYTHONPATH", clients.join("frames")));
    }

    #[test]
    fn s3fs_fuse_works() {
        passes("s3fs_fuse");
    }

    #[test]
    fn a_browser_uploads_forms() {
        require_program("chromium", "chromium");
        passes("browser");
    }
}
