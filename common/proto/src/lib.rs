//! The types that all Cairn programs must agree on: IDs, block hashes, messages, their encoding, limits, and the rules
//! that both the client and the servers apply. This crate does not use the network or the disk.

pub mod access_list;
pub mod background_space;
pub mod block;
pub mod block_part;
pub mod block_tree;
pub mod charge;
pub mod clock;
pub mod codec;
pub mod compression;
pub mod erasure;
pub mod extent;
pub mod grant_rules;
pub mod ids;
pub mod inode_flags;
pub mod leftovers;
pub mod limits;
pub mod lock_spans;
pub mod mode;
pub mod name;
pub mod name_rules;
pub mod partition_table;
pub mod permissions;
pub mod pools;
pub mod posix_acl;
pub mod printable;
pub mod protocol;
pub mod rooted_ids;
pub mod shared_memory;
pub mod spread;
pub mod storage_class;
pub mod table_changes;
pub mod tunables;
