//! The bytes of every kind of record, as its newest version writes them. They are on disks: a change here
//! means that old records are not readable any more. Make a new record version instead.

use std::fmt::Debug;

use bytes::Bytes;
use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{BlockReference, ExtentContent};
use cairn_proto::ids::{
    ChunkNodeId, ClusterId, CommitSequence, DataVersion, DiskId, DiskUuid, Generation, Incarnation, InodeId, PoolId,
    SessionEpoch, SessionId, SnapshotUuid, TableEpoch,
};
use cairn_proto::partition_table::PartitionRow;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::catalog::{AccessKey, Credentials, KeyUser};
use cairn_proto::protocol::joining::TokenTerms;
use cairn_proto::protocol::locks::{LockKind, LockRange};
use cairn_proto::protocol::metadata::NodeKind;
use cairn_proto::protocol::quotas::Quota;
use cairn_proto::protocol::snapshots::{HistorySize, Schedule};
use cairn_proto::protocol::trash::TrashPressure;
use proptest::prelude::*;

use crate::command::Appointment;
use crate::records::{
    self, Amount, Backup, ChunkNode, Claim, Claimants, Cluster, Disk, Entry, ExpiredSession, Garbage, Granted, Indexed,
    Inode, KeptBlock, Lapse, Lock, Marker, Number, OldVersion, Opaque, Open, OrderedEntry, Orphan, OwnedRow,
    PartitionRows, Record, RecordedKey, Release, Repair, ReservedInodes, RevokedCertificates, Session, Slot, Snapshot,
    SnapshotTotals, StoredBucket, StoredExtent, StoredKey, Token, TrashTotals, TrashedInode, TrashedName, Trim,
    UsageRow, Versioned, VersionedName, Waiting, Weight,
};

pub(super) const FROZEN: &str = "feature levels up to 9 are frozen: new keys and records belong in level 10";

/// Compares with hexadecimal digits, whose spaces only help the reader.
pub(super) fn assert_golden(bytes: &[u8], golden: &str) {
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, golden.replace(' ', ""), "{FROZEN}");
}

