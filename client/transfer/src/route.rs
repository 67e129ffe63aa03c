//! The options of a transfer, and the lasting holds that keep the newest common snapshot of its two directories.
//!
//! A tag consists of the directory's role, a hash of the other directory's address, and a hash of its own address. A
//! transfer can thus find the holds that one in the opposite direction has left.

use cairn_proto::ids::SnapshotId;

use crate::directory::Directory;
use crate::error::Result;
use crate::progress::Progress;

const SEND: &str = "send";
const RECEIVE: &str = "receive";

/// The options of a transfer.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The two directories, if their newest common snapshot must stay held.
    pub holds: Option<Route>,
    /// Whether the two directories belong to one cluster.
    pub is_same_cluster: bool,
    /// Whether all files are compared with the source, and not only those that were sent.
    pub verifies_all: bool,
    /// Whether changes that others have made at the destination may be rolled back.
    pub overwrites: bool,
}

/// The addresses of two directories. An address names the cluster and the path, and is the same in every transfer.
#[derive(Clone, Debug)]
pub struct Route {
    /// The directory that has the snapshot.
    pub source: String,
    /// The directory that receives it.
    pub destination: String,
}

impl Route {
    /// Makes these the snapshots that the source holds for the destination. Returns whether they are held.
    pub(crate) async fn hold_at_source(
        &self,
        source: &Directory,
        snapshots: &[SnapshotId],
        progress: &Progress,
    ) -> Result<bool> {
        let (tag, description) = (tag(SEND, &self.destination, &self.source), format!("sent to {}", self.destination));
        hold(source, (&tag, &description), snapshots, progress).await
    }

    /// Holds a snapshot that has arrived, and releases the source's other holds that concern the destination.
    pub(crate) async fn settle_source(&self, source: &Directory, id: SnapshotId, progress: &Progress) -> Result<()> {
        if !self.hold_at_source(source, &[id], progress).await? {
            return Ok(());
        }
        let tags = [SEND, RECEIVE].map(|role| tag(role, &self.destination, &self.source));
        release_others(source, tags, [SEND, RECEIVE].map(|role| prefix(role, &self.destination))).await
    }

    /// Holds a received snapshot. Releases what the directory has held for earlier transfers into it, whose source may
    /// no longer exist, and for transfers in the opposite direction.
    pub(crate) async fn settle_destination(&self, to: &Directory, id: SnapshotId, progress: &Progress) -> Result<()> {
        let tags = [RECEIVE, SEND].map(|role| tag(role, &self.source, &self.destination));
        if !hold(to, (&tags[0], &format!("received from {}", self.source)), &[id], progress).await? {
            return Ok(());
        }
        release_others(to, tags, [format!("{RECEIVE}-"), prefix(SEND, &self.source)]).await
    }
}

/// Returns the snapshot that the last transfer into a directory has brought, if the client's certificate holds it.
pub(crate) async fn last_received(directory: &Directory) -> Result<Option<SnapshotId>> {
    let mut holds = directory.lasting_holds().await?.into_iter();
    Ok(holds.find(|hold| is_of_transfer(&hold.tag) && hold.tag.starts_with(RECEIVE)).map(|hold| hold.snapshot))
}

async fn hold(
    directory: &Directory,
    (tag, description): (&str, &str),
    snapshots: &[SnapshotId],
    progress: &Progress,
) -> Result<bool> {
    let Some(refusal) = directory.hold_exactly(tag, description, snapshots).await? else { return Ok(true) };
    progress
        .warn(format!("the common snapshot is not held, so keep it on both sides for the next transfer: {refusal}"));
    Ok(false)
}

/// Releases the holds with the tag `opposite`, which may be those of a removed directory, and all holds of transfers in
/// this directory whose tags have one of the prefixes, except for `kept`.
async fn release_others(directory: &Directory, [kept, opposite]: [String; 2], prefixes: [String; 2]) -> Result<()> {
    let mut tags = directory.hold_tags().await?;
    tags.retain(|tag| is_of_transfer(tag) && prefixes.iter().any(|prefix| tag.starts_with(prefix)));
    tags.retain(|tag| *tag != kept && *tag != opposite);
    for tag in tags.into_iter().chain([opposite]) {
        directory.hold_exactly(&tag, "", &[]).await?;
    }
    Ok(())
}

fn tag(role: &str, other: &str, own: &str) -> String {
    prefix(role, other) + &digest(own)
}

fn prefix(role: &str, other: &str) -> String {
    format!("{role}-{}-", digest(other))
}

const DIGEST_DIGITS: usize = 16;

fn digest(address: &str) -> String {
    blake3::hash(address.as_bytes()).to_hex()[..DIGEST_DIGITS].to_owned()
}

/// Tells the tags of transfers from those that users have chosen.
fn is_of_transfer(tag: &str) -> bool {
    let is_digest = |part: &str| part.len() == DIGEST_DIGITS && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    matches!(Vec::from_iter(tag.split('-'))[..], [SEND | RECEIVE, other, own] if is_digest(other) && is_digest(own))
}
