//! `cairnctl grant …`: manages grants, the access rules for client certificates. The JSON field names are a stable
//! interface: fields may be added, but are never renamed.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use cairn_proto::printable::Printable;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access::{Grant, GrantStatus};
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::catalog::CatalogRequest;
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand};
use serde::Serialize;

use super::known_names::NameCheck;
use super::rights::{Changes, Rights};
use crate::admin::{AdminClient, catalog, path_bytes};
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::target::{Listing, Target};

/// `cairnctl grant …`
#[derive(Subcommand)]
pub(crate) enum GrantCommand {
    /// Set or change a client certificate's grant, the rule that determines what the client may access.
    ///
    /// An option that is not given keeps its value. A certificate without a grant starts with unrestricted access.
    #[command(after_help = examples(&[
        ("Restrict a client to one directory", "cairnctl grant add laptop-mount --folder /teams/one"),
        ("Also make it read-only", "cairnctl grant add laptop-mount --read-only"),
        ("Lift all restrictions", "cairnctl grant add laptop-mount --folder // --read-write --users all"),
        (
            "Let a client set quotas and create snapshots below a directory",
            "cairnctl grant add provisioner-mount --folder /volumes --manage",
        ),
        ("Let a certificate run an S3 gateway", "cairnctl grant add gateway1 --gateway"),
    ]))]
    Add(AddArguments),
    /// List the grants, which are the access rules of client certificates.
    ///
    /// A certificate that is not listed has unrestricted access.
    #[command(after_help = examples(&[("Show the grants in effect", "cairnctl grant list")]))]
    List(Listing),
    /// Deny all access to a client certificate until you give it a new grant with `cairnctl grant add --folder`.
    #[command(after_help = examples(&[("Deny a client all access", "cairnctl grant remove laptop-mount")]))]
    Remove {
        #[command(flatten)]
        target: Target,
        /// The name in the certificate.
        certificate: String,
        #[command(flatten)]
        check: NameCheck,
    },
}

/// `cairnctl grant add`
#[derive(Args)]
pub(crate) struct AddArguments {
    #[command(flatten)]
    target: Target,
    /// The name in the certificate.
    certificate: String,
    /// The directory that the client sees as its root, given as a path on a mount or from the cluster's root. `//` is
    /// the whole file system [default: unchanged]
    #[arg(long, value_name = "PATH", help_heading = "Restrictions")]
    folder: Option<ClusterPath>,
    #[command(flatten)]
    changes: Changes,
    #[command(flatten)]
    check: NameCheck,
}

#[derive(Serialize)]
struct GrantView {
    certificate: String,
    /// The client's root directory, or null if the certificate has no access or the directory was deleted.
    folder: Option<String>,
    read_only: bool,
    first_user: u32,
    last_user: u32,
    /// Whether the certificate may set quotas and create snapshots below its directory.
    manager: bool,
    /// Whether the certificate may run an S3 gateway.
    gateway: bool,
}

impl GrantView {
    fn of(status: GrantStatus, managers: &[String], gateways: &[String]) -> Self {
        let grant = status.grant;
        Self {
            manager: managers.contains(&status.certificate),
            gateway: gateways.contains(&status.certificate),
            certificate: status.certificate,
            folder: status.path.as_deref().map(output::directory_text),
            read_only: grant.is_some_and(|grant| grant.read_only),
            first_user: grant.map_or(0, |grant| grant.users.0),
            last_user: grant.map_or(0, |grant| grant.users.1),
        }
    }

    fn text(&self) -> String {
        let Some(folder) = &self.folder else { return format!("{}  no access", self.certificate) };
        let mut text = format!("{}  {}", self.certificate, Printable(folder));
        if self.read_only {
            text.push_str("  read-only");
        }
        if self.manager {
            text.push_str("  manages quotas and snapshots");
        }
        if self.gateway {
            text.push_str("  S3 gateway");
        }
        if let Some(users) = users_text((self.first_user, self.last_user)) {
            text.push_str(&format!("  {users}"));
        }
        text
    }
}

