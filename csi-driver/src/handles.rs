//! The IDs that Kubernetes stores for volumes and snapshots, and the file names that stand for its names.

use std::fmt::{self, Write};

use cairn_proto::ids::{ClusterId, InodeId, SnapshotId};
use cairn_proto::limits::NAME_MAX_BYTES;
use tonic::Status;

/// The longest name or ID that CSI allows.
const MAX_TEXT_BYTES: usize = 128;

/// `CLUSTER:INODE`. Inode numbers are never reused, so a new volume never has the handle of an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VolumeHandle {
    pub(crate) cluster: ClusterId,
    pub(crate) inode: InodeId,
}

impl VolumeHandle {
    /// Accepts only the text that `to_string` produces, so a volume has exactly one handle.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (cluster, inode) = text.split_once(':')?;
        let handle = Self { cluster: cluster.parse().ok()?, inode: InodeId(inode.parse().ok()?) };
        (handle.to_string() == text).then_some(handle)
    }
}

impl fmt::Display for VolumeHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.cluster, self.inode)
    }
}

/// `CLUSTER:INODE:SNAPSHOT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotHandle {
    pub(crate) volume: VolumeHandle,
    pub(crate) snapshot: SnapshotId,
}

impl SnapshotHandle {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (volume, snapshot) = text.rsplit_once(':')?;
        let handle = Self { volume: VolumeHandle::parse(volume)?, snapshot: SnapshotId(snapshot.parse().ok()?) };
        (handle.to_string() == text).then_some(handle)
    }
}

impl fmt::Display for SnapshotHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.volume, self.snapshot)
    }
}

/// Checks a name or an ID in a request.
pub(crate) fn require(field: &str, text: &str) -> Result<(), Status> {
    match text.len() {
        1..=MAX_TEXT_BYTES => Ok(()),
        length => Err(Status::invalid_argument(format!("{field} must have 1 to {MAX_TEXT_BYTES} bytes, not {length}"))),
    }
}

/// Returns the name that a volume or a snapshot has in the cluster.
pub(crate) fn file_name(name: &str) -> Result<String, Status> {
    require("name", name)?;
    Some(escape(name)).filter(|escaped| escaped.len() <= NAME_MAX_BYTES).ok_or_else(|| {
        Status::invalid_argument("the name is too long once its special characters are escaped; use fewer of them")
    })
}

/// Percent-encodes text for use as a file name or in a mount option. Different texts give different results, and no
/// result begins with a dot.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if character.is_alphanumeric() || "-_:".contains(character) || (character == '.' && !escaped.is_empty()) {
            escaped.push(character);
        } else {
            for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                write!(escaped, "%{byte:02X}").expect("writing to a string cannot fail");
            }
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn a_handle_has_one_spelling() {
        let volume = VolumeHandle { cluster: ClusterId(0xabc), inode: InodeId(7) };
        let (snapshot, cluster) = (SnapshotHandle { volume, snapshot: SnapshotId(9) }, volume.cluster.to_string());
        assert_eq!(snapshot.to_string(), "00000000-0000-0000-0000-000000000abc:7:9");
        assert_eq!(SnapshotHandle::parse(&snapshot.to_string()), Some(snapshot));
        assert_eq!(VolumeHandle::parse(&volume.to_string()), Some(volume));
        for rest in ["", ":", ":07", ":+7", ":7:9", ":7 ", ":18446744073709551616"] {
            assert_eq!(VolumeHandle::parse(&format!("{cluster}{rest}")), None, "{rest}");
        }
        assert_eq!(VolumeHandle::parse(&volume.to_string().to_uppercase()), None);
        assert_eq!(SnapshotHandle::parse(&volume.to_string()), None);
    }

    #[test]
    fn texts_are_accepted_up_to_the_limit() {
        assert_eq!(
            [0, 1, 128, 129].map(|length| require("name", &"x".repeat(length)).is_ok()),
            [false, true, true, false]
        );
        assert_eq!(["", "x"].map(|end| file_name(&("/".repeat(85) + end)).is_ok()), [true, false]);
    }

    #[test]
    fn escaped_names_are_distinct_visible_file_names() {
        assert_eq!(escape("pvc-1.größe"), "pvc-1.größe");
        assert_eq!(escape("../a b,%"), "%2E.%2Fa%20b%2C%25");
        let (mut random, mut seen) = (StdRng::seed_from_u64(1), HashMap::new());
        let alphabet = ['.', '/', '%', '2', 'E', 'F', '5', '\0', 'ä', '€'];
        for _ in 0..20_000 {
            let length = random.random_range(1..5);
            let text: String = (0..length).map(|_| alphabet[random.random_range(0..alphabet.len())]).collect();
            let escaped = escape(&text);
            assert!(!escaped.starts_with('.') && !escaped.contains(['/', '\0']), "{escaped}");
            assert_eq!(*seen.entry(escaped).or_insert_with(|| text.clone()), text);
        }
    }
}
