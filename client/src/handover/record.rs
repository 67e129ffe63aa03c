//! The record of a planned handover. It consists of a magic number, the version of the format, and the encoded state.
//! The old client has stored all changes and released its exclusive leases, so the record contains no file data.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use cairn_proto::codec;
use cairn_proto::ids::{DataVersion, InodeId, LeaseGeneration, SessionId, SlotId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::access::KnownGrant;
use cairn_proto::protocol::locks::{LockOwner, LockRange};
use cairn_proto::protocol::metadata::Attributes;
use serde::{Deserialize, Serialize};

use super::error::HandoverError;
use super::saved::{COUNTER_LIMIT, OpenTables, SavedSnapshots, SessionKey, require};

/// The maximum size of a record in bytes. It suffices for about a million open files.
pub const MAX_RECORD_BYTES: usize = 256 << 20;

const MAGIC: [u8; 8] = *b"cairnrec";
/// The version of the format. It changes only together with the protocol.
const VERSION: u32 = 1;
const HEADER_BYTES: usize = MAGIC.len() + size_of::<u32>();
const WHAT: &str = "handover record";

/// Everything that another process needs to continue a client's session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub(crate) session: SavedSession,
    pub(crate) grant: KnownGrant,
    pub(crate) files: Vec<SavedFile>,
    pub(crate) tables: OpenTables,
    pub(crate) locks: Vec<SavedLocks>,
    /// The number of tickets that waits for locks have used. The leader may still know some of these tickets.
    pub(crate) lock_tickets: u64,
    pub(crate) cache: SavedCache,
    /// The attributes of deleted inodes that the kernel still references.
    pub(crate) unlinked: Vec<Attributes>,
    pub(crate) snapshots: SavedSnapshots,
}

/// The counters of a session, which the leader uses to recognize repeated requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedSession {
    pub(crate) key: SessionKey,
    /// The server that the client believed to be the leader.
    pub(crate) leader: SocketAddr,
    /// Each request slot, with the sequence number of its next mutation.
    pub(crate) slots: Vec<(SlotId, u64)>,
    pub(crate) lease_returns: u64,
    pub(crate) reserve_reports: u64,
    /// The lease epoch that the client had adopted.
    pub(crate) generation: LeaseGeneration,
    /// Whether the client had reclaimed the leases on its open files in that epoch.
    pub(crate) is_checked_in: bool,
}

/// A file that is open, or is still registered as open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedFile {
    pub(crate) inode: InodeId,
    /// For reading and for writing: whether the file is registered, and whether the leader may have registered it.
    pub(crate) registrations: [(bool, bool); 2],
    pub(crate) known: Option<Attributes>,
    pub(crate) discarded: Option<Attributes>,
    pub(crate) failures: u64,
    pub(crate) last_failure: Option<Failure>,
    /// The data version of all pages that the kernel has cached, or `None` if some pages may be stale.
    pub(crate) pages: Option<DataVersion>,
}

/// An error that has lost written data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Failure {
    Fs(FsError),
    SessionEnded(SessionId),
    Refused(String),
    Other(String),
}

/// The locks of one owner on one file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedLocks {
    pub(crate) inode: InodeId,
    pub(crate) owner: LockOwner,
    /// The ranges in ascending order, each with whether it is locked for writing, and the process that locked it.
    pub(crate) spans: Vec<(LockRange, bool, u32)>,
    /// The handles through which the locks were acquired.
    pub(crate) handles: Vec<u64>,
}

/// The part of the lease cache that the successor needs although it starts with an empty cache.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedCache {
    /// The shared leases that the successor must return to the leader.
    pub(crate) surplus: Vec<InodeId>,
    /// The inodes whose access control lists the kernel may have cached.
    pub(crate) kernel_acls: Vec<InodeId>,
    /// The last known attributes of inodes that are not regular files.
    pub(crate) last_attributes: Vec<Attributes>,
}

fn unusable(reason: impl ToString) -> HandoverError {
    HandoverError::Unusable { what: WHAT, reason: reason.to_string() }
}