fn bytes_of(golden: &str) -> Vec<u8> {
    let digits = golden.replace(' ', "");
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

/// The record's bytes are these, they read back as the record, and nothing else does.
fn plain<R: Record + PartialEq + Debug>(record: &R, golden: &str) {
    let bytes = records::encode(record);
    assert_golden(&bytes, golden);
    assert_eq!(&records::decode::<R>(&bytes).unwrap(), record);
    refuses(&bytes, |bytes| records::decode::<R>(bytes).ok());
}

const SEQUENCE: CommitSequence = CommitSequence(0x0707);

fn versioned<R: Versioned + PartialEq + Debug>(record: &R, golden: &str) {
    let bytes = records::encode_versioned(SEQUENCE, record);
    assert_golden(&bytes, &format!("{:02x} 0000000000000707 {golden}", record.version()));
    assert_eq!(records::decode_versioned::<R>(&bytes).unwrap(), (SEQUENCE, read_back(&bytes)));
    assert_eq!(&read_back::<R>(&bytes), record);
    refuses(&bytes, |bytes| records::decode_versioned::<R>(bytes).ok());
}

fn read_back<R: Versioned>(bytes: &[u8]) -> R {
    records::decode_versioned(bytes).unwrap().1
}

/// No other version is taken for this one, and the fixed part may not be cut.
fn refuses<T>(bytes: &[u8], decode: impl Fn(&[u8]) -> Option<T>) {
    for version in [0, bytes[0] + 1, 255] {
        let mut other = bytes.to_vec();
        other[0] = version;
        assert!(decode(&other).is_none(), "version {version} is not known");
    }
    assert!(decode(&[]).is_none());
}

fn time(seconds: i64, nanos: u32) -> Timestamp {
    Timestamp { seconds, nanos }
}

fn inode(kind: NodeKind) -> Inode {
    Inode {
        kind,
        mode: 0o4755,
        links: 3,
        uid: 1000,
        gid: 100,
        size: 0x1234,
        atime: time(-1, 999_999_999),
        mtime: time(2, 0),
        ctime: time(3, 1),
        btime: time(4, 2),
        data_version: DataVersion(9),
        xattr_list_bytes: 12,
        access_acl: false,
        default_acl: false,
        device: 0,
        allocated: 0,
        trim: None,
        parent: InodeId(0),
        next_cookie: 0,
        charged_to: None,
        xattr_bytes: 0,
        stamps: None,
    }
}

const INODE: &str = "09ed 00000003 000003e8 00000064 0000000000001234 ffffffffffffffff 3b9ac9ff \
    0000000000000002 00000000 0000000000000003 00000001 0000000000000004 00000002 0000000000000009 0000000c";

#[test]
fn inodes_are_what_they_were() {
    // Each as version 1 wrote it: version 2 says behind it which access control lists there are.
    let versions = |inode: &Inode, golden: &str| {
        assert_eq!(Inode::VERSION, 2);
        versioned(inode, &format!("{golden} 00"));
        let old = bytes_of(&format!("01 0000000000000707 {golden}"));
        assert_eq!(&read_back::<Inode>(&old), inode, "version 1");
    };
    let file = Inode { allocated: 0x1000, ..inode(NodeKind::File) };
    versions(&file, &format!("01 {INODE} 0000000000001000 00"));
    let with_acl = Inode { access_acl: true, ..file.clone() };
    versioned(&with_acl, &format!("01 {INODE} 0000000000001000 00 01"));
    let trim = Some(Trim { from: 0x20, before: CommitSequence(0x30) });
    let trimmed = format!("01 {INODE} 0000000000001000 01 0000000000000020 0000000000000030");
    versions(&Inode { trim, ..file }, &trimmed);
    let directory = Inode { parent: InodeId(5), next_cookie: 6, ..inode(NodeKind::Directory) };
    versions(&directory, &format!("02 {INODE} 0000000000000005 0000000000000006"));
    let with_acls = Inode { access_acl: true, default_acl: true, ..directory.clone() };
    versioned(&with_acls, &format!("02 {INODE} 0000000000000005 0000000000000006 03"));
    let with_default = Inode { default_acl: true, ..directory };
    versioned(&with_default, &format!("02 {INODE} 0000000000000005 0000000000000006 02"));
    versions(&inode(NodeKind::Symlink), &format!("03 {INODE}"));
    versions(&inode(NodeKind::Fifo), &format!("04 {INODE}"));
    versions(&inode(NodeKind::Socket), &format!("05 {INODE}"));
    let device = Inode { device: 0x0801, ..inode(NodeKind::CharDevice) };
    versions(&device, &format!("06 {INODE} 0000000000000801"));
    let device = Inode { device: 0x0801, ..inode(NodeKind::BlockDevice) };
    versions(&device, &format!("07 {INODE} 0000000000000801"));
    let unknown = bytes_of(&format!("02 0000000000000707 03 {INODE} 04"));
    assert!(records::decode_versioned::<Inode>(&unknown).is_err(), "no list of that kind is known");
}

#[test]
fn names_and_bytes_are_what_they_were() {
    let (inode, kind) = (InodeId(5), NodeKind::File);
    versioned(&Entry { inode, kind, cookie: 3 }, "0000000000000005 01 0000000000000003");
    let name = Bytes::from_static(b"name");
    versioned(&OrderedEntry { inode, kind, name }, "0000000000000005 01 6e616d65");
    let content = ExtentContent::Inline(Bytes::from_static(b"abc"));
    versioned(&StoredExtent { length: 3, content }, "0000000000000003 01 616263");
    let block = BlockId { pool: PoolId(1), hash: BlockHash([0xab; 32]) };
    let content = ExtentContent::Block(BlockReference { block, block_offset: 16, block_length: 4096 });
    let golden = format!("0000000000001000 02 0001 {} 00000010 00001000", "ab".repeat(32));
    versioned(&StoredExtent { length: 4096, content }, &golden);
    versioned(&StoredExtent { length: 7, content: ExtentContent::Unwritten }, "0000000000000007 03");
    versioned(&Opaque(Bytes::from_static(b"target")), "746172676574");
}

#[test]
fn sessions_are_what_they_were() {
    let session =
        Session { epoch: SessionEpoch(1), slots: 128, opened: time(5, 6), client: "host".into(), must_resume: false };
    plain(&session, "01 00000001 0080 0000000000000005 00000006 00000004 686f7374");
    let waiting = Session { must_resume: true, ..session.clone() };
    plain(&waiting, "02 00000001 0080 0000000000000005 00000006 00000004 686f7374 01");
    let expired = ExpiredSession { expired: time(7, 8), session };
    plain(&expired, "01 0000000000000007 00000008 00000001 0080 0000000000000005 00000006 00000004 686f7374");
    let lapse = Lapse { since: CommitSequence(9), has_conflict: true, has_lost_lock: false };
    plain(&lapse, "01 0000000000000009 01");
    plain(&Lapse { has_lost_lock: true, ..lapse }, "02 0000000000000009 01 01");
    let mut claim = Claim {
        data_version: DataVersion(3),
        permissions: [0o644, 4, 5],
        was_locked: true,
        was_leased: false,
        is_named: true,
        removed_names: vec![7],
        details: Default::default(),
    };
    let fields = "0000000000000003 000001a4 00000004 00000005 01 00 01 00000001 00000007";
    plain(&claim, &format!("01 {fields}"));
    (claim.details.was_read, claim.details.read_names) = (true, vec![8]);
    claim.details.locks = Some(vec![(LockKind::Flock, LockRange { start: 1, end: 2 }, true)]);
    let details = "01 00 00 00 00000001 00000008 01 00000001 02 0000000000000001 0000000000000002 01 00";
    plain(&claim, &format!("02 {fields} {details}"));
    let taken = claim.details.taken.get_or_insert_default();
    (taken.locks, taken.leased) = (vec![(LockKind::Posix, LockRange { start: 3, end: 4 }, false)], 5);
    let taken = "00000001 00 0000000000000003 0000000000000004 00 0005";
    plain(&claim, &format!("03 {fields} {taken} {details}"));
    claim.details.own_end = Some(9);
    plain(&claim, &format!("04 {fields} 0000000000000009 01 {taken} {details}"));
    claim.details.taken = None;
    plain(&claim, &format!("04 {fields} 0000000000000009 00 {details}"));
    plain(&Claimants(vec![SessionId(6)]), "01 00000001 0000000000000006");
    let names = vec![(InodeId(5), cairn_proto::name::Name::new(b"ab".to_vec()).unwrap())];
    plain(&records::FormerNames { was_used: true, names }, "01 01 01 0000000000000005 02 6162");
    let reserved = ReservedInodes(vec![(5, 9), (16, 32)]);
    let bytes = records::encode(&reserved);
    assert_golden(&bytes, "01 0000000000000005 0000000000000009 0000000000000010 0000000000000020");
    assert_eq!(records::decode::<ReservedInodes>(&bytes).unwrap(), reserved);
    let slot = Slot { sequence: 9, changed: vec![InodeId(5)], outcome: Bytes::from_static(&[0, 1]) };
    let bytes = records::encode(&slot);
    assert_golden(&bytes, "02 0000000000000009 00000001 0000000000000005 0001");
    assert_eq!(records::decode::<Slot>(&bytes).unwrap(), slot);
    let first = records::decode::<Slot>(&[1, 0, 0, 0, 0, 0, 0, 0, 9, 0, 1]).unwrap();
    assert_eq!(first, Slot { changed: Vec::new(), ..slot }, "version 1 knew of no changes");
    plain(&Open { readers: 1, writers: 2 }, "01 00000001 00000002");
    plain(&Lock { end: 0x1234, write: true, pid: 77 }, "01 0000000000001234 01 0000004d");
    plain(&Marker, "01");
    plain(&Weight { percent: 50, partitions: 7 }, "01 00000032 00000007");
    let grant = Grant { folder: InodeId(7), read_only: true, users: (1, 9) };
    let until = Timestamp { seconds: 5, nanos: 6 };
    let terms = TokenTerms { roles: vec![Role::Metadata, Role::Mount], uses: 3, until, grant };
    let golden = "01 05 00000003 0000000000000005 00000006 0000000000000007 01 00000001 00000009";
    plain(&Token { terms: terms.clone(), appointment: Appointment::None }, golden);
    plain(&Token { terms: terms.clone(), appointment: Appointment::Gateway }, &format!("02{} 01", &golden[2..]));
    plain(&Token { terms, appointment: Appointment::Manager }, &format!("02{} 02", &golden[2..]));
    let (first, last) = (CommitSequence(7), CommitSequence(8));
    plain(
        &Backup { made: time(5, 6), until, first, last },
        "01 0000000000000005 00000006 0000000000000005 00000006 0000000000000007 0000000000000008",
    );
    plain(&KeptBlock { from: first, to: last }, "01 0000000000000007 0000000000000008");
    plain(&Repair { wanted: Generation(0x0102) }, "02 0000000000000102");
    assert_eq!(records::decode::<Repair>(&[1]).unwrap(), Repair { wanted: Generation(0) }, "version 1 wanted any");
    plain(&Orphan { may_be_named: false }, "02 00");
    plain(&Orphan { may_be_named: true }, "02 01");
    assert_eq!(records::decode::<Orphan>(&[1]).unwrap(), Orphan { may_be_named: false }, "version 1 had a name once");
    plain(&Garbage { cursor: 0x1000 }, "01 0000000000001000");
}

#[test]
fn access_records_are_what_they_were() {
    let at = time(5, 6);
    plain(&RevokedCertificates { valid_from_s: 7, at }, "01 0000000000000007 0000000000000005 00000006");
    plain(
        &Granted { grant: None, at, is_manager: false, is_gateway: false, since: None },
        "01 0000000000000005 00000006 00",
    );
    let grant = Some(Grant { folder: InodeId(7), read_only: true, users: (1, 9) });
    plain(
        &Granted { grant, at, is_manager: false, is_gateway: false, since: None },
        "01 0000000000000005 00000006 01 0000000000000007 01 00000001 00000009",
    );
    plain(&RecordedKey { is_revoked: true, since: at }, "01 01 0000000000000005 00000006");
    plain(&Indexed { parent: InodeId(7), cookie: 8 }, "01 0000000000000007 0000000000000008");
}

#[test]
fn what_slots_remember_is_what_it_was() {
    use cairn_proto::codec::encode;
    use cairn_proto::protocol::FsError;
    use cairn_proto::protocol::metadata::MutationResult;

    let stored = |outcome: Result<MutationResult, FsError>, golden| assert_golden(&encode(&outcome).unwrap(), golden);
    let attributes = Inode { allocated: 0x1000, ..inode(NodeKind::File) }.attributes(InodeId(5));
    let golden = "00 04 05 00 fbed09 03 fbe803 64 00 fb3412 fb0010 01 fcffc99a3b 04 00 06 01 08 02 09 000001 07";
    stored(Ok(MutationResult::Committed { attributes, appended_at: 7 }), golden);
    stored(Ok(MutationResult::Done), "00 00");
    stored(Err(FsError::NotEmpty), "01 04");
    stored(Ok(MutationResult::LockRefused), "00 06");
    stored(Err(FsError::NoLocks), "01 17");
    let golden = "00 02 05 00 fbed09 03 fbe803 64 00 fb3412 fb0010 01 fcffc99a3b 04 00 06 01 08 02 09 000001 01 00";
    stored(Ok(MutationResult::Node { attributes, created: true, exclusive: false }), golden);
    let golden = "00 03 05 00 fbed09 03 fbe803 64 00 fb3412 fb0010 01 fcffc99a3b 04 00 06 01 08 02 09 000001 01 00";
    stored(Ok(MutationResult::Opened { attributes, exclusive: true, extents: None }), golden);
}

#[test]
fn the_trash_is_what_it_was() {
    let name = TrashedName {
        inode: InodeId(2),
        removed: time(3, 4),
        is_short_lived: true,
        additions: 5,
        replaced: false,
        called: None,
    };
    plain(&name, "01 0000000000000002 0000000000000003 00000004 01 0000000000000005 00");
    let trashed = TrashedInode {
        entries: 1,
        last_parent: InodeId(2),
        complete: Some(DataVersion(3)),
        was_excluded: false,
        settings: Default::default(),
        saved: Some(inode(NodeKind::Fifo)),
        stamps: None,
    };
    plain(&trashed, &format!("01 0000000000000001 0000000000000002 01 0000000000000003 00 0100 01 02 04 {INODE} 00"));
    let (enabled, early_expiry) = (Some(time(4, 0)), Some((time(5, 0), TrashPressure::Space)));
    plain(
        &TrashTotals { last_id: 1, entries: 2, bytes: 3, enabled, early_expiry, ..TrashTotals::default() },
        "01 0000000000000001 0000000000000002 00000000000000000000000000000003 \
         01 0000000000000004 00000000 00 00 01 0000000000000005 00000000 01",
    );
}

#[test]
fn stamps_are_what_they_were() {
    use crate::records::{Baseline, DirectoryStamps, InodeStamps, Removal, Stamp};

    const STAMP: &str = "0000000000000001 0000000000000002 00000003";
    let stamp = Some(Stamp { last_id: 1, time: time(2, 3) });
    let stamps = DirectoryStamps { changed: stamp, moves: Vec::from_iter(stamp.zip(Some(InodeId(4)))) };
    let directory = Inode { stamps: Some(Box::new(stamps)), xattr_bytes: 6, ..inode(NodeKind::Directory) };
    let fields = "0000000000000000 0000000000000000 00 0000000000000006";
    plain(&directory, &format!("05 02 {INODE} {fields} 01 {STAMP} 01 {STAMP} 0000000000000004"));
    let granted = Granted { grant: None, at: time(5, 6), is_manager: false, is_gateway: false, since: stamp };
    plain(&granted, &format!("03 0000000000000005 00000006 00 00 {STAMP}"));
    let (cluster, trash_keep_s) = (ClusterId(7), Some(9));
    plain(
        &Cluster { cluster, partitions: 1, replicas: 3, feature_level: 9, trash_keep_s, trash_shown: stamp },
        &format!("03 00000000000000000000000000000007 00000001 03 00000009 01 0000000000000009 {STAMP}"),
    );
    let (removed, called) = (time(3, 4), Some(time(2, 0)));
    let name = TrashedName { inode: InodeId(2), removed, is_short_lived: false, additions: 5, replaced: true, called };
    plain(&name, "02 0000000000000002 0000000000000003 00000004 00 0000000000000005 01 0000000000000002 00000000");
    let since = (Baseline::Since(7, DataVersion(8)), "01 0000000000000007 0000000000000008");
    for (baseline, golden) in [(Baseline::Unsettled, "00"), since, (Baseline::Changed, "02")] {
        let stamps = Some(InodeStamps { last: Removal { id: 1, called: time(2, 3), stored: removed }, baseline });
        let (entries, last_parent, (complete, was_excluded, settings, saved)) = (1, InodeId(2), Default::default());
        plain(
            &TrashedInode { entries, last_parent, complete, was_excluded, settings, saved, stamps },
            &format!("02 0000000000000001 0000000000000002 00 00 0100 00 {STAMP} 0000000000000003 00000004 {golden}"),
        );
    }
}

#[test]
fn the_cluster_is_what_it_was() {
    let cluster = Cluster {
        cluster: ClusterId(7),
        partitions: 65_536,
        replicas: 3,
        feature_level: 1,
        trash_keep_s: None,
        trash_shown: None,
    };
    plain(&cluster, "01 00000000000000000000000000000007 00010000 03 00000001");
    let with_trash = Cluster { feature_level: 8, trash_keep_s: Some(9), ..cluster };
    plain(&with_trash, "02 00000000000000000000000000000007 00010000 03 00000008 0000000000000009");
    plain(&Number(8), "01 0000000000000008");
    let waiting = Waiting { block_bytes: 5, pool: PoolId(6), written_s: None };
    plain(&waiting, "01 0000 00000005 0006");
    assert_eq!(crate::records::encode(&waiting), crate::records::encode(&Number(5 << 16 | 6)));
    plain(&Waiting { written_s: Some(7), ..waiting }, "02 0000 00000005 0006 0000000000000007");
    let node = ChunkNode {
        incarnation: Incarnation(9),
        address: "127.0.0.1:7001".parse().unwrap(),
        name: "c1".into(),
        failure_domain: "r".into(),
        disks: vec![DiskId(1), DiskId(2)],
    };
    let golden = "01 00000000000000000000000000000009 04 7f000001 1b59 00000002 6331 00000001 72 \
        00000002 00000001 00000002";
    plain(&node, golden);
    let node = ChunkNode { address: "[fe80::1%5]:7001".parse().unwrap(), disks: Vec::new(), ..node };
    let golden = "01 00000000000000000000000000000009 06 fe800000000000000000000000000001 1b59 00000000 00000005 \
        00000002 6331 00000001 72 00000000";
    plain(&node, golden);
    let disk = Disk { uuid: DiskUuid(10), node: ChunkNodeId(1), capacity_bytes: 1 << 40 };
    plain(&disk, "01 0000000000000000000000000000000a 00000001 0000010000000000");
    let row = PartitionRow { current: vec![DiskId(1), DiskId(2)], next: vec![DiskId(3)] };
    // Version 1 did not say since when.
    let old = [1, 0, 2, 2, 0, 0, 0, 1, 0, 0, 0, 2, 1, 0, 0, 0, 3, 0, 0];
    let rows = PartitionRows(vec![OwnedRow { row: row.clone(), since: TableEpoch(0) }, OwnedRow::default()]);
    assert_eq!(records::decode::<PartitionRows>(&old).unwrap(), rows);
    assert_eq!(PartitionRows::row(&old, 0).unwrap(), rows.0[0]);
    let rows = PartitionRows(vec![OwnedRow { row, since: TableEpoch(9) }, OwnedRow::default()]);
    plain(&rows, "02 0002 0000000000000009 02 00000001 00000002 01 00000003 0000000000000000 00 00");
    let bytes = records::encode(&rows);
    for (index, row) in rows.0.iter().enumerate() {
        assert_eq!(&PartitionRows::row(&bytes, index).unwrap(), row);
    }
    assert!(PartitionRows::row(&bytes, 2).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    /// Whatever lies in a record, reading it ends with a record or an error.
    #[test]
    fn no_bytes_make_a_decoder_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..200), version in 0..3u8) {
        if let Some(first) = bytes.first_mut() {
            *first = version;
        }
        fn decodes<R: Record>(bytes: &[u8]) -> bool {
            records::decode::<R>(bytes).is_ok()
        }
        let _ = (decodes::<Cluster>(&bytes), decodes::<Number>(&bytes), decodes::<ChunkNode>(&bytes));
        let _ = (decodes::<Disk>(&bytes), decodes::<PartitionRows>(&bytes), decodes::<Session>(&bytes));
        let _ = (decodes::<Slot>(&bytes), decodes::<Open>(&bytes), decodes::<Marker>(&bytes));
        let _ = (decodes::<Garbage>(&bytes), decodes::<Lock>(&bytes), decodes::<Orphan>(&bytes));
        let _ = decodes::<Weight>(&bytes);
        let _ = decodes::<Token>(&bytes);
        let _ = (decodes::<StoredKey>(&bytes), decodes::<StoredBucket>(&bytes));
        let _ = decodes::<Backup>(&bytes);
        let _ = decodes::<KeptBlock>(&bytes);
        let _ = (records::decode_versioned::<Inode>(&bytes), records::decode_versioned::<Entry>(&bytes));
        let _ = (records::decode_versioned::<OrderedEntry>(&bytes), records::decode_versioned::<Opaque>(&bytes));
        let _ = records::decode_versioned::<StoredExtent>(&bytes);
        let _ = (records::decode::<UsageRow>(&bytes), records::decode::<Snapshot>(&bytes));
    }
}

