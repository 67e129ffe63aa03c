//! `cairnctl cluster …`: creates a cluster's certificate authority (CA), its identities, and the first members of the
//! metadata group. The CA's private key never leaves the directory in which it is created.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use cairn_net::identity::ClusterAuthority;
use cairn_proto::ids::{ClusterId, Incarnation, MetadataNodeId};
use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::admin::MetadataMember;
use cairn_runtime::config::NodeConfig;
use cairn_runtime::help_text::examples;
use clap::Subcommand;

use super::create::{self, CreateArguments};
use crate::access::certificates::RoleArgument;
use crate::error::ControlError;
use crate::files::identity_files::{self, JOINING, config_file, identity_config, joining_authority};
use crate::files::members;
use crate::files::pending::{self, NewFile};
use crate::output;
use crate::system::server_address::parse_server;
use crate::system::units::DATA_DIRECTORY;

/// `cairnctl cluster …`
#[derive(Subcommand)]
pub(crate) enum ClusterCommand {
    /// Create a cluster with this machine as its first server, and print the commands with which other machines join.
    #[command(after_help = examples(&[
        ("Create a cluster with the default settings", "cairnctl cluster create"),
        (
            "Store blocks on a dedicated disk, and serve the status page",
            "cairnctl cluster create --disk /mnt/disk1/cairn --metrics",
        ),
    ]))]
    Create(Box<CreateArguments>),
    /// Enable joining with tokens for a cluster that was set up with `cluster init`.
    ///
    /// This creates the certificate and key that the metadata servers need to admit new machines.
    #[command(after_help = examples(&[
        ("Create the certificate and key for admitting machines", "cairnctl cluster joining --dir /root/pki"),
    ]))]
    Joining {
        /// The directory that `cluster init` created.
        #[arg(long, value_name = "PKI")]
        dir: PathBuf,
    },
    /// Create the certificate authority (CA) and an administrator's identity for a cluster that you set up manually.
    #[command(after_help = examples(&[
        (
            "Prepare a cluster with one metadata server",
            "cairnctl cluster init --dir /root/pki --metadata meta1=192.0.2.1:7001",
        ),
    ]))]
    Init {
        /// The directory to create. The command writes ca.pem, ca.key (which must stay secret), NAME.pem and NAME.key
        /// into this directory.
        #[arg(long, value_name = "PKI")]
        dir: PathBuf,
        /// The name of the administrator.
        #[arg(long, default_value = "admin")]
        name: String,
        /// An initial member of the metadata group. The command also issues a certificate and key for each member. Give
        /// this option 1, 3 or 5 times [default: none, so that only the CA and the administrator are created]
        #[arg(long = "metadata", value_name = "NAME=ADDRESS:PORT", value_parser = parse_server)]
        metadata: Vec<(String, SocketAddr)>,
    },
    /// Create a new certificate authority (CA) to replace the cluster's current CA, and print the remaining steps of
    /// the replacement.
    ///
    /// The first step is to make every machine trust both CAs.
    #[command(after_help = examples(&[("Start replacing the CA", "cairnctl cluster next-authority --dir /root/pki")]))]
    NextAuthority {
        /// The directory that `cluster init` created.
        #[arg(long, value_name = "PKI")]
        dir: PathBuf,
    },
    /// Issue a certificate and a private key for a server, a client or an administrator.
    #[command(after_help = examples(&[
        (
            "Issue the certificate of a chunk server",
            "cairnctl cluster issue --dir /root/pki --role chunk --name chunk1",
        ),
    ]))]
    Issue {
        /// The directory that `cluster init` created.
        #[arg(long, value_name = "PKI")]
        dir: PathBuf,
        /// The role, which determines what the holder of the certificate may do.
        #[arg(long)]
        role: RoleArgument,
        /// The name of the certificate's holder. It must match the `name` setting in the holder's configuration.
        #[arg(long)]
        name: String,
    },
}