/// Runs a `grant` command.
pub(crate) async fn run(command: &GrantCommand) -> Result<(), ControlError> {
    match command {
        GrantCommand::Add(arguments) => add(arguments).await,
        GrantCommand::Remove { target, certificate, check } => {
            let client = target.client()?;
            check.check(&client, Role::Mount, certificate).await?;
            let (certificate, folder) = (certificate.clone(), None);
            let message = typed!(AdminRequest::Grant { certificate, folder, read_only: false, users: (0, u32::MAX) });
            client.request("remove the grant", &message).await?;
            output::line("the certificate no longer authorizes any access");
            Ok(())
        }
        GrantCommand::List(Listing { target, json }) => {
            let (grants, managers, gateways) = fetch(&target.client()?).await?;
            let grants = Vec::from_iter(grants.into_iter().map(|grant| GrantView::of(grant, &managers, &gateways)));
            output::write_list(&grants, *json, GrantView::text);
            Ok(())
        }
    }
}

async fn add(
    AddArguments { target, certificate: name, folder, changes, check }: &AddArguments,
) -> Result<(), ControlError> {
    let client = target.client()?;
    let given = match folder {
        Some(folder) => Some(folder.resolve(Scope::Administrator(&client), Reading::Directory).await?),
        None => None,
    };
    check.check(&client, Role::Mount, name).await?;
    let (grants, managers, gateways) = fetch(&client).await?;
    let present = grants.into_iter().find(|status| status.certificate == *name);
    let (grant, path) = present.map_or((Some(Grant::ALL), Some(Vec::new())), |status| (status.grant, status.path));
    let refusal = |reason: &str| ControlError::failed(format!("the grant of {name} was not changed"), reason);
    let folder = given.or_else(|| Some(Path::new("/").join(OsStr::from_bytes(&path?)))).ok_or_else(|| {
        refusal("it has no access, or its directory is gone; give --folder, or `--folder //` for the whole file system")
    })?;
    let Grant { read_only, users, .. } = grant.unwrap_or(Grant::ALL);
    let before = Rights { read_only, users, is_manager: managers.contains(name), is_gateway: gateways.contains(name) };
    let Rights { read_only, users, is_manager, is_gateway } = changes.apply(before).map_err(refusal)?;

    let message =
        typed!(AdminRequest::Grant { certificate: name.clone(), folder: Some(path_bytes(&folder)), read_only, users });
    client.request("change the grant", &message).await?;
    output::line(format!(
        "{name} now authorizes {} to {}{}",
        if read_only { "read-only access" } else { "access" },
        Printable(&folder.to_string_lossy()),
        users_text(users).map(|text| format!("; {text}")).unwrap_or_default()
    ));
    // A new grant ends both appointments.
    if is_manager {
        client
            .request(
                "make the certificate a manager",
                &typed!(AdminRequest::AppointManager { certificate: name.clone() }),
            )
            .await?;
        output::line("it may set quotas and create snapshots below that directory");
    } else if before.is_manager {
        output::line("it no longer manages quotas and snapshots");
    }
    if is_gateway {
        client.request("make the certificate a gateway", &typed!(CatalogRequest::AppointGateway(name.clone()))).await?;
        output::line("it may run an S3 gateway");
    }
    Ok(())
}

/// Returns the grants, the names of the managers and the names of the gateways.
async fn fetch(client: &AdminClient) -> Result<(Vec<GrantStatus>, Vec<String>, Vec<String>), ControlError> {
    let request = typed!(AdminRequest::Grants);
    let (grants, managers, catalog) =
        tokio::join!(client.request("list grants", &request), managers(client), catalog::summary(client));
    Ok((grants?, managers?, catalog?.certificates))
}

/// Returns the names of the managers.
async fn managers(client: &AdminClient) -> Result<Vec<String>, ControlError> {
    client.request("list the managers", &typed!(AdminRequest::Managers)).await
}

fn users_text(users: (u32, u32)) -> Option<String> {
    match users {
        (0, u32::MAX) => None,
        (1, u32::MAX) => Some("root is mapped to nobody".to_owned()),
        (first, last) => Some(format!("users {first}-{last}")),
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::InodeId;

    use super::*;

    #[test]
    fn a_grant_is_said_in_words() {
        let view = |grant: Option<Grant>, path: Option<&[u8]>| {
            let status = GrantStatus { certificate: "laptop".into(), grant, path: path.map(<[u8]>::to_vec) };
            GrantView::of(status, &[], &[]).text()
        };
        let grant = Grant { folder: InodeId(7), read_only: true, users: (1, u32::MAX) };
        assert_eq!(view(Some(grant), Some(b"/a\nb")), "laptop  /a\\nb  read-only  root is mapped to nobody");
        assert_eq!(view(Some(Grant { users: (5, 6), ..Grant::ALL }), Some(b"")), "laptop  /  users 5-6");
        assert_eq!(view(None, None), "laptop  no access");
    }
}
