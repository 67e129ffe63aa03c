//! Holds, which keep snapshots from being deleted. Clients and administrators send the same requests.

use serde::{Deserialize, Serialize};

use crate::clock::Timestamp;
use crate::ids::{InodeId, SessionId, SnapshotId};

/// The maximum length of a tag and of a description, in bytes.
pub const MAX_HOLD_TEXT: usize = 255;

/// The owner of a hold.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Holder {
    /// Whether the certificate is an administrator's. A client with the same name is another holder.
    pub is_administrator: bool,
    /// The name in the certificate.
    pub name: String,
}

/// Identifies a hold.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HoldId {
    /// The snapshot that is held.
    pub snapshot: SnapshotId,
    /// The owner.
    pub holder: Holder,
    /// The session with which the hold ends, or `None` for a lasting hold.
    pub session: Option<SessionId>,
    /// A text that tells the holds of one owner apart.
    pub tag: String,
}

/// A hold as it is listed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// The hold.
    pub id: HoldId,
    /// The directory of the snapshot. A client sees its own root in place of a directory above that root.
    pub directory: InodeId,
    /// The name of the snapshot.
    pub name: String,
    /// The purpose of the hold.
    pub description: String,
    /// The time at which the hold was placed.
    pub since: Timestamp,
}

/// How long new holds last, and what becomes of the sender's earlier holds with the same tag and lifetime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldMode {
    /// The holds last, and the earlier ones stay.
    Add,
    /// The holds last, and replace the earlier ones.
    Replace,
    /// The holds end when the sender's session ends or expires, and replace the earlier ones of that session.
    ReplaceInSession,
}

/// Holds that are placed together or not at all. A hold that already exists stays as it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewHolds {
    /// The snapshots.
    pub snapshots: Vec<SnapshotId>,
    /// The tag. See [`check_tag`].
    pub tag: String,
    /// The purpose, in at most [`MAX_HOLD_TEXT`] bytes.
    pub description: String,
    /// The lifetime.
    pub mode: HoldMode,
}

/// A request about holds (leader only). A client lists and releases only its own holds. Every request is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldRequest {
    /// Places holds.
    Place {
        /// The holds.
        new: NewHolds,
        /// A directory that the sending client may list in each of the snapshots. An administrator needs none.
        within: InodeId,
    },
    /// Releases at most `holds_per_message` holds, if they exist.
    Release(Vec<HoldId>),
    /// Lists a page of holds in the order of their snapshots. Only the last page is empty.
    List {
        /// If given, only the holds on the snapshots of this directory are listed.
        directory: Option<InodeId>,
        /// The last hold of the previous page.
        after: Option<HoldId>,
    },
}

crate::requests! {
    HoldRequest => HoldReply;
    Place -> Result<(), HoldError>: { Done => Ok(()), Refused(error) => Err(error) }
    Release -> (): { Done => () }
    List -> Vec<Hold>: { Page(page) => page }
}

/// The response to a [`HoldRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldReply {
    /// The request succeeded and has no result.
    Done,
    /// The holds were not placed.
    Refused(HoldError),
    /// A page of holds.
    Page(Vec<Hold>),
}

/// The reason why no hold was placed or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum HoldError {
    /// A snapshot does not exist, or the client cannot see it.
    #[error("the snapshot with the ID {0} has been deleted, or lies outside the client's grant")]
    NoSnapshot(SnapshotId),
    /// The holder would have too many holds.
    #[error("a certificate can have at most {limit} holds; release some with `cairnctl snapshot release`")]
    TooMany {
        /// The limit.
        limit: u64,
    },
    /// The client would hold too many snapshots of one directory.
    #[error(
        "a client can hold at most {limit} snapshots of one directory; release some with `cairnctl snapshot release`"
    )]
    TooManyInDirectory {
        /// The limit.
        limit: u64,
    },
}

/// Returns the reason why a hold cannot have this tag, if there is one.
pub fn check_tag(tag: &str) -> Result<(), String> {
    if tag.is_empty() || tag.len() > MAX_HOLD_TEXT {
        return Err(format!("the tag of a hold must have 1 to {MAX_HOLD_TEXT} bytes, not {}", tag.len()));
    }
    if tag.chars().any(char::is_control) {
        return Err(format!("{tag:?} cannot be the tag of a hold; choose one without control characters"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_must_be_short_and_printable() {
        for tag in ["a", "sent to b:/größe", &"x".repeat(255)] {
            assert_eq!(check_tag(tag), Ok(()), "{tag}");
        }
        for tag in ["", "a\nb", "\x1b[2J", &"x".repeat(256)] {
            assert!(check_tag(tag).is_err(), "{tag:?}");
        }
    }
}
