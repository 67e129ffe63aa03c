//! Describes the machine that creates or joins a cluster: the names of its programs, the locations of their files, and
//! the address at which other machines reach them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::Role;
use cairn_runtime::config::{NodeConfig, check_name};
use clap::Args;

use crate::error::ControlError;
use crate::files::identity_files::identity_config;
use crate::files::locations::name_ending;
use crate::system::units::{self, CONFIG_DIRECTORY, DATA_DIRECTORY};
use crate::system::{directories, server_address};

/// The port on which metadata servers listen.
const METADATA_PORT: u16 = 7001;
/// The port on which chunk servers listen.
const CHUNK_PORT: u16 = 7101;
/// The ports on which metadata servers, chunk servers and clients serve metrics.
const METRICS_PORTS: [(Role, u16); 3] = [(Role::Metadata, 9001), (Role::Chunk, 9101), (Role::Mount, 9201)];
/// The port on which S3 gateways listen, and the port of their metrics.
const GATEWAY_PORTS: (u16, u16) = (9000, 9301);
/// An address that is reserved for documentation, used to find the route to other networks. Nothing is sent to it.
const ROUTE_PROBE_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);

/// The options that describe this machine.
#[derive(Args, Clone)]
pub(crate) struct Machine {
    /// The name of this machine in the cluster. The machine's servers are named NAME-meta and NAME-chunk, its client
    /// NAME-mount, its S3 gateway NAME-s3, and its administrator NAME-admin [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// The address at which other machines reach this machine's servers [default: the source address of the route to
    /// the cluster, or of the default route for a new cluster]
    #[arg(long, value_name = "HOST", value_parser = server_address::parse_host, help_heading = "Network")]
    address: Option<IpAddr>,
    /// The chunk server's failure domain, a name shared by servers that can fail together, such as those in one rack
    /// [default: this machine alone]
    #[arg(long, value_name = "NAME", help_heading = "Storage")]
    failure_domain: Option<String>,
    /// An empty directory in which the chunk server stores blocks. Repeat the option for each disk [default: `disk1` in
    /// the server's data directory]
    #[arg(long = "disk", value_name = "DIR", value_parser = directories::parser(), help_heading = "Storage")]
    disks: Vec<PathBuf>,
    /// Serve metrics and the status page on this machine's address, without authentication. The ports are 9001 for the
    /// metadata server, 9101 for the chunk server, 9301 for the S3 gateway and 9201 for the client that --mount starts.
    /// Each additional client gets the next free port.
    #[arg(long, help_heading = "Network")]
    metrics: bool,
    /// The directory for configuration files, certificates and keys.
    #[arg(long, value_name = "DIR", default_value = CONFIG_DIRECTORY, value_parser = directories::absolute_parser())]
    config_dir: PathBuf,
    /// The directory in which the servers' data directories are created.
    #[arg(long, value_name = "DIR", default_value = DATA_DIRECTORY, value_parser = directories::parser())]
    #[arg(help_heading = "Storage")]
    data_dir: PathBuf,
    /// Print the commands that start the services, instead of running them. The command still waits for a metadata
    /// server that joins, so start that server from another shell.
    #[arg(long)]
    no_start: bool,
    /// Whether the client that this command sets up is an S3 gateway.
    #[arg(skip)]
    is_gateway: bool,
}

/// A server, client or administrator that is configured on this machine.
pub(crate) struct OwnProgram {
    pub(crate) role: Role,
    /// The base name of the program's files, and the instance name of its systemd unit. It normally equals the
    /// program's name in the cluster. It differs only if this machine already has files with that name for another
    /// cluster.
    pub(crate) instance: String,
    /// The configuration. Its relative paths are resolved against the configuration directory.
    pub(crate) config: NodeConfig,
    /// Whether the configuration existed before this command ran. An existing configuration is not changed.
    pub(crate) is_kept: bool,
}

impl Machine {
    /// Returns the same machine, with either an S3 gateway or a mount as its client.
    pub(crate) fn with_gateway(&self, is_gateway: bool) -> Self {
        Self { is_gateway, ..self.clone() }
    }

