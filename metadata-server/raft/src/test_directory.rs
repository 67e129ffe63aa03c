//! Data directories with real databases and commands, for the tests of checkpoints, rollbacks and recoveries.

use std::net::SocketAddr;
use std::path::Path;

use cairn_meta_namespace::command::{Action, Command};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{ClusterId, Incarnation, MetadataNodeId, RequestId};
use cairn_proto::protocol::admin::MetadataMember;
use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::vote::RaftLeaderId;
use tempfile::TempDir;

use crate::log::RaftLog;
use crate::node_identity::{self, IDENTITY_FILE, NodeIdentity};
use crate::rocksdb_engine::RocksEngine;
use crate::startup;
use crate::state_store::StateStore;
use crate::types::{CommandBatch, Entry, LeaderId, LogId, Vote};

pub(crate) const CLUSTER: ClusterId = ClusterId(9);

pub(crate) fn member(node: u16) -> MetadataMember {
    let (address, name) = (SocketAddr::from(([127, 0, 0, 1], node)), format!("meta{node}"));
    MetadataMember { node: MetadataNodeId(node.into()), incarnation: Incarnation(node.into()), name, address }
}

pub(crate) fn open(data: &Path, node: u16) -> (StateStore, RaftLog) {
    startup::open(data, &member(node), RocksEngine::offline_opener()).unwrap()
}

/// Adds an entry to the log for each action. The state does not apply them.
pub(crate) async fn append(data: &Path, node: u16, actions: impl IntoIterator<Item = Action>) {
    let (_store, mut log) = open(data, node);
    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    let next = log.get_log_state().await.unwrap().last_log_id.map_or(0, |last| last.index + 1);
    for (index, action) in (next..).zip(actions) {
        let command = Command { time: Timestamp::default(), request: RequestId::NONE, action };
        let id = LogId::new(LeaderId::new(1, 1).to_committed(), index);
        log.blocking_append([Entry::new_normal(id, CommandBatch::new(vec![command]).unwrap())]).await.unwrap();
    }
}

/// Returns the directory of a member of a group of `members`, as an earlier release leaves it.
pub(crate) async fn of_earlier_release(node: u16, members: u16) -> TempDir {
    let (data, own) = (tempfile::tempdir_in("/dev/shm").unwrap(), member(node));
    let identity = NodeIdentity { cluster: CLUSTER, node: own.node, incarnation: own.incarnation };
    node_identity::format(data.path(), &identity, &Vec::from_iter((1..=members).map(member))).unwrap();
    append(data.path(), node, [Action::Initialize { cluster: CLUSTER, partitions: 4, replicas: 1 }]).await;
    // The second start turns the first entry into a table file.
    append(data.path(), node, [Action::RaiseFeatureLevel { level: 9 }]).await;
    let file = data.path().join(IDENTITY_FILE);
    let text = std::fs::read_to_string(&file).unwrap().replace("version = 2", "version = 1");
    cairn_runtime::durable_file::write(&file, text.as_bytes()).unwrap();
    data
}