#[test]
fn the_record_of_transfers_is_what_it_was() {
    use records::{Expectation, Transfers};
    let head = "01 0000000000000001 0000000000000002 00000003 0000000000000004 00000005 0000000000000006";
    for (expectation, tail) in [
        (Expectation::Automatic, "00"),
        (Expectation::Off, "01"),
        (Expectation::Within { seconds: 7, since: time(8, 9) }, "02 0000000000000007 0000000000000008 00000009"),
    ] {
        let newest = cairn_proto::ids::SnapshotId(6);
        let record = Transfers { count: 1, first: time(2, 3), last: time(4, 5), newest, expectation };
        plain(&record, &format!("{head} {tail}"));
    }
}

#[test]
fn the_records_of_snapshots_are_what_they_were() {
    let (directory, uuid, created) = (InodeId(2), SnapshotUuid(3), time(4, 5));
    plain(
        &Snapshot { directory, uuid, created, is_scheduled: true, manager: Some(InodeId(6)), name: "a".into() },
        "01 0000000000000002 00000000000000000000000000000003 0000000000000004 00000005 01 0000000000000006 00000001 61",
    );
    let totals = SnapshotTotals { snapshots: 1, history: HistorySize { records: 2, data_bytes: 3 } };
    plain(&totals, "01 0000000000000001 0000000000000002 0000000000000003");
    plain(&OldVersion { end: SEQUENCE, value: b"a".to_vec().into() }, "01 0000000000000707 61");
    plain(&Release { last_end: SEQUENCE, from: b"a".to_vec().into() }, "01 0000000000000707 61");
    let schedule = Schedule { every_s: 1, keep_last: 2, hourly: 3, daily: 4, weekly: 5, monthly: 6 };
    plain(&schedule, "01 0000000000000001 00000002 00000003 00000004 00000005 00000006");
    plain(&records::StoredHold { since: created, description: "a".into() }, "01 0000000000000004 00000005 00000001 61");
    versioned(&VersionedName, "");
    assert_eq!(records::sequence_of(&records::encode_versioned(SEQUENCE, &VersionedName)).unwrap(), SEQUENCE);
    assert_eq!(records::sequence_of(&records::encode(&Marker)).unwrap(), CommitSequence(0));
}

