//! `cairnctl grant …`: manages grants, the access rules for client certificates. The JSON field names are a stable
//! interface: fields may be added, but are never renamed.

use cairn_proto::printable::Printable;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access::GrantStatus;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::catalog::CatalogRequest;
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand};
use serde::Serialize;

use super::known_names::NameCheck;
use crate::admin::{AdminClient, catalog, path_bytes};
use crate::error::ControlError;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::target::{Listing, Target};
use crate::{compat, output, quotas};

/// `cairnctl grant …`
#[derive(Subcommand)]
pub(crate) enum GrantCommand {
    /// Set a client certificate's grant, the rule that determines what the client may access.
    ///
    /// The grant replaces any earlier grant for the certificate. Clients that use the certificate start new sessions
    /// under the new grant.
    #[command(after_help = examples(&[
        ("Restrict a client to one directory", "cairnctl grant add laptop-mount --folder /teams/one"),
        ("Let a client read the whole file system but change nothing", "cairnctl grant add laptop-mount --read-only"),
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
    /// Deny all access to a client certificate until you give it a new grant with `cairnctl grant add`.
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
    /// The directory that the client sees as its root, given as a path on a mount or from the cluster's root.
    #[arg(long, value_name = "PATH", default_value = "/", help_heading = "Restrictions")]
    folder: ClusterPath,
    /// Allow only read access.
    #[arg(long, help_heading = "Restrictions")]
    read_only: bool,
    /// Give root on the client's machine no special privileges. Files that root creates belong to the user `nobody`.
    #[arg(long, conflicts_with = "users", help_heading = "Restrictions")]
    squash_root: bool,
    /// The range of user and group IDs that the client may use. All other IDs are mapped to `nobody` [default: all IDs]
    #[arg(long, value_name = "FIRST-LAST", value_parser = parse_users, help_heading = "Restrictions")]
    users: Option<(u32, u32)>,
    /// Let the client set quotas and create snapshots on the directories below its root, but not on the root itself. A
    /// later grant without this option withdraws the right.
    #[arg(long, conflicts_with_all = ["read_only", "squash_root", "users"])]
    manage: bool,
    /// Let the certificate run an S3 gateway. It can then read the secrets of all access keys that allow nothing beyond
    /// this grant. A later grant without this option withdraws the right.
    #[arg(long)]
    gateway: bool,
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
        match (self.first_user, self.last_user) {
            (0, u32::MAX) => {}
            (1, u32::MAX) => text.push_str("  root is mapped to nobody"),
            (first, last) => text.push_str(&format!("  users {first}-{last}")),
        }
        text
    }
}

/// Runs a `grant` command.
pub(crate) async fn run(command: &GrantCommand) -> Result<(), ControlError> {
    match command {
        GrantCommand::Add(arguments) => {
            let client = arguments.target.client()?;
            let folder = arguments.folder.for_change(Scope::Administrator(&client), Reading::Directory).await?;
            let message = typed!(AdminRequest::Grant {
                certificate: arguments.certificate.clone(),
                folder: Some(path_bytes(&folder)),
                read_only: arguments.read_only,
                users: arguments.users.unwrap_or((u32::from(arguments.squash_root), u32::MAX)),
            });
            arguments.check.check(&client, Role::Mount, &arguments.certificate).await?;
            let appoint = "make the certificate a manager";
            if arguments.manage {
                // The grant must stay unchanged if the cluster does not support managers yet.
                quotas::usage(&client, appoint, &folder).await?;
            }
            let appoint_gateway = "make the certificate a gateway";
            if arguments.gateway {
                // The same holds for gateways.
                catalog::keys(&client, appoint_gateway).await?;
            }
            client.request("change the grant", &message).await?;
            let (name, folder) = (&arguments.certificate, folder.display().to_string());
            output::line(format!(
                "{name} now authorizes {} to {}; its clients will start new sessions",
                if arguments.read_only { "read-only access" } else { "access" },
                Printable(&folder)
            ));
            if arguments.manage {
                client.request(appoint, &typed!(AdminRequest::AppointManager { certificate: name.clone() })).await?;
                output::line("it may set quotas and create snapshots below that directory");
            }
            if arguments.gateway {
                client.request(appoint_gateway, &typed!(CatalogRequest::AppointGateway(name.clone()))).await?;
                output::line("it may run an S3 gateway");
            }
            Ok(())
        }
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
            let client = target.client()?;
            let request = typed!(AdminRequest::Grants);
            let (grants, managers, catalog) =
                tokio::join!(client.request("list grants", &request), managers(&client), catalog::summary(&client));
            let (grants, managers, gateways) = (grants?, managers?, catalog?.certificates);
            let grants = Vec::from_iter(grants.into_iter().map(|grant| GrantView::of(grant, &managers, &gateways)));
            output::write_list(&grants, *json, GrantView::text);
            Ok(())
        }
    }
}

/// Returns the names of the managers. A cluster whose leader predates managers has none.
async fn managers(client: &AdminClient) -> Result<Vec<String>, ControlError> {
    compat::or_empty(client.request("list the managers", &typed!(AdminRequest::Managers)).await)
}

/// Parses `FIRST-LAST`.
fn parse_users(text: &str) -> Result<(u32, u32), String> {
    let parsed = text.split_once('-').and_then(|(first, last)| Some((first.parse().ok()?, last.parse().ok()?)));
    let range = parsed.filter(|(first, last)| first <= last);
    range.ok_or_else(|| "expected a range of user IDs, such as 1000-1999".to_owned())
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::InodeId;
    use cairn_proto::protocol::access::Grant;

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

    #[tokio::test]
    async fn an_older_leader_has_no_managers() {
        assert!(managers(&crate::admin::tests::client_of_old_leader()).await.unwrap().is_empty());
    }

    #[test]
    fn users_are_two_numbers() {
        assert_eq!(parse_users("1000-1999"), Ok((1000, 1999)));
        for wrong in ["1000", "2-1", "a-b", "1-2-3", "-1"] {
            assert!(parse_users(wrong).is_err(), "{wrong}");
        }
    }
}
