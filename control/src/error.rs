//! The errors of `cairnctl`. Every message names the server or file, the operation that failed, and what to do next.
//! Each variant stores these details in its fields.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use cairn_net::identity::IdentityError;
use cairn_net::transport::quic::QuicError;
use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::join_token::TokenError;
use cairn_runtime::config::ConfigError;
use cairn_runtime::durable_file::DurableFileError;
use cairn_runtime::locked_storage;

/// The reason why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ControlError {
    /// A file operation failed.
    #[error("cannot {doing} {}: {source}{}", path.display(), file_remedy(source))]
    File {
        /// The operation as a verb, such as "read", "write" or "create".
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The operating system's reason.
        source: io::Error,
    },
    /// One of Cairn's own files has invalid content.
    #[error("{} is not valid: {reason}. Restore it from a backup, or start with an empty directory.", path.display())]
    BadFile {
        /// The file.
        path: PathBuf,
        /// What is wrong with the content.
        reason: String,
    },
    /// The directory contains files that do not belong to a local cluster.
    #[error("{} is not empty and does not contain a cluster. Specify an empty or new directory with \
        --data.", path.display())]
    NotEmpty {
        /// The directory.
        path: PathBuf,
    },
    /// The directory contains no local cluster.
    #[error(
        "there is no local cluster in {}. Start one with: cairnctl dev up --data {} --mount DIR",
        path.display(),
        ShellPath(path)
    )]
    NoCluster {
        /// The directory.
        path: PathBuf,
    },
    /// The requested number of servers or replicas is invalid.
    #[error("--{flag} {wanted} is not valid: {rule}")]
    BadSize {
        /// The flag.
        flag: &'static str,
        /// The value that was given for the flag.
        wanted: u64,
        /// The rule that the value violates.
        rule: &'static str,
    },
    /// A flag contradicts the settings with which the cluster was created.
    #[error(
        "the cluster in {} was created with --{flag} {kept}, not {wanted}. Omit --{flag} to use this cluster, or \
         specify a different --data directory to create a new one.",
        path.display()
    )]
    Contradiction {
        /// The flag.
        flag: &'static str,
        /// The cluster's value.
        kept: u64,
        /// The requested value.
        wanted: u64,
        /// The cluster's directory.
        path: PathBuf,
    },
    /// The requested address differs from that of the existing cluster.
    #[error("the cluster in {} listens on {kept}, not on {wanted}. Omit --address, or specify a different --data \
        directory to create a new cluster.", path.display())]
    OtherAddress {
        /// The cluster's address.
        kept: IpAddr,
        /// The requested address.
        wanted: IpAddr,
        /// The cluster's directory.
        path: PathBuf,
    },
    /// Another `cairnctl` process holds the lock on the cluster's directory.
    #[error("another cairnctl process has held the lock on {} for more than {}s. Wait for it to finish, or stop \
        it.", path.display(), waited.as_secs())]
    Locked {
        /// The directory.
        path: PathBuf,
        /// How long this command waited for the lock.
        waited: Duration,
    },
    /// A Cairn binary is missing from the directory that contains `cairnctl`.
    #[error("{} is missing. Build it into the same directory as cairnctl: deploy/quickstart --all, or \
        cargo build --release --locked", path.display())]
    NoProgram {
        /// The expected path of the binary.
        path: PathBuf,
    },
    /// A server's response does not match the request.
    #[error(
        "cannot {what}: the leader sent an unexpected response; check that cairnctl and the servers have the same \
        version"
    )]
    UnexpectedResponse {
        /// A description of the request.
        what: &'static str,
    },
    /// Another program is using one of the cluster's ports.
    #[error(
        "{name} cannot start: {address} is in use by another program ({source}). Find that program with `ss -ulnp \
         'sport = :{}'` and stop it, because the cluster's addresses cannot change.",
        address.port()
    )]
    PortTaken {
        /// The server.
        name: String,
        /// The address on which the server should listen.
        address: SocketAddr,
        /// The operating system's reason.
        source: io::Error,
    },
    /// No free ports were found.
    #[error(
        "cannot find {wanted} free ports on {host} between {low} and {high}: stop programs that use these ports \
        and try again"
    )]
    NoPorts {
        /// The IP address whose ports were searched.
        host: IpAddr,
        /// The number of ports needed.
        wanted: usize,
        /// The lower end of the port range.
        low: u16,
        /// The upper end of the port range.
        high: u16,
    },
    /// A program could not be started.
    #[error("cannot start {name} ({}): {source}", program.display())]
    Spawn {
        /// The server.
        name: String,
        /// The path of the server's binary.
        program: PathBuf,
        /// The operating system's reason.
        source: io::Error,
    },
    /// A program or an operation failed.
    #[error("{name}: {reason}")]
    Failed {
        /// The program, server or path that the failure concerns.
        name: String,
        /// The reason, such as a program's exit status and error output.
        reason: String,
    },
    /// `cairn-meta format` failed.
    #[error("cannot format the data directory of {name}: {reason}")]
    Format {
        /// The server.
        name: String,
        /// The exit status and the error output.
        reason: String,
    },
    /// Servers exited or did not become ready.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n\n"))]
    NotReady(Vec<Failure>),
    /// A process did not exit after SIGKILL.
    #[error(
        "{name} (pid {pid}) has not exited after SIGKILL, because it is blocked in the kernel. See /proc/{pid}/stack."
    )]
    Unkillable {
        /// The server.
        name: String,
        /// The server's process ID.
        pid: u32,
    },
    /// The mount point cannot be used.
    #[error("cannot mount on {}: {reason}", path.display())]
    MountPoint {
        /// The directory.
        path: PathBuf,
        /// The cause and the remedy.
        reason: String,
    },
    /// No metadata server returned a successful response.
    #[error(
        "cannot {what}: no metadata server gave an answer.\n{}\nCheck that a majority of the metadata servers is \
         running, and read their logs.",
        tried.iter().map(|(address, reason)| format!("  {address}: {reason}")).collect::<Vec<_>>().join("\n")
    )]
    NoResponse {
        /// A description of the request.
        what: &'static str,
        /// The servers that were tried, each with its error.
        tried: Vec<(SocketAddr, String)>,
    },
    /// The metadata servers speak another protocol.
    #[error("cannot {what}: {address}: {reason}")]
    OtherProtocol {
        /// One of the servers.
        address: SocketAddr,
        /// A description of the request.
        what: &'static str,
        /// Both releases, and the remedy.
        reason: String,
    },
    /// The leader rejected the request.
    #[error("the leader {address} did not {what}: {error}")]
    Refused {
        /// The leader.
        address: SocketAddr,
        /// A description of the request.
        what: &'static str,
        /// The leader's reason for the rejection.
        error: ServiceError,
    },
    /// The command was asked to restrict a certificate, but the cluster does not know that certificate.
    #[error(
        "the cluster knows no certificate with the role {role} and the name {name:?}, so nothing was changed.{hint} \
         `cairnctl certificate list` shows all names. For a certificate that has not been used yet, add --unused"
    )]
    UnknownCertificate {
        /// The role that was given.
        role: &'static str,
        /// The name that was given.
        name: String,
        /// A sentence that suggests similar names, or an empty string.
        hint: String,
    },
    /// The certificate that was given to `cairnctl certificate admit` belongs to another cluster.
    #[error("the certificate of {name} belongs to another cluster, {cluster}: check the file and --config")]
    CertificateOfAnotherCluster {
        /// The name in the certificate.
        name: String,
        /// The cluster that the certificate belongs to.
        cluster: cairn_proto::ids::ClusterId,
    },
    /// The snapshot that a command names does not exist.
    #[error("there is no snapshot {wanted}, so nothing was changed. `cairnctl snapshot list` shows all names and IDs")]
    NoSnapshot {
        /// The words that identify the snapshot.
        wanted: String,
    },
    /// A snapshot schedule would keep no snapshot, or too many.
    #[error("{reason}. The retention rules are --keep-last, --hourly, --daily, --weekly and --monthly")]
    BadSchedule {
        /// What is wrong with the schedule, and the remedy.
        reason: String,
    },
    /// A new metadata server has the same name or address as an existing member.
    #[error(
        "{name} cannot be added at {address}: {by} already has that name or address. To replace that server, run \
         `cairnctl node replace`"
    )]
    Taken {
        /// The new server.
        name: String,
        /// The address of the new server.
        address: SocketAddr,
        /// The name of the existing member.
        by: String,
    },
    /// A metadata server and a chunk server have the same name.
    #[error(
        "{name} is the name of both a metadata server and a chunk server: restart one of them under a different name \
         first"
    )]
    Ambiguous {
        /// The name.
        name: String,
    },
    /// The drain that the command was waiting for has been canceled.
    #[error(
        "{name} is no longer being drained: the drain was canceled with `cairnctl node undrain`, or the server or \
        disk was removed"
    )]
    NotDrained {
        /// The server.
        name: String,
    },
    /// No server of any kind has this name.
    #[error("there is no server {name} in this cluster; its servers are: {known}")]
    NoServer {
        /// The requested name.
        name: String,
        /// The names of the existing servers.
        known: String,
    },
    /// No metadata server has this name.
    #[error("there is no metadata server {name} in this cluster; its metadata servers are: {known}")]
    NoSuchServer {
        /// The requested name.
        name: String,
        /// The names of the existing metadata servers.
        known: String,
    },
    /// The directory already contains a CA.
    #[error("{} already contains a cluster's certificate authority. Use `cairnctl cluster issue`, or specify a new \
        directory.", path.display())]
    AuthorityExists {
        /// The directory.
        path: PathBuf,
    },
    /// An identity with this name already exists.
    #[error("{} already exists. To replace the identity of {name}, first move its certificate and key \
        elsewhere.", path.display())]
    IdentityExists {
        /// The name of the identity.
        name: String,
        /// The path of the existing certificate.
        path: PathBuf,
    },
    /// Files that a command would create already exist.
    #[error(
        "these files already exist and will not be overwritten: {}. Move all of them elsewhere, or choose a different \
         name. Nothing was changed.",
        paths.iter().map(|path| ShellPath(path).to_string()).collect::<Vec<_>>().join(" ")
    )]
    FilesExist {
        /// The paths of all such files.
        paths: Vec<PathBuf>,
    },
    /// This machine has already joined the cluster in every role that the token allows.
    #[error(
        "this machine has already joined the cluster as {names}. Nothing was changed, and the token was not used.{advice}"
    )]
    AlreadyJoined {
        /// The names under which this machine's programs have joined.
        names: String,
        /// Instructions on how each of these programs can join the cluster again.
        advice: String,
    },
    /// The leader rejected the token, and this machine has already joined the cluster.
    #[error("{cause}\nThis machine has already joined the cluster as {names}. Nothing was changed.")]
    RefusedMember {
        /// The leader's rejection.
        cause: Box<ControlError>,
        /// The names of the machine's programs.
        names: String,
    },
    /// A command has failed after it had begun to change the machine.
    #[error(
        "{cause}\nThe command did not finish. Fix the problem and run the same command again to resume it. To abandon \
         it instead, delete {}.",
        ShellPath(record)
    )]
    Unfinished {
        /// The error that made the command fail.
        cause: Box<ControlError>,
        /// The record from which the command resumes.
        record: PathBuf,
    },
    /// An interrupted command was run again with different options.
    #[error(
        "an earlier run of this command was interrupted, and it had different options: `{}`. Run the command with \
         those options to finish it, or delete {} to abandon it. Nothing was changed.",
        options.trim(),
        ShellPath(record)
    )]
    OtherOptions {
        /// The options of the interrupted run.
        options: String,
        /// The file that records the interrupted run.
        record: PathBuf,
    },
    /// The cluster cannot currently tolerate the restart of a server.
    #[error(
        "{name} cannot be restarted safely now, so nothing was changed:\n  {}\nTry again later, add --no-start and \
         restart the server yourself, or add --force to restart it anyway.",
        reasons.join("\n  ")
    )]
    MayNotStop {
        /// The server.
        name: String,
        /// What would happen if the server were stopped.
        reasons: Vec<String>,
    },
    /// A server that must be stopped is still running.
    #[error("{name} is still running (pid {pid}). To replace this server, stop it first.")]
    StillRunning {
        /// The server.
        name: String,
        /// The server's process ID.
        pid: u32,
    },
    /// The data directory of a server that is to be replaced is not empty.
    #[error(
        "the data directory of {name}, {}, is not empty, so the server may still be usable: try `cairnctl dev up` \
         first. If the server is really lost, move the directory elsewhere and run this command again.",
        path.display()
    )]
    DirectoryInUse {
        /// The server.
        name: String,
        /// The server's data directory.
        path: PathBuf,
    },
    /// An argument is invalid.
    #[error("{what} {given:?} is not valid: {rule}")]
    BadArgument {
        /// A description of the argument.
        what: &'static str,
        /// The value that was given.
        given: String,
        /// A description of the valid values.
        rule: &'static str,
    },
    /// The text that was given as a token is not a valid token.
    #[error("the token from {origin} cannot be used: {error}")]
    BadToken {
        /// Where the text came from.
        origin: String,
        /// The reason why the text is not a valid token.
        error: TokenError,
    },
    /// A token was given in place of a name or a path.
    #[error(
        "a token was given in place of a name or a path. Check that each option has its value, as in `cairnctl join \
         --mount DIR TOKEN`"
    )]
    MisplacedToken,
    /// An option was given that would have no effect.
    #[error("{option} would have no effect, because {reason}. Nothing was changed, and the token was not used.")]
    NoEffect {
        /// The option.
        option: &'static str,
        /// The cause and the remedy.
        reason: String,
    },
    /// A file or directory is unsuitable for the intended use.
    #[error("{} cannot be used: {reason}", ShellPath(path))]
    Unusable {
        /// The file or directory.
        path: PathBuf,
        /// The cause and the remedy.
        reason: String,
    },
    /// A directory is on encrypted storage that is not available.
    #[error(transparent)]
    LockedStorage(#[from] locked_storage::Locked),
    /// A file could not be made durable.
    #[error(transparent)]
    Durable(#[from] DurableFileError),
    /// The administrator's configuration cannot be used.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A certificate or key could not be loaded or created.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The transport could not be set up.
    #[error("cannot open the administrator's connection: {0}")]
    Transport(#[from] QuicError),
    /// A client's session could not be opened.
    #[error(transparent)]
    Client(#[from] cairn_client::lifecycle::startup::StartError),
    /// A snapshot could not be compared or copied.
    #[error(transparent)]
    Transfer(#[from] cairn_transfer::Error),
}

impl ControlError {
    /// Returns whether the leader has rejected the request for a reason that may pass.
    pub(crate) fn is_unavailable(&self) -> bool {
        matches!(self, Self::Refused { error: ServiceError::Unavailable { .. }, .. })
    }

    /// Returns the error for a program or an operation that has failed.
    pub(crate) fn failed(name: impl ToString, reason: impl ToString) -> Self {
        Self::Failed { name: name.to_string(), reason: reason.to_string() }
    }

    /// Returns the error for a file or directory that is unsuitable for the intended use.
    pub(crate) fn unusable(path: impl Into<PathBuf>, reason: impl Into<String>) -> Self {
        Self::Unusable { path: path.into(), reason: reason.into() }
    }
}

fn file_remedy(error: &io::Error) -> &'static str {
    let lacks_rights = error.kind() == io::ErrorKind::PermissionDenied && !rustix::process::geteuid().is_root();
    if lacks_rights { "; run the command as the owner, or with sudo" } else { "" }
}

/// A server that did not become ready, with the end of its log.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The server, or "the cluster".
    pub(crate) name: String,
    /// What went wrong.
    pub(crate) reason: String,
    /// The path of the server's log file.
    pub(crate) log: Option<PathBuf>,
    /// The last lines of the log.
    pub(crate) last_lines: Vec<String>,
}

impl Failure {
    /// Returns a failure that has no log.
    pub(crate) fn new(name: &str, reason: impl ToString) -> Self {
        Self { name: name.to_owned(), reason: reason.to_string(), log: None, last_lines: Vec::new() }
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.name, self.reason)?;
        if let Some(log) = &self.log {
            write!(f, "\n  last lines of {}:", log.display())?;
            for line in &self.last_lines {
                write!(f, "\n    {line}")?;
            }
            if self.last_lines.is_empty() {
                write!(f, "\n    (empty)")?;
            }
        }
        Ok(())
    }
}

/// Adds the file and the operation to an I/O error.
pub(crate) trait FileContext<T> {
    /// Converts an I/O error into an error that names the operation and the file.
    fn doing(self, doing: &'static str, path: impl Into<PathBuf>) -> Result<T, ControlError>;
}

impl<T> FileContext<T> for io::Result<T> {
    fn doing(self, doing: &'static str, path: impl Into<PathBuf>) -> Result<T, ControlError> {
        self.map_err(|source| ControlError::File { doing, path: path.into(), source })
    }
}
