//! `cairnctl certificate …`: lists, admits and revokes certificates. The JSON field names are a stable interface:
//! fields may be added, but are never renamed.

use std::path::PathBuf;

use cairn_admin::cluster_report::table;
use cairn_net::identity::{ShownCertificate, read_certificate};
use cairn_proto::clock::{Clock, SystemClock, Timestamp};
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access_list::AccessEntry;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::revocation::Revocation;
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use clap::{Subcommand, ValueEnum};
use serde::Serialize;

use super::known_names::{Known, NameCheck};
use crate::admin::BUSY_TIMEOUT;
use crate::error::ControlError;
use crate::output;
use crate::target::{Listing, Target};

/// `cairnctl certificate …`
#[derive(Subcommand)]
pub(crate) enum CertificateCommand {
    /// List the certificates that the cluster knows.
    #[command(after_help = examples(&[("Show the roles and names of all certificates", "cairnctl certificate list")]))]
    List(Listing),
    /// Revoke all existing certificates with a given role and name, and close their connections.
    ///
    /// A certificate that is issued later for the same name is accepted.
    #[command(after_help = examples(&[
        ("Revoke the certificate of a stolen laptop", "cairnctl certificate revoke --role mount --name laptop-mount"),
    ]))]
    Revoke {
        #[command(flatten)]
        target: Target,
        /// The role in the certificate.
        #[arg(long)]
        role: RoleArgument,
        /// The name in the certificate, as shown by `cairnctl certificate list`.
        #[arg(long)]
        name: String,
        #[command(flatten)]
        check: NameCheck,
    },
    /// List the names whose certificates have been revoked.
    #[command(after_help = examples(&[("List the revocations as JSON", "cairnctl certificate revoked --json")]))]
    Revoked(Listing),
    /// Register a certificate that the cluster rejects as unknown, for example after a backup has been restored.
    #[command(after_help = examples(&[
        ("Admit a client that joined after the backup was taken", "cairnctl certificate admit laptop-mount.pem"),
    ]))]
    Admit {
        #[command(flatten)]
        target: Target,
        /// The certificate file (NAME.pem), copied from the machine that has its private key.
        file: PathBuf,
    },
    /// Stop accepting token-issued certificates that the cluster has no record of.
    ///
    /// Run this command on a cluster that was created by release 0.2.0 or earlier, which did not record them.
    /// First check that `cairnctl certificate list` shows every machine as admitted.
    #[command(after_help = examples(&[
        ("Accept only recorded certificates", "cairnctl certificate require-records"),
    ]))]
    RequireRecords {
        #[command(flatten)]
        target: Target,
    },
}

/// A role on the command line.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum RoleArgument {
    /// A metadata server.
    Metadata,
    /// A chunk server.
    Chunk,
    /// A client, which mounts the file system.
    Mount,
    /// An administrator.
    Admin,
}

impl From<RoleArgument> for Role {
    fn from(word: RoleArgument) -> Self {
        match word {
            RoleArgument::Metadata => Self::Metadata,
            RoleArgument::Chunk => Self::Chunk,
            RoleArgument::Mount => Self::Mount,
            RoleArgument::Admin => Self::Admin,
        }
    }
}

#[derive(Serialize)]
struct RevocationView {
    role: &'static str,
    name: String,
    /// The time of the revocation, in seconds since 1970.
    revoked_s: i64,
}

#[derive(Serialize)]
struct KeyView {
    role: &'static str,
    name: String,
    /// The state is "admitted", "revoked" or "unrecorded". "unrecorded" means that the cluster knows the certificate's
    /// name but not its key.
    state: &'static str,
    /// The hash of the public key.
    key: Option<String>,
    /// When the key was recorded, in seconds since 1970.
    recorded_s: Option<i64>,
}

