//! Records in `acquaintances.toml` the peers with which this server has exchanged entries and votes. A member that has
//! lost its data cannot tell that it ever had data. The member's peers know from their records that it had data. When
//! the member contacts the peers at startup, they report this ([`super::admission`]).
//!
//! A peer is recorded on stable storage before its first vote or acknowledgement is counted, and before this server
//! accepts the peer as a leader or votes for the peer. The length of each peer's Raft log is recorded only
//! periodically. If a peer's data directory is restored from an older copy, the recorded length therefore usually
//! reveals the missing entries. A very recent copy may go unnoticed.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_proto::ids::{Incarnation, MetadataNodeId};
use cairn_runtime::durable_file;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::wire::MemberIncarnation;

pub(super) const FILE: &str = "acquaintances.toml";
/// The interval at which the log positions of the peers are written to the file, if they have changed.
pub(super) const WRITE_INTERVAL: Duration = Duration::from_secs(60);

/// This server's record of its peers.
pub(super) struct Acquaintances {
    file: PathBuf,
    known: Mutex<Known>,
    /// Ensures that only one thread writes the file at a time.
    writing: Mutex<()>,
}

#[derive(Default)]
struct Known {
    /// For each known incarnation of a peer, the index of the last committed entry that the peer is known to have
    /// stored.
    peers: BTreeMap<MemberIncarnation, u64>,
    /// Whether the file contains the current contents of `peers`.
    written: bool,
    /// The incarnations that are recorded in the file.
    durable: Vec<MemberIncarnation>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Text {
    version: u32,
    #[serde(default)]
    member: Vec<MemberText>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct MemberText {
    node: u64,
    incarnation: String,
    /// The last committed entry that the member is known to have had.
    held: u64,
}

impl Acquaintances {
    /// Reads the file from a data directory. If the file does not exist, no peers are known.
    pub(super) fn open(data: &Path) -> io::Result<Self> {
        let file = data.join(FILE);
        let broken = |reason: String| {
            io::Error::other(format!("{}: {reason}. Delete the file, and the server creates it again", file.display()))
        };
        let mut peers = BTreeMap::new();
        match durable_file::read_settled(&file) {
            Ok(bytes) => {
                let text: Text = toml::from_slice(&bytes).map_err(|e| broken(e.to_string()))?;
                if text.version != 1 {
                    return Err(broken(format!("this program does not support format version {}", text.version)));
                }
                for member in text.member {
                    let incarnation: Incarnation = member.incarnation.parse().map_err(|e| broken(format!("{e}")))?;
                    peers.insert(MemberIncarnation { node: MetadataNodeId(member.node), incarnation }, member.held);
                }
            }
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(io::Error::other(error)),
        }
        let durable = peers.keys().copied().collect();
        Ok(Self { file, known: Mutex::new(Known { peers, written: true, durable }), writing: Mutex::default() })
    }

    /// Records `peer` durably. Only the first call for each peer writes to the disk.
    pub(super) async fn meet(self: &std::sync::Arc<Self>, peer: MemberIncarnation) -> io::Result<()> {
        if self.known.lock().durable.contains(&peer) {
            return Ok(());
        }
        self.known.lock().peers.entry(peer).or_insert(0);
        let this = self.clone();
        cairn_runtime::blocking::run(move || this.write()).await.map_err(io::Error::other)?
    }

    /// Notes that `peer` has all entries up to the committed entry `index`.
    pub(super) fn holds(&self, peer: MemberIncarnation, index: u64) {
        let mut known = self.known.lock();
        if let Some(held) = known.peers.get_mut(&peer)
            && *held < index
        {
            *held = index;
            known.written = false;
        }
    }

    /// Returns the last committed entry that `peer` is known to have had, or `None` if the peer is unknown.
    pub(super) fn held(&self, peer: MemberIncarnation) -> Option<u64> {
        self.known.lock().peers.get(&peer).copied()
    }

    /// Returns all known peers.
    pub(super) fn peers(&self) -> Vec<MemberIncarnation> {
        self.known.lock().peers.keys().copied().collect()
    }

    /// Updates the file if anything has changed. Blocks for the duration of the I/O.
    pub(super) fn write(&self) -> io::Result<()> {
        let _writing = self.writing.lock();
        let peers: Vec<(MemberIncarnation, u64)> = {
            let mut known = self.known.lock();
            if known.written && known.durable.len() == known.peers.len() {
                return Ok(());
            }
            known.written = true;
            known.peers.iter().map(|(peer, held)| (*peer, *held)).collect()
        };
        let member = peers.iter().map(|(peer, held)| MemberText {
            node: peer.node.0,
            incarnation: peer.incarnation.to_string(),
            held: *held,
        });
        let text = toml::to_string(&Text { version: 1, member: member.collect() }).map_err(io::Error::other)?;
        let written = durable_file::write(&self.file, text.as_bytes()).map_err(io::Error::other);
        written.inspect_err(|_| self.known.lock().written = false)?;
        self.known.lock().durable = peers.into_iter().map(|(peer, _)| peer).collect();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn peer(node: u64) -> MemberIncarnation {
        MemberIncarnation { node: MetadataNodeId(node), incarnation: Incarnation(u128::from(node) << 70) }
    }

    #[tokio::test]
    async fn whoever_was_met_is_known_after_a_crash() {
        let directory = tempfile::tempdir().unwrap();
        let acquaintances = Arc::new(Acquaintances::open(directory.path()).unwrap());
        assert_eq!(acquaintances.held(peer(2)), None);
        acquaintances.holds(peer(2), 7);
        assert_eq!(acquaintances.held(peer(2)), None, "who was never met holds nothing");
        acquaintances.meet(peer(2)).await.unwrap();
        acquaintances.meet(peer(3)).await.unwrap();
        acquaintances.holds(peer(3), 90);
        let crashed = Acquaintances::open(directory.path()).unwrap();
        assert_eq!((crashed.peers(), crashed.held(peer(3))), (vec![peer(2), peer(3)], Some(0)));
        acquaintances.write().unwrap();
        acquaintances.holds(peer(3), 80);
        assert_eq!(Acquaintances::open(directory.path()).unwrap().held(peer(3)), Some(90));
    }

    #[tokio::test]
    async fn a_failed_write_is_repeated() {
        let parent = tempfile::tempdir().unwrap();
        let [directory, moved] = ["data", "moved"].map(|name| parent.path().join(name));
        std::fs::create_dir(&directory).unwrap();
        let acquaintances = Arc::new(Acquaintances::open(&directory).unwrap());
        acquaintances.meet(peer(2)).await.unwrap();
        acquaintances.holds(peer(2), 7);
        std::fs::rename(&directory, &moved).unwrap();
        acquaintances.write().unwrap_err();
        std::fs::rename(&moved, &directory).unwrap();
        acquaintances.write().unwrap();
        assert_eq!(Acquaintances::open(&directory).unwrap().held(peer(2)), Some(7));
    }

    #[test]
    fn a_file_that_is_not_understood_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(FILE), "version = 2\n").unwrap();
        assert!(Acquaintances::open(directory.path()).is_err());
    }
}
