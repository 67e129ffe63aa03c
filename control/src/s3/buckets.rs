//! `cairnctl s3 bucket …`: manages buckets. The JSON field names are a stable interface: fields may be added, but are
//! never renamed.

use cairn_proto::printable::Printable;
use cairn_proto::protocol::catalog::CatalogRequest;
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use clap::Subcommand;
use serde::Serialize;

use super::settings::{self, SettingsCommand, SettingsView};
use crate::admin::{AdminClient, catalog, path_bytes};
use crate::error::ControlError;
use crate::output;
use crate::paths::{ClusterPath, Reading, Scope};
use crate::target::{Listing, Target};

/// `cairnctl s3 bucket …`
#[derive(Subcommand)]
pub(crate) enum BucketCommand {
    /// Serve an existing directory as a bucket.
    ///
    /// The bucket follows its directory when the directory is renamed, and ends when the directory is removed.
    #[command(after_help = examples(&[("Serve a directory as s3://lake", "cairnctl s3 bucket add lake /teams/lake")]))]
    Add {
        #[command(flatten)]
        target: Target,
        /// The name of the bucket.
        name: String,
        /// The directory, given as a path on a mount or from the cluster's root.
        path: ClusterPath,
    },
    /// List the buckets, including those that S3 clients have created.
    #[command(after_help = examples(&[("Show the buckets with their directories", "cairnctl s3 bucket list")]))]
    List(Listing),
    /// Stop serving a directory as a bucket.
    ///
    /// The directory and its files remain. Anonymous reads and lifecycle rules end with the bucket.
    #[command(after_help = examples(&[("Stop serving s3://lake", "cairnctl s3 bucket remove lake")]))]
    Remove {
        #[command(flatten)]
        target: Target,
        /// The name of the bucket.
        name: String,
    },
    #[command(flatten)]
    Settings(SettingsCommand),
}

#[derive(Serialize)]
struct BucketView {
    name: String,
    /// The directory, or null if it is nested too deeply to have a path.
    path: Option<String>,
    /// The time at which the bucket was added, in seconds since 1970.
    created_s: i64,
    #[serde(flatten)]
    settings: SettingsView,
}

/// Runs an `s3 bucket` command.
pub(super) async fn run(command: &BucketCommand) -> Result<(), ControlError> {
    match command {
        BucketCommand::Add { target, name, path } => {
            let client = target.client()?;
            let path = &path.resolve(Scope::Administrator(&client), Reading::Directory).await?;
            let request = typed!(CatalogRequest::AddBucket { name: name.clone(), path: path_bytes(path) });
            client.request("add the bucket", &request).await?;
            output::line(format!("the gateways serve {} as s3://{name}", Printable(&path.to_string_lossy())));
        }
        BucketCommand::List(Listing { target, json }) => {
            let text = |view: &BucketView| {
                format!("{}  {}{}", view.name, Printable(view.path.as_deref().unwrap_or("?")), view.settings.text())
            };
            output::write_list(&list(&target.client()?).await?, *json, text);
        }
        BucketCommand::Remove { target, name } => {
            let request = typed!(CatalogRequest::RemoveBucket(name.clone()));
            target.client()?.request("remove the bucket", &request).await?;
            output::line(format!("removed the bucket {name}; its directory and its files remain"));
        }
        BucketCommand::Settings(command) => settings::run(command).await?,
    }
    Ok(())
}

async fn list(client: &AdminClient) -> Result<Vec<BucketView>, ControlError> {
    let page_after = |after| typed!(CatalogRequest::Buckets { after });
    let all = catalog::all_pages(client, "list the buckets", page_after, |(bucket, _)| bucket.name.clone()).await?;
    let mut settings = settings::all(client).await?;
    let views = all.into_iter().map(|(bucket, path)| BucketView {
        settings: settings.remove(&bucket.name).unwrap_or_default(),
        name: bucket.name,
        path: path.as_deref().map(output::directory_text),
        created_s: bucket.created.seconds,
    });
    Ok(views.collect())
}
