//! Damage to each file of a data directory, with the real databases.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;

use bytes::Bytes;
use cairn_proto::ids::{ClusterId, Incarnation};
use cairn_testing::file_damage::{Files, Harm};
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use openraft::vote::RaftLeaderId;
use tempfile::TempDir;

use super::*;
use crate::node_identity::{self, NodeIdentity};
use crate::recovery;
use crate::rocksdb_engine::RocksEngine;
use crate::types::{Entry, LeaderId, StoredMembership, Vote};

const TERM: u64 = 3;

fn member(node: u64) -> MetadataMember {
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    MetadataMember { node: MetadataNodeId(node), incarnation: Incarnation(node.into()), name: "meta".into(), address }
}

fn log_id(index: u64) -> LogId {
    LogId::new(LeaderId::new(TERM, 1).to_committed(), index)
}

/// Opens a data directory as the program does.
fn start(data: &Path) -> Result<(StateStore, RaftLog), String> {
    let (NodeIdentity { node, incarnation, .. }, _) = node_identity::load(data).map_err(|error| error.to_string())?;
    let engine = RocksEngine::offline_opener();
    open(data, &MetadataMember { node, incarnation, ..member(1) }, engine).map_err(|error| error.to_string())
}

fn refusal(data: &Path) -> String {
    start(data).err().expect("the server must not start")
}

/// Returns a new data directory. It is in memory, because hundreds of starts would spend their time in syncs.
fn formatted() -> TempDir {
    let (data, MetadataMember { node, incarnation, .. }) = (tempfile::tempdir_in("/dev/shm").unwrap(), member(1));
    let identity = NodeIdentity { cluster: ClusterId(9), node, incarnation };
    node_identity::format(data.path(), &identity, &[member(1)]).unwrap();
    data
}

/// Syncs and commits the entries, each in a write of its own.
async fn append(log: &mut RaftLog, entries: Range<u64>) {
    log.save_vote(&Vote::new(TERM, 1)).await.unwrap();
    for index in entries.clone() {
        log.blocking_append([Entry::new_blank(log_id(index))]).await.unwrap();
    }
    log.save_committed(Some(log_id(entries.end - 1))).await.unwrap();
}

/// Stores a record for each entry in the state of a group whose only voter is `voter`.
fn apply(store: &StateStore, entries: Range<u64>, voter: u64) {
    let last = Some(log_id(entries.end - 1));
    let membership = StoredMembership::new(Some(log_id(0)), recovery::alone(member(voter)).unwrap());
    let record = |index: u64| (key(index), Some(Bytes::from(blake3::hash(&key(index)).to_hex().repeat(8))));
    let mark = Applied { last, membership, ..Applied::default() }.mark().unwrap();
    store.engine().commit(BTreeMap::from_iter(entries.map(record)), &mark).unwrap();
    store.engine().flush().unwrap();
}

fn key(index: u64) -> Bytes {
    Bytes::from(vec![1, index as u8])
}

/// Returns a server that has acknowledged the entries below 40 in its first seconds, and has flushed nothing.
async fn young() -> TempDir {
    let data = formatted();
    append(&mut start(data.path()).unwrap().1, 0..40).await;
    data
}

/// Returns a server that has restarted since, has a snapshot and a purged log, and has acknowledged the entries below 80.
async fn mature() -> TempDir {
    let data = young().await;
    let (store, mut log) = start(data.path()).unwrap();
    apply(&store, 0..20, 1);
    store.take_snapshot().unwrap();
    log.purge(log_id(15)).await.unwrap();
    append(&mut log, 40..80).await;
    apply(&store, 20..70, 1);
    data
}

