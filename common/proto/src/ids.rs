//! Newtypes for all IDs that are stored or sent between processes. An ID is never reused.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

macro_rules! numeric_id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

macro_rules! uuid_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u128);

        impl $name {
            /// Generates a random ID.
            pub fn random() -> Self {
                Self(Uuid::new_v4().as_u128())
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                Uuid::from_u128(self.0).fmt(f)
            }
        }

        impl std::str::FromStr for $name {
            type Err = uuid::Error;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                Ok(Self(Uuid::parse_str(text)?.as_u128()))
            }
        }
    };
}

uuid_id!(
    /// The ID under which the cluster stores a join token. The token's secret cannot be derived from the ID.
    TokenId
);

uuid_id!(
    /// The ID of a public key, which is the first 16 bytes of its hash.
    KeyId
);

uuid_id!(
    /// The ID of a cluster. Every certificate contains it.
    ClusterId
);
uuid_id!(
    /// The ID that a data directory receives when it is formatted. A wiped server restarts with a new incarnation,
    /// which tells the cluster that the server has lost its data.
    Incarnation
);
uuid_id!(
    /// The ID of a snapshot of a directory that is also unique among clusters.
    SnapshotUuid
);
uuid_id!(
    /// The ID of a formatted disk directory of a chunk server.
    DiskUuid
);

numeric_id!(
    /// A snapshot of a directory. The ID is the commit sequence of the command that created the snapshot.
    SnapshotId(u64)
);
numeric_id!(
    /// A metadata server in the Raft group.
    MetadataNodeId(u64)
);
numeric_id!(
    /// A chunk server, numbered by the cluster when its incarnation first registers.
    ChunkNodeId(u32)
);
numeric_id!(
    /// A disk of a chunk server, numbered by the cluster when its UUID first registers. Partitions are owned by disks,
    /// not by servers.
    DiskId(u32)
);
numeric_id!(
    /// A volume, which has its own root directory. Currently only [`VolumeId::DEFAULT`] exists.
    VolumeId(u32)
);
numeric_id!(
    /// A storage pool, which determines the replication factor, the failure domain rule and the scope of deduplication.
    PoolId(u16)
);

/// An inode number, which is below 2^48 in the cluster. A client uses the upper 16 bits to tag the inodes of snapshots.
/// See [`crate::rooted_ids`] for how inode numbers are translated in messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct InodeId(pub u64);

impl fmt::Display for InodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

numeric_id!(
    /// A client's session with the metadata group.
    SessionId(u64)
);
numeric_id!(
    /// The epoch of a session. A command that carries an older epoch than its session changes nothing.
    SessionEpoch(u32)
);
numeric_id!(
    /// The generation of a session's shared leases. The upper 40 bits are the Raft term of the leader that granted the
    /// leases. The lower 24 bits count how often that leader has revoked all of the session's shared leases. Zero means
    /// that there is no generation.
    LeaseGeneration(u64)
);
numeric_id!(
    /// A backup of the metadata.
    BackupId(u64)
);
numeric_id!(
    /// A slot of a session, as in NFSv4.1. A slot stores the sequence number and the outcome of the last mutation that
    /// used the slot.
    SlotId(u16)
);
numeric_id!(
    /// A garbage collection generation. The cluster increments its generation each time it marks blocks for deletion.
    /// Each put request carries the newest generation that its sender knew of when the request began. A replica takes
    /// the generation of the put request that stored it. If several requests stored the same replica, the highest
    /// generation applies.
    Generation(u64)
);
numeric_id!(
    /// Version of the partition table.
    TableEpoch(u64)
);
numeric_id!(
    /// A partition of the block hash space, selected by the leading bits of the hash.
    PartitionId(u32)
);
numeric_id!(
    /// An ID that traces one FUSE request through every server that handles it.
    RequestId(u64)
);
numeric_id!(
    /// The number of the commit that last changed a record. A snapshot is also identified by such a number.
    CommitSequence(u64)
);
numeric_id!(
    /// A counter of the changes to a file's content or size. Cached extents are valid for one version.
    DataVersion(u64)
);

impl VolumeId {
    /// The volume that every cluster starts with.
    pub const DEFAULT: Self = Self(1);
}

impl PoolId {
    /// The pool that every cluster starts with.
    pub const DEFAULT: Self = Self(1);
}

impl InodeId {
    /// The root directory of a volume. FUSE requires this number.
    pub const ROOT: Self = Self(1);
}

impl RequestId {
    /// Marks the commands of automatic work, which no user has requested.
    pub const NONE: Self = Self(0);

    /// Generates a random request ID, which is never zero.
    pub fn random() -> Self {
        Self(rand::random::<u64>() | 1)
    }
}