    /// Returns the same machine under the name `HOST-USER`, if an ordinary user runs the command without `--name`.
    pub(crate) fn of_ordinary_user(&self) -> Option<Self> {
        let (uid, host) = (rustix::process::geteuid(), self.host().ok()?);
        let users = std::env::var("USER").into_iter().chain([uid.as_raw().to_string()]);
        let mut named = users.map(|user| Self { name: Some(format!("{host}-{user}")), ..self.clone() });
        named.find(|own| own.name(Role::Mount).is_ok()).filter(|_| self.name.is_none() && !uid.is_root())
    }

    /// Returns whether the program with this role is an S3 gateway.
    pub(crate) fn is_gateway(&self, role: Role) -> bool {
        self.is_gateway && role == Role::Mount
    }

    /// Returns the name of the binary for a role, which is also the name of its unit template.
    pub(crate) fn executable(&self, role: Role) -> Option<&'static str> {
        if self.is_gateway(role) { Some("cairn-s3") } else { units::executable(role) }
    }

    /// Returns the name of the systemd unit that runs a program with the configuration `INSTANCE.toml`.
    pub(crate) fn unit(&self, role: Role, instance: &str) -> Option<String> {
        self.executable(role).map(|template| format!("{template}@{instance}"))
    }

    /// Formats the options that differ from their defaults as on a command line, with a space before each option.
    pub(crate) fn options(&self) -> String {
        let path = |option: &str, path: &Path| format!(" {option} {}", ShellPath(path));
        let options = [
            self.name.as_ref().map(|name| format!(" --name {name}")),
            self.address.map(|address| format!(" --address {address}")),
            self.failure_domain.as_ref().map(|domain| path("--failure-domain", Path::new(domain))),
            self.metrics.then(|| " --metrics".to_owned()),
            (self.data_dir != Path::new(DATA_DIRECTORY)).then(|| path("--data-dir", &self.data_dir)),
            self.no_start.then(|| " --no-start".to_owned()),
        ];
        options.into_iter().flatten().chain(self.disks.iter().map(|disk| path("--disk", disk))).collect()
    }

    /// Returns the directory for configuration files and keys.
    pub(crate) fn config_directory(&self) -> &Path {
        &self.config_dir
    }

    /// Returns whether this command starts the programs as systemd units.
    pub(crate) fn uses_units(&self) -> bool {
        !self.no_start && units::are_used_for(&self.config_dir)
    }

    /// Returns the name of this machine in the cluster.
    pub(crate) fn host(&self) -> Result<String, ControlError> {
        self.name_with("")
    }

    /// Returns the name of this machine's program that has the given role.
    pub(crate) fn name(&self, role: Role) -> Result<String, ControlError> {
        if self.is_gateway(role) { self.name_with("-s3") } else { self.name_with(&name_ending(role)) }
    }

    fn name_with(&self, ending: &str) -> Result<String, ControlError> {
        let host = match &self.name {
            Some(name) => name.clone(),
            None => {
                let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
                host.split('.').next().unwrap_or_default().to_owned()
            }
        };
        let name = format!("{host}{ending}");
        if check_name(&name).is_err() {
            let rule = "it may contain only letters, digits, `-`, `_` and `.`, and must fit into 63 characters \
                together with a suffix such as `-chunk`: specify --name";
            return Err(ControlError::BadArgument { what: "the name of this machine", given: host, rule });
        }
        Ok(name)
    }

    /// Returns the files that must not exist before a program is installed. The list is empty for a metadata server
    /// that already has a configuration. That server's old certificate and key may exist, and they are replaced.
    /// Replacing them is safe for two reasons. The server's data directory is empty, and the leader does not let a
    /// server join under the name of a current member.
    pub(crate) fn new_files(&self, program: &OwnProgram) -> Vec<PathBuf> {
        if program.is_kept && program.role == Role::Metadata {
            return Vec::new();
        }
        let identity = &program.config.identity;
        let files = [&identity.certificate, &identity.key].map(|file| self.config_dir.join(file));
        files.into_iter().chain((!program.is_kept).then(|| self.file(&program.instance, "toml"))).collect()
    }

    /// Rejects options that none of these programs would use. `has_mount_point` says whether the command mounts the
    /// file system.
    pub(crate) fn check_options(&self, programs: &[OwnProgram], has_mount_point: bool) -> Result<(), ControlError> {
        let has = |role| programs.iter().any(|program| program.role == role);
        let no_chunk_server = "this command adds no chunk server: omit the option, or use a token created with `--for \
            chunk`";
        let no_metrics = "only servers, gateways and a client set up with --mount serve metrics: omit the option";
        let serves_metrics = has(Role::Metadata) || has(Role::Chunk) || has_mount_point || self.is_gateway;
        let options = [
            ("--disk", !self.disks.is_empty() && !has(Role::Chunk), no_chunk_server),
            ("--failure-domain", self.failure_domain.is_some() && !has(Role::Chunk), no_chunk_server),
            ("--metrics", self.metrics && !serves_metrics, no_metrics),
        ];
        if let Some((option, _, reason)) = options.into_iter().find(|(_, is_ignored, _)| *is_ignored) {
            return Err(ControlError::NoEffect { option, reason: reason.to_owned() });
        }
        programs.iter().filter(|program| program.is_kept).try_for_each(|program| self.check_kept(program))
    }

    /// Returns the server-only options that the user gave although none of these programs is a server. Such options are
    /// accepted, because provisioning scripts pass the same options for every role.
    pub(crate) fn unused_options(&self, programs: &[OwnProgram]) -> Vec<&'static str> {
        let options = [
            self.address.filter(|_| !self.metrics).map(|_| "--address"),
            (self.data_dir != Path::new(DATA_DIRECTORY)).then_some("--data-dir"),
        ];
        let has_server = programs.iter().any(|program| program.config.listen.is_some());
        options.into_iter().flatten().filter(|_| !has_server).collect()
    }

    /// Rejects options that contradict a server's existing configuration.
    fn check_kept(&self, program: &OwnProgram) -> Result<(), ControlError> {
        let kept = &program.config;
        let Some(listen) = kept.listen else { return Ok(()) };
        let wanted = self.configure(program.role, self.address.unwrap_or(listen.ip()), &[])?.config;
        let options = [
            ("--address", wanted.listen.is_some_and(|wanted| wanted.ip() != listen.ip())),
            ("--data-dir", self.data_dir != Path::new(DATA_DIRECTORY) && wanted.data != kept.data),
            ("--disk", wanted.disks.iter().any(|disk| !kept.disks.contains(disk))),
            ("--failure-domain", wanted.failure_domain.is_some() && wanted.failure_domain != kept.failure_domain),
            ("--metrics", wanted.metrics.is_some() && kept.metrics.is_none()),
        ];
        let Some((option, _)) = options.into_iter().find(|(_, differs)| *differs) else { return Ok(()) };
        let file = self.file(&program.instance, "toml");
        let reason =
            format!("the existing file {} has a different setting: omit the option, or edit the file", file.display());
        Err(ControlError::NoEffect { option, reason })
    }

    pub(crate) fn file(&self, name: &str, ending: &str) -> PathBuf {
        self.config_dir.join(format!("{name}.{ending}"))
    }

    /// Returns the address from `--address`. Without that option, returns the source address of the route to `towards`.
    /// If `towards` is `None`, the default route is used.
    pub(crate) fn own_address(&self, towards: Option<SocketAddr>) -> Result<IpAddr, ControlError> {
        if let Some(address) = self.address {
            return Ok(address);
        }
        let anywhere = if towards.is_some_and(|server| server.is_ipv6()) { "[::]:0" } else { "0.0.0.0:0" };
        let found = UdpSocket::bind(anywhere).and_then(|socket| {
            socket.connect(towards.unwrap_or(ROUTE_PROBE_ADDRESS))?;
            socket.local_addr()
        });
        let address = found.ok().map(|address| address.ip());
        let address =
            address.filter(|address| towards.is_some() || !(address.is_loopback() || address.is_unspecified()));
        address.ok_or_else(|| ControlError::Failed {
            name: "cannot determine the address that this machine should advertise".to_owned(),
            reason: "it has no route to other networks. Specify the address with --address".to_owned(),
        })
    }

    /// Returns a program with a new configuration.
    pub(crate) fn configure(
        &self,
        role: Role,
        address: IpAddr,
        metadata: &[SocketAddr],
    ) -> Result<OwnProgram, ControlError> {
        let port = match role {
            Role::Metadata => Some(METADATA_PORT),
            Role::Chunk => Some(CHUNK_PORT),
            Role::Mount | Role::Admin | Role::Guest => None,
        };
        let mut config = identity_config(&self.name(role)?, metadata);
        config.listen = port.map(|port| SocketAddr::new(address, port));
        config.data = port.map(|_| self.data_dir.join(&config.name));
        // A client's configuration gets no metrics address. Several clients may share the configuration, and only one
        // of them could bind the port.
        config.metrics = self.metrics_address(role, address).filter(|_| role != Role::Mount);
        if self.is_gateway(role) {
            config.listen = Some(SocketAddr::new(address, GATEWAY_PORTS.0));
            config.metrics = self.metrics.then_some(SocketAddr::new(address, GATEWAY_PORTS.1));
        }
        config.status_page_hosts = (role == Role::Metadata).then(Vec::new);
        if role == Role::Chunk {
            (config.disks, config.failure_domain) = (self.disks.clone(), self.failure_domain.clone());
        }
        Ok(OwnProgram { role, instance: config.name.clone(), config, is_kept: false })
    }

    /// Returns the address on which a program serves metrics, if `--metrics` was given.
    pub(crate) fn metrics_address(&self, role: Role, address: IpAddr) -> Option<SocketAddr> {
        let (_, port) = METRICS_PORTS.into_iter().find(|(known, _)| self.metrics && *known == role)?;
        Some(SocketAddr::new(address, port))
    }

    /// Returns the address on which the metadata server of the machine with this IP address listens.
    pub(crate) fn metadata_address(address: IpAddr) -> SocketAddr {
        SocketAddr::new(address, METADATA_PORT)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        machine: Machine,
    }

    pub(crate) fn machine(arguments: &[&str]) -> Machine {
        let all = ["x"].iter().chain(arguments);
        <Line as clap::Parser>::parse_from(all).machine
    }

    #[test]
    fn programs_and_their_files_are_named_after_their_machine() {
        let directory = tempfile::tempdir().unwrap();
        let dir = directory.path().to_str().unwrap();
        let own = machine(&["--name", "a", "--config-dir", dir]);
        assert_eq!(own.name(Role::Metadata).unwrap(), "a-meta");
        let chunk = own.configure(Role::Chunk, Ipv4Addr::LOCALHOST.into(), &[]).unwrap();
        assert_eq!(chunk.config.name, "a-chunk");
        let files = ["a-chunk.pem", "a-chunk.key", "a-chunk.toml"].map(|name| directory.path().join(name));
        assert_eq!(own.new_files(&chunk), files);
        let wrong = machine(&["--name", "a b", "--config-dir", dir]).name(Role::Mount).unwrap_err().to_string();
        assert!(wrong.contains("--name"), "{wrong}");
    }

    #[test]
    fn servers_have_metrics_only_when_that_is_asked_for() {
        let address = IpAddr::from([192, 0, 2, 7]);
        let ports = |own: Machine| {
            [Role::Metadata, Role::Chunk, Role::Mount, Role::Admin]
                .map(|role| own.configure(role, address, &[]).unwrap().config.metrics.map(|metrics| metrics.port()))
        };
        assert_eq!(ports(machine(&["--name=a"])), [None; 4]);
        assert_eq!(ports(machine(&["--name=a", "--metrics"])), [Some(9001), Some(9101), None, None]);
    }

    #[test]
    fn options_must_agree_with_a_kept_configuration() {
        let first = ["--name=a", "--address=192.0.2.7", "--data-dir=/srv/a", "--disk=/srv/b", "--failure-domain=c"];
        let server = machine(&first).configure(Role::Chunk, [192, 0, 2, 7].into(), &[]).unwrap();
        let kept = [OwnProgram { is_kept: true, ..server }];
        machine(&first).check_options(&kept, false).unwrap();
        machine(&["--name=a"]).check_options(&kept, false).unwrap();
        for other in ["--address=192.0.2.8", "--data-dir=/srv/x", "--disk=/srv/x", "--failure-domain=x", "--metrics"] {
            let error = machine(&["--name=a", other]).check_options(&kept, false).unwrap_err();
            assert!(matches!(error, ControlError::NoEffect { option, .. } if other.starts_with(option)), "{error}");
        }
    }

    #[test]
    fn the_own_address_is_the_one_on_the_way_to_the_server() {
        let own = machine(&[]);
        let server = "127.0.0.9:7001".parse().unwrap();
        assert!(own.own_address(Some(server)).unwrap().is_loopback());
        let given = machine(&["--address", "192.0.2.7"]);
        assert_eq!(given.own_address(None).unwrap(), IpAddr::from([192, 0, 2, 7]));
    }
}
