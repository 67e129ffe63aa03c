//! Gives the root directory of a local cluster to the ordinary user who runs the cluster. It belongs to root at first, and
//! root cannot reach that user's mounts in order to change that.

use std::path::Path;

use cairn_client::api::Client;
use cairn_client::lifecycle::startup::Connector;
use cairn_client::settings::MountSettings;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::AttributeChanges;
use cairn_runtime::{boxed, config};
use rustix::process::{getegid, geteuid};

use super::layout::Layout;
use crate::error::Failure;

/// Changes the owner with the identity of the client `name`, unless root runs this command or is not the owner.
#[boxed(?Send)]
pub(super) async fn give_to_user(layout: &Layout, name: &str) -> Result<(), Failure> {
    if geteuid().is_root() {
        return Ok(());
    }
    let failed =
        |error: &dyn std::error::Error| Failure::new(name, format!("cannot give you the root directory: {error}"));
    let config = config::load(&layout.config(name)).map_err(|error| failed(&error))?;
    let connector = Connector::new(&config, Path::new("/"), Path::new("cairnctl"), MountSettings::default());
    let client = Client::connect(&connector.map_err(|error| failed(&error))?).await.map_err(|error| failed(&error))?;
    let (uid, gid) = (Some(geteuid().as_raw()), Some(getegid().as_raw()));
    let changed = match client.attributes(InodeId::ROOT).await {
        Ok(root) if root.uid == 0 => {
            client.set_attributes(InodeId::ROOT, AttributeChanges { uid, gid, ..AttributeChanges::default() }).await
        }
        unchanged => unchanged,
    };
    let closed = client.close().await;
    changed.map_err(|error| failed(&error))?;
    closed.map_err(|error| failed(&error))
}