impl Record {
    /// Decodes and checks a record. This changes nothing, so the predecessor can continue if it fails.
    pub fn decode(bytes: &[u8]) -> Result<Self, HandoverError> {
        Self::decode_within::<MAX_RECORD_BYTES>(bytes)
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>, HandoverError> {
        self.encode_within::<MAX_RECORD_BYTES>()
    }

    fn encode_within<const LIMIT: usize>(&self) -> Result<Vec<u8>, HandoverError> {
        let body = codec::encode(self).map_err(unusable)?;
        let bytes = HEADER_BYTES + codec::decoded_size(self).map_err(unusable)?.max(body.len());
        if bytes > LIMIT {
            return Err(HandoverError::TooLarge { bytes, limit: LIMIT });
        }
        Ok([&MAGIC[..], &VERSION.to_le_bytes(), &body].concat())
    }

    fn decode_within<const LIMIT: usize>(bytes: &[u8]) -> Result<Self, HandoverError> {
        let (version, body) = bytes
            .strip_prefix(&MAGIC)
            .and_then(|rest| rest.split_first_chunk())
            .ok_or_else(|| unusable("its header is missing"))?;
        let version = u32::from_le_bytes(*version);
        if version != VERSION {
            return Err(HandoverError::UnknownVersion { what: WHAT, found: version.into(), known: VERSION.into() });
        }
        let record: Self = codec::decode_within::<LIMIT, _>(body).map_err(unusable)?;
        record.check().map_err(unusable)?;
        Ok(record)
    }

    fn check(&self) -> Result<(), &'static str> {
        let SavedSession { slots, lease_returns, reserve_reports, .. } = &self.session;
        let distinct: BTreeSet<SlotId> = slots.iter().map(|(id, _)| *id).collect();
        let has_slots = (1..=usize::from(u16::MAX)).contains(&slots.len()) && distinct.len() == slots.len();
        require(has_slots && slots.iter().all(|(_, sequence)| *sequence > 0), "the request slots are inconsistent")?;
        let mut counters = [*lease_returns, *reserve_reports, self.lock_tickets]
            .into_iter()
            .chain(slots.iter().map(|(_, sequence)| *sequence))
            .chain(self.files.iter().map(|file| file.failures));
        require(counters.all(|counter| counter < COUNTER_LIMIT), "a counter is too large")?;
        for SavedLocks { spans, .. } in &self.locks {
            let are_valid = !spans.is_empty() && spans.iter().all(|(range, ..)| range.is_valid());
            let are_ordered = spans.windows(2).all(|pair| pair[0].0.end < pair[1].0.start);
            require(are_valid && are_ordered, "the ranges of a lock are inconsistent")?;
        }
        self.tables.check()?;
        self.snapshots.check()
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::block::BlockHash;
    use cairn_proto::clock::Timestamp;
    use cairn_proto::ids::{SessionEpoch, SnapshotId};
    use cairn_proto::protocol::locks::LockKind;
    use cairn_proto::protocol::metadata::NodeKind;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::super::saved::{KernelPages, SavedDirectory, SavedHandle, SavedSnapshotFile, SavedTag};
    use super::*;
    use crate::samples::attributes_at;

    /// Returns a record that uses every field and every variant of the format's own types.
    fn sample() -> Record {
        let (inode, time) = (InodeId(7), Timestamp { seconds: 1_800_000_000, nanos: 5 });
        let empty = attributes_at(inode, NodeKind::Directory, time);
        let attributes =
            Attributes { links: 2, uid: 3, gid: 4, size: 5, allocated: 6, data_version: DataVersion(8), ..empty };
        let file = |failure| SavedFile {
            inode,
            registrations: [(false, true), (true, false)],
            known: Some(attributes),
            discarded: None,
            failures: 2,
            last_failure: Some(failure),
            pages: Some(DataVersion(8)),
        };
        let failures = [
            Failure::Fs(FsError::Stale),
            Failure::SessionEnded(SessionId(2)),
            Failure::Refused("refused".into()),
            Failure::Other("other".into()),
        ];
        let handle = |(number, pages)| SavedHandle {
            is_lone: false,
            number,
            inode,
            write: true,
            append: false,
            no_atime: number == 2,
            synchronous: number == 3,
            pages,
            reported_failures: 1,
            user: None,
        };
        let (snapshot, number) = (SnapshotId(40), SavedSnapshots::handle_number);
        Record {
            session: SavedSession {
                key: SessionKey { id: SessionId(3), epoch: SessionEpoch(1), root: InodeId(9) },
                leader: SocketAddr::from(([127, 0, 0, 1], 7000)),
                slots: vec![(SlotId(1), 300), (SlotId(0), 1)],
                lease_returns: 11,
                reserve_reports: 12,
                generation: LeaseGeneration(1 << 24 | 1),
                is_checked_in: true,
            },
            grant: KnownGrant::ALL,
            files: failures.map(file).to_vec(),
            tables: OpenTables {
                handles: [(1, KernelPages::Keep), (2, KernelPages::Renew), (3, KernelPages::Bypass)]
                    .map(handle)
                    .to_vec(),
                next_handle: 4,
                directories: vec![SavedDirectory { number: 1, inode, up_to: 99, parent: Some(InodeId::ROOT) }],
                next_directory: 2,
            },
            locks: vec![SavedLocks {
                inode,
                owner: LockOwner { kind: LockKind::Posix, id: 77 },
                spans: vec![(LockRange { start: 0, end: 9 }, true, 5), (LockRange { start: 10, end: 19 }, false, 5)],
                handles: vec![1],
            }],
            lock_tickets: 13,
            cache: SavedCache { surplus: vec![inode], kernel_acls: vec![inode], last_attributes: vec![attributes] },
            unlinked: vec![attributes],
            snapshots: SavedSnapshots {
                tags: vec![SavedTag { value: 1, snapshot, top: InodeId::ROOT, users: 2 }],
                files: vec![SavedSnapshotFile { number: number(0), snapshot, inode, size: 5, version: DataVersion(8) }],
                directories: vec![(number(1), InodeId(1 << 48 | 1))],
                opened: 2,
            },
        }
    }

    /// A client is upgraded by a handover, so every release of this protocol must read these bytes.
    #[test]
    fn version_1_is_frozen() {
        let bytes = sample().encode().unwrap();
        assert_eq!(Record::decode(&bytes).unwrap(), sample());
        assert_eq!(
            BlockHash::of(&bytes).0[..8],
            [253, 236, 1, 168, 64, 197, 151, 7],
            "a change of the format needs a new version"
        );
    }

    #[test]
    fn an_unknown_version_is_refused_with_a_remedy() {
        let mut bytes = sample().encode().unwrap();
        bytes[MAGIC.len()] += 1;
        let error = Record::decode(&bytes).unwrap_err();
        assert!(matches!(error, HandoverError::UnknownVersion { found: 2, known: 1, .. }) && error.is_final());
        assert!(error.to_string().contains("mount it again"));
    }

    #[test]
    fn every_record_that_can_be_written_can_be_read() {
        const LIMIT: usize = 4096;
        let mut record = sample();
        let mut written = 0;
        while let Ok(bytes) = record.encode_within::<LIMIT>() {
            assert_eq!(Record::decode_within::<LIMIT>(&bytes).unwrap(), record);
            record.cache.surplus.push(InodeId(2));
            written += 1;
        }
        assert!(written > 0 && matches!(record.encode_within::<LIMIT>(), Err(HandoverError::TooLarge { .. })));
        record.cache.surplus.extend([InodeId(2); LIMIT / 8]);
        assert!(Record::decode_within::<LIMIT>(&record.encode().unwrap()).is_err());
    }

    #[test]
    fn inconsistent_state_is_refused() {
        let faults: [fn(&mut Record); 12] = [
            |record| record.session.slots.clear(),
            |record| record.session.slots.push((SlotId(0), 4)),
            |record| record.session.slots[0].1 = 0,
            |record| record.lock_tickets = COUNTER_LIMIT,
            |record| record.locks[0].spans.reverse(),
            |record| record.locks[0].spans.clear(),
            |record| record.tables.next_handle = 3,
            |record| record.tables.next_directory = 1,
            |record| record.tables.next_handle = COUNTER_LIMIT,
            |record| record.snapshots.opened = 1,
            |record| record.snapshots.tags[0].value = 2,
            |record| record.snapshots.tags[0].users = COUNTER_LIMIT,
        ];
        for (number, fault) in faults.into_iter().enumerate() {
            let mut record = sample();
            fault(&mut record);
            let decoded = Record::decode(&record.encode().unwrap());
            assert!(matches!(decoded, Err(HandoverError::Unusable { .. })), "fault {number}: {decoded:?}");
        }
        let largest = Record { lock_tickets: COUNTER_LIMIT - 1, ..sample() };
        assert_eq!(Record::decode(&largest.encode().unwrap()).unwrap(), largest);
    }

    #[test]
    fn damaged_bytes_never_make_the_decoder_panic() {
        let whole = sample().encode().unwrap();
        assert!((0..whole.len()).all(|length| Record::decode(&whole[..length]).is_err()), "a truncated record");
        let (mut dice, mut accepted) = (StdRng::seed_from_u64(43), 0);
        for _ in 0..10_000 {
            let mut bytes = whole.clone();
            for _ in 0..dice.random_range(1..4) {
                let at = dice.random_range(0..bytes.len());
                match dice.random_range(0..4) {
                    0 => drop(bytes.remove(at)),
                    // These values begin the encodings of large integers.
                    1 => bytes.insert(at, dice.random_range(250..=255)),
                    _ => bytes[at] = dice.random(),
                }
            }
            if let Ok(record) = Record::decode(&bytes) {
                assert_eq!(Record::decode(&record.encode().unwrap()).unwrap(), record);
                accepted += 1;
            }
        }
        assert!((100..9000).contains(&accepted), "{accepted} damaged records were accepted");
    }
}
