//! Finds the time from which the age of an object counts: when its file last changed, or got its present key.

use cairn_client::cluster::ClientError;
use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::catalog::GatewayRequest;
use cairn_proto::protocol::metadata::Attributes;
use cairn_proto::typed;

use crate::store::bucket::{OpenBucket, Trail};
use crate::store::key::Key;

/// Returns when the file itself last changed. A file that `cp -p` or `tar` has just written has an old modification
/// time, so the change time counts too.
pub(super) fn last_change(file: &Attributes) -> Timestamp {
    file.mtime.max(file.ctime)
}

/// Returns an upper bound of [`start`] that needs no request. The rename of a directory advances its own change time
/// and that of its new parent.
pub(super) fn latest_start(trail: &Trail, file: &Attributes) -> Timestamp {
    trail.directories.windows(2).map(|pair| pair[0].ctime.min(pair[1].ctime)).fold(last_change(file), Timestamp::max)
}

/// Returns the time from which the age counts. Fails with `NotFound` if the key no longer exists.
pub(super) async fn start(bucket: &OpenBucket, key: &Key, file: &Attributes) -> Result<Timestamp, ClientError> {
    let (directory, path) = (bucket.root.inode, key.names().cloned().collect());
    let request = typed!(GatewayRequest::LastMove { directory, path });
    let reply = bucket.files.use_catalog("find out the age of an object", request.message).await?;
    Ok(request.expected.of(reply)?.into_iter().fold(last_change(file), Timestamp::max))
}