/// Runs a `cluster` command.
pub(crate) async fn run(command: &ClusterCommand) -> Result<(), ControlError> {
    match command {
        ClusterCommand::Create(arguments) => create::run(arguments).await,
        ClusterCommand::Joining { dir } => joining(dir),
        ClusterCommand::NextAuthority { dir } => next_authority(dir),
        ClusterCommand::Init { dir, name, metadata } => init(dir, name, metadata),
        ClusterCommand::Issue { dir, role, name } => issue(dir, (*role).into(), name),
    }
}

fn init(dir: &Path, name: &str, metadata: &[(String, SocketAddr)]) -> Result<(), ControlError> {
    if !matches!(metadata.len(), 0 | 1 | 3 | 5) {
        let rule = "a metadata group must have 1, 3 or 5 servers";
        return Err(ControlError::BadSize { flag: "metadata", wanted: metadata.len() as u64, rule });
    }
    for (index, (server, address)) in metadata.iter().enumerate() {
        if metadata[..index].iter().any(|(other, at)| other == server || at == address) {
            let rule = "each metadata server needs its own name and address";
            return Err(ControlError::BadArgument { what: "--metadata", given: format!("{server}={address}"), rule });
        }
    }
    let (certificate, key) = (dir.join("ca.pem"), dir.join("ca.key"));
    let identities =
        [(Role::Admin, name)].into_iter().chain(metadata.iter().map(|(name, _)| (Role::Metadata, &**name)));
    let servers: Vec<String> = metadata.iter().map(|(name, address)| format!(" --metadata {name}={address}")).collect();
    pending::write_all(dir, "init", &format!("--name {name}{}", servers.concat()), || {
        if certificate.exists() || key.exists() {
            return Err(ControlError::AuthorityExists { path: dir.to_owned() });
        }
        let authority = ClusterAuthority::generate(ClusterId::random())?;
        let mut files = vec![
            NewFile::secret("ca.key", authority.key_pem()),
            NewFile::public("ca.pem", authority.certificate_pem()),
        ];
        for (role, name) in identities.clone() {
            files.extend(identity_files::issue(&authority, role, name)?);
        }
        if !metadata.is_empty() {
            files.extend(group_files(name, metadata)?);
        }
        pending::check_new(dir, &files).map(|()| files)
    })?;
    output::line(format!("cluster    {}", load_authority(dir)?.cluster()));
    output::line(format!(
        "authority  {} (its key {} is secret: do not store it on the servers)",
        certificate.display(),
        key.display()
    ));
    identities.for_each(|(role, name)| print_identity(dir, role, name));
    if !metadata.is_empty() {
        print_group(dir, name, metadata);
    }
    Ok(())
}

fn load_authority(dir: &Path) -> Result<ClusterAuthority, ControlError> {
    Ok(ClusterAuthority::load(&dir.join("ca.pem"), &dir.join("ca.key"))?)
}

/// Returns the member list, and the configurations of the administrator and the servers.
fn group_files(admin: &str, metadata: &[(String, SocketAddr)]) -> Result<Vec<NewFile>, ControlError> {
    let group = (1..).map(MetadataNodeId).zip(metadata.to_vec()).map(|(node, (name, address))| MetadataMember {
        node,
        incarnation: Incarnation::random(),
        name,
        address,
    });
    let addresses: Vec<_> = metadata.iter().map(|(_, address)| *address).collect();
    let mut files = vec![
        NewFile::public("members.toml", members::text(group)?),
        config_file(admin, &identity_config(admin, &addresses))?,
    ];
    for (name, address) in metadata {
        let data = Some(Path::new(DATA_DIRECTORY).join(name));
        let (listen, status_page_hosts) = (Some(*address), Some(Vec::new()));
        let trash_keep_s = Some(cairn_runtime::config::DEFAULT_TRASH_KEEP_S);
        let config = NodeConfig { data, listen, trash_keep_s, status_page_hosts, ..identity_config(name, &addresses) };
        files.push(config_file(name, &config)?);
    }
    Ok(files)
}

