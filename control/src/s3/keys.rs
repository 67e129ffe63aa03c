//! `cairnctl s3 key …`: manages access keys. The JSON field names are a stable interface: fields may be added, but
//! are never renamed.

use std::path::PathBuf;

use cairn_proto::printable::Printable;
use cairn_proto::protocol::catalog::{CatalogRequest, Credentials, KeyStatus, KeyUser};
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::admin::{catalog, path_bytes};
use crate::error::ControlError;
use crate::output;
use crate::target::{Listing, Target};

/// `cairnctl s3 key …`
#[derive(Subcommand)]
pub(crate) enum KeyCommand {
    /// Create an access key, and print its ID and its secret.
    ///
    /// The secret is shown only once. Requests that are signed with the key have the permissions of the key's user.
    #[command(after_help = examples(&[
        ("Let a user use the buckets in /teams", "cairnctl s3 key create ann --user 1000:1000 --folder /teams"),
        ("Let a backup program read all buckets", "cairnctl s3 key create backup --user 0 --read-only"),
    ]))]
    Create(CreateArguments),
    /// List the access keys, without their secrets.
    #[command(after_help = examples(&[("Show the keys with their users and directories", "cairnctl s3 key list")]))]
    List(Listing),
    /// Remove an access key.
    ///
    /// Within 2 seconds, all gateways refuse new requests that are signed with the key, including presigned URLs.
    #[command(after_help = examples(&[("Remove a key", "cairnctl s3 key remove ann")]))]
    Remove {
        #[command(flatten)]
        target: Target,
        /// The name of the key.
        name: String,
    },
}

/// `cairnctl s3 key create`
#[derive(Args)]
pub(crate) struct CreateArguments {
    #[command(flatten)]
    target: Target,
    /// The name of the key, by which you list and remove it.
    name: String,
    /// The user ID and the group ID with which the key's requests run. Without GID, the group ID equals the user ID.
    #[arg(long, value_name = "UID[:GID]", value_parser = parse_user, help_heading = "Permissions")]
    user: (u32, u32),
    /// The user's supplementary group IDs, separated by commas [default: none]
    #[arg(long, value_name = "GID", value_delimiter = ',', value_parser = parse_id, help_heading = "Permissions")]
    groups: Vec<u32>,
    /// The key can use the buckets at and below this directory, and creates its new buckets in it. Give the path from
    /// the root of the Cairn file system.
    #[arg(long, value_name = "PATH", default_value = "/", help_heading = "Permissions")]
    folder: PathBuf,
    /// Allow only read access.
    #[arg(long, help_heading = "Permissions")]
    read_only: bool,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct CreatedView<'a> {
    name: &'a str,
    id: &'a str,
    secret: &'a str,
}

#[derive(Serialize)]
struct KeyView {
    name: String,
    id: String,
    uid: u32,
    gid: u32,
    groups: Vec<u32>,
    /// The key's directory, or null if the directory was deleted.
    folder: Option<String>,
    read_only: bool,
    /// The time of the creation, in seconds since 1970.
    created_s: i64,
}

impl KeyView {
    fn of(KeyStatus { name, id, user, path, created }: KeyStatus) -> Self {
        let (KeyUser { uid, gid, groups, read_only }, created_s) = (user, created.seconds);
        Self { name, id, uid, gid, groups, folder: path.as_deref().map(output::directory_text), read_only, created_s }
    }

    fn text(&self) -> String {
        let folder = Printable(self.folder.as_deref().unwrap_or("(deleted directory)"));
        let mut text = format!("{}  {}  {folder}  user {}:{}", self.name, self.id, self.uid, self.gid);
        if !self.groups.is_empty() {
            text += &format!("  groups {}", self.groups.iter().map(u32::to_string).collect::<Vec<_>>().join(","));
        }
        text + if self.read_only { "  read-only" } else { "" }
    }
}

/// Runs an `s3 key` command.
pub(super) async fn run(command: &KeyCommand) -> Result<(), ControlError> {
    match command {
        KeyCommand::Create(arguments) => create(arguments).await?,
        KeyCommand::List(Listing { target, json }) => {
            let keys = catalog::keys(&target.client()?, "list the access keys").await?;
            output::write_list(&keys.into_iter().map(KeyView::of).collect::<Vec<_>>(), *json, KeyView::text);
        }
        KeyCommand::Remove { target, name } => {
            let request = typed!(CatalogRequest::RemoveKey(name.clone()));
            target.client()?.request("remove the access key", &request).await?;
            output::line(format!("removed the access key {name}; the gateways refuse it within 2 seconds"));
        }
    }
    Ok(())
}

async fn create(arguments: &CreateArguments) -> Result<(), ControlError> {
    let CreateArguments { target, name, user: (uid, gid), groups, folder, read_only, json } = arguments;
    let credentials = Credentials::random();
    let request = typed!(CatalogRequest::CreateKey {
        name: name.clone(),
        credentials: credentials.clone(),
        user: KeyUser { uid: *uid, gid: *gid, groups: groups.clone(), read_only: *read_only },
        folder: path_bytes(folder),
    });
    target.client()?.request("create the access key", &request).await?;
    let Credentials { id, secret } = &credentials;
    let text = format!(
        "# The access key {name}. Keep the secret, because it is not shown again.\n\
         export AWS_ACCESS_KEY_ID={id}\nexport AWS_SECRET_ACCESS_KEY={secret}"
    );
    output::show_as(&CreatedView { name, id, secret }, *json, text);
    Ok(())
}

/// Parses a user ID or a group ID. The largest number stands for "no ID" in POSIX.
fn parse_id(text: &str) -> Result<u32, String> {
    text.parse().ok().filter(|id| *id != u32::MAX).ok_or_else(|| "expected a numeric ID, as `id` prints it".to_owned())
}

/// Parses `UID[:GID]`.
fn parse_user(text: &str) -> Result<(u32, u32), String> {
    let (uid, gid) = text.split_once(':').unwrap_or((text, text));
    Ok((parse_id(uid)?, parse_id(gid)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_one_or_two_numbers() {
        assert_eq!(
            ["7", "7:8", "4294967294"].map(parse_user),
            [Ok((7, 7)), Ok((7, 8)), Ok((u32::MAX - 1, u32::MAX - 1))]
        );
        for wrong in ["", "ann", "7:", "7:8:9", "-1", "4294967295"] {
            assert!(parse_user(wrong).is_err(), "{wrong}");
        }
    }
}
