//! The implementations of the commands, with one file per operation. If an operation fails with a file system error,
//! all of its changes are rolled back ([`super::state::State::atomically`]).

mod access;
mod accessed;
mod acl;
mod backups;
mod block_conversion;
mod block_gc;
mod catalog;
mod chunk_servers;
mod claim_uses;
mod claims;
mod commit;
mod conversion;
mod create;
mod defrag;
mod directory;
mod flags;
mod flush;
mod folder_replicas;
mod former_names;
mod holds;
mod implicit;
mod initialize;
mod inode_numbers;
mod key_records;
mod link;
mod locks;
mod mutate;
mod names;
mod opens;
mod partition_rows;
mod payers;
mod privileges;
mod publish;
mod ranges;
mod rename;
mod repair;
mod reserved_names;
mod restores;
mod sessions;
mod set_attributes;
mod snapshots;
pub(crate) mod stamps;
mod tokens;
mod transfers;
mod trash;
mod trash_eviction;
mod trash_release;
mod trashing;
mod unlink;
mod uploads;
mod usage;
mod weights;
mod xattr;

pub(crate) use access::{appoint_manager, extend_grant, grant, revoke, revoke_by_date};
pub(crate) use backups::{begin as begin_backup, end as end_backup, forget as forget_backup};
pub(crate) use block_conversion::{convert_blocks, keep_replicas};
pub(crate) use block_gc::{close as close_condemned, condemn};
pub(crate) use catalog::change as change_catalog;
pub(crate) use chunk_servers::register;
pub(crate) use claim_uses::record as use_claimed;
pub(crate) use conversion::{convert_files, walk_directories};
pub(crate) use defrag::{defragment, set_enabled as set_defrag};
pub(crate) use folder_replicas::{remove_pool, set_class, set_replicas};
pub(crate) use holds::{place as place_holds, release as release_holds};
pub(crate) use initialize::{allocate_metadata_node, initialize, new_inode};
pub(crate) use key_records::{put_key, record_keys, require_records};
pub(crate) use mutate::{Conditions, mutate, needs_mutation_fence, perform};
pub(crate) use opens::revoke as revoke_leases;
pub(crate) use partition_rows::{chunk as partition_chunk, install_rows};
pub(crate) use repair::{record_damage, record_repair, record_repaired};
pub(crate) use restores::change as change_restore;
pub(crate) use sessions::{
    end_session, expire_locks, expire_session, expired_sessions, open_session, resume_session, set_idle,
};
pub(crate) use snapshots::{
    create as create_snapshot, delete as delete_snapshot, release as release_history, rename as rename_snapshot,
    set_schedule as set_snapshot_schedule,
};
pub(crate) use tokens::{put_token, use_token};
pub(crate) use transfers::expect as expect_transfers;
pub(crate) use trash::change as change_trash;
pub(crate) use usage::{report as report_usage, set_quota};
pub(crate) use weights::{label_disks, remove_chunk_server, set_weight};
pub(crate) use xattr::check_name as check_xattr_name;