/// Prints the commands that format the metadata servers.
fn print_group(dir: &Path, admin: &str, metadata: &[(String, SocketAddr)]) {
    output::line(format!("members    {}", dir.join("members.toml").display()));
    output::line(format!("status     cairnctl status --config {}", ShellPath(&dir.join(format!("{admin}.toml")))));
    output::line(
        "Copy members.toml, ca.pem and the server's own NAME.toml, NAME.pem and NAME.key to each metadata server. Then \
         run on each server:",
    );
    for (name, _) in metadata {
        output::line(format!("  {name}: cairn-meta format --config {name}.toml --members members.toml"));
    }
}

fn joining(dir: &Path) -> Result<(), ControlError> {
    let [certificate, key] = JOINING.map(|name| dir.join(name));
    pending::write_all(dir, "joining", "", || {
        if certificate.exists() || key.exists() {
            return Err(ControlError::IdentityExists { name: "joining".to_owned(), path: certificate.clone() });
        }
        Ok(joining_authority(&load_authority(dir)?)?.into())
    })?;
    output::line(format!(
        "Copy {} and {} to /etc/cairn on each metadata server, and make the key readable only by the user cairn. Add \
         this to each server's configuration:",
        certificate.display(),
        key.display()
    ));
    output::line(
        "\n[joining]\ncertificate = \"joining.pem\"\nkey = \"joining.key\"\n\nThen restart the servers one at a time.",
    );
    Ok(())
}

fn next_authority(dir: &Path) -> Result<(), ControlError> {
    let (certificates, key) = (dir.join("ca.pem"), dir.join("ca.key"));
    let next_key = dir.join("next.key");
    pending::write_all(dir, "next-authority", "", || {
        if next_key.exists() {
            return Err(ControlError::IdentityExists { name: "the next CA".to_owned(), path: next_key.clone() });
        }
        let current = load_authority(dir)?;
        let next = current.successor()?;
        // The current CA stays first in the file, because joining machines identify the cluster by the first CA.
        let both = [current.certificate_pem(), next.certificate_pem()].concat();
        Ok(vec![
            NewFile::secret("next.key", next.key_pem()),
            NewFile::public("next.pem", next.certificate_pem()),
            NewFile::public("ca.pem", both),
        ])
    })?;
    let (certificates, key, next_key) = (certificates.display(), ShellPath(&key), ShellPath(&next_key));
    output::line(format!(
        "1. {certificates} now contains both CAs. Copy it over `ca.pem` on every machine. Servers and clients"
    ));
    output::line("   trust both CAs within a minute, without a restart.");
    output::line(format!("2. Then run: mv {key} old.key && mv {next_key} {key}"));
    output::line("   The new CA then signs certificates.");
    output::line("   Continue with \"Replace the CA\" in docs/operations/certificates.md.");
    Ok(())
}

fn issue(dir: &Path, role: Role, name: &str) -> Result<(), ControlError> {
    pending::write_all(dir, &format!("issue-{name}"), &format!("--role {}", role.as_str()), || {
        let (certificate, key) = (dir.join(format!("{name}.pem")), dir.join(format!("{name}.key")));
        if certificate.exists() || key.exists() {
            return Err(ControlError::IdentityExists { name: name.to_owned(), path: certificate });
        }
        Ok(identity_files::issue(&load_authority(dir)?, role, name)?.into())
    })?;
    print_identity(dir, role, name);
    Ok(())
}