/// Returns whether the log and the state together have the vote and all entries below `end`.
async fn has_everything((store, mut log): (StateStore, RaftLog), end: u64) -> bool {
    store.install_newer_snapshot().unwrap();
    let next = store.applied().unwrap().last.map_or(0, |last| last.index + 1);
    let logged = log.get_log_reader().await.try_get_log_entries(next..).await.unwrap();
    let snapshot = store.current_snapshot();
    snapshot.is_none_or(|it| examine(&it.database(), u64::MAX).is_ok_and(|mark| mark.is_some_and(|it| it.index == 19)))
        && log.get_log_reader().await.read_vote().await.unwrap() == Some(Vote::new(TERM, 1))
        && (0..next).all(|index| store.engine().view().get(&key(index)).is_ok_and(|value| value.is_some()))
        && logged.iter().map(RaftEntry::index).eq(next..end)
}

async fn try_each_file(data: TempDir, end: u64) {
    let (data, mut faults, mut refusals) = (data.path(), Vec::new(), 0);
    let intact = Files::read(data).unwrap();
    for (path, harm) in intact.cases() {
        let damaged = intact.after(path, harm);
        damaged.write(data).unwrap();
        let fault = match start(data) {
            Ok(opened) => (!has_everything(opened, end).await).then(|| "starts with a loss".to_owned()),
            Err(reason) => {
                refusals += 1;
                let name = path.file_name().unwrap().to_str().unwrap();
                let name = if name.ends_with(".log") && harm == Harm::Delete { "*.log" } else { name };
                let is_right = reason.contains(name)
                    && reason.contains("cairnctl node replace")
                    && start(data).is_err()
                    && Files::read(data).unwrap() == damaged;
                (!is_right).then_some(reason)
            }
        };
        faults.extend(fault.map(|fault| format!("{} after {harm:?}: {fault}", path.display())));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(refusals > 40, "{refusals} refusals");
}

#[tokio::test]
async fn a_young_server_has_everything_or_refuses_after_damage_to_any_file() {
    try_each_file(young().await, 40).await;
}

#[tokio::test]
async fn a_mature_server_has_everything_or_refuses_after_damage_to_any_file() {
    try_each_file(mature().await, 80).await;
}

/// Returns the files as an earlier release or a power failure leaves them, and the path of the write-ahead log.
fn without_synced_position(data: &Path) -> (Files, PathBuf) {
    let files = Files::read(data).unwrap().after(Path::new("log/SYNCED"), Harm::Delete);
    let is_log = |path: &&PathBuf| path.starts_with("log") && path.extension().is_some_and(|it| it == "log");
    let log = files.0.keys().find(is_log).unwrap().clone();
    (files, log)
}

#[tokio::test]
async fn damage_before_the_last_write_is_found_in_the_log_alone() {
    let data = young().await;
    let (intact, log) = without_synced_position(data.path());
    let with = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut files = intact.clone();
        change(files.0.get_mut(&log).unwrap().as_mut().unwrap());
        files.write(data.path()).unwrap();
    };
    // These bytes contain several headers.
    for at in 500..620 {
        with(&|bytes| bytes[at] ^= 0x40);
        assert!(refusal(data.path()).contains("is damaged after byte"), "byte {at}");
    }
    with(&|bytes| bytes[..512].fill(0));
    assert!(refusal(data.path()).contains("is damaged after byte 0"));
    with(&|bytes| bytes.extend([7; 100]));
    assert!(has_everything(start(data.path()).unwrap(), 40).await);
}

/// RocksDB alone would never return from this type of record.
#[tokio::test]
async fn a_manifest_that_ends_in_a_record_of_a_recycled_file_is_refused() {
    let data = young().await;
    let intact = Files::read(data.path()).unwrap();
    for manifest in intact.0.keys().filter(|path| path.to_str().unwrap().contains("MANIFEST")) {
        let mut files = intact.clone();
        files.0.get_mut(manifest).unwrap().as_mut().unwrap().extend([5; 20]);
        files.write(data.path()).unwrap();
        assert!(refusal(data.path()).contains("has a damaged record"), "{}", manifest.display());
    }
}

