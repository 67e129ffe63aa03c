//! Follows `docs/nfs-and-smb.md` with the real NFS-Ganesha and Samba. The checks are in `programs/nfs-and-smb`.

use std::process::Command;

use cairn_cluster_tests::harness::{program, repository, run};

#[test]
fn ganesha_and_samba_behave_as_the_manual_says() {
    let mut checks = Command::new(repository("cluster-tests/programs/nfs-and-smb/run"));
    run(checks.arg(program("cairnctl").with_file_name("")));
}