#[test]
fn the_records_of_quotas_are_what_they_were() {
    let charged = Inode { charged_to: Some(InodeId(7)), ..inode(NodeKind::Fifo) };
    assert_eq!(charged.version(), 3);
    versioned(&charged, &format!("04 {INODE} 00 0000000000000007"));
    let (total, reported) = (Amount { bytes: 1 << 64, inodes: 2, links: 0 }, Amount { bytes: 3, inodes: 4, links: 0 });
    let row = UsageRow { total, reported, is_removed: true, ..UsageRow::new(InodeId(5)) };
    let amounts = "00000000000000010000000000000000 0000000000000002 00000000000000000000000000000003 0000000000000004";
    plain(&row, &format!("01 0000000000000005 {amounts} 01"));
    let row = UsageRow { is_removed: false, quota: Quota { bytes: Some(6), inodes: Some(7) }, ..row };
    plain(&row, &format!("01 0000000000000005 {amounts} 06 0000000000000006 0000000000000007"));
    let linked = Amount { bytes: 3, inodes: 4, links: 9 };
    let amount = "00000000000000000000000000000003 0000000000000004 0000000000000009";
    let row = UsageRow { total: linked, reported: linked, ..UsageRow::new(InodeId(5)) };
    plain(&row, &format!("02 0000000000000005 {amount} {amount} 00"));
    let with_xattrs = Inode { xattr_bytes: 8, ..charged };
    assert_eq!(with_xattrs.version(), 4);
    versioned(&with_xattrs, &format!("04 {INODE} 00 0000000000000007 0000000000000008"));
    plain(&records::Recount { salt: 6, next: vec![0x14, 0] }, "01 0000000000000006 1400");
    let grant = Some(Grant { folder: InodeId(7), read_only: false, users: (0, 9) });
    let manager = Granted { grant, at: time(5, 6), is_manager: true, is_gateway: false, since: None };
    plain(&manager, "02 0000000000000005 00000006 01 0000000000000007 00 00000000 00000009 01");
}

