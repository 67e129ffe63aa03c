//! `cairnctl s3 key …`: manages access keys. The JSON field names are a stable interface: fields may be added, but
//! are never renamed.

use std::collections::HashMap;

use cairn_proto::printable::Printable;
use cairn_proto::protocol::catalog::{BucketCreation, CatalogRequest, Credentials, DAY_SECONDS, KeyStatus, KeyUser};
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand};
use serde::Serialize;

use super::values::{day_text, parse_day, parse_id, parse_user};
use crate::admin::{catalog, path_bytes};
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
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
    /// The key can use the buckets at and below this directory, and creates its new buckets in it. Give a path on a
    /// mount or from the cluster's root.
    #[arg(long, value_name = "PATH", default_value = "/", help_heading = "Permissions")]
    folder: ClusterPath,
    /// Allow only read access.
    #[arg(long, help_heading = "Permissions")]
    read_only: bool,
    /// Do not let the key create or delete buckets.
    #[arg(long, help_heading = "New buckets")]
    no_create_buckets: bool,
    /// Allow expiry for every bucket that the key creates, as `s3 bucket allow-expiry` does.
    #[arg(long, conflicts_with_all = ["no_create_buckets", "read_only"], help_heading = "New buckets")]
    allow_expiry: bool,
    /// For tests: shorten the day of the lifecycle rules in those buckets to this many seconds [default: 86400]
    #[arg(long, value_name = "SECONDS", requires = "allow_expiry", value_parser = parse_day)]
    #[arg(help_heading = "New buckets")]
    day_seconds: Option<u32>,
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
    /// Present only if the key must not create buckets.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    no_create_buckets: bool,
    /// The length of a day in the buckets that the key creates. Present only if they allow expiry.
    #[serde(skip_serializing_if = "Option::is_none")]
    expiry_day_s: Option<u32>,
}

impl KeyView {
    fn of(KeyStatus { name, id, user, path, created }: KeyStatus, creations: &HashMap<String, BucketCreation>) -> Self {
        let (KeyUser { uid, gid, groups, read_only }, created_s) = (user, created.seconds);
        let (no_create_buckets, expiry_day_s) = match creations.get(&id).copied().unwrap_or_default() {
            BucketCreation::Allowed => (false, None),
            BucketCreation::Refused => (true, None),
            BucketCreation::WithExpiry { day_s } => (false, Some(day_s)),
        };
        let folder = path.as_deref().map(output::directory_text);
        Self { name, id, uid, gid, groups, folder, read_only, created_s, no_create_buckets, expiry_day_s }
    }

    fn text(&self) -> String {
        let folder = Printable(self.folder.as_deref().unwrap_or("(deleted directory)"));
        let mut text = format!("{}  {}  {folder}  user {}:{}", self.name, self.id, self.uid, self.gid);
        if !self.groups.is_empty() {
            text += &format!("  groups {}", self.groups.iter().map(u32::to_string).collect::<Vec<_>>().join(","));
        }
        if self.no_create_buckets {
            text += "  creates no buckets";
        }
        if let Some(day_s) = self.expiry_day_s {
            text += &format!("  its buckets allow expiry{}", day_text(day_s));
        }
        text + if self.read_only { "  read-only" } else { "" }
    }
}

/// Runs an `s3 key` command.
pub(super) async fn run(command: &KeyCommand) -> Result<(), ControlError> {
    match command {
        KeyCommand::Create(arguments) => create(arguments).await?,
        KeyCommand::List(Listing { target, json }) => {
            let (client, what) = (target.client()?, "list the access keys");
            let keys = catalog::keys(&client, what).await?;
            let creations = client.request(what, &typed!(CatalogRequest::KeyCreations)).await?;
            let creations: HashMap<_, _> = creations.into_iter().collect();
            let views: Vec<_> = keys.into_iter().map(|key| KeyView::of(key, &creations)).collect();
            output::write_list(&views, *json, KeyView::text);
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
    let CreateArguments { target, name, user: (uid, gid), groups, folder, read_only, json, .. } = arguments;
    let client = target.client()?;
    let folder = &folder.resolve(Scope::Administrator(&client), Reading::Directory).await?;
    let credentials = Credentials::random();
    let creation = match (arguments.no_create_buckets, arguments.allow_expiry) {
        (true, _) => BucketCreation::Refused,
        (false, true) => BucketCreation::WithExpiry { day_s: arguments.day_seconds.unwrap_or(DAY_SECONDS) },
        (false, false) => BucketCreation::Allowed,
    };
    let user = KeyUser { uid: *uid, gid: *gid, groups: groups.clone(), read_only: *read_only };
    let request = typed!(CatalogRequest::CreateKey {
        name: name.clone(),
        credentials: credentials.clone(),
        user,
        folder: path_bytes(folder),
        creation
    });
    client.request("create the access key", &request).await?;
    let Credentials { id, secret } = &credentials;
    let text = format!(
        "# The access key {name}. Keep the secret, because it is not shown again.\n\
         export AWS_ACCESS_KEY_ID={id}\nexport AWS_SECRET_ACCESS_KEY={secret}"
    );
    output::show_as(&CreatedView { name, id, secret }, *json, text);
    Ok(())
}
