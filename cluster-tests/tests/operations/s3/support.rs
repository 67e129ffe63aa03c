//! Runs the Python tests in `cluster-tests/programs/s3` against a cluster with two gateways and a mount.

use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, OwnGateway, S3Access, Shape, TlsFiles, program};

/// A cluster whose first gateway serves HTTP, and whose second gateway serves HTTPS.
pub(super) struct Gateways {
    second: OwnGateway,
    first: S3Access,
    tls: TlsFiles,
    pub(super) cluster: DevCluster,
}

impl Gateways {
    /// Starts the smallest cluster.
    pub(super) fn start() -> Self {
        Self::with(Shape::of(1), &[])
    }

    /// Starts a cluster, and passes the flags to the second gateway.
    pub(super) fn with(shape: Shape, flags: &[&str]) -> Self {
        let cluster = DevCluster::with_shape(shape);
        let first = cluster.start_s3();
        let tls = TlsFiles::create(&cluster.outside(), first.address.ip());
        let [certificate, key] = [&tls.certificate, &tls.key].map(|path| path.to_str().expect("UTF-8"));
        let second = cluster.another_gateway(&[&["--tls-certificate", certificate, "--tls-key", key], flags].concat());
        Self { second, first, tls, cluster }
    }

    /// Returns the command that runs the tests of a module, or of one of its classes.
    pub(super) fn python(&self, tests: &str) -> Command {
        let clients = std::env::var_os("CAIRN_S3_CLIENTS").expect("CAIRN_S3_CLIENTS is not set; use deploy/test");
        let (cluster, mut command) = (&self.cluster, Command::new(PathBuf::from(&clients).join("bin/python")));
        command.args(["-B", "-m", "unittest", "--verbose", tests]);
        command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("programs/s3"));
        // The clients must not find the settings or the credentials of the user who runs the tests.
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", cluster.outside());
        command.envs([
            ("AWS_ACCESS_KEY_ID", &*self.first.key.id),
            ("AWS_SECRET_ACCESS_KEY", &self.first.key.secret),
            ("AWS_DEFAULT_REGION", "us-east-1"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_ENDPOINT_URL", &self.first.endpoint),
            ("SECOND_ENDPOINT", &self.second.endpoint()),
            ("SECOND_PID", &self.second.pid().to_string()),
            ("META_METRICS", &cluster.metrics_address("meta1").to_string()),
            ("CHUNK_METRICS", &cluster.metrics_address("chunk1").to_string()),
            ("FIRST_METRICS", &self.first.metrics.to_string()),
            ("SECOND_METRICS", &self.second.metrics.to_string()),
        ]);
        command
            .env("TLS_AUTHORITY", &self.tls.authority)
            .env("MOUNT", cluster.mount(1))
            .env("TMPDIR", cluster.outside());
        command.env("CAIRNCTL", program("cairnctl")).env("CLUSTER_DATA", cluster.data()).env("CLIENTS", clients);
        command
    }
}

/// Runs Python tests, and shows their output. They must pass, and there must be some.
pub(super) fn pass(command: &mut Command) {
    let output = command.output().expect("Python starts");
    let said = String::from_utf8_lossy(&output.stderr);
    eprintln!("{said}");
    assert!(output.status.success() && !said.contains("Ran 0 tests"), "the Python tests have failed");
}
