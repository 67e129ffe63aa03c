//! The acknowledged changes that the cluster has not stored yet, and their records in a journal. The encodings are part
//! of the journal's format, so a change needs a new version of that format.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::codec;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::locks::LockOwner;
use cairn_proto::protocol::metadata::{AttributeChanges, LoggedOperation, Placement};
use serde::{Deserialize, Serialize};

use super::change_store::Head;
use super::record::SavedLocks;
use crate::loss_reports::Refused;

const WRITE: u64 = 1;
const ATTRIBUTES: u64 = 2;
const OPERATION: u64 = 3;
const LOCKS: u64 = 4;
const LOST_NAME: u64 = 5;
const FLUSH: u64 = 6;
const BATCH: u64 = 7;
/// The placements, in the order of their numbers in the head of a record for attributes.
const PLACEMENTS: [Placement; 4] =
    [Placement::Offsets, Placement::Replacement, Placement::Appended, Placement::AppendedUnderLock];
/// The positions of the operations that were not sent begin here.
const UNSENT: u64 = 1 << 62;
/// The bit in the inode number of a write that must be saved instead of stored.
const REFUSED: u64 = 1 << 63;
/// The further bit for returned pages, whose loss is not recorded yet.
const RETURNED: u64 = 1 << 62;

/// A name that a lost operation would have assigned, after its directory.
pub(crate) type LostName = (InodeId, Name);

/// Everything that a successor must store in order to keep the acknowledged changes of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Buffered {
    pub(crate) files: BTreeMap<InodeId, BufferedFile>,
    /// The operation log without its releases and flushes.
    pub(crate) operations: Vec<BufferedOperation>,
    /// The files that must be stored before later operations, each after the position of the operation that precedes it.
    pub(crate) flushes: Vec<(u64, InodeId)>,
    /// The locks that applications hold, whether or not the cluster knows them.
    pub(crate) locks: BTreeMap<(InodeId, LockOwner), SavedLocks>,
    /// The names from an earlier loss that have not been looked up yet.
    pub(crate) lost_names: Vec<LostName>,
    /// Lost data that is not in the recovery directory yet.
    pub(crate) refused: Refused,
    /// The files whose returned pages are among that data, because the client has died with them.
    pub(crate) returned: Vec<InodeId>,
}

/// The buffered changes of one file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BufferedFile {
    /// The data, each piece after its offset. A later piece replaces the bytes of earlier ones.
    pub(crate) writes: Vec<(u64, Bytes)>,
    pub(crate) attributes: BufferedAttributes,
    /// The users who have made the changes. After a crash, a user is known only if there was no other.
    pub(crate) writers: Vec<Option<u32>>,
}

/// What the flush of a file stores besides the data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BufferedAttributes {
    /// The time of the newest write, unless an application has set the modification time since.
    pub(crate) mtime: Option<Timestamp>,
    /// Whether all of the data was written by callers whose writes keep the setuid and setgid bits.
    pub(crate) keeps_suid_sgid: bool,
    pub(crate) pending: Option<AttributeChanges>,
    /// The user who has made all of the changes, and who may read them in the recovery directory.
    pub(crate) owner: Option<u32>,
    #[serde(skip)]
    pub(crate) placement: Placement,
}

impl BufferedAttributes {
    /// Returns whether all of the data was appended.
    pub(crate) fn appends(&self) -> bool {
        matches!(self.placement, Placement::Appended | Placement::AppendedUnderLock)
    }
}

/// An operation from the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BufferedOperation {
    /// The position in the log, which the contents of a new file share with its create. In a record, it is the number that
    /// the operation had in the client's memory ([`Buffered::arrange`]).
    pub(crate) number: u64,
    pub(crate) operation: LoggedOperation,
    /// The inodes that the operation changes.
    pub(crate) touches: Vec<InodeId>,
}

/// The operations of a batch that has no response yet. They need not be the oldest ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SentOrder {
    /// The position of the log before the batch.
    pub(crate) stored: u64,
    /// The numbers of the operations, in ascending order.
    pub(crate) numbers: Vec<u64>,
}

/// A record other than file data. A newer record for the same attributes or locks replaces an older one.
#[derive(Debug)]
pub(crate) enum Change {
    Attributes(InodeId, BufferedAttributes),
    Operation(BufferedOperation),
    Locks(SavedLocks),
    LostName(LostName),
    /// The place of a file's flush in the log.
    Flush(u64, InodeId),
    Batch(SentOrder),
}

