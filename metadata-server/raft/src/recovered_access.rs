//! Merges a recovered server's own access list, which its first start would overwrite. A server can receive a list
//! whose commands its log lacks, or has lost.

use std::io;
use std::path::Path;
use std::sync::Arc;

use cairn_meta_namespace::command::Command;
use cairn_meta_namespace::storage::Transaction;
use cairn_meta_namespace::{access_list, suspension};
use cairn_net::identity::{ACCESS_FILE, read_access_list};
use cairn_proto::clock::{HybridClock, SystemClock};
use cairn_proto::ids::RequestId;
use cairn_runtime::telemetry::print_error;
use futures::TryStreamExt;
use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftStateMachine};

use crate::log::RaftLog;
use crate::node_identity;
use crate::rocksdb_engine::RocksEngine;
use crate::state_machine::StateMachine;
use crate::state_store::StateStore;
use crate::types::LogId;

/// Adds the server's access list to its state, if the list is newer than the state and the log. The server must be the
/// only member, and `last` the end of its log.
pub(super) async fn adopt(data: &Path, log: &mut RaftLog, last: LogId) -> io::Result<()> {
    let file = data.join(ACCESS_FILE);
    if !file.try_exists()? {
        return Ok(());
    }
    let list = match read_access_list(node_identity::load(data).map_err(io::Error::other)?.0.cluster, &file) {
        Ok(list) => list,
        Err(error) => {
            print_error(format!("Warning: {error}. Only the lists of the chunk servers will be used."));
            return Ok(());
        }
    };
    let store = Arc::new(StateStore::open(data, RocksEngine::offline_opener())?);
    let is_newer = || {
        let own = access_list::list(&*store.engine().view()).map_err(io::Error::other)?;
        let own = own.with_lineage(list.version().lineage);
        io::Result::Ok(suspension::position(&list) > suspension::position(&own))
    };
    if is_newer()? {
        apply_log(&store, log).await?;
    }
    if !is_newer()? {
        return Ok(());
    }
    // The log and the snapshot lack the list, so a new member must not be able to catch up from them.
    if let Some(snapshot) = store.current_snapshot() {
        snapshot.retire();
    }
    log.purge(last).await?;
    let (engine, applied) = (store.engine(), store.applied()?);
    let view = engine.view();
    let mut tx = Transaction::new(&*view);
    let record = suspension::record(&*view).map_err(io::Error::other)?;
    let record = record.ok_or_else(|| io::Error::other("the recovery has not suspended access"))?;
    for action in record.merge(&*view, ("", None), &list).map_err(io::Error::other)? {
        let command = Command { time: applied.time, request: RequestId::NONE, action };
        cairn_meta_namespace::apply(&mut tx, &command).map_err(io::Error::other)?;
    }
    engine.commit(tx.into_changes(), &applied.mark()?).map_err(io::Error::other)?;
    engine.flush().map(drop).map_err(io::Error::other)
}

/// Applies the rest of the log durably.
async fn apply_log(store: &Arc<StateStore>, log: &RaftLog) -> io::Result<()> {
    store.install_newer_snapshot()?;
    let clock = Arc::new(HybridClock::new(Arc::new(SystemClock)));
    let mut machine = StateMachine::new(store.clone(), Arc::new(cairn_meta_namespace::apply), clock)?;
    let (next, mut reader) = (store.applied()?.last.map_or(0, |last| last.index + 1), log.reader());
    machine.apply(Box::pin(reader.entries_stream(next..).await.map_ok(|entry| (entry, None)))).await?;
    store.engine().flush().map(drop).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use cairn_meta_namespace::command::Action;
    use cairn_net::identity::{AccessList, write_access_list};
    use cairn_net::transport::fake::FakeTransport;
    use cairn_proto::ids::InodeId;
    use cairn_proto::protocol::Role;
    use cairn_proto::protocol::access::Grant;
    use cairn_proto::protocol::access_list::{AccessEntry, RecordPolicy};
    use cairn_proto::protocol::revocation::Revocation;

    use super::*;
    use crate::recovery::recover_alone;
    use crate::test_directory::{CLUSTER, append, member, of_earlier_release, open};
    use crate::{GroupOptions, GroupTimings, MetadataGroup};

    /// Recovers a server whose log has three grants and whose list has this number of changes. Returns the access list
    /// with which it then leads, and whether the log was purged.
    async fn recovered(changes: u64, entries: Vec<AccessEntry>) -> (AccessList, bool) {
        let data = of_earlier_release(1, 3).await;
        let grant = |name: &str| Action::Grant { certificate: name.into(), grant: Some(Grant::ALL) };
        append(data.path(), 1, ["kept", "narrowed", "moved"].map(grant)).await;
        let list = AccessList::new(changes, RecordPolicy::Required, entries);
        write_access_list(&list, CLUSTER, &data.path().join(ACCESS_FILE)).unwrap();
        recover_alone(data.path(), member(1)).await.unwrap();
        assert!(!node_identity::is_of_earlier_release(data.path()).unwrap(), "no earlier release can read the log");
        let is_purged = open(data.path(), 1).1.get_log_state().await.unwrap().last_purged_log_id.is_some();
        let options = GroupOptions {
            data: data.path().to_owned(),
            cluster: CLUSTER,
            member: member(1),
            initial_members: Vec::new(),
            servers: Vec::new(),
            transport: FakeTransport::unreachable(),
            clock: Arc::new(SystemClock),
            logic: Arc::new(cairn_meta_namespace::apply),
            timings: GroupTimings::default(),
        };
        let group = MetadataGroup::start(options).await.unwrap();
        group.leadership().wait_for(Option::is_some).await.unwrap();
        let list = access_list::list(&*group.view()).unwrap();
        assert!(suspension::is_active(&*group.view()).unwrap());
        group.shutdown().await;
        (list, is_purged)
    }

    #[tokio::test]
    async fn a_recovery_keeps_the_restrictions_that_only_a_newer_access_list_has() {
        let narrow = Grant { read_only: true, ..Grant::ALL };
        let revocation = Revocation { role: Role::Mount, name: "stolen".into(), valid_from_s: 5 };
        let entries = vec![
            AccessEntry::Revocation(revocation),
            AccessEntry::Grant("kept".into(), Some(Grant::ALL)),
            AccessEntry::Grant("narrowed".into(), Some(narrow)),
            AccessEntry::Grant("moved".into(), Some(Grant { folder: InodeId(77), ..Grant::ALL })),
        ];
        let (logged, is_purged) = recovered(1, entries.clone()).await;
        assert_eq!((logged.grant_of("narrowed"), is_purged), (Some(Grant::ALL), false), "an older list is ignored");
        let changes = logged.version().changes;
        assert_eq!(recovered(changes, entries.clone()).await.0.entries(), logged.entries());

        let (list, is_purged) = recovered(changes + 1, entries.clone()).await;
        assert!(is_purged && list.entries().contains(&entries[0]));
        assert_eq!(
            ["kept", "narrowed", "moved"].map(|name| list.grant_of(name)),
            [Some(Grant::ALL), Some(narrow), None]
        );
        // The revocation, two grants and the two commands that carry them count as changes.
        assert_eq!(list.version().changes, changes + 5, "the unchanged grant keeps its sessions");
    }
}