/// Runs a `certificate` command.
pub(crate) async fn run(command: &CertificateCommand) -> Result<(), ControlError> {
    match command {
        CertificateCommand::List(Listing { target, json }) => list(target, *json).await,
        CertificateCommand::Revoke { target, role, name, check } => revoke(target, (*role).into(), name, check).await,
        CertificateCommand::Revoked(Listing { target, json }) => list_revoked(target, *json).await,
        CertificateCommand::Admit { target, file } => admit(target, read_certificate(file)?).await,
        CertificateCommand::RequireRecords { target } => {
            target.client()?.request("require key records", &typed!(AdminRequest::RequireKeyRecords)).await?;
            output::line("A certificate that was obtained with a token is now refused unless its key is recorded.");
            Ok(())
        }
    }
}

async fn list(target: &Target, json: bool) -> Result<(), ControlError> {
    let Known { entries, mut names } = Known::fetch(&target.client()?).await?;
    let mut views = Vec::new();
    for entry in entries {
        let AccessEntry::Key(record) = entry else { continue };
        let (role, name, key) = (record.key.role, record.key.name, Some(record.key.key.to_string()));
        names.remove(&(role, name.clone()));
        let state = if record.is_revoked { "revoked" } else { "admitted" };
        views.push(KeyView { role: role.as_str(), name, state, key, recorded_s: Some(record.since.seconds) });
    }
    let unrecorded = |(role, name): (Role, String)| KeyView {
        role: role.as_str(),
        name,
        state: "unrecorded",
        key: None,
        recorded_s: None,
    };
    views.extend(names.into_iter().map(unrecorded));
    views.sort_by(|a, b| (a.role, &a.name, a.recorded_s).cmp(&(b.role, &b.name, b.recorded_s)));
    let rows = views.iter().map(|view| [view.role, &view.name, view.state, view.key.as_deref().unwrap_or("")]);
    output::show_as(&views, json, table(rows, &[]).join("\n"));
    Ok(())
}

async fn revoke(target: &Target, role: Role, name: &str, check: &NameCheck) -> Result<(), ControlError> {
    let client = target.client()?;
    check.check(&client, role, name).await?;
    let revocation = Revocation::now(role, name.to_owned(), SystemClock.wall().seconds);
    client.request("revoke the certificate", &typed!(AdminRequest::Revoke(revocation))).await?;
    output::line(format!("all certificates issued to {name} so far are now revoked"));
    if role == Role::Metadata {
        output::line(
            "A metadata server holds all metadata and the joining key. See docs/security.md for the next steps.",
        );
    }
    Ok(())
}

async fn list_revoked(target: &Target, json: bool) -> Result<(), ControlError> {
    let revoked = target.client()?.request("list revoked certificates", &typed!(AdminRequest::Revocations)).await?;
    let view = |(Revocation { role, name, .. }, at): (Revocation, Timestamp)| RevocationView {
        role: role.as_str(),
        name,
        revoked_s: at.seconds,
    };
    let revoked: Vec<RevocationView> = revoked.into_iter().map(view).collect();
    output::write_list(&revoked, json, |view| format!("{:9} {}", view.role, view.name));
    Ok(())
}

async fn admit(target: &Target, shown: ShownCertificate) -> Result<(), ControlError> {
    let client = target.client()?;
    let (_, status) = client.status(BUSY_TIMEOUT).await?;
    if shown.cluster != status.cluster {
        return Err(ControlError::CertificateOfAnotherCluster { name: shown.key.name, cluster: shown.cluster });
    }
    let message = typed!(AdminRequest::AdmitKey { key: shown.key.clone(), has_joined: shown.is_delegated });
    client.request("admit the certificate", &message).await?;
    let (role, name) = (shown.key.role, shown.key.name);
    output::line(format!("{name} is admitted with the role {}.", role.as_str()));
    if role == Role::Mount && shown.is_delegated {
        output::line(format!(
            "If its grant was lost, it can access nothing until you run `cairnctl grant add {name} --folder DIR`."
        ));
    }
    Ok(())
}
