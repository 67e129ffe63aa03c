//! `cairnctl s3 …`: manages the access keys and the buckets that the S3 gateways serve.

mod buckets;
mod keys;
mod settings;
mod values;

use clap::Subcommand;

use crate::error::ControlError;

/// `cairnctl s3 …`
#[derive(Subcommand)]
pub(crate) enum S3Command {
    /// Create, list and remove the access keys with which S3 clients sign their requests.
    #[command(subcommand)]
    Key(keys::KeyCommand),
    /// Serve existing directories as buckets, list and remove buckets, and allow anonymous reads and expiry.
    #[command(subcommand)]
    Bucket(buckets::BucketCommand),
}

/// Runs an `s3` command.
pub(crate) async fn run(command: &S3Command) -> Result<(), ControlError> {
    match command {
        S3Command::Key(command) => keys::run(command).await,
        S3Command::Bucket(command) => buckets::run(command).await,
    }
}