fn print_identity(dir: &Path, role: Role, name: &str) {
    let [certificate, key] = ["pem", "key"].map(|ending| dir.join(format!("{name}.{ending}")));
    output::line(format!("{:9}  {} and {}", role.as_str(), certificate.display(), key.display()));
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use cairn_net::identity::Identity;
    use cairn_runtime::config::{IdentityFiles, load};

    use super::*;

    fn files(dir: &Path, name: &str) -> IdentityFiles {
        IdentityFiles {
            ca: dir.join("ca.pem"),
            certificate: dir.join(format!("{name}.pem")),
            key: dir.join(format!("{name}.key")),
        }
    }

    #[test]
    fn identities_of_one_cluster_fit_together() {
        let dir = tempfile::tempdir().unwrap();
        let servers = [("meta1".to_owned(), "127.0.0.1:7001".parse().unwrap())];
        init(dir.path(), "root", &servers).unwrap();
        issue(dir.path(), Role::Mount, "laptop").unwrap();
        let peers: Vec<_> = ["root", "meta1", "laptop"]
            .map(|name| Identity::load(&files(dir.path(), name)).unwrap().peer().clone())
            .into();
        assert_eq!(peers.iter().map(|peer| peer.role).collect::<Vec<_>>(), [Role::Admin, Role::Metadata, Role::Mount]);
        assert!(peers.iter().all(|peer| peer.cluster == peers[0].cluster));
        let mode = std::fs::metadata(dir.path().join("ca.key")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        for name in ["root", "meta1"] {
            let config = load(&dir.path().join(format!("{name}.toml"))).unwrap();
            assert_eq!(Identity::load(&config.identity).unwrap().peer().name, name);
            assert_eq!(config.listen.is_some(), name == "meta1");
        }
    }

    #[test]
    fn an_authority_is_followed_by_another_one() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        init(dir.path(), "root", &[]).unwrap();
        next_authority(dir.path()).unwrap();
        assert!(matches!(next_authority(dir.path()), Err(ControlError::IdentityExists { .. })), "one at a time");
        issue(dir.path(), Role::Mount, "old").unwrap();
        std::fs::rename(at("next.key"), at("ca.key")).unwrap();
        issue(dir.path(), Role::Mount, "new").unwrap();
        // Once the first CA is removed, the certificates that it signed are no longer trusted.
        std::fs::copy(at("next.pem"), at("ca.pem")).unwrap();
        let known = |name| Identity::load(&files(dir.path(), name)).unwrap().ends().authority().is_some();
        assert_eq!([known("old"), known("new")], [false, true]);
    }

    #[test]
    fn example_configurations_are_valid() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/systemd");
        for name in ["meta1", "chunk1", "mount1"] {
            let config = load(&directory.join(format!("{name}.toml"))).unwrap();
            assert_eq!(config.name, name);
        }
    }

    #[test]
    fn nothing_is_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        init(dir.path(), "admin", &[]).unwrap();
        assert!(matches!(init(dir.path(), "other", &[]), Err(ControlError::AuthorityExists { .. })));
        assert!(matches!(issue(dir.path(), Role::Admin, "admin"), Err(ControlError::IdentityExists { .. })));
    }

    #[test]
    fn a_refused_command_writes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let server = |name: &str, port| (name.to_owned(), SocketAddr::from(([192, 0, 2, 1], port)));
        let same_address = [server("a", 1), server("b", 1), server("c", 3)];
        for (admin, servers) in [("a b", &[][..]), ("ca", &[]), ("a", &[server("a", 1)]), ("x", &same_address)] {
            init(&dir.path().join("pki"), admin, servers).unwrap_err();
            assert!(!dir.path().join("pki").exists(), "{admin}");
        }
    }

    #[test]
    fn each_command_continues_after_a_failure_at_any_file() {
        let servers = [("m".to_owned(), "127.0.0.1:7001".parse().unwrap())];
        let commands = |dir: &Path, index: usize| match index {
            0 => init(dir, "a", &servers),
            1 => issue(dir, Role::Mount, "b"),
            2 => joining(dir),
            _ => next_authority(dir),
        };
        let names = "ca.key ca.pem a.key a.pem m.key m.pem members.toml a.toml m.toml b.key b.pem joining.key joining.pem \
                     next.key next.pem";
        for name in names.split_whitespace() {
            let directory = tempfile::tempdir().unwrap();
            // A directory at the path of the temporary file makes the write fail.
            let (dir, obstacle) = (directory.path(), directory.path().join(format!("{name}.tmp")));
            std::fs::create_dir(&obstacle).unwrap();
            let failed = (0..4).find(|index| commands(dir, *index).is_err()).expect(name);
            std::fs::remove_dir(&obstacle).unwrap();
            (failed..4).for_each(|index| commands(dir, index).expect(name));
            for identity in ["a", "b", "m"] {
                Identity::load(&files(dir, identity)).expect(name);
            }
            assert_eq!(std::fs::read_dir(dir).unwrap().count(), names.split_whitespace().count(), "{name}");
        }
    }
}
