//! Notices that a restore to another place takes files out of the protection of their former directories.

use std::collections::HashMap;
use std::path::Path;

use cairn_client::api::{Client, Resolved, View};
use cairn_proto::ids::InodeId;

use super::contents::Found;
use super::plan::live_tree;
use crate::error::Result;

/// Returns whether more users can enter `to` than could enter `base`, whose contents it receives. `selected` includes
/// the removed ancestors, newest first. Only the modes are compared, in which an ACL counts as the group.
pub(super) async fn is_more_open(client: &Client, selected: &[&Found], base: &Path, to: &Path) -> Result<bool> {
    let ancestors = selected.iter().rev().filter(|found| base.starts_with(&found.path));
    let removed: HashMap<&Path, u32> =
        ancestors.filter_map(|found| Some((found.path.as_path(), found.entry.attributes?.mode))).collect();
    let (mut before, mut after) = (Vec::new(), Vec::new());
    for path in base.ancestors() {
        before.extend(match removed.get(path) {
            Some(mode) => Some(*mode),
            None => live_mode(client, path).await?,
        });
    }
    for path in to.ancestors() {
        // A new destination is a copy of `base`.
        after.extend(live_mode(client, path).await?.or(before.first().copied()));
    }
    Ok(reach(&after) > reach(&before))
}

async fn live_mode(client: &Client, path: &Path) -> Result<Option<u32>> {
    let Resolved::Directory(inode) = client.resolve(View::Uncached, InodeId::ROOT, path).await? else {
        return Ok(None);
    };
    Ok(Some(live_tree(client).attributes(inode).await?.mode))
}

/// Returns 2 if all users can pass through directories with these modes, 1 if a group can, and otherwise 0.
fn reach(modes: &[u32]) -> u32 {
    modes.iter().map(|mode| if mode & 0o001 != 0 { 2 } else { u32::from(mode & 0o010 != 0) }).min().unwrap_or(2)
}
