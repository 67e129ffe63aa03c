//! Adapts responses for the clients of release 0.4.0 and earlier.

use cairn_proto::protocol::metadata::MetadataReply;
use cairn_proto::protocol::snapshots::is_for_watch;

/// Omits the temporary snapshots of watchers. An older transfer would send one as the newest snapshot, and the
/// destination would later delete that backup as a temporary snapshot.
pub(in crate::service) fn hide_watch_snapshots(reply: &mut MetadataReply) {
    if let MetadataReply::Snapshots(snapshots) = reply {
        snapshots.retain(|snapshot| !is_for_watch(snapshot.uuid));
    }
}