#[test]
fn the_records_of_gateways_are_what_they_were() {
    let (created, folder) = (time(5, 6), InodeId(7));
    plain(&StoredBucket { directory: folder, created }, "01 0000000000000007 0000000000000005 00000006");
    let credentials = Credentials { id: "a".into(), secret: "b".into() };
    let key = AccessKey { credentials, user: KeyUser { uid: 1, gid: 2, groups: vec![3], read_only: true }, folder };
    use cairn_proto::protocol::catalog::{AnonymousReads, BucketCreation, BucketSettings, LifecycleRules};
    let user = "01 00000001 00000002 00000001 00000003";
    let fields = format!("0000000000000005 00000006 0000000000000007 {user} 00000001 61 00000001 62");
    for (creation, bytes) in [
        (BucketCreation::Allowed, format!("01 {fields}")),
        (BucketCreation::Refused, format!("02 {fields} 01")),
        (BucketCreation::WithExpiry { day_s: 9 }, format!("02 {fields} 02 00000009")),
    ] {
        plain(&StoredKey { key: key.clone(), created, creation }, &bytes);
    }
    let settings = BucketSettings {
        anonymous: Some(AnonymousReads { user: key.user, prefixes: vec!["p".into()], may_list: true }),
        day_s: Some(9),
        lifecycle: Some(LifecycleRules { key: "a".into(), rules: "r".into() }),
    };
    plain(
        &crate::records::StoredSettings { revision: (4, created), settings },
        &format!(
            "01 0000000000000004 0000000000000005 00000006 00000009 01 {user} 01 00000001 00000001 70 01 00000001 61 00000001 72"
        ),
    );
    let grant = Some(Grant { folder, read_only: false, users: (0, 9) });
    let gateway = Granted { grant, at: created, is_manager: false, is_gateway: true, since: None };
    plain(&gateway, "02 0000000000000005 00000006 01 0000000000000007 00 00000000 00000009 02");
}