impl Change {
    /// Returns the record, or `None` if it exceeds the size of a message.
    pub(super) fn encode(&self) -> Option<(Head, Vec<u8>)> {
        let (head, bytes) = match self {
            Self::Attributes(inode, attributes) => {
                let placement = PLACEMENTS.iter().position(|known| *known == attributes.placement)?;
                ([ATTRIBUTES, inode.0, placement as u64], codec::encode(attributes))
            }
            // The contents of a new file have their inode in the head.
            Self::Operation(contents) if contents.operation.is_contents() => {
                let mut flush = contents.clone();
                ([OPERATION, flush.operation.inode.take()?.0, 0], codec::encode(&flush))
            }
            Self::Operation(operation) => ([OPERATION, 0, 0], codec::encode(operation)),
            Self::Locks(locks) => ([LOCKS, 0, 0], codec::encode(locks)),
            Self::LostName(name) => ([LOST_NAME, 0, 0], codec::encode(name)),
            Self::Flush(number, inode) => ([FLUSH, inode.0, *number], Ok(Vec::new())),
            Self::Batch(sent) => ([BATCH, 0, 0], codec::encode(sent)),
        };
        Some((head, bytes.ok()?))
    }
}

/// Returns the head of the record for a write.
pub(super) fn write_head(inode: InodeId, offset: u64) -> Head {
    [WRITE, inode.0, offset]
}

/// Returns the head of the record for a write that is lost. It names no user, so a successor saves it for root.
pub(super) fn refused_head(inode: InodeId, offset: u64) -> Head {
    [WRITE, inode.0 | REFUSED, offset]
}

/// Returns the head of the record for the pages of a late writeback.
pub(super) fn returned_head(inode: InodeId, offset: u64) -> Head {
    refused_head(InodeId(inode.0 | RETURNED), offset)
}

impl Buffered {
    /// Reads records in the order in which they were added. Returns `None` if a record is unreadable.
    pub(super) fn decode(records: Vec<(Head, Vec<u8>)>) -> Option<Self> {
        let (mut buffered, mut sent) = (Self::default(), SentOrder::default());
        for ([kind, inode, offset], bytes) in records {
            match kind {
                WRITE if inode & REFUSED != 0 => {
                    offset.checked_add(bytes.len() as u64)?;
                    let file = InodeId(inode & !(REFUSED | RETURNED));
                    buffered.returned.extend((inode & RETURNED != 0).then_some(file));
                    buffered.refused.entry((file, None)).or_default().push((offset, bytes.into()));
                }
                WRITE => {
                    offset.checked_add(bytes.len() as u64)?;
                    buffered.files.entry(InodeId(inode)).or_default().writes.push((offset, bytes.into()));
                }
                ATTRIBUTES => {
                    let placement = *PLACEMENTS.get(usize::try_from(offset).ok()?)?;
                    buffered.files.entry(InodeId(inode)).or_default().attributes =
                        BufferedAttributes { placement, ..codec::decode(&bytes).ok()? };
                }
                OPERATION => {
                    let mut logged: BufferedOperation = codec::decode(&bytes).ok()?;
                    logged.operation.inode = logged.operation.inode.or((inode != 0).then_some(InodeId(inode)));
                    buffered.operations.push(logged);
                }
                LOCKS => {
                    let locks: SavedLocks = codec::decode(&bytes).ok()?;
                    locks.spans.iter().all(|(range, ..)| range.is_valid()).then_some(())?;
                    buffered.locks.insert((locks.inode, locks.owner), locks);
                }
                LOST_NAME => buffered.lost_names.push(codec::decode(&bytes).ok()?),
                FLUSH => buffered.flushes.push((offset, InodeId(inode))),
                BATCH => sent = codec::decode(&bytes).ok()?,
                _ => return None,
            }
        }
        buffered.files.values_mut().for_each(|file| file.writers = vec![file.attributes.owner]);
        buffered.arrange(&sent);
        Some(buffered)
    }

    /// Replaces the numbers of the operations with their positions, and puts operations and flushes in that order. The
    /// batch that was sent comes first, so that the operations up to a position are stored whatever became of it.
    pub(crate) fn arrange(&mut self, sent: &SentOrder) {
        let position = |number: u64| match sent.numbers.binary_search(&number) {
            Ok(index) => sent.stored.saturating_add(index as u64 + 1),
            Err(_) => UNSENT.saturating_add(number),
        };
        self.operations.sort_by_key(|operation| operation.number);
        self.flushes.sort_unstable();
        let (mut earlier, mut last) = (self.operations.iter().map(|operation| operation.number).peekable(), 0);
        for (place, _) in &mut self.flushes {
            while let Some(number) = earlier.next_if(|number| number < place) {
                last = position(number).max(last);
            }
            *place = last;
        }
        self.operations.iter_mut().for_each(|operation| operation.number = position(operation.number));
        self.operations.sort_by_key(|operation| operation.number);
    }
}
