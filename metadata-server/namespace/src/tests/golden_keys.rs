//! The bytes of every kind of key. A change here is a change of what is on disks: make a new table
//! instead.

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::ids::{
    BackupId, ChunkNodeId, CommitSequence, DiskId, DiskUuid, Generation, Incarnation, InodeId, KeyId, PoolId,
    SessionId, SlotId, SnapshotId, TokenId,
};
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access_list::NamedKey;
use cairn_proto::protocol::holds::{HoldId, Holder};
use cairn_proto::protocol::locks::{LockKind, LockOwner};
use cairn_proto::protocol::trash::TrashKey;
use cairn_proto::protocol::weights::Weighed;

use super::golden_records::{FROZEN, assert_golden};
use crate::keys::{self, Counter, Table};
use crate::migrate::FORMAT;
use crate::test_kit::builders::named;

#[test]
fn keys_are_what_they_were() {
    let inode = InodeId(0x0102_0304_0506_0708);
    let session = SessionId(0x1112_1314_1516_1718);
    let block = BlockId { pool: PoolId(0x0a0b), hash: BlockHash([0xee; 32]) };
    let uuid = 0x2122_2324_2526_2728_292a_2b2c_2d2e_2f30;
    let hash = "ee".repeat(32);
    assert_golden(&keys::cluster(), "01 00000000");
    assert_golden(&keys::counter(Counter::CommitSequence), "02 00000000 01");
    assert_golden(&keys::counter(Counter::LastInode), "02 00000001 02");
    assert_golden(&keys::counter(Counter::Inodes), "02 00000001 03");
    assert_golden(&keys::counter(Counter::LastSession), "02 00000000 04");
    assert_golden(&keys::counter(Counter::LastChunkNode), "02 00000000 05");
    assert_golden(&keys::counter(Counter::LastDisk), "02 00000000 06");
    assert_golden(&keys::counter(Counter::LastMetadataNode), "02 00000000 07");
    assert_golden(&keys::counter(Counter::TableEpoch), "02 00000000 08");
    assert_golden(&keys::counter(Counter::UnderReplicatedBlocks), "02 00000000 09");
    assert_golden(&keys::counter(Counter::Generation), "02 00000000 0a");
    assert_golden(&keys::counter(Counter::GenerationFloor), "02 00000000 0b");
    assert_golden(&keys::counter(Counter::Moves), "02 00000001 0c");
    assert_golden(&keys::counter(Counter::Revocations), "02 00000000 0d");
    assert_golden(&keys::counter(Counter::LastBackup), "02 00000000 0e");
    assert_golden(&keys::counter(Counter::NewestBackup), "02 00000000 0f");
    assert_golden(&keys::counter(Counter::KeptBlocks), "02 00000000 10");
    assert_golden(&keys::counter(Counter::FolderPools), "02 00000000 11");
    assert_golden(&keys::counter(Counter::AdmitsFirstUse), "02 00000000 12");
    assert_golden(&keys::counter(Counter::InventoryPosition), "02 00000000 13");
    assert_golden(&keys::maintenance("ab"), "48 00000000 6162");
    assert_golden(&keys::folder_replicas(inode), "1f 00000001 0102030405060708");
    assert_golden(&keys::conversion(true, inode), "27 00000001 01 0102030405060708");
    assert_golden(&keys::defrag_range(inode, 4096), "2d 00000001 01 0102030405060708 0000000000001000");
    assert_golden(&keys::defrag_block(&block), &format!("2d 00000001 02 0a0b {hash}"));
    assert_golden(
        &keys::waiting_block(9, &block, inode),
        &format!("8a 00000001 0000000000000009 0a0b {hash} 0102030405060708"),
    );
    assert_golden(&keys::disk_label(DiskId(5)), "47 00000000 00000005");
    assert_golden(&keys::defrag_scan(), "2d 00000001 03");
    assert_golden(&keys::defrag_disabled(), "2d 00000001 04");
    assert_golden(&keys::inode(inode), "10 00000001 0102030405060708");
    assert_golden(&keys::entry(inode, b"name"), "11 00000001 0102030405060708 6e616d65");
    assert_golden(&keys::entry_order(inode, 3), "12 00000001 0102030405060708 0000000000000003");
    assert_golden(&keys::extent(inode, 4096), "13 00000001 0102030405060708 0000000000001000");
    assert_golden(&keys::xattr(inode, b"user.a"), "14 00000001 0102030405060708 757365722e61");
    assert_golden(&keys::symlink(inode), "15 00000001 0102030405060708");
    assert_golden(&keys::open(inode, session), "16 00000001 0102030405060708 1112131415161718");
    assert_golden(&keys::session_open(session, inode), "17 00000001 1112131415161718 0102030405060708");
    assert_golden(&keys::orphan(inode), "18 00000001 0102030405060708");
    assert_golden(&keys::usage_recount(), "63 00000001");
    assert_golden(&keys::garbage(inode), "19 00000001 0102030405060708");
    assert_golden(&keys::exclusive(inode), "1a 00000001 0102030405060708");
    let owner = |kind| LockOwner { kind, id: 0x3132_3334_3536_3738 };
    for (kind, byte) in [LockKind::Posix, LockKind::Ofd, LockKind::Flock, LockKind::Unseen].into_iter().zip(1..) {
        let golden =
            format!("1b 00000001 0102030405060708 1112131415161718 {byte:02x} 3132333435363738 0000000000001000");
        assert_golden(&keys::lock(inode, session, owner(kind), 4096), &golden);
    }
    assert_golden(&keys::session_lock(session, inode), "1c 00000001 1112131415161718 0102030405060708");
    assert_golden(&keys::name(inode, InodeId(2), 3), "1d 00000001 0102030405060708 0000000000000002 0000000000000003");
    assert_golden(&keys::indexed(), "1e 00000001");
    assert_golden(&keys::session_owner(session), "33 00000000 1112131415161718");
    assert_golden(&keys::reserved_inodes(session), "34 00000000 1112131415161718");
    assert_golden(&keys::lapse(session), "35 00000000 01 1112131415161718");
    assert_golden(&keys::claim(session, inode), "35 00000000 02 1112131415161718 0102030405060708");
    assert_golden(&keys::claimants(inode), "35 00000000 03 0102030405060708");
    assert_golden(&keys::former_names(session, inode), "35 00000000 10 1112131415161718 0102030405060708");
    let former_owner = keys::former_owner(b"", session, inode);
    assert_golden(&former_owner, "35 00000000 11 af1349b9f5f9a1a6 1112131415161718 0102030405060708");
    assert_golden(&keys::own_command(session, CommitSequence(3)), "35 00000000 04 1112131415161718 0000000000000003");
    assert_golden(&keys::expired_session(session), "35 00000000 05 1112131415161718");
    assert_golden(&keys::revoked(Role::Metadata, "a"), "50 00000000 01 61");
    assert_golden(&keys::revoked(Role::Admin, "a"), "50 00000000 04 61");
    assert_golden(&keys::granted("a"), "51 00000000 61");
    assert_golden(&keys::token(TokenId(uuid)), "52 00000000 2122232425262728292a2b2c2d2e2f30");
    let named = NamedKey { role: Role::Mount, name: "a".into(), key: KeyId(uuid) };
    assert_golden(&keys::recorded_key(&named), "53 00000000 03 01 61 2122232425262728292a2b2c2d2e2f30");
    assert_golden(&keys::lock_count(session), "32 00000000 1112131415161718");
    let backref = format!("20 00000000 0a0b {hash} 00000001 0102030405060708 0000000000001000");
    assert_golden(&keys::backref(&block, inode, 4096), &backref);
    assert_golden(&keys::repair(&block, DiskId(5)), &format!("21 00000000 0a0b {hash} 00000005"));
    assert_golden(&keys::unreferenced(&block), &format!("22 00000000 0a0b {hash}"));
    assert_golden(&keys::condemned(&block), &format!("23 00000000 0a0b {hash}"));
    assert_golden(&keys::condemned_in(Generation(7), &block), &format!("24 00000000 0000000000000007 0a0b {hash}"));
    assert_golden(&keys::backups_reference(&block), &format!("20 00000000 0a0b {hash} 00000001 {:032x}", 0));
    assert_golden(&keys::backup(BackupId(7)), "25 00000000 0000000000000007");
    assert_golden(&keys::kept_block(&block), &format!("26 00000000 0a0b {hash}"));
    let (directory, of) = (InodeId(2), "00000001 0000000000000002");
    assert_golden(&keys::counter(Counter::NewestSnapshot), "02 00000001 14");
    assert_golden(&keys::counter(Counter::AbandonedSearches), "02 00000001 15");
    assert_golden(&keys::snapshot(directory, 3), &format!("28 {of} 0000000000000003"));
    assert_golden(&keys::snapshot_totals(directory), &format!("29 {of}"));
    assert_golden(&keys::history(directory, b"a", 3), &format!("2a {of} 61 00 0000000000000003"));
    assert_golden(&keys::history_by_end(directory, 3, b"a"), &format!("2b {of} 0000000000000003 61"));
    assert_golden(&keys::former_directory(directory, inode), &format!("2c {of} 0102030405060708"));
    assert_golden(&keys::history_release(directory, SnapshotId(3)), &format!("2e {of} 0000000000000003"));
    assert_golden(&keys::snapshot_schedule(directory), &format!("2f {of}"));
    let holder = Holder { is_administrator: true, name: "a".into() };
    let hold = HoldId { snapshot: SnapshotId(3), holder, session: Some(session), tag: "b".into() };
    assert_golden(&keys::hold(&hold), "80 00000001 0000000000000003 01 00000001 61 1112131415161718 62");
    assert_golden(&keys::hold_by_holder(&hold), "81 00000001 01 00000001 61 1112131415161718 0000000000000003 62");
    assert_golden(&keys::transfers(directory), &format!("88 {of}"));
    let deferred = keys::deferred_range(SnapshotId(2), inode, 3);
    assert_golden(&deferred, &format!("89 {of} 0102030405060708 0000000000000003"));
    assert_golden(&keys::usage(directory), &format!("60 {of}"));
    assert_golden(&keys::quota(directory), &format!("61 {of}"));
    assert_golden(&keys::unreported_usage(directory), &format!("62 {of}"));
    assert_golden(&keys::idle_session(session), "36 00000000 1112131415161718");
    assert_golden(&keys::restore(session), "68 00000000 1112131415161718");
    assert_golden(&keys::removed_directory(directory), &format!("69 {of}"));
    assert_golden(&keys::access_key("a"), "70 00000000 61");
    assert_golden(&keys::bucket("a"), "71 00000000 61");
    assert_golden(&keys::bucket_by_directory(directory), &format!("72 {of}"));
    assert_golden(&keys::rename_time(directory), &format!("b0 {of}"));
    assert_golden(&keys::bucket_settings(directory), &format!("a8 {of}"));
    assert_golden(&keys::upload_holder(directory), &format!("a0 {of}"));
    assert_golden(&keys::counter(Counter::AccessKeys), "02 00000000 1a");
    assert_golden(&keys::counter(Counter::AccessKeyChanges), "02 00000000 1b");
    assert_golden(&keys::counter(Counter::Buckets), "02 00000000 1c");
    assert_golden(&keys::counter(Counter::BucketChanges), "02 00000000 1d");
    let (live, old) =
        (keys::backref(&block, inode, 4), keys::history_backref(&block, (inode, 4), directory, CommitSequence(3)));
    assert_golden(old.strip_prefix(&live[..]).unwrap(), "0000000000000002 0000000000000003");
    assert!(keys::is_history_backref(&old) && !keys::is_history_backref(&live));
    assert_golden(&keys::session(session), "30 00000000 1112131415161718");
    assert_golden(&keys::slot(session, SlotId(7)), "31 00000000 1112131415161718 0007");
    assert_golden(&keys::chunk_node(ChunkNodeId(9)), "40 00000000 00000009");
    let incarnation = keys::chunk_node_by_incarnation(Incarnation(uuid));
    assert_golden(&incarnation, "41 00000000 2122232425262728292a2b2c2d2e2f30");
    assert_golden(&keys::disk(DiskId(5)), "42 00000000 00000005");
    assert_golden(&keys::disk_by_uuid(DiskUuid(uuid)), "43 00000000 2122232425262728292a2b2c2d2e2f30");
    assert_golden(&keys::partition_rows(PoolId(1), 2), "44 00000000 0001 00000002");
    assert_golden(&keys::weight(&Weighed::Server("a".into())), "45 00000000 01 61");
    assert_golden(&keys::weight(&Weighed::Disk(DiskId(5))), "45 00000000 02 00000005");
    assert_golden(&keys::removed_chunk_node(ChunkNodeId(9)), "46 00000000 00000009");
    assert_golden(&keys::disk_opening(DiskId(5)), "49 00000000 00000005");
    assert_golden(&keys::unchecked_disk(DiskId(5)), "4a 00000000 00000005");
}