#[tokio::test]
async fn the_state_proves_a_cut_unless_others_may_have_committed_its_entries() {
    for (voter, percent, lacking) in [(1, 50, Some("committed entry 29")), (2, 50, None), (2, 0, Some("vote of term"))]
    {
        let data = young().await;
        let (files, log) = without_synced_position(data.path());
        let store = StateStore::open(data.path(), RocksEngine::offline_opener()).unwrap();
        apply(&store, 0..30, voter);
        drop(store);
        let mut applied = Files::read(data.path()).unwrap();
        applied.0.retain(|path, _| !path.starts_with("log") || files.0.contains_key(path));
        applied.after(&log, Harm::Truncate(percent)).write(data.path()).unwrap();
        match lacking {
            Some(lacking) => assert!(refusal(data.path()).contains(lacking), "{}", refusal(data.path())),
            None => drop(start(data.path()).unwrap()),
        }
    }
}

#[tokio::test]
async fn a_state_behind_the_purged_log_needs_a_snapshot() {
    let data = mature().await;
    let files = Files::read(data.path()).unwrap();
    let is_manifest = |path: &&PathBuf| path.starts_with("state") && path.to_str().unwrap().contains("MANIFEST");
    let manifest = files.0.keys().find(is_manifest).unwrap();
    let mut proofs = 0;
    for percent in (5..100).step_by(10) {
        let damaged = files.after(manifest, Harm::Truncate(percent)).after(Path::new("snapshots"), Harm::Delete);
        damaged.write(data.path()).unwrap();
        match start(data.path()) {
            Ok(opened) => assert!(has_everything(opened, 80).await, "{percent}%"),
            Err(reason) => proofs += usize::from(reason.contains("the state lacks entry 15")),
        }
    }
    assert!(proofs > 0);
}

#[tokio::test]
async fn only_a_small_state_is_read_whole() {
    let data = mature().await;
    let files = Files::read(data.path()).unwrap();
    let is_table = |path: &&PathBuf| path.starts_with("state") && path.extension().is_some_and(|it| it == "sst");
    let table = files.0.keys().filter(is_table).max().unwrap();
    let mut found = Vec::new();
    for percent in [10, 30, 50] {
        files.after(table, Harm::Flip(percent)).write(data.path()).unwrap();
        let state = state_store::current_directory(data.path()).unwrap().unwrap();
        found.push([0, READ_WHOLE_BYTES].map(|limit| examine(&state, limit).is_err()));
    }
    assert!(found.iter().all(|[_, whole]| *whole) && found.contains(&[false, true]), "{found:?}");
}

#[tokio::test]
async fn an_interrupted_first_start_is_no_loss() {
    let data = formatted();
    drop(start(data.path()).unwrap());
    let (files, log) = without_synced_position(data.path());
    for missing in [&log, Path::new("log")] {
        files.after(Path::new(CREATED_FILE), Harm::Delete).after(missing, Harm::Delete).write(data.path()).unwrap();
        start(data.path()).unwrap();
    }
}

#[tokio::test]
async fn a_recovery_continues_from_the_state_and_keeps_the_damaged_log() {
    let data = mature().await;
    let (files, log) = without_synced_position(data.path());
    let damaged = files.after(&log, Harm::Flip(40));
    damaged.write(data.path()).unwrap();
    assert_eq!(recovery::look(data.path()).await.unwrap().index, 69);
    assert!(Files::read(data.path()).unwrap() == damaged);
    mark_outdated(data.path(), "a peer knows more").unwrap();
    let reason = refusal(data.path());
    assert!(reason.contains("a peer knows more") && reason.contains(OUTDATED_FILE), "{reason}");

    recovery::recover_alone(data.path(), member(1)).await.unwrap();
    let last = start(data.path()).unwrap().1.get_log_state().await.unwrap().last_log_id.unwrap();
    assert_eq!((lineage::of(last.leader_id.term), last.index), (1, 71));
    assert!(Files::read(data.path()).unwrap().0.values().any(|contents| *contents == damaged.0[&log]));
}
