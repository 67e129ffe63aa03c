//! The S3 gateways of a local cluster: the one that `dev up --s3` starts, and those that a test starts itself.

use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use rustix::process::Signal;

use super::addresses::{free_address, own_loopback};
use super::cluster::DevCluster;
use super::files::{read_log, show_log};
use super::metrics;
use super::process::{Running, signal};
use super::programs::program;
use super::s3_request::S3Key;
use super::wait::wait_for;

/// The name of the gateway that `dev up --s3` starts.
const GATEWAY: &str = "gateway1";
/// The longest time for a gateway to start or to stop.
const BOUND: Duration = Duration::from_secs(60);

/// The gateway of a local cluster, and the key that `dev up` has created.
#[derive(Clone, Debug)]
pub struct S3Access {
    /// The URL of the gateway.
    pub endpoint: String,
    /// The address in that URL.
    pub address: SocketAddr,
    /// The address of the gateway's metrics.
    pub metrics: SocketAddr,
    /// The key, for the user root and the root directory.
    pub key: S3Key,
}

/// A gateway that a test has started. It is killed when dropped.
pub struct OwnGateway {
    /// The address at which it serves S3.
    pub address: SocketAddr,
    /// The address of its metrics.
    pub metrics: SocketAddr,
    process: Running,
    log: PathBuf,
    is_tls: bool,
}

/// The PEM files for a gateway that serves HTTPS.
pub struct TlsFiles {
    /// The certificate of the CA, which clients must trust.
    pub authority: PathBuf,
    /// The gateway's certificate.
    pub certificate: PathBuf,
    /// The gateway's key.
    pub key: PathBuf,
}

impl DevCluster {
    /// Runs `cairnctl dev up --s3`. The gateway's process is named `gateway1`.
    pub fn start_s3(&self) -> S3Access {
        let output = self.cairnctl(BOUND, &["up", "--s3"], &[]);
        assert!(output.status.success(), "dev up --s3: {}", String::from_utf8_lossy(&output.stderr));
        let environment = fs::read_to_string(self.data().join("s3.env")).expect("the environment for S3 clients");
        let value = |name: &str| {
            let found = environment.lines().find_map(|line| line.strip_prefix(&format!("export {name}=")));
            found.expect("the variable is set").to_owned()
        };
        let endpoint = value("AWS_ENDPOINT_URL");
        let address = endpoint.trim_start_matches("http://").parse().expect("an address");
        let key = S3Key { id: value("AWS_ACCESS_KEY_ID"), secret: value("AWS_SECRET_ACCESS_KEY") };
        S3Access { endpoint, address, metrics: self.metrics_address(GATEWAY), key }
    }

    /// Starts another gateway with these flags, on the same IP address and with the same certificate as the first.
    pub fn another_gateway(&self, flags: &[&str]) -> OwnGateway {
        let mut command = Command::new(program("cairn-s3"));
        command.arg("--config").arg(self.config(GATEWAY)).args(flags);
        OwnGateway::start_on(self.metrics_address(GATEWAY).ip(), command, &self.outside())
    }

    /// Runs `cairnctl s3 key create` with these flags.
    pub fn create_s3_key(&self, name: &str, flags: &[&str]) -> S3Key {
        serde_json::from_value(self.json(&[&["s3", "key", "create", name], flags].concat())).expect("a key")
    }
}

impl OwnGateway {
    /// Adds the addresses to a command that runs `cairn-s3`, starts it, and waits until it listens. Its log is written
    /// to `directory`.
    pub fn start(command: Command, directory: &Path) -> Self {
        Self::start_on(own_loopback(), command, directory)
    }

    fn start_on(host: IpAddr, mut command: Command, directory: &Path) -> Self {
        let address = free_address(host);
        let metrics = std::iter::repeat_with(|| free_address(host)).find(|other| *other != address).expect("endless");
        let log = directory.join(format!("gateway-{}.log", address.port()));
        let is_tls = command.get_args().any(|argument| argument.to_string_lossy().starts_with("--tls-certificate"));
        command.args(["--listen", &address.to_string(), "--metrics", &metrics.to_string()]);
        let process = Running::start(command.stderr(File::create(&log).expect("log")));
        let mut gateway = Self { address, metrics, process, log, is_tls };
        wait_for("the gateway", BOUND, || {
            assert!(matches!(gateway.process.try_wait(), Ok(None)), "the gateway has exited");
            TcpStream::connect(address).ok()
        });
        gateway
    }

    /// Returns the URL of the gateway.
    pub fn endpoint(&self) -> String {
        format!("{}://{}", if self.is_tls { "https" } else { "http" }, self.address)
    }

    /// Returns the process ID.
    pub fn pid(&self) -> i32 {
        self.process.pid()
    }

    /// Returns the gateway's log.
    pub fn log(&self) -> String {
        read_log(&self.log)
    }

    /// Returns the sum of a metric over its series whose labels contain `label`.
    pub fn metric(&self, name: &str, label: &str) -> f64 {
        metrics::sum(self.metrics, name, label)
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        assert!(signal(self.pid(), Signal::TERM));
    }

    /// Waits until the gateway has exited.
    pub fn wait(&mut self) -> ExitStatus {
        self.process.exit(BOUND)
    }
}

impl Drop for OwnGateway {
    fn drop(&mut self) {
        if std::thread::panicking() {
            show_log(&self.log);
        }
    }
}

impl TlsFiles {
    /// Writes a new CA, and a certificate for an IP address, into a directory.
    pub fn create(directory: &Path, host: IpAddr) -> Self {
        let [authority_key, key] = [(); 2].map(|()| KeyPair::generate().expect("a key"));
        let mut authority = CertificateParams::default();
        authority.distinguished_name.push(DnType::CommonName, "test authority");
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let authority_pem = authority.self_signed(&authority_key).expect("a certificate").pem();
        let mut server = CertificateParams::new([host.to_string()]).expect("an IP address");
        server.use_authority_key_identifier_extension = true;
        let certificate = server.signed_by(&key, &Issuer::new(authority, authority_key)).expect("a certificate");
        let write = |name: &str, text: String| {
            let path = directory.join(name);
            fs::write(&path, text).expect("write");
            path
        };
        Self {
            authority: write("tls-ca.pem", authority_pem),
            certificate: write("tls.pem", certificate.pem()),
            key: write("tls.key", key.serialize_pem()),
        }
    }
}