#[test]
fn keys_of_the_trash_are_what_they_were() {
    let key = TrashKey { parent: InodeId(2), name: named("a"), id: 3 };
    assert_golden(&keys::trash_entry(&key), "b8 00000001 0000000000000002 61 00 0000000000000003");
    assert_golden(&keys::trash_order(true, 4, 3), "b9 00000001 01 0000000000000004 0000000000000003");
    assert_golden(&keys::trash_inode(InodeId(2)), "ba 00000001 0000000000000002");
    assert_golden(&keys::trash_totals(), "bb 00000001");
    assert_golden(&keys::trash_exclusion(InodeId(2)), "bc 00000001 0000000000000002");
}

#[test]
fn the_key_of_a_suspension() {
    assert_golden(&keys::suspension(), "d0 00000000");
}

#[test]
fn a_released_level_gets_no_new_table() {
    let (released_level, released_tables) = (9, 76);
    assert!(Table::ALL.len() == released_tables || FORMAT > released_level, "{FROZEN}");
}

#[test]
fn every_table_has_its_own_byte() {
    let bytes: std::collections::BTreeSet<u8> = Table::ALL.iter().map(|table| *table as u8).collect();
    assert_eq!(bytes.len(), Table::ALL.len());
    assert!(!bytes.contains(&0), "the storage engine's");
    assert!(!bytes.contains(&u8::MAX), "no prefix could end");
}

#[test]
fn a_prefix_ends_behind_all_that_begin_with_it() {
    assert_eq!(keys::end_of(&[1, 2]), [1, 3]);
    assert_eq!(keys::end_of(&[1, 0xff, 0xff]), [2]);
    let (from, to) = keys::extents(InodeId(u64::MAX));
    let last = keys::extent(InodeId(u64::MAX), u64::MAX);
    assert!(from <= last && last < to);
}
